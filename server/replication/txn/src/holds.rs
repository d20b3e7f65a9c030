//! Leases that keep old timestamps readable.
//!
//! A scan of a large range may take longer than the retention period. So a client can request a *hold*:
//! a lease that keeps the timestamp of the scan readable. The request for each page renews the lease, and the
//! last page releases it. If a client disappears, its lease expires.
//!
//! Holds exist only in the memory of the leader, because only the leader advances the oldest readable
//! timestamp. A new leader does not know the existing holds. So it waits for one lease period before it
//! advances this timestamp. In that period, all active clients renew their holds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use elastickv_mvcc::{ReadPin, ReadPins};
use elastickv_sys::clock::MonotonicTime;
use elastickv_types::{Term, Timestamp, millis};
use parking_lot::Mutex;

use crate::clock::HybridClock;

pub const MAX_LEASE: Duration = Duration::from_mins(1);
const MAX_HOLDS: usize = 64;
/// A hold can extend the retention period by at most this duration.
const MAX_EXTRA_AGE: Duration = Duration::from_hours(24);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, serde::Serialize, serde::Deserialize)]
pub struct HoldId([u8; 16]);

impl HoldId {
    pub fn from_bytes(raw: [u8; 16]) -> Self {
        Self(raw)
    }

    pub fn from_slice(raw: &[u8]) -> Option<Self> {
        raw.try_into().ok().map(Self)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HoldStats {
    pub count: usize,
    pub oldest: Option<Timestamp>,
}

#[derive(Debug)]
struct HeldTimestamp {
    pin: ReadPin,
    /// A step of the wall time must not end the lease.
    until: MonotonicTime,
}

#[derive(Debug, Default)]
struct HoldTable {
    held: BTreeMap<HoldId, HeldTimestamp>,
    /// The term in which this node is the leader, and the time at which its leadership began.
    leader_since: Option<(Term, MonotonicTime)>,
    /// The holds below this timestamp were given up, and must not return before the watermark has passed them.
    given_up_below: Timestamp,
}

#[derive(Clone, Debug)]
pub struct Holds {
    pins: ReadPins,
    clock: HybridClock,
    retention: Duration,
    state: Arc<Mutex<HoldTable>>,
}

impl Holds {
    pub fn new(pins: ReadPins, clock: HybridClock, retention: Duration) -> Self {
        Self { pins, clock, retention, state: Arc::default() }
    }

    fn lease(&self) -> Duration {
        MAX_LEASE.min(self.retention)
    }

    /// Creates or renews a hold. Returns its expiry time, or `None` if the timestamp cannot be held.
    pub fn acquire(&self, id: HoldId, at: Timestamp) -> Option<Timestamp> {
        let now = self.clock.wall_time();
        let monotonic = self.clock.monotonic();
        let mut state = self.state.lock();
        state.remove_expired(monotonic);
        let renews = state.held.contains_key(&id);
        let oldest_allowed =
            now.saturating_sub_ms(millis(self.retention + MAX_EXTRA_AGE)).max(state.given_up_below);
        if at < oldest_allowed || (!renews && state.held.len() >= MAX_HOLDS) {
            return None;
        }
        let pin = self.pins.pin(at).ok()?;
        state.held.insert(id, HeldTimestamp { pin, until: monotonic.after(self.lease()) });
        Some(now.saturating_add_ms(millis(self.lease())))
    }

    pub fn release(&self, id: HoldId) {
        self.state.lock().held.remove(&id);
    }

    /// Ends the holds that are older than the retention period. Returns whether there were any.
    pub fn give_up(&self) -> bool {
        let limit = self.clock.wall_time().saturating_sub_ms(millis(self.retention));
        let mut state = self.state.lock();
        let ended = state.held.extract_if(.., |_, held| held.pin.at() < limit).count();
        if ended > 0 {
            state.given_up_below = limit;
        }
        ended > 0
    }

    /// Removes expired holds. A former leader has to do this too, because holds prevent garbage collection.
    pub fn remove_expired(&self) {
        self.state.lock().remove_expired(self.clock.monotonic());
    }

    pub fn stats(&self) -> HoldStats {
        self.remove_expired();
        let state = self.state.lock();
        let oldest = state.held.values().map(|held| held.pin.at()).min();
        HoldStats { count: state.held.len(), oldest }
    }

    /// Whether the leader of this term knows all active holds. A new leader knows them after one lease period.
    pub fn knows_all(&self, term: Term) -> bool {
        let now = self.clock.monotonic();
        let mut state = self.state.lock();
        state.remove_expired(now);
        let (_, since) = state.leader_since.filter(|(known, _)| *known == term).unwrap_or((term, now));
        state.leader_since = Some((term, since));
        now.since(since) >= self.lease()
    }
}

impl HoldTable {
    fn remove_expired(&mut self, now: MonotonicTime) {
        self.held.retain(|_, held| held.until > now);
    }
}

#[cfg(test)]
mod tests {
    use elastickv_test_support::clock::ManualClock;

    use super::*;

    const START_MS: u64 = 1_700_000_000_000;
    const RETENTION: Duration = Duration::from_secs(600);

    fn fixture() -> (Arc<ManualClock>, ReadPins, Holds) {
        let clock = ManualClock::at_unix_ms(START_MS);
        let pins = ReadPins::new(Timestamp::ZERO);
        let holds = Holds::new(pins.clone(), HybridClock::new(clock.clone()), RETENTION);
        (clock, pins, holds)
    }

    fn id(number: u8) -> HoldId {
        HoldId([number; 16])
    }

    fn at(ms: u64) -> Timestamp {
        Timestamp::from_unix_ms(START_MS + ms)
    }

    #[test]
    fn a_renewed_hold_keeps_its_timestamp_readable() {
        let (clock, pins, holds) = fixture();
        assert_eq!(holds.acquire(id(1), at(0)), Some(at(60_000)));
        assert_eq!(holds.acquire(id(2), at(0)), Some(at(60_000)));
        clock.advance(Duration::from_secs(59));
        assert_eq!(holds.acquire(id(1), at(0)), Some(at(119_000)));
        clock.advance(Duration::from_secs(59));
        assert_eq!(holds.stats(), HoldStats { count: 1, oldest: Some(at(0)) });
        assert_eq!(pins.raise(at(50_000)).get(), at(0));
        clock.advance(Duration::from_secs(1));
        holds.remove_expired();
        assert_eq!((pins.oldest_pinned(), holds.stats()), (None, HoldStats::default()));
        assert_eq!(pins.raise(at(50_000)).get(), at(50_000));
        assert_eq!(holds.acquire(id(1), at(0)), None, "a timestamp below the watermark cannot be held");
    }

    #[test]
    fn a_step_of_the_time_ends_no_lease() {
        let (_, _, holds) = fixture();
        holds.acquire(id(1), at(0)).unwrap();
        assert!(!holds.knows_all(Term::new(3)));
        holds.clock.synchronize(3_600_000, Duration::ZERO);
        assert!(holds.stats().count == 1 && !holds.knows_all(Term::new(3)));
    }

    #[test]
    fn releasing_a_hold_keeps_the_others() {
        let (_, pins, holds) = fixture();
        holds.acquire(id(1), at(7)).unwrap();
        holds.acquire(id(2), at(9)).unwrap();
        holds.release(id(1));
        assert_eq!((holds.stats().count, pins.oldest_pinned()), (1, Some(at(9))));
    }

    #[test]
    fn only_holds_beyond_the_retention_are_given_up_and_they_cannot_return() {
        let (clock, pins, holds) = fixture();
        clock.advance(RETENTION + Duration::from_secs(5));
        holds.acquire(id(1), at(1_000)).unwrap();
        holds.acquire(id(2), at(9_000)).unwrap();
        assert!(holds.give_up() && !holds.give_up());
        assert_eq!((pins.oldest_pinned(), holds.acquire(id(1), at(1_000))), (Some(at(9_000)), None));
    }

    #[test]
    fn number_and_age_of_holds_are_limited() {
        let (clock, _, holds) = fixture();
        for number in 0..MAX_HOLDS as u8 {
            assert!(holds.acquire(id(number), at(0)).is_some());
        }
        assert_eq!(holds.acquire(id(99), at(0)), None);
        assert!(holds.acquire(id(3), at(0)).is_some(), "an existing hold can be renewed");
        let max_age = RETENTION + MAX_EXTRA_AGE;
        let renewals = max_age.as_secs() / 30;
        for _ in 0..renewals {
            clock.advance(Duration::from_secs(30));
            assert!(holds.acquire(id(3), at(0)).is_some());
        }
        clock.advance(Duration::from_secs(30));
        assert_eq!(holds.acquire(id(3), at(0)), None);
    }

    #[test]
    fn a_new_leader_knows_all_holds_only_after_one_lease_period() {
        let (clock, _, holds) = fixture();
        assert!(!holds.knows_all(Term::new(3)));
        clock.advance(Duration::from_secs(60));
        assert!(holds.knows_all(Term::new(3)));
        assert!(!holds.knows_all(Term::new(4)));
    }
}
