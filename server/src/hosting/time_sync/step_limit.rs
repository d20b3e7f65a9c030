//! Which changes of its system clock a voter proposes to the cluster. This module has no I/O.

use std::time::Duration;

use elastickv_txn::MAX_SMALL_CORRECTION_MS;
use elastickv_types::millis;
use tokio::time::Instant;

/// The budget for forward corrections refills within this time. So their sum within an hour is at most twice the budget.
const REFILL_TIME: Duration = Duration::from_hours(1);
/// An accepted step must happen within this time.
const ACCEPTANCE_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct StepLimit {
    /// The used part of the budget, and when it was computed.
    spent: Option<(i64, Instant)>,
    /// The step that an operator has accepted, and when.
    accepted: Option<(i64, Instant)>,
}

impl StepLimit {
    pub fn spent_ms(&self, now: Instant) -> i64 {
        let Some((spent_ms, at)) = self.spent else { return 0 };
        let refilled = millis((now - at).min(REFILL_TIME)) as i64 * MAX_SMALL_CORRECTION_MS;
        (spent_ms - refilled / millis(REFILL_TIME) as i64).max(0)
    }

    /// Records a forward correction. A step is not recorded, because an operator or the other voters have decided on it.
    pub fn spend(&mut self, correction_ms: i64, now: Instant) {
        if (1..=MAX_SMALL_CORRECTION_MS).contains(&correction_ms) {
            self.spent = Some(((self.spent_ms(now) + correction_ms).min(MAX_SMALL_CORRECTION_MS), now));
        }
    }

    pub fn accept(&mut self, step_ms: i64, now: Instant) {
        self.accepted = Some((step_ms, now));
    }

    pub fn has_accepted(&self, now: Instant) -> bool {
        self.accepted.is_some_and(|(_, at)| now - at < ACCEPTANCE_TIME)
    }

    /// Whether wall time may move to a system clock that is `skew_ms` ahead of it. Catching up with the possible lag is
    /// free, because the times to live already include that lag.
    pub fn allows(&self, skew_ms: i64, possible_lag_ms: i64, now: Instant) -> bool {
        let forward_ms = (MAX_SMALL_CORRECTION_MS - self.spent_ms(now)).saturating_add(possible_lag_ms);
        let is_accepted = self
            .accepted
            .is_some_and(|(step_ms, at)| now - at < ACCEPTANCE_TIME && is_same_step(step_ms, skew_ms));
        is_accepted || (-MAX_SMALL_CORRECTION_MS..=forward_ms).contains(&skew_ms)
    }
}

pub(super) fn is_same_step(one_ms: i64, other_ms: i64) -> bool {
    one_ms.abs_diff(other_ms) <= MAX_SMALL_CORRECTION_MS.unsigned_abs()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: i64 = 86_400_000;

    #[test]
    fn small_corrections_add_up_to_at_most_ten_seconds_in_an_hour() {
        let start = Instant::now();
        let mut limit = StepLimit::default();
        let mut followed_ms = 0;
        for now in (0..=1800).map(|round| start + Duration::from_secs(2 * round)) {
            if limit.allows(1_000, 0, now) {
                limit.spend(1_000, now);
                followed_ms += 1_000;
            }
        }
        assert!((9_000..=10_000).contains(&followed_ms), "{followed_ms}");
        let end = start + REFILL_TIME;
        assert!(limit.allows(-5_000, 0, end) && limit.allows(8_000, 8_000, end));
        assert!(limit.allows(5_000, 0, end + REFILL_TIME));
    }

    #[test]
    fn a_step_needs_a_recent_acceptance_of_the_same_step() {
        let now = Instant::now();
        let mut limit = StepLimit::default();
        assert!([5_001, DAY_MS, -5_001, i64::MIN].iter().all(|step| !limit.allows(*step, 0, now)));
        limit.accept(DAY_MS, now);
        assert!(limit.allows(DAY_MS + 300, 0, now));
        assert!(!limit.allows(2 * DAY_MS, 0, now) && !limit.allows(DAY_MS, 0, now + ACCEPTANCE_TIME));
    }
}
