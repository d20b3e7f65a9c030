//! The hybrid clock of a node. Its timestamps always increase and stay close to wall time.
//!
//! Wall time is read only once, when the process starts. After that, the monotonic clock measures the elapsed
//! time. Later changes of the wall clock do not affect timestamps; they are reported as
//! [skew](HybridClock::skew_ms).
//!
//! A timestamp from a reader or an earlier leader can be ahead of this clock. The clock is then *raised* to that
//! timestamp and runs at half speed until wall time catches up. A stopped clock would run out of timestamps, because
//! one millisecond has only 65,536 of them. While the clock is ahead, values with a time to live can expire early.
//!
//! ```text
//! hybrid          ┌──────────── half speed ─────────┐
//!            ┌────┘ raised                          ├──── with wall time again
//! wall  ─────┴──────────────────────────────────────┘
//! ```

use std::sync::Arc;
use std::time::Duration;

use elastickv_sys::clock::{MonotonicTime, SharedClock};
use elastickv_types::{Timestamp, millis};
use parking_lot::Mutex;

/// The clock of a node. Clones share their state.
#[derive(Clone, Debug)]
pub struct HybridClock(Arc<ClockInner>);

#[derive(Debug)]
struct ClockInner {
    clock: SharedClock,
    started: MonotonicTime,
    unix_at_start: Duration,
    state: Mutex<ClockState>,
    /// If set, timestamps come directly from the wall clock. Only tests set this flag.
    follows_wall_clock: bool,
}

#[derive(Debug)]
struct ClockState {
    /// The highest timestamp that was assigned or used for a read. The clock assigns only higher timestamps.
    last: Timestamp,
    lead: Lead,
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
    pub fn new(clock: SharedClock) -> Self {
        Self::with_mode(clock, false)
    }

    /// Creates a clock that follows the wall clock, even backwards. Only tests use it.
    #[cfg(feature = "testing")]
    pub fn following_wall_clock(clock: SharedClock) -> Self {
        Self::with_mode(clock, true)
    }

    fn with_mode(clock: SharedClock, follows_wall_clock: bool) -> Self {
        let started = clock.now();
        let lead = Lead { by: Duration::ZERO, since: started };
        Self(Arc::new(ClockInner {
            started,
            unix_at_start: Duration::from_millis(clock.unix_ms()),
            clock,
            state: Mutex::new(ClockState { last: Timestamp::ZERO, lead }),
            follows_wall_clock,
        }))
    }

    /// Whether timestamps are limited by the ceiling.
    pub(crate) fn has_ceiling(&self) -> bool {
        !self.0.follows_wall_clock
    }

    /// The expected wall time: the wall time when this clock was created, plus the time elapsed since then.
    fn expected(&self, now: MonotonicTime) -> Duration {
        self.0.unix_at_start + now.since(self.0.started)
    }

    fn physical(&self, lead: Lead) -> Timestamp {
        let now = self.0.clock.now();
        Timestamp::from_unix_ms(millis(self.expected(now) + lead.at(now)))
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

    /// The current time. All timestamps assigned later are higher.
    pub fn now(&self) -> Timestamp {
        if self.0.follows_wall_clock {
            return Timestamp::from_unix_ms(self.0.clock.unix_ms());
        }
        let mut state = self.0.state.lock();
        state.last = state.last.max(self.physical(state.lead));
        state.last
    }

    /// The wall time. Raising the hybrid clock does not affect it.
    pub fn wall_time(&self) -> Timestamp {
        Timestamp::from_unix_ms(millis(self.expected(self.0.clock.now())))
    }

    /// Moves the clock forward to at least `to`. All timestamps assigned later are above `to`.
    pub fn advance_to(&self, to: Timestamp) {
        if self.0.follows_wall_clock {
            return;
        }
        let mut state = self.0.state.lock();
        state.last = state.last.max(to);
        let since = self.0.clock.now();
        let by = Duration::from_millis(to.unix_ms()).saturating_sub(self.expected(since));
        if by > state.lead.at(since) {
            state.lead = Lead { by, since };
        }
    }

    /// Assigns `count` new timestamps. Returns `None` and assigns nothing if the last timestamp would be
    /// above `limit`.
    pub fn allocate(&self, count: u64, limit: Timestamp) -> Option<TimestampRange> {
        if self.0.follows_wall_clock {
            return self.allocate_from_wall_clock(count);
        }
        let mut state = self.0.state.lock();
        let first = state.last.next()?.max(self.physical(state.lead));
        let last = first.checked_add(count.saturating_sub(1)).filter(|last| *last <= limit)?;
        state.last = last;
        Some(TimestampRange { first, last })
    }

    /// The total adjustment of the wall clock since the process started, in milliseconds. It can be negative.
    pub fn skew_ms(&self) -> i64 {
        let expected = millis(self.expected(self.0.clock.now()));
        let wall = self.0.clock.unix_ms();
        let by = i64::try_from(wall.abs_diff(expected)).unwrap_or(i64::MAX);
        if wall < expected { -by } else { by }
    }
}

#[cfg(test)]
mod tests;
