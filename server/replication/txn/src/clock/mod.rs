//! The hybrid clock of a node. Its timestamps always increase and stay close to wall time.
//!
//! *Wall time* is the time on which a majority of the voters agrees (ADR 64). The monotonic clock measures it, and the
//! server [corrects](HybridClock::synchronize) it regularly. The system clock of this node is only the first guess.
//!
//! A timestamp from a reader or an earlier leader can be ahead of this clock. The clock is then *raised* to that
//! timestamp and runs at half speed until wall time catches up. A stopped clock would run out of timestamps, because
//! one millisecond has only 65,536 of them. While the clock is ahead, values with a time to live can expire early.
//! [`crate::ceiling`] limits this lead.
//!
//! ```text
//! hybrid          ┌──────────── half speed ─────────┐
//!            ┌────┘ raised                          ├──── with wall time again
//! wall  ─────┴──────────────────────────────────────┘
//! ```

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use elastickv_sys::clock::{MonotonicTime, SharedClock};
use elastickv_types::{ClockStep, ClockStepOutcome, Timestamp, millis};
use parking_lot::Mutex;
use tokio::sync::watch;

const REMEMBERED_RAISES: usize = 64;
const REMEMBERED_STEPS: usize = 16;
/// A larger change of the system clock between two synchronizations may be a step.
const MAX_DRIFT_MS: u64 = 500;
/// A larger correction of wall time is a *step*.
pub const MAX_SMALL_CORRECTION_MS: i64 = 5_000;

/// The clock of a node. Clones share their state.
#[derive(Clone, Debug)]
pub struct HybridClock(Arc<ClockInner>);

#[derive(Debug)]
struct ClockInner {
    clock: SharedClock,
    started: MonotonicTime,
    state: Mutex<ClockState>,
    is_synchronized: watch::Sender<bool>,
    /// If set, timestamps come directly from the wall clock. Only tests set this flag.
    follows_wall_clock: bool,
}

#[derive(Debug)]
struct ClockState {
    /// The highest timestamp that was assigned or used for a read. The clock assigns only higher timestamps.
    last: Timestamp,
    lead: Lead,
    /// The wall times of the last raises, and their sizes, in milliseconds.
    raises: VecDeque<(u64, u64)>,
    /// Newest first.
    steps: VecDeque<ClockStep>,
    /// The wall time and the system time at the last synchronization.
    synchronized_ms: Option<(u64, u64)>,
    /// The wall time at `started`.
    unix_at_start: Duration,
    /// How far the correct time may be ahead of wall time.
    possible_lag: Duration,
    /// The wall time after the first synchronization, or after the last step.
    observed_since: Timestamp,
}

/// How far the hybrid clock was ahead of wall time (`by`), and when this was measured (`since`).
#[derive(Clone, Copy, Debug)]
struct Lead {
    by: Duration,
    since: MonotonicTime,
}

impl Lead {
    /// The remaining distance to wall time. It shrinks by half a second per second.
    fn at(self, now: MonotonicTime) -> Duration {
        self.by.saturating_sub(now.since(self.since) / 2)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimestampRange {
    pub first: Timestamp,
    pub last: Timestamp,
}

impl TimestampRange {
    pub fn iter(self) -> impl Iterator<Item = Timestamp> {
        (self.first.get()..=self.last.get()).map(Timestamp::from_u64)
    }
}

impl HybridClock {
    /// Creates a clock that trusts the system clock.
    pub fn new(clock: SharedClock) -> Self {
        Self::with_mode(clock, false)
    }

    /// Creates a clock that a leader may use only after the first call of [`Self::synchronize`].
    pub fn unsynchronized(clock: SharedClock) -> Self {
        let clock = Self::new(clock);
        clock.0.is_synchronized.send_replace(false);
        clock
    }

    /// Creates a clock that follows the wall clock, even backwards. Only tests use it.
    #[cfg(feature = "testing")]
    pub fn following_wall_clock(clock: SharedClock) -> Self {
        Self::with_mode(clock, true)
    }

    fn with_mode(clock: SharedClock, follows_wall_clock: bool) -> Self {
        let started = clock.now();
        let lead = Lead { by: Duration::ZERO, since: started };
        let unix_at_start = Duration::from_millis(clock.unix_ms());
        Self(Arc::new(ClockInner {
            started,
            clock,
            state: Mutex::new(ClockState {
                last: Timestamp::ZERO,
                lead,
                raises: VecDeque::new(),
                steps: VecDeque::new(),
                synchronized_ms: None,
                unix_at_start,
                possible_lag: Duration::ZERO,
                observed_since: Timestamp::from_unix_ms(millis(unix_at_start)),
            }),
            is_synchronized: watch::Sender::new(true),
            follows_wall_clock,
        }))
    }

    /// Whether timestamps are limited by the ceiling.
    pub(crate) fn has_ceiling(&self) -> bool {
        !self.0.follows_wall_clock
    }

    pub fn is_synchronized(&self) -> bool {
        *self.0.is_synchronized.borrow()
    }

    pub(crate) async fn wait_until_synchronized(&self) {
        // This cannot fail, because `self` holds the sender.
        drop(self.0.is_synchronized.subscribe().wait_for(|is_synchronized| *is_synchronized).await);
    }

    /// Adds a correction to the wall time. Timestamps keep increasing, even if the correction is negative.
    pub fn synchronize(&self, correction_ms: i64, possible_lag: Duration) {
        let mut state = self.0.state.lock();
        state.possible_lag = possible_lag;
        if correction_ms != 0 {
            let by = Duration::from_millis(correction_ms.unsigned_abs());
            let start = state.unix_at_start;
            state.unix_at_start = if correction_ms > 0 { start + by } else { start.saturating_sub(by) };
            state.lead = self.lead_of(&state, state.last);
        }
        if !self.is_synchronized() || correction_ms.saturating_abs() > MAX_SMALL_CORRECTION_MS {
            state.observed_since = Timestamp::from_unix_ms(millis(self.wall(&state, self.0.clock.now())));
        }
        state.synchronized_ms = Some((millis(self.wall(&state, self.0.clock.now())), self.0.clock.unix_ms()));
        self.0.is_synchronized.send_if_modified(|is_synchronized| !std::mem::replace(is_synchronized, true));
    }

    /// The wall time that this node has seen pass without a step, up to now. `None` before the first synchronization.
    pub fn observed_period(&self) -> Option<RangeInclusive<Timestamp>> {
        let state = self.0.state.lock();
        let now = Timestamp::from_unix_ms(millis(self.wall(&state, self.0.clock.now())));
        self.is_synchronized().then_some(state.observed_since..=now)
    }

    fn wall(&self, state: &ClockState, now: MonotonicTime) -> Duration {
        state.unix_at_start + now.since(self.0.started)
    }

    fn lead_of(&self, state: &ClockState, timestamp: Timestamp) -> Lead {
        let since = self.0.clock.now();
        Lead { by: Duration::from_millis(timestamp.unix_ms()).saturating_sub(self.wall(state, since)), since }
    }

    fn physical(&self, state: &ClockState) -> Timestamp {
        let now = self.0.clock.now();
        Timestamp::from_unix_ms(millis(self.wall(state, now) + state.lead.at(now)))
    }

    /// Only tests use this function. Its timestamps can repeat if the wall clock goes backwards.
    fn allocate_from_wall_clock(&self, count: u64) -> Option<TimestampRange> {
        let mut state = self.0.state.lock();
        let wall = Timestamp::from_unix_ms(self.0.clock.unix_ms());
        let same = state.last.unix_ms() == wall.unix_ms();
        let first = if same { state.last.next()? } else { wall };
        let last = first.checked_add(count.saturating_sub(1))?;
        state.last = last;
        Some(TimestampRange { first, last })
    }

    /// The current time. Once the clock is synchronized, all timestamps assigned later are higher.
    pub fn now(&self) -> Timestamp {
        if self.0.follows_wall_clock {
            return Timestamp::from_unix_ms(self.0.clock.unix_ms());
        }
        let mut state = self.0.state.lock();
        let now = state.last.max(self.physical(&state));
        // The system clock may be far ahead, and `last` could never be corrected.
        if self.is_synchronized() {
            state.last = now;
        }
        now
    }

    /// The wall time. Raising the hybrid clock does not affect it.
    pub fn wall_time(&self) -> Timestamp {
        Timestamp::from_unix_ms(millis(self.wall(&self.0.state.lock(), self.0.clock.now())))
    }

    pub(crate) fn monotonic(&self) -> MonotonicTime {
        self.0.clock.now()
    }

    /// The latest time that may be correct. A time to live starts no earlier, so a later correction cannot shorten it.
    pub fn latest_wall_time(&self) -> Timestamp {
        let state = self.0.state.lock();
        Timestamp::from_unix_ms(millis(self.wall(&state, self.0.clock.now()) + state.possible_lag))
    }

    /// Moves the clock forward to at least `to`. All timestamps assigned later are above `to`.
    pub fn advance_to(&self, to: Timestamp) {
        if self.0.follows_wall_clock {
            return;
        }
        let mut state = self.0.state.lock();
        state.last = state.last.max(to);
        let lead = self.lead_of(&state, to);
        let before = state.lead.at(lead.since);
        if lead.by > before {
            state.lead = lead;
        }
        if lead.by > before + Duration::from_millis(1) {
            let raise = (millis(self.wall(&state, lead.since)), millis(lead.by));
            state.raises.truncate(REMEMBERED_RAISES - 1);
            state.raises.push_front(raise);
        }
    }

    /// When the clock was last raised above wall time, and how far, in milliseconds. A backup needs this to find the
    /// timestamp of a wall time.
    pub fn raises(&self) -> Vec<(u64, u64)> {
        self.0.state.lock().raises.iter().copied().collect()
    }

    /// Records a step of the system clocks. It replaces the newest record if that step was still refused.
    pub fn record_step(&self, step: ClockStep) {
        let steps = &mut self.0.state.lock().steps;
        steps.pop_front_if(|last| last.outcome == ClockStepOutcome::Refused);
        steps.truncate(REMEMBERED_STEPS - 1);
        steps.push_front(step);
    }

    pub fn has_refused_step(&self) -> bool {
        self.0.state.lock().steps.front().is_some_and(|step| step.outcome == ClockStepOutcome::Refused)
    }

    /// The last steps. A backup needs them to know which wall times have no timestamp. A jump since the last
    /// synchronization counts as a refused step, because the backup may end before the next one.
    pub fn steps(&self) -> Vec<ClockStep> {
        let synchronized_ms = self.0.state.lock().synchronized_ms;
        if let Some((from_ms, system_ms)) = synchronized_ms {
            let expected_ms = system_ms + self.wall_time().unix_ms().saturating_sub(from_ms);
            if self.0.clock.unix_ms().abs_diff(expected_ms) > MAX_DRIFT_MS && !self.has_refused_step() {
                self.record_step(ClockStep {
                    from_ms,
                    until_ms: u64::MAX,
                    outcome: ClockStepOutcome::Refused,
                });
            }
        }
        self.0.state.lock().steps.iter().copied().collect()
    }

    /// Assigns `count` new timestamps. Returns `None` and assigns nothing if the last timestamp would be
    /// above `limit`.
    pub fn allocate(&self, count: u64, limit: Timestamp) -> Option<TimestampRange> {
        if self.0.follows_wall_clock {
            return self.allocate_from_wall_clock(count);
        }
        let mut state = self.0.state.lock();
        let first = state.last.next()?.max(self.physical(&state));
        let last = first.checked_add(count.saturating_sub(1)).filter(|last| *last <= limit)?;
        state.last = last;
        Some(TimestampRange { first, last })
    }

    /// How far the system clock of this node is ahead of wall time, in milliseconds. It can be negative.
    pub fn skew_ms(&self) -> i64 {
        self.0.clock.unix_ms().checked_signed_diff(self.wall_time().unix_ms()).unwrap_or(i64::MAX)
    }
}

#[cfg(test)]
mod tests;
