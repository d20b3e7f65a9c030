//! A lane executes the jobs that have the same home group and the same [`Reach`].
//!
//! The lane takes all queued jobs, and runs them one after another in one transaction. Each job sees the writes of the
//! jobs before it. So jobs for the same key never conflict, and a row that changes many times is written only once. The
//! answers are sent after the commit. Meanwhile, the next batch is collected. On a long link, a lane without other
//! groups also runs that batch already ([`commits`]).
//!
//! Normally, all jobs across groups share one lane, and therefore one two-phase commit ([`shared`]). If a group does not
//! answer, the jobs get a lane for each set of groups. A group that is down then stops only the jobs that need it.

mod commits;
mod jobs;
mod shared;

use std::collections::BTreeSet;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use elastickv_sys::{random, task};
use elastickv_types::{GroupId, RequestId};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::commit::is_contention;
use super::queued_job::{JobOutcome, QueuedJob};
use super::supervision::BatchProgress;
use super::transaction::{FinishedTransaction, Freshness, Obstacles, PendingTransaction, UncommittedBatch};
use super::turns::Turns;
use super::waiting::SeenState;
use super::{Executor, ExecutorState};
use crate::error::{ErrorKind, StoreError};
use crate::groups::Group;
use crate::kv::CommitLimits;
use commits::{Commits, CommittingBatch, answer_committed};
use jobs::{BatchEnd, ExecutedJobs, LaneJobs};

/// After this many setbacks, a job that has a conflict gets its own batch.
const SHARED_ATTEMPTS: u32 = 4;
/// A commit that waits for the locks of a few others needs up to this many round trips.
const ROUND_TRIPS_UNTIL_STALL: u32 = 25;
/// How often a lane with waiting jobs checks whether this node still leads, and whether their callers still wait.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The groups other than the home that the jobs of a lane may use.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Reach {
    Only(BTreeSet<GroupId>),
    Any,
}

pub(super) struct Lane {
    executor: Arc<ExecutorState>,
    group: Arc<Group>,
    reach: Reach,
    jobs: LaneJobs,
    /// Only a lane without other groups uses this.
    commits: Commits,
    turns: Option<Turns>,
    /// Where a shared lane takes its turns.
    contended_groups: BTreeSet<GroupId>,
    /// The groups that the last batch of a shared lane has read.
    read_groups: BTreeSet<GroupId>,
    freshness: Freshness,
}

impl Lane {
    pub fn new(executor: Arc<ExecutorState>, group: Arc<Group>, reach: Reach) -> Self {
        Self {
            executor,
            group,
            reach,
            jobs: LaneJobs::default(),
            commits: Commits::default(),
            turns: None,
            contended_groups: BTreeSet::new(),
            read_groups: BTreeSet::new(),
            freshness: Freshness::Acknowledged,
        }
    }

    /// Runs until the lane has no jobs left.
    pub async fn run(mut self, mut incoming: mpsc::UnboundedReceiver<QueuedJob>) {
        let mut seen = SeenState::of(&self.group);
        let mut next_check = Instant::now();
        loop {
            self.wait_for_commits().await;
            self.jobs.enqueue(std::iter::from_fn(|| incoming.try_recv().ok()));
            // A snapshot is opened after this. So no change is missed by both the snapshot and the next comparison.
            let earlier = mem::replace(&mut seen, SeenState::of(&self.group));
            if !self.jobs.waiting.is_empty() {
                let now = Instant::now();
                if now >= next_check {
                    next_check = now + CHECK_INTERVAL;
                    self.jobs.waiting.remove_if(|queued| queued.answer.is_closed());
                }
                self.jobs.wake(seen.changes_since(&earlier, &self.group), now);
            }
            if self.jobs.has_work() {
                if !self.is_local() {
                    Box::pin(self.run_batch_across_groups(&mut incoming)).await;
                } else if self.commits.is_empty() || self.overlap().is_some() {
                    self.run_local_batch().await;
                } else {
                    self.commits.stop_overlapping();
                }
                continue;
            }
            self.end_turns();
            let has_waiting = !self.jobs.waiting.is_empty();
            if !has_waiting && self.commits.is_empty() {
                // Jobs are submitted under this lock, so none can arrive between the check and the removal.
                let mut lanes = self.executor.lanes.lock();
                if incoming.is_empty() {
                    assert!(self.jobs.executed.is_empty(), "a lane must answer its jobs before it ends");
                    lanes.remove(&(self.group.id(), self.reach.clone()));
                    return;
                }
                continue;
            }
            let wake_at = self.jobs.waiting.next_deadline().map_or(next_check, |at| at.min(next_check));
            tokio::select! {
                Some(()) = self.commits.advance() => {}
                Some(queued) = incoming.recv() => self.jobs.enqueue([queued]),
                Ok(()) = self.group.handle().wait_applied(seen.next_index), if has_waiting => {}
                () = sleep_until(wake_at), if has_waiting => {}
            }
        }
    }

    /// Waits until the next batch may begin, and takes back the jobs of the commits that have failed.
    async fn wait_for_commits(&mut self) {
        while !self.commits.is_empty() {
            match self.commits.next_start() {
                Some(start) if start <= Instant::now() => break,
                Some(start) => drop(timeout_at(start, self.commits.advance()).await),
                None => drop(self.commits.advance().await),
            }
        }
        let failed = self.commits.take_failed();
        if failed.is_empty() && self.is_local() {
            self.end_turns();
        }
        for (jobs, error) in failed {
            self.handle_failure(jobs, &error);
        }
    }

    /// The round trip, if the next batch may overlap with others.
    fn overlap(&self) -> Option<Duration> {
        let round_trip = self.group.handle().dominant_round_trip()?;
        let oldest = self.jobs.queue.values().next().map(|queued| &queued.attempts);
        let is_exclusive = oldest.is_some_and(|attempts| attempts.is_contended || attempts.is_alone)
            || self.freshness == Freshness::Settled;
        (!is_exclusive).then_some(round_trip)
    }

    fn is_local(&self) -> bool {
        matches!(&self.reach, Reach::Only(others) if others.is_empty())
    }

    /// A batch that takes longer counts as stalled.
    fn stall_timeout(&self) -> Duration {
        let group = self.group.handle();
        group.config().election_timeout
            + group.long_round_trip().unwrap_or_default() * ROUND_TRIPS_UNTIL_STALL
    }

    /// After a group has failed, new jobs do not wait for the end of the batch.
    async fn run_batch_across_groups(&mut self, incoming: &mut mpsc::UnboundedReceiver<QueuedJob>) {
        let executor = Executor(self.executor.clone());
        let group = self.group.clone();
        let step = self.stall_timeout() * 2 / 5;
        let is_shared = self.reach == Reach::Any;
        let watch_groups = async {
            loop {
                // The probe ends before the batch counts as stalled.
                sleep(step).await;
                if executor.0.outages.probe(&executor.0.shared.router, step).await {
                    continue;
                }
                while is_shared && let Ok(mut queued) = incoming.try_recv() {
                    queued.attempts.is_separate = true;
                    executor.submit(&group, queued);
                }
            }
        };
        tokio::select! {
            biased;
            () = self.run_and_commit_batch() => {}
            () = watch_groups => {}
        }
    }

    fn separate(&self, mut queued: QueuedJob) {
        queued.attempts.is_separate = true;
        Executor(self.executor.clone()).submit(&self.group, queued);
    }

    fn end_turns(&mut self) {
        self.turns = None;
        self.contended_groups.clear();
    }

    fn take_turns_if_contended(&mut self) {
        let is_contended = self.jobs.queue.values().next().is_some_and(|oldest| oldest.attempts.is_contended);
        if is_contended && self.turns.is_none() {
            self.turns = Turns::new(&self.executor.shared.router);
        }
    }

    /// Returns when the commit has begun.
    async fn run_local_batch(&mut self) {
        let began = Instant::now();
        let overlap = self.overlap();
        self.take_turns_if_contended();
        let gate = &self.group.gate;
        let pass = if self.turns.is_none() { self.commits.advance_during(gate.pass()).await } else { None };
        let Some(mut finished) = self.execute_batch().await else { return };
        let writes = (overlap.is_some() && !finished.rows.is_empty()).then(|| {
            let request = RequestId::created_at(self.group.clock().now().unix_ms(), random::fast_bytes());
            finished.write.request_id = Some(request);
            let rows = mem::take(&mut finished.rows);
            Arc::new(UncommittedBatch { request, reads: finished.write.reads.clone(), rows })
        });
        let bytes = finished.write.mutations.encoded_len();
        let batch = CommittingBatch { jobs: mem::take(&mut self.jobs.executed), writes, bytes };
        let shared = self.executor.shared.clone();
        let commit = async move {
            let _pass = pass;
            shared.commit_transaction(finished, None).await
        };
        self.commits.push(batch, commit, overlap, began);
    }

    async fn run_and_commit_batch(&mut self) {
        self.take_turns_if_contended();
        let Some(finished) = self.execute_batch().await else { return };
        if self.reach == Reach::Any {
            self.commit_shared(finished).await;
        } else {
            self.commit(finished, None).await;
        }
    }

    /// Returns whether the batch has committed.
    async fn commit(&mut self, finished: FinishedTransaction, limits: Option<CommitLimits>) -> bool {
        let executed = mem::take(&mut self.jobs.executed);
        let result = self.executor.shared.commit_transaction(finished, limits).await;
        match &result {
            Ok(()) => {
                self.end_turns();
                answer_committed(executed);
            }
            Err(error) => self.handle_failure(executed, error),
        }
        result.is_ok()
    }

    async fn begin(&mut self, freshness: Freshness) -> Result<PendingTransaction, StoreError> {
        let Reach::Only(others) = &self.reach else { return Box::pin(self.begin_shared(freshness)).await };
        let begun =
            self.executor.shared.begin_transaction(&self.group, others, freshness, self.turns.as_mut());
        self.commits.advance_during(begun).await
    }

    /// Returns `None` if no job waits for a commit. The snapshot is taken after all jobs in the queue have arrived, so it
    /// contains all writes that they must see.
    async fn execute_batch(&mut self) -> Option<FinishedTransaction> {
        let executor = self.executor.clone();
        let is_local = self.is_local();
        let freshness = mem::replace(&mut self.freshness, Freshness::Acknowledged);
        // A batch that commits from now on may be missing in the snapshot.
        let predecessors = self.commits.predecessors();
        let pending = self.begin(freshness).await.inspect_err(|error| self.fail_all(error)).ok()?;

        // A job that reads from other groups may wait for one of them.
        let remote_time = if is_local { Duration::ZERO } else { executor.shared.router.request_timeout() };
        let progress = Arc::new(BatchProgress::new(remote_time));
        let mut jobs = mem::take(&mut self.jobs);
        let its_progress = progress.clone();
        let execute = move || {
            let end = catch_unwind(AssertUnwindSafe(|| {
                jobs.execute(pending, predecessors, freshness, &its_progress)
            }));
            (jobs, end.map_or(BatchEnd::Panicked, |end| end.unwrap_or_else(BatchEnd::Failed)))
        };
        let executed = async {
            if is_local { task::blocking(execute).await } else { task::blocking_for_client(execute).await }
        };
        let end;
        (self.jobs, end) =
            self.commits.advance_during(executor.supervision.watch(&progress, executed)).await.ok()?;
        match end {
            BatchEnd::Commit(_) if self.jobs.executed.is_empty() => self.end_turns(),
            BatchEnd::Commit(finished) => return Some(*finished),
            BatchEnd::NeedsSettledSnapshot => {
                self.freshness = Freshness::Settled;
                self.jobs.requeue();
            }
            BatchEnd::PredecessorFails => self.commits.stop_overlapping(),
            BatchEnd::Failed(error) if self.jobs.executed.is_empty() => self.fail_all(&error),
            BatchEnd::Failed(error) => {
                let executed = mem::take(&mut self.jobs.executed);
                self.handle_failure(executed, &error);
            }
            BatchEnd::Panicked => {
                executor.supervision.report_panic();
                self.jobs.requeue();
                for queued in mem::take(&mut self.jobs.queue).into_values() {
                    queued.finish(JobOutcome::Panicked);
                }
            }
        }
        None
    }

    /// Returns the jobs of a batch that has failed to their callers, or queues them again.
    fn handle_failure(&mut self, jobs: ExecutedJobs, error: &StoreError) {
        tracing::debug!(group = self.group.id().get(), jobs = jobs.len(), %error, "a batch has failed");
        if self.reach == Reach::Any && self.is_conflict(error) {
            return self.handle_conflict(jobs, error);
        }
        if !is_contention(error) {
            self.end_turns();
        }
        for (queued, _) in jobs {
            self.retry_or_fail(queued, error);
        }
        // Jobs may have started to wait because of writes that were not committed.
        self.jobs.requeue();
    }

    fn fail_all(&mut self, error: &StoreError) {
        self.jobs.requeue();
        self.end_turns();
        let jobs = mem::take(&mut self.jobs.queue).into_values();
        self.handle_failure(jobs.map(|queued| (queued, JobOutcome::Failed(error.clone()))).collect(), error);
    }

    fn retry_or_fail(&mut self, mut queued: QueuedJob, error: &StoreError) {
        if error.is_moved() {
            // The range may be that of another job, and may stay frozen for long.
            queued.attempts.is_separate = true;
            queued.finish(JobOutcome::Obstructed(Obstacles::default()));
            return;
        }
        if self.reach == Reach::Any && error.kind() != ErrorKind::OutcomeUnknown {
            // The cause may be in the groups of another job. After a conflict, a turn must not block all of these groups.
            if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::StorageFull) {
                self.executor.outages.record();
            }
            return self.separate(queued);
        }
        let attempts = &mut queued.attempts;
        let runs_again = if is_contention(error) {
            attempts.is_contended = true;
            attempts.is_alone |= attempts.setbacks >= SHARED_ATTEMPTS;
            attempts.count_setback(&self.executor.shared.router)
        } else if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::StorageFull) && !attempts.is_alone {
            // Another job, or a later step of this job, may have caused the error of the whole batch.
            attempts.is_alone = true;
            true
        } else {
            false
        };
        if runs_again {
            self.jobs.enqueue([queued])
        } else {
            queued.finish(JobOutcome::Failed(error.clone()))
        }
    }
}
