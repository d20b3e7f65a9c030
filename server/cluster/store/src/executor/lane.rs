//! A lane executes the jobs that have the same home group and the same [`Reach`].
//!
//! The lane takes all queued jobs, and runs them one after another in one transaction. Each job sees the writes of the
//! jobs before it. So jobs for the same key never conflict, and a row that changes many times is written only once. The
//! answers are sent after the commit. Meanwhile, the next batch is collected.
//!
//! Normally, all jobs across groups share one lane, and therefore one two-phase commit. If a group does not answer, the
//! jobs get a lane for each set of groups. A group that is down then stops only the jobs that need it (ADR 97).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_sys::task;
use elastickv_types::GroupId;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};

use super::attempts::Attempts;
use super::commit::{is_contention, within};
use super::job::{Batch, JobNumber, RunOutcome, is_full};
use super::queued_job::{JobOutcome, QueuedJob};
use super::supervision::BatchProgress;
use super::transaction::{
    FinishedTransaction, Freshness, MAX_PREFETCHED_KEYS, Obstacles, PendingTransaction, Transaction,
};
use super::turns::Turns;
use super::waiting::{SeenState, WaitingJobs};
use super::{Executor, ExecutorState};
use crate::error::{ErrorKind, StoreError};
use crate::groups::Group;

/// After this many setbacks, a job that has a conflict gets its own batch.
const SHARED_ATTEMPTS: u32 = 4;
/// How often a lane with waiting jobs checks whether this node still leads, and whether their callers still wait.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The groups other than the home that the jobs of a lane may use.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Reach {
    Only(BTreeSet<GroupId>),
    /// Each batch has the groups of all its jobs.
    Any,
}

pub(super) struct Lane {
    executor: Arc<ExecutorState>,
    group: Arc<Group>,
    reach: Reach,
    jobs: LaneJobs,
    turns: Option<Turns>,
    freshness: Freshness,
}

/// The part of a lane that moves to a thread for each batch.
#[derive(Default)]
struct LaneJobs {
    queue: BTreeMap<JobNumber, QueuedJob>,
    waiting: WaitingJobs,
    /// Keys that have changed, and for which jobs are waiting.
    changed_keys: VecDeque<Bytes>,
    /// The jobs that wait for the commit. The last one is running.
    executed: Vec<(QueuedJob, JobOutcome)>,
}

/// How the execution of a batch has ended.
enum BatchEnd {
    Commit(FinishedTransaction),
    NeedsSettledSnapshot,
    Failed(StoreError),
    Panicked,
}

impl Lane {
    pub fn new(executor: Arc<ExecutorState>, group: Arc<Group>, reach: Reach) -> Self {
        Self {
            executor,
            group,
            reach,
            jobs: LaneJobs::default(),
            turns: None,
            freshness: Freshness::Acknowledged,
        }
    }

    /// Runs until the lane has no jobs left.
    pub async fn run(mut self, mut incoming: mpsc::UnboundedReceiver<QueuedJob>) {
        let mut seen = SeenState::of(&self.group);
        let mut next_check = Instant::now();
        loop {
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
            if !self.jobs.queue.is_empty() || !self.jobs.changed_keys.is_empty() {
                if self.is_local() {
                    self.run_batch().await;
                } else {
                    Box::pin(self.run_batch_across_groups(&mut incoming)).await;
                }
                continue;
            }
            self.turns = None;
            if self.jobs.waiting.is_empty() {
                // Jobs are submitted under this lock, so none can arrive between the check and the removal.
                let mut lanes = self.executor.lanes.lock();
                if incoming.is_empty() {
                    lanes.remove(&(self.group.id(), self.reach.clone()));
                    return;
                }
                continue;
            }
            let wake_at = self.jobs.waiting.next_deadline().map_or(next_check, |at| at.min(next_check));
            tokio::select! {
                Some(queued) = incoming.recv() => self.jobs.enqueue([queued]),
                Ok(()) = self.group.handle().wait_applied(seen.next_index) => {}
                () = sleep_until(wake_at) => {}
            }
        }
    }

    fn is_local(&self) -> bool {
        matches!(&self.reach, Reach::Only(others) if others.is_empty())
    }

    /// A batch that takes longer counts as stalled.
    fn stall_timeout(&self) -> Duration {
        self.group.handle().config().election_timeout
    }

    /// After a stall, new jobs do not wait for the end of the batch.
    async fn run_batch_across_groups(&mut self, incoming: &mut mpsc::UnboundedReceiver<QueuedJob>) {
        let executor = Executor(self.executor.clone());
        let group = self.group.clone();
        let stall_timeout = self.stall_timeout();
        let is_shared = self.reach == Reach::Any;
        let mut batch = std::pin::pin!(self.run_batch());
        while timeout(stall_timeout, &mut batch).await.is_err() {
            *executor.0.last_stall.lock() = Some(Instant::now());
            while is_shared && let Ok(mut queued) = incoming.try_recv() {
                queued.attempts.is_separate = true;
                executor.submit(&group, queued);
            }
        }
    }

    fn separate(&self, mut queued: QueuedJob) {
        queued.attempts.is_separate = true;
        Executor(self.executor.clone()).submit(&self.group, queued);
    }

    async fn begin(&mut self, freshness: Freshness) -> Result<PendingTransaction, StoreError> {
        let shared = &self.executor.shared;
        let stall_timeout = self.stall_timeout();
        if let Reach::Only(others) = &self.reach {
            return shared.begin_transaction(&self.group, others, freshness, self.turns.as_mut()).await;
        }
        let others = self.jobs.queue.values().flat_map(|queued| &queued.attempts.others).copied().collect();
        let begun = Box::pin(shared.begin_transaction(&self.group, &others, freshness, None));
        let mut pending = within(Some(stall_timeout), begun).await?;
        pending.stall_timeout = Some(stall_timeout);
        Ok(pending)
    }

    /// The snapshot is taken after all jobs in the queue have arrived, so it contains all writes that they must see.
    async fn run_batch(&mut self) {
        let executor = self.executor.clone();
        let is_local = self.is_local();
        let shared = &executor.shared;
        let is_contended = self.jobs.queue.values().next().is_some_and(|oldest| oldest.attempts.is_contended);
        if is_contended && self.turns.is_none() {
            self.turns = Turns::new(&shared.router);
        }
        let _pass = if is_local && self.turns.is_none() { self.group.gate.pass().await } else { None };
        let freshness = mem::replace(&mut self.freshness, Freshness::Acknowledged);
        let pending = match self.begin(freshness).await {
            Ok(pending) => pending,
            Err(error) => return self.fail_all(&error),
        };

        let stall_timeout = pending.stall_timeout;
        // A job that reads from other groups may wait for one of them.
        let progress = Arc::new(BatchProgress::new(if is_local {
            Duration::ZERO
        } else {
            shared.router.request_timeout()
        }));
        let mut jobs = mem::take(&mut self.jobs);
        let its_progress = progress.clone();
        let execute = move || {
            let end = catch_unwind(AssertUnwindSafe(|| jobs.execute(pending, freshness, &its_progress)));
            let end = match end {
                Ok(Ok(end)) => end,
                Ok(Err(error)) => BatchEnd::Failed(error),
                Err(_) => BatchEnd::Panicked,
            };
            (jobs, end)
        };
        let executed = async {
            if is_local { task::blocking(execute).await } else { task::blocking_for_client(execute).await }
        };
        let Ok((jobs, end)) = executor.supervision.watch(&progress, executed).await else { return };
        self.jobs = jobs;
        match end {
            BatchEnd::Commit(finished) => {
                // One job has filled the batch, probably with calls in sequence. Such jobs are faster in parallel.
                if self.reach == Reach::Any && self.jobs.executed.len() == 1 {
                    mem::take(&mut self.jobs.queue).into_values().for_each(|queued| self.separate(queued));
                }
                let result = shared.commit_transaction(finished, stall_timeout).await;
                self.answer_executed(result);
            }
            BatchEnd::NeedsSettledSnapshot => {
                self.freshness = Freshness::Settled;
                self.jobs.requeue();
            }
            BatchEnd::Failed(error) if self.jobs.executed.is_empty() => self.fail_all(&error),
            BatchEnd::Failed(error) => self.answer_executed(Err(error)),
            BatchEnd::Panicked => {
                executor.supervision.report_panic();
                self.jobs.requeue();
                for queued in mem::take(&mut self.jobs.queue).into_values() {
                    queued.finish(JobOutcome::Panicked);
                }
            }
        }
    }

    /// Returns the jobs of a batch to their callers, or queues them again. `result` is that of the commit.
    fn answer_executed(&mut self, result: Result<(), StoreError>) {
        if !result.as_ref().is_err_and(is_contention) {
            self.turns = None;
        }
        for (mut queued, outcome) in mem::take(&mut self.jobs.executed) {
            match &result {
                Ok(()) if matches!(outcome, JobOutcome::Done(_)) => {
                    queued.job.committed();
                    queued.finish(outcome);
                }
                Ok(()) => queued.finish(outcome),
                Err(error) => self.retry_or_fail(queued, error),
            }
        }
        if result.is_err() {
            // Jobs may have started to wait because of writes that were not committed.
            self.jobs.requeue();
        }
    }

    fn fail_all(&mut self, error: &StoreError) {
        self.jobs.requeue();
        self.turns = None;
        for queued in mem::take(&mut self.jobs.queue).into_values() {
            self.retry_or_fail(queued, error);
        }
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
                *self.executor.last_stall.lock() = Some(Instant::now());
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

impl LaneJobs {
    fn enqueue(&mut self, entries: impl IntoIterator<Item = QueuedJob>) {
        self.queue.extend(entries.into_iter().map(|queued| (queued.number, queued)));
    }

    /// Makes all jobs run again.
    fn requeue(&mut self) {
        let executed = mem::take(&mut self.executed);
        let waiting = self.waiting.remove_if(|_| true);
        self.enqueue(executed.into_iter().map(|(queued, _)| queued).chain(waiting));
        self.changed_keys.clear();
    }

    /// `changed` is `None` if any key may have changed.
    fn wake(&mut self, changed: Option<Vec<Bytes>>, now: Instant) {
        let Some(changed) = changed else { return self.requeue() };
        self.changed_keys
            .extend(BTreeSet::from_iter(changed.into_iter().filter(|key| self.waiting.is_awaited(key))));
        while let Some(queued) = self.waiting.pop_expired(now) {
            self.enqueue([queued]);
        }
    }

    /// Runs queued jobs in one transaction, until the batch is full. Blocks the thread.
    fn execute(
        &mut self,
        pending: PendingTransaction,
        freshness: Freshness,
        progress: &BatchProgress,
    ) -> Result<BatchEnd, StoreError> {
        let rows = pending.open(true)?;
        rows.prefetch(
            self.queue.values().flat_map(|queued| &queued.attempts.keys).take(MAX_PREFETCHED_KEYS),
        )?;
        let began = Instant::now();
        self.execute_woken(&rows, began, progress);
        while let Some(next) = self.queue.first_entry()
            && (self.executed.is_empty() || !next.get().attempts.is_alone)
        {
            let queued = next.remove();
            let is_last = queued.attempts.is_alone;
            self.execute_one(&rows, queued, began, progress);
            self.execute_woken(&rows, began, progress);
            if is_last || is_full(&rows, began) {
                break;
            }
        }
        if freshness != Freshness::Settled && rows.needs_settled_snapshot() {
            return Ok(BatchEnd::NeedsSettledSnapshot);
        }
        rows.finish().map(BatchEnd::Commit)
    }

    /// Executes the waiting jobs that can continue, oldest first.
    fn execute_woken(&mut self, rows: &Transaction, began: Instant, progress: &BatchProgress) {
        while let Some(key) = self.changed_keys.pop_front() {
            let mut from = 0;
            while let Some(waiting) = self.waiting.next_waiting_for(&key, from) {
                let number = waiting.number;
                let is_ready = waiting.job.is_ready(rows, &key);
                from = number + 1;
                if (rows.take_obstacles().is_some() || is_ready)
                    && let Some(queued) = self.waiting.remove(number)
                {
                    if is_full(rows, began) {
                        self.enqueue([queued])
                    } else {
                        self.execute_one(rows, queued, began, progress)
                    }
                }
            }
        }
    }

    /// Runs a job in a savepoint. Afterwards, the job waits for the commit, waits for a key, or is back at its caller.
    fn execute_one(
        &mut self,
        rows: &Transaction,
        queued: QueuedJob,
        began: Instant,
        progress: &BatchProgress,
    ) {
        if queued.answer.is_closed() {
            return;
        }
        let Self { waiting, changed_keys, executed, .. } = self;
        let batch = Batch { rows, awaited: waiting.awaited(), began, is_alone: queued.attempts.is_alone };
        // The job must survive a panic, so that its caller learns the cause.
        executed.push((queued, JobOutcome::Done(Duration::ZERO)));
        let (QueuedJob { job, .. }, outcome) = executed.last_mut().expect("the running job is the last one");
        let undone = rows.savepoint(|| {
            let result = progress.supervise(job.time_limit(), || job.run(rows, &batch));
            match (rows.take_obstacles(), result) {
                (Some(obstacles), _) => Err(JobOutcome::Obstructed(obstacles)),
                (None, Err(error)) => Err(JobOutcome::Failed(error)),
                (None, Ok(RunOutcome::Declined(()))) => Err(JobOutcome::Done(Duration::ZERO)),
                (None, Ok(RunOutcome::Waiting(wait))) => Err(JobOutcome::Waiting(wait, rows.timestamp())),
                (None, Ok(RunOutcome::Done(()))) => {
                    *outcome =
                        JobOutcome::Done(rows.spend_write_budgets(job.payer()).map_err(JobOutcome::Failed)?);
                    rows.for_each_written_key(|key| {
                        if batch.is_awaited(key) {
                            changed_keys.push_back(key.clone());
                        }
                    });
                    Ok(())
                }
            }
        });
        // After a failed read, the whole batch fails.
        let Some(outcome) = undone.err().filter(|_| rows.check_reads().is_ok()) else { return };
        let (queued, _) = executed.pop().expect("the running job is the last one");
        match outcome {
            JobOutcome::Waiting(wait, _) if rows.is_local() => {
                waiting.insert(QueuedJob { attempts: Attempts::default(), ..queued }, wait);
            }
            JobOutcome::Waiting(..) => executed.push((queued, outcome)),
            _ => queued.finish(outcome),
        }
    }
}
