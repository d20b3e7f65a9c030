//! What the answers of the voters say about the time. This module has no I/O.
//!
//! An answer gives an interval for the offset of a clock, because the call takes time. A majority of the clocks is at or
//! after the start of the *majority interval*, and a majority is at or before its end. So a minority of wrong clocks
//! cannot move this interval away from the correct time. A slow or missing answer only makes the interval wider.

/// A starting node waits while the system clocks of the voters are further apart.
pub(super) const MAX_SKEW_MS: i64 = 10_000;
/// A starting node trusts its own clock if it is at most this far ahead of the time that a majority has reached.
const TRUSTED_LEAD_MS: i64 = 50;

/// Bounds for how far a clock is ahead of the wall time of this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Offset {
    pub min_ms: i64,
    pub max_ms: i64,
}

impl Offset {
    /// The majority interval, or `None` if less than a majority has answered.
    fn of_majority(readings: &[Self], voters: usize) -> Option<Self> {
        let mut starts: Vec<_> = readings.iter().map(|reading| reading.min_ms).collect();
        let mut ends: Vec<_> = readings.iter().map(|reading| reading.max_ms).collect();
        starts.sort_unstable_by(|a, b| b.cmp(a));
        ends.sort_unstable();
        Some(Self { min_ms: *starts.get(voters / 2)?, max_ms: *ends.get(voters / 2)? })
    }

    /// The point of this interval that is closest to `ms`.
    pub fn nearest(self, ms: i64) -> i64 {
        ms.max(self.min_ms).min(self.max_ms)
    }

    pub fn width_ms(self) -> i64 {
        self.max_ms.saturating_sub(self.min_ms)
    }

    /// The correction for a node that has only its system clock so far. If the voters disagree, the node chooses the
    /// earlier time, because expiry may be late. If they are far apart, it waits for more answers.
    pub fn first_correction(self) -> Option<i64> {
        (self.width_ms() <= MAX_SKEW_MS)
            .then(|| self.nearest(0).min(self.min_ms.saturating_add(TRUSTED_LEAD_MS)))
    }

    /// How far the wall time may lag after a correction. A wide interval does not undo what earlier ones have shown.
    pub fn lag_after(self, correction_ms: i64, earlier_lag_ms: i64) -> i64 {
        self.max_ms.min(earlier_lag_ms).saturating_sub(correction_ms).max(0)
    }
}

/// The answer of one voter.
#[derive(Clone, Copy, Debug)]
pub(super) struct VoterClock {
    pub system: Offset,
    /// The time that the voter wants the cluster to have. `None` while it is starting.
    pub proposal: Option<Offset>,
    /// `None` while the voter is starting.
    pub running: Option<RunningTime>,
}

/// The time of a voter that is synchronized.
#[derive(Clone, Copy, Debug)]
pub(super) struct RunningTime {
    /// Includes the possible lag of the voter.
    pub wall: Offset,
    /// The used part of its budget for small corrections.
    pub spent_ms: i64,
}

#[derive(Debug)]
pub(super) struct Measurement {
    pub voters: usize,
    pub answers: Vec<VoterClock>,
}

impl Measurement {
    pub fn system_clocks(&self) -> Option<Offset> {
        self.majority(|voter| Some(voter.system))
    }

    pub fn proposals(&self) -> Option<Offset> {
        self.majority(|voter| voter.proposal)
    }

    fn majority(&self, offset: impl Fn(&VoterClock) -> Option<Offset>) -> Option<Offset> {
        Offset::of_majority(&Vec::from_iter(self.answers.iter().filter_map(offset)), self.voters)
    }

    /// Whether further answers would change little.
    pub fn is_exact(&self) -> bool {
        [self.system_clocks(), self.proposals()]
            .iter()
            .all(|majority| majority.is_some_and(|majority| majority.width_ms() <= TRUSTED_LEAD_MS))
    }

    pub fn is_complete(&self) -> bool {
        self.answers.len() == self.voters
    }

    /// The time of the voters that have kept running, if a majority has answered. Without a running majority, this is
    /// the earliest of their times, because expiry may be late.
    pub fn running_time(&self) -> Option<RunningTime> {
        self.system_clocks()?;
        let running = self.answers.iter().filter_map(|voter| voter.running);
        let earliest = running.clone().map(|time| time.wall).min_by_key(|wall| wall.min_ms)?;
        Some(RunningTime {
            wall: self.majority(|voter| Some(voter.running?.wall)).unwrap_or(earliest),
            spent_ms: running.map(|time| time.spent_ms).max()?,
        })
    }
}

impl RunningTime {
    /// The correction for a starting node. It keeps its system clock only if that clock is as good as the measurement.
    pub fn first_correction(self) -> i64 {
        let Offset { min_ms, max_ms } = self.wall;
        if (-TRUSTED_LEAD_MS..=0).contains(&min_ms) && max_ms >= 0 { 0 } else { min_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    fn majority(offsets: &[i64], voters: usize) -> Option<Offset> {
        let readings: Vec<_> = offsets.iter().map(|ms| Offset { min_ms: ms - 2, max_ms: ms + 2 }).collect();
        Offset::of_majority(&readings, voters)
    }

    #[test]
    fn a_minority_of_wrong_clocks_causes_no_correction() {
        let cases: [(&[i64], usize); 5] = [
            (&[0, 0, HOUR], 3),
            (&[0, -HOUR, HOUR], 3),
            (&[0, HOUR], 3),
            (&[0, 0, HOUR, HOUR], 4),
            (&[0, -HOUR, -HOUR], 5),
        ];
        for (offsets, voters) in cases {
            assert_eq!(majority(offsets, voters).map(|it| it.nearest(0)), Some(0), "{offsets:?}");
        }
        assert_eq!(majority(&[0, HOUR, HOUR], 3).map(|it| it.nearest(0)), Some(HOUR - 2));
        assert_eq!(majority(&[0], 3), None);
    }

    #[test]
    fn a_starting_node_takes_the_earlier_time_or_waits_if_the_voters_disagree() {
        let correction = |offsets: &[i64]| majority(offsets, 3)?.first_correction();
        assert_eq!(correction(&[0, 1]), Some(0));
        assert_eq!(correction(&[0, -HOUR, -HOUR]), Some(-HOUR + 2));
        assert_eq!(correction(&[0, -2_000]), Some(-2_002 + TRUSTED_LEAD_MS));
        assert_eq!(correction(&[0, 2_000]), Some(0));
        assert_eq!(correction(&[0, HOUR]), None);
    }

    #[test]
    fn the_possible_lag_only_shrinks() {
        let lag =
            |offsets: &[i64], correction, earlier| Some(majority(offsets, 3)?.lag_after(correction, earlier));
        assert_eq!(lag(&[0, 2_000], 0, i64::MAX), Some(2_002));
        assert_eq!(lag(&[0, -2_000], -1_952, i64::MAX), Some(1_954));
        assert_eq!(lag(&[0, 2_000, 2_000], 1_998, 2_002), Some(4));
        assert_eq!(lag(&[0, HOUR], 0, 4), Some(4));
    }

    fn exactly(ms: i64) -> Offset {
        Offset { min_ms: ms - 2, max_ms: ms + 2 }
    }

    fn starting(system_ms: i64) -> VoterClock {
        VoterClock { system: exactly(system_ms), proposal: None, running: None }
    }

    fn running(wall_ms: i64) -> VoterClock {
        let running = Some(RunningTime { wall: exactly(wall_ms), spent_ms: 0 });
        VoterClock { system: exactly(0), proposal: Some(exactly(wall_ms)), running }
    }

    #[test]
    fn one_running_voter_outweighs_a_starting_majority() {
        let measure = |answers: &[VoterClock]| Measurement { voters: 3, answers: answers.to_vec() };
        let correction = |answers: &[VoterClock]| Some(measure(answers).running_time()?.first_correction());
        assert_eq!(correction(&[starting(0), starting(0), running(-HOUR)]), Some(-HOUR - 2));
        assert_eq!(correction(&[starting(0), running(0), running(-HOUR)]), Some(-HOUR - 2));
        assert_eq!(correction(&[running(0), running(0), running(-HOUR)]), Some(0));
        assert_eq!(correction(&[running(0)]), None, "the voter may be cut off from the others");
        assert_eq!(measure(&[running(0), starting(HOUR), starting(HOUR)]).proposals(), None);
    }
}
