//! Decides whether a round of garbage collection is worth its cost.
//!
//! A round reads all rows, even if it removes none. A written row can create garbage only after the watermark has
//! reached it. Such a row is *pending* until the next round. A round starts if enough rows are pending, or if the last
//! round was long ago. The second rule covers expired values, and a few large values in a large store.
//!
//! All counts are estimates, and exist only in memory. A wrong estimate changes when a round starts, but not what it
//! removes. The counts lack the rows from before a restart or a snapshot. So the collector ignores the threshold until
//! a round has examined these rows.

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::time::Duration;

use elastickv_consensus::GcStepResult;
use elastickv_types::Timestamp;
use tokio::time::Instant;

/// A round starts at once if the store has at most this many rows per pending row.
const ROWS_PER_PENDING_ROW: u64 = 10;
/// Without pending rows, the pause before a round is at most this many times as long as the round.
const PAUSE_FACTOR: u32 = 20;
/// The collector never postpones a round up to this length.
const SHORT_ROUND: Duration = Duration::from_secs(1);
const SAMPLES_PER_RETENTION: u64 = 10;

/// The number of rows that this process had written when the group's newest commit was `last_commit_ts`.
#[derive(Clone, Copy, Debug)]
pub struct WriteSample {
    pub last_commit_ts: Timestamp,
    pub rows: u64,
}

/// Counts since the start of the process.
#[derive(Clone, Copy, Debug, Default)]
struct WrittenRows {
    total: u64,
    below_watermark: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Round {
    written_at_start: WrittenRows,
    kept_rows: u64,
}

#[derive(Debug)]
pub struct RoundThreshold {
    rows_per_second: NonZeroU32,
    /// The samples above the watermark, oldest first.
    samples: VecDeque<WriteSample>,
    written: WrittenRows,
    running: Option<Round>,
    last: Round,
    last_ended: Instant,
}

impl RoundThreshold {
    pub fn new(rows_per_second: NonZeroU32, now: Instant) -> Self {
        let (samples, written, running, last) = Default::default();
        Self { rows_per_second, samples, written, running, last, last_ended: now }
    }

    pub fn record_writes(&mut self, sample: WriteSample, watermark: Timestamp) {
        self.written.total = sample.rows;
        while let Some(reached) = self.samples.pop_front_if(|oldest| oldest.last_commit_ts <= watermark) {
            self.written.below_watermark = reached.rows;
        }
        if sample.last_commit_ts <= watermark {
            self.written.below_watermark = sample.rows;
            return;
        }
        // If the watermark stops, the distance between samples grows. So their number stays small.
        let ms_since = |earlier: Timestamp| sample.last_commit_ts.unix_ms().saturating_sub(earlier.unix_ms());
        let min_distance = ms_since(watermark) / SAMPLES_PER_RETENTION;
        if self.samples.back().is_none_or(|newest| ms_since(newest.last_commit_ts) > min_distance) {
            self.samples.push_back(sample);
        }
    }

    pub fn record_step(&mut self, step: &GcStepResult, now: Instant) {
        let mut round = self.running.take().unwrap_or(Round { written_at_start: self.written, kept_rows: 0 });
        // A step can delete a row that the previous step has visited.
        round.kept_rows = (round.kept_rows + step.visited as u64).saturating_sub(step.deleted as u64);
        match step.ends_round {
            true => (self.last, self.last_ended) = (round, now),
            false => self.running = Some(round),
        }
    }

    pub fn pending_rows(&self) -> u64 {
        self.written.below_watermark - self.last.written_at_start.below_watermark
    }

    /// Whether to start a round, or to continue the running round. A round starts when enough rows are pending, or when
    /// the last round is old enough. The two conditions add up: half of each is enough.
    pub fn is_reached(&self, now: Instant) -> bool {
        let stored_rows = self.last.kept_rows + self.written.total - self.last.written_at_start.total;
        let remaining_rows = stored_rows.saturating_sub(self.pending_rows() * ROWS_PER_PENDING_ROW);
        let allowed_time = SHORT_ROUND + (now - self.last_ended) / PAUSE_FACTOR;
        self.running.is_some() || super::time_for(remaining_rows, self.rows_per_second) <= allowed_time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: NonZeroU32 = NonZeroU32::new(50_000).unwrap();
    const RETENTION_SECONDS: u64 = 600;
    const STORED_ROWS: usize = 10_000_000;

    /// A replica that has just finished a round over [`STORED_ROWS`].
    struct SimulatedReplica {
        threshold: RoundThreshold,
        start: Instant,
        second: u64,
        writes: WriteSample,
    }

    fn ts(second: u64) -> Timestamp {
        Timestamp::from_unix_ms(second * 1_000)
    }

    impl SimulatedReplica {
        fn new() -> Self {
            let (start, second) = (Instant::now(), RETENTION_SECONDS);
            let writes = WriteSample { last_commit_ts: ts(second), rows: 0 };
            let mut replica = Self { threshold: RoundThreshold::new(RATE, start), start, second, writes };
            replica.step(STORED_ROWS, 0, true);
            replica
        }

        fn now(&self) -> Instant {
            self.start + Duration::from_secs(self.second - RETENTION_SECONDS)
        }

        fn step(&mut self, visited: usize, deleted: usize, ends_round: bool) {
            let step = GcStepResult { visited, deleted, undecryptable: 0, ends_round };
            self.threshold.record_step(&step, self.now());
        }

        fn run_one_second(&mut self, rows: u64) {
            self.second += 1;
            if rows > 0 {
                self.writes = WriteSample { last_commit_ts: ts(self.second), rows: self.writes.rows + rows };
            }
            self.threshold.record_writes(self.writes, ts(self.second - RETENTION_SECONDS));
        }

        fn seconds_until_round(&mut self, rows_per_second: u64) -> u64 {
            let began = self.second;
            while !self.threshold.is_reached(self.now()) {
                self.run_one_second(rows_per_second);
            }
            self.second - began
        }
    }

    /// The round takes 200 seconds, and its first second needs no pause.
    #[test]
    fn without_writes_the_pause_is_twenty_times_as_long_as_the_round() {
        assert_eq!(SimulatedReplica::new().seconds_until_round(0), 20 * 199);
    }

    #[test]
    fn a_few_writes_shorten_the_pause_only_a_little() {
        let seconds = SimulatedReplica::new().seconds_until_round(1);
        assert!((3_900..20 * 199).contains(&seconds), "{seconds}");
    }

    #[test]
    fn many_writes_start_a_round_soon_after_the_watermark_reaches_them() {
        let seconds = SimulatedReplica::new().seconds_until_round(100_000);
        assert!((RETENTION_SECONDS..RETENTION_SECONDS * 13 / 10).contains(&seconds), "{seconds}");
    }

    #[test]
    fn the_last_writes_before_an_idle_period_become_pending_at_once() {
        let mut replica = SimulatedReplica::new();
        replica.run_one_second(1);
        replica.run_one_second(STORED_ROWS as u64 / 8);
        replica.threshold.record_writes(replica.writes, replica.writes.last_commit_ts);
        assert!(replica.threshold.is_reached(replica.now()));
        assert_eq!(replica.threshold.pending_rows(), replica.writes.rows);
    }

    #[test]
    fn a_round_continues_to_its_end_and_rows_of_that_time_stay_pending() {
        let mut replica = SimulatedReplica::new();
        replica.step(1_000, 0, false);
        replica.run_one_second(7);
        assert!(replica.threshold.is_reached(replica.now()));
        (0..2 * RETENTION_SECONDS).for_each(|_| replica.run_one_second(0));
        replica.step(STORED_ROWS, 0, true);
        assert!(!replica.threshold.is_reached(replica.now()));
        assert_eq!(replica.threshold.pending_rows(), 7);
    }

    #[test]
    fn a_store_that_has_become_small_needs_no_pause() {
        let mut replica = SimulatedReplica::new();
        replica.step(STORED_ROWS, STORED_ROWS - RATE.get() as usize, true);
        assert_eq!(replica.seconds_until_round(0), 0);
    }

    #[test]
    fn samples_stay_few_while_the_watermark_stops() {
        let mut threshold = RoundThreshold::new(RATE, Instant::now());
        for second in 1..=86_400 {
            threshold.record_writes(WriteSample { last_commit_ts: ts(second), rows: second }, ts(0));
        }
        assert!(threshold.samples.len() < 100, "{}", threshold.samples.len());
    }
}
