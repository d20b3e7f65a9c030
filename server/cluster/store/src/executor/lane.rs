//! A lane executes the jobs that have the same home group and the same other groups.
//!
//! The lane takes all queued jobs, and runs them one after another in one transaction. Each job sees the writes of the
//! jobs before it. So jobs for the same key never conflict, and a row that changes many times is written only once. The
//! answers are sent after the commit. Meanwhile, the next batch is collected.
//!
//! A lane never waits for a group that is not its own. So a group that is down stops only the jobs that need it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_sys::task;
use elastickv_types::GroupId;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::ExecutorState;
use super::attempts::Attempts;
use super::commit::is_contention;
use super::job::{Batch, JobNumber, Progress, is_full};
use super::queued_job::{JobOutcome, QueuedJob};
use super::supervision::BatchProgress;
use super::transaction::{
    FinishedTransaction, Freshness, MAX_PREFETCHED_KEYS, Obstacles, PendingTransaction, Transaction,
};
use super::turns::Turns;
use super::waiting::{SeenState, WaitingJobs};
use crate::error::{ErrorKind, StoreError};
use crate::groups::Group;

/// After this many setbacks, a job that has a conflict gets its own batch.
const SHARED_ATTEMPTS: u32 = 4;
/// How often a lane with waiting jobs checks whether this node still leads, and whether their callers still wait.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct Lane {
    executor: Arc<ExecutorState>,
    group: Arc<Group>,
    others: BTreeSet<GroupId>,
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

#[expect(clippy::large_enum_variant, reason = "the value is never stored")]
enum BatchEnd {
    Commit(FinishedTransaction),
    NeedsSettledSnapshot,
}

impl Lane {
    pub fn new(executor: Arc<ExecutorState>, group: Arc<Group>, others: BTreeSet<GroupId>) -> Self {
        Self {
            executor,
            group,
            others,
            jobs: LaneJobs::default(),
            turns: None,
            freshness: Freshness::Acknowledged,
        }
    }

    pub async fn run(mut self, mut incoming: mpsc::UnboundedReceiver<QueuedJob>) {
        let (mut seen, mut next_check) = (SeenState::of(&self.group), Instant::now());
        loop {
            self.jobs.enqueue(std::iter::from_fn(|| incoming.try_recv().ok()));
            // A snapshot is opened after this. So no change is missed by both the snapshot and the next comparison.
            let earlier = mem::replace(&mut seen, SeenState::of(&self.group));
            if !self.jobs.waiting.is_empty() {
                let now = Instant::now();
                if now >= next_check {
                    next_check = now + CHECK_INTERVAL;
                    self.jobs.waiting.remove_if(|entry| entry.answer.is_closed());
                }
                self.jobs.wake(seen.changes_since(&earlier, &self.group), now);
            }
            if !self.jobs.queue.is_empty() || !self.jobs.changed_keys.is_empty() {
                self.run_batch().await;
                continue;
            }
            self.turns = None;
            if self.jobs.waiting.is_empty() {
                let mut lanes = self.executor.lanes.lock();
                if incoming.is_empty() {
                    return drop(lanes.remove(&(self.group.id(), self.others.clone())));
                }
                continue;
            }
            let wake_at = self.jobs.waiting.next_deadline().map_or(next_check, |at| at.min(next_check));
            tokio::select! {
                Some(entry) = incoming.recv() => self.jobs.enqueue([entry]),
                Ok(()) = self.group.group().wait_applied(seen.next_index) => {}
                () = sleep_until(wake_at) => {}
            }
        }
    }

    /// The snapshot is taken after all jobs in the queue have arrived, so it contains all writes that they must see.
    async fn run_batch(&mut self) {
        let (executor, is_local) = (self.executor.clone(), self.others.is_empty());
        let shared = &executor.shared;
        let is_contended = self.jobs.queue.values().next().is_some_and(|oldest| oldest.attempts.is_contended);
        self.turns = self.turns.take().or_else(|| Turns::new(&shared.router).filter(|_| is_contended));
        let _pass = if is_local && self.turns.is_none() { self.group.gate.pass().await } else { None };
        let freshness = mem::replace(&mut self.freshness, Freshness::Acknowledged);
        let pending =
            match shared.begin_transaction(&self.group, &self.others, freshness, self.turns.as_mut()).await {
                Ok(pending) => pending,
                Err(error) => return self.fail_all(&error),
            };

        // A job that reads from other groups may wait for one of them.
        let progress = Arc::new(BatchProgress::new(if is_local {
            Duration::ZERO
        } else {
            shared.router.request_timeout()
        }));
        let (mut jobs, its_progress) = (mem::take(&mut self.jobs), progress.clone());
        let execute = move || {
            let end = catch_unwind(AssertUnwindSafe(|| jobs.execute(pending, freshness, &its_progress)));
            (jobs, end.ok())
        };
        let executed = async {
            if is_local { task::blocking(execute).await } else { task::blocking_for_client(execute).await }
        };
        let Ok((jobs, end)) = executor.supervision.watch(&progress, executed).await else { return };
        self.jobs = jobs;
        let result = match end {
            None => {
                executor.supervision.report_panic();
                self.jobs.requeue();
                return mem::take(&mut self.jobs.queue)
                    .into_values()
                    .for_each(|it| it.finish(JobOutcome::Panicked));
            }
            Some(Ok(BatchEnd::NeedsSettledSnapshot)) => {
                self.freshness = Freshness::Settled;
                return self.jobs.requeue();
            }
            Some(Ok(BatchEnd::Commit(finished))) => shared.commit_transaction(finished).await,
            Some(Err(error)) if self.jobs.executed.is_empty() => return self.fail_all(&error),
            Some(Err(error)) => Err(error),
        };
        if !result.as_ref().is_err_and(is_contention) {
            self.turns = None;
        }
        for (mut entry, verdict) in mem::take(&mut self.jobs.executed) {
            match &result {
                Ok(()) if matches!(verdict, JobOutcome::Done) => {
                    entry.job.committed();
                    entry.finish(verdict);
                }
                Ok(()) => entry.finish(verdict),
                Err(error) => self.retry_or_fail(entry, error),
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
        mem::take(&mut self.jobs.queue).into_values().for_each(|entry| self.retry_or_fail(entry, error));
    }

    fn retry_or_fail(&mut self, mut entry: QueuedJob, error: &StoreError) {
        let attempts = &mut entry.attempts;
        let runs_again = match error.kind() {
            _ if error.is_moved() => return entry.finish(JobOutcome::Obstructed(Obstacles::default())),
            _ if is_contention(error) => {
                attempts.is_contended = true;
                attempts.is_alone |= attempts.setbacks >= SHARED_ATTEMPTS;
                attempts.count_setback(&self.executor.shared.router)
            }
            // Another job, or a later step of this job, may have caused the error of the whole batch.
            ErrorKind::Invalid | ErrorKind::StorageFull => !mem::replace(&mut attempts.is_alone, true),
            _ => false,
        };
        if runs_again { self.jobs.enqueue([entry]) } else { entry.finish(JobOutcome::Failed(error.clone())) }
    }
}

impl LaneJobs {
    fn enqueue(&mut self, entries: impl IntoIterator<Item = QueuedJob>) {
        self.queue.extend(entries.into_iter().map(|entry| (entry.number, entry)));
    }

    /// Makes all jobs run again.
    fn requeue(&mut self) {
        let (executed, waiting) = (mem::take(&mut self.executed), self.waiting.remove_if(|_| true));
        self.enqueue(executed.into_iter().map(|(entry, _)| entry).chain(waiting));
        self.changed_keys.clear();
    }

    /// `changed` is `None` if any key may have changed.
    fn wake(&mut self, changed: Option<Vec<Bytes>>, now: Instant) {
        let Some(changed) = changed else { return self.requeue() };
        self.changed_keys
            .extend(BTreeSet::from_iter(changed.into_iter().filter(|key| self.waiting.is_awaited(key))));
        while let Some(entry) = self.waiting.pop_expired(now) {
            self.enqueue([entry]);
        }
    }

    fn execute(
        &mut self,
        pending: PendingTransaction,
        freshness: Freshness,
        progress: &BatchProgress,
    ) -> Result<BatchEnd, StoreError> {
        let rows = pending.open(true)?;
        rows.prefetch(self.queue.values().flat_map(|entry| &entry.attempts.keys).take(MAX_PREFETCHED_KEYS))?;
        let began = Instant::now();
        self.execute_woken(&rows, began, progress);
        while let Some(next) = self.queue.first_entry()
            && (self.executed.is_empty() || !next.get().attempts.is_alone)
        {
            let entry = next.remove();
            let is_last = entry.attempts.is_alone;
            self.execute_one(&rows, entry, began, progress);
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
                let (number, is_ready) = (waiting.number, waiting.job.is_ready(rows, &key));
                from = number + 1;
                if (rows.take_obstacles().is_some() || is_ready)
                    && let Some(entry) = self.waiting.remove(number)
                {
                    match is_full(rows, began) {
                        true => self.enqueue([entry]),
                        false => self.execute_one(rows, entry, began, progress),
                    }
                }
            }
        }
    }

    fn execute_one(
        &mut self,
        rows: &Transaction,
        entry: QueuedJob,
        began: Instant,
        progress: &BatchProgress,
    ) {
        if entry.answer.is_closed() {
            return;
        }
        let Self { waiting, changed_keys, executed, .. } = self;
        let batch = Batch { rows, awaited: waiting.awaited(), began, is_alone: entry.attempts.is_alone };
        // The job must survive a panic, so that its caller learns the cause.
        executed.push((entry, JobOutcome::Done));
        let Some((QueuedJob { job, .. }, _)) = executed.last_mut() else { return };
        let undone = rows.savepoint(|| {
            let result = progress.supervise(job.time_limit(), || job.run(rows, &batch));
            match (rows.take_obstacles(), result) {
                (Some(obstacles), _) => Err(JobOutcome::Obstructed(obstacles)),
                (None, Err(error)) => Err(JobOutcome::Failed(error)),
                (None, Ok(Progress::Declined(()))) => Err(JobOutcome::Done),
                (None, Ok(Progress::Waiting(wait))) => Err(JobOutcome::Waiting(wait, rows.timestamp())),
                (None, Ok(Progress::Done(()))) => {
                    rows.for_each_written_key(|key| {
                        changed_keys.extend(batch.is_awaited(key).then(|| key.clone()))
                    });
                    Ok(())
                }
            }
        });
        // After a failed read, the whole batch fails.
        let Some(verdict) = undone.err().filter(|_| rows.check_reads().is_ok()) else { return };
        let Some((entry, _)) = executed.pop() else { return };
        match verdict {
            JobOutcome::Waiting(wait, _) if rows.is_local() => {
                waiting.insert(QueuedJob { attempts: Attempts::default(), ..entry }, wait);
            }
            JobOutcome::Waiting(..) => executed.push((entry, verdict)),
            _ => entry.finish(verdict),
        }
    }
}
