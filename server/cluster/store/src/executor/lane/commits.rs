//! The batches of a lane whose commits have begun (ADR 117).
//!
//! On a short link, there is at most one. On a long link, the next batch begins after a part of the round trip.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use elastickv_sys::safety_rules::SafetyRule;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt, StreamExt};
use tokio::time::Instant;

use super::jobs::ExecutedJobs;
use crate::error::StoreError;
use crate::executor::queued_job::JobOutcome;
use crate::executor::transaction::UncommittedBatch;

const BATCHES_PER_ROUND_TRIP: u32 = 8;
/// If commits take much longer than a round trip, the batches grow instead of their number.
const MAX_BATCHES: usize = 2 * BATCHES_PER_ROUND_TRIP as usize;
/// No further batch begins while the uncommitted writes have this size.
const MAX_BYTES: usize = 8 << 20;

pub(super) struct CommittingBatch {
    pub jobs: ExecutedJobs,
    /// Set if the batch has writes, and later batches may see them.
    pub writes: Option<Arc<UncommittedBatch>>,
    pub bytes: usize,
}

#[derive(Default)]
pub(super) struct Commits {
    batches: VecDeque<CommittingBatch>,
    results: FuturesOrdered<BoxFuture<'static, Result<(), StoreError>>>,
    /// `None` if the next batch must wait for all commits.
    next_start: Option<Instant>,
    failed: Vec<(ExecutedJobs, StoreError)>,
}

impl Commits {
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// When the next batch may begin, if it need not wait for a commit.
    pub fn next_start(&self) -> Option<Instant> {
        let bytes: usize = self.batches.iter().map(|batch| batch.bytes).sum();
        self.next_start.filter(|_| self.batches.len() < MAX_BATCHES && bytes < MAX_BYTES)
    }

    /// Makes the next batch wait for all commits.
    pub fn stop_overlapping(&mut self) {
        self.next_start = None;
    }

    pub fn predecessors(&self) -> Vec<Arc<UncommittedBatch>> {
        self.batches.iter().filter_map(|batch| batch.writes.clone()).collect()
    }

    /// With `round_trip`, a further batch may begin before this one has committed. `began` is the start of its execution.
    pub fn push(
        &mut self,
        mut batch: CommittingBatch,
        commit: impl Future<Output = Result<(), StoreError>> + Send + 'static,
        round_trip: Option<Duration>,
        began: Instant,
    ) {
        if !self.is_empty() && SafetyRule::AnswersAfterPredecessors.is_disabled() {
            answer_committed(mem::take(&mut batch.jobs));
        }
        let round_trip = round_trip.filter(|_| self.failed.is_empty());
        self.next_start = round_trip.map(|round_trip| began + round_trip / BATCHES_PER_ROUND_TRIP);
        self.batches.push_back(batch);
        self.results.push_back(commit.boxed());
    }

    /// Waits for the oldest commit, and answers its jobs if it has succeeded. Returns `None` if there is no commit.
    /// Cancellation loses nothing.
    pub async fn advance(&mut self) -> Option<()> {
        assert_eq!(
            self.results.len(),
            self.batches.len(),
            "each batch must get the result of its own commit"
        );
        let result = self.results.next().await?;
        let jobs = self.batches.pop_front()?.jobs;
        match result {
            Ok(()) => answer_committed(jobs),
            Err(error) => {
                self.stop_overlapping();
                self.failed.push((jobs, error));
            }
        }
        Some(())
    }

    /// Runs `work`, and meanwhile answers the batches that commit.
    pub async fn advance_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                Some(()) = self.advance() => {}
                output = &mut work => return output,
            }
        }
    }

    pub fn take_failed(&mut self) -> Vec<(ExecutedJobs, StoreError)> {
        mem::take(&mut self.failed)
    }
}

pub(super) fn answer_committed(jobs: ExecutedJobs) {
    for (mut queued, outcome) in jobs {
        if matches!(outcome, JobOutcome::Done(_)) {
            queued.job.committed();
        }
        queued.finish(outcome);
    }
}
