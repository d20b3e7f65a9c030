//! The time that the cluster has seen pass. Only this time counts for retention (ADR 102).
//!
//! After a restart of all nodes, or after an accepted step of the clocks, the cluster's time continues at a later point.
//! Nothing shows whether the time in between has really passed.

use std::ops::RangeInclusive;

use elastickv_types::Timestamp;
use serde::{Deserialize, Serialize};

const MAX_GAPS: usize = 32;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ObservedTime {
    /// The latest wall time at which a leader has changed the state.
    until: Timestamp,
    /// Oldest first.
    gaps: Vec<TimeGap>,
}

/// No leader has seen this many milliseconds before `end` pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct TimeGap {
    end: Timestamp,
    ms: u64,
}

impl ObservedTime {
    pub fn until(until: Timestamp) -> Self {
        Self { until, gaps: Vec::new() }
    }

    /// No backup ends before `oldest`.
    pub fn observe(&mut self, period: RangeInclusive<Timestamp>, oldest: Timestamp) {
        let (start, end) = period.into_inner();
        if start > self.until {
            self.gaps.push(TimeGap { end: start, ms: start.unix_ms() - self.until.unix_ms() });
        }
        self.until = self.until.max(end);
        self.gaps.retain(|gap| gap.end > oldest);
        if self.gaps.len() > MAX_GAPS {
            // This keeps some backups longer, but none shorter.
            let first = self.gaps.remove(0);
            self.gaps.iter_mut().take(1).for_each(|second| second.ms += first.ms);
        }
    }

    pub fn unobserved_ms_after(&self, time: Timestamp) -> u64 {
        self.gaps.iter().filter(|gap| gap.end > time).map(|gap| gap.ms).sum()
    }
}

#[cfg(test)]
mod tests {
    use elastickv_fsm::record;

    use super::*;

    fn at(ms: u64) -> Timestamp {
        Timestamp::from_unix_ms(ms)
    }

    #[test]
    fn only_the_time_before_the_period_of_a_leader_is_a_gap() {
        let mut time = ObservedTime::until(at(100));
        time.observe(at(50)..=at(200), at(0));
        time.observe(at(1_200)..=at(1_300), at(0));
        time.observe(at(1_200)..=at(1_400), at(0));
        assert_eq!([150, 1_250].map(|ms| time.unobserved_ms_after(at(ms))), [1_000, 0]);

        // The clocks return, and then repeat their jump.
        time.observe(at(300)..=at(400), at(0));
        time.observe(at(1_400)..=at(1_500), at(0));
        assert_eq!(time.unobserved_ms_after(at(150)), 1_000);

        time.observe(at(1_400)..=at(1_600), at(1_250));
        assert!(time.gaps.is_empty());
    }

    #[test]
    fn the_list_of_gaps_is_bounded_and_loses_no_time() {
        let mut time = ObservedTime::until(at(0));
        for restart in 1..=100 {
            time.observe(at(restart * 10)..=at(restart * 10), at(0));
        }
        assert_eq!((time.gaps.len(), time.unobserved_ms_after(at(0))), (MAX_GAPS, 1_000));
    }

    #[test]
    fn the_record_keeps_its_format() {
        let gaps = vec![TimeGap { end: Timestamp::from_u64(5), ms: 3 }];
        record::assert_format(
            &ObservedTime { until: Timestamp::from_u64(7), gaps },
            b"\x92\x07\x91\x92\x05\x03",
        );
    }
}
