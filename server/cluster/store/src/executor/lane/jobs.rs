//! Executes the jobs of one batch. All of this runs on a thread of its own.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::calls::Venue;
use crate::error::StoreError;
use crate::executor::attempts::Attempts;
use crate::executor::job::{Batch, JobNumber, RunOutcome, is_full, is_large};
use crate::executor::queued_job::{JobOutcome, QueuedJob};
use crate::executor::supervision::BatchProgress;
use crate::executor::transaction::{
    FinishedTransaction, Freshness, MAX_PREFETCHED_KEYS, PendingTransaction, RemoteReads, Transaction,
    UncommittedBatch,
};
use crate::executor::waiting::WaitingJobs;

/// How often a shared batch collects the rows that its jobs lack, and fetches them together. After that, each further
/// row needs a call.
const FETCH_ROUNDS: usize = 4;

/// Jobs with the outcomes that they get if their batch commits.
pub(super) type ExecutedJobs = Vec<(QueuedJob, JobOutcome)>;

/// The part of a lane that moves to a thread for each batch.
#[derive(Default)]
pub(super) struct LaneJobs {
    pub queue: BTreeMap<JobNumber, QueuedJob>,
    pub waiting: WaitingJobs,
    /// Keys that have changed, and for which jobs are waiting.
    changed_keys: VecDeque<Bytes>,
    /// The jobs that wait for the commit. The last one is running.
    pub executed: ExecutedJobs,
    /// The jobs that run again in this batch, after their rows were fetched.
    deferred: Vec<QueuedJob>,
    /// Whether another round of fetches can follow.
    may_defer: bool,
}

/// How the execution of a batch has ended.
pub(super) enum BatchEnd {
    Commit(Box<FinishedTransaction>),
    NeedsSettledSnapshot,
    /// No job has run.
    PredecessorFails,
    Failed(StoreError),
    Panicked,
}

impl LaneJobs {
    pub fn has_work(&self) -> bool {
        !self.queue.is_empty() || !self.changed_keys.is_empty()
    }

    pub fn enqueue(&mut self, entries: impl IntoIterator<Item = QueuedJob>) {
        for queued in entries {
            let replaced = self.queue.insert(queued.number, queued);
            assert!(replaced.is_none(), "a job must be queued only once");
        }
    }

    /// Makes all jobs run again.
    pub fn requeue(&mut self) {
        let executed = mem::take(&mut self.executed);
        let waiting = self.waiting.remove_if(|_| true);
        let deferred = mem::take(&mut self.deferred);
        self.enqueue(executed.into_iter().map(|(queued, _)| queued).chain(waiting).chain(deferred));
        self.changed_keys.clear();
    }

    /// `changed` is `None` if any key may have changed.
    pub fn wake(&mut self, changed: Option<Vec<Bytes>>, now: Instant) {
        let Some(changed) = changed else { return self.requeue() };
        self.changed_keys
            .extend(BTreeSet::from_iter(changed.into_iter().filter(|key| self.waiting.is_awaited(key))));
        while let Some(queued) = self.waiting.pop_expired(now) {
            self.enqueue([queued]);
        }
    }

    /// Runs queued jobs in one transaction, until the batch is full. Blocks the thread.
    pub fn execute(
        &mut self,
        pending: PendingTransaction,
        predecessors: Vec<Arc<UncommittedBatch>>,
        freshness: Freshness,
        progress: &BatchProgress,
    ) -> Result<BatchEnd, StoreError> {
        assert!(self.executed.is_empty(), "a commit must not answer the jobs of an earlier batch");
        let fetch_rounds = if pending.stall_timeout.is_some() { FETCH_ROUNDS } else { 0 };
        let Some(rows) = pending.open(true)?.after(predecessors)? else {
            return Ok(BatchEnd::PredecessorFails);
        };
        for round in 0..=fetch_rounds {
            rows.prefetch(
                self.queue.values().flat_map(|queued| &queued.attempts.keys).take(MAX_PREFETCHED_KEYS),
            )?;
            self.may_defer = round < fetch_rounds;
            self.execute_queued(&rows, progress);
            let mut deferred = mem::take(&mut self.deferred);
            let is_finished = deferred.is_empty() || is_large(&rows);
            deferred.iter_mut().for_each(|queued| queued.attempts.has_missed_batch = is_finished);
            self.enqueue(deferred);
            if is_finished {
                break;
            }
        }
        if freshness != Freshness::Settled && rows.needs_settled_snapshot() {
            return Ok(BatchEnd::NeedsSettledSnapshot);
        }
        Ok(BatchEnd::Commit(Box::new(rows.finish()?)))
    }

    fn execute_queued(&mut self, rows: &Transaction, progress: &BatchProgress) {
        let began = Instant::now();
        self.execute_woken(rows, began, progress);
        while let Some(next) = self.queue.first_entry()
            && (self.executed.is_empty() || !next.get().attempts.is_alone)
        {
            let queued = next.remove();
            let is_last = queued.attempts.is_alone;
            self.execute_one(rows, queued, began, progress);
            self.execute_woken(rows, began, progress);
            if is_last || is_full(rows, began) {
                break;
            }
        }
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
        // Otherwise, other jobs could fill each batch before this one has all its rows.
        let defers = self.may_defer && !queued.attempts.has_missed_batch;
        rows.set_remote_reads(match (queued.attempts.venue == Venue::Guest, defers) {
            (false, false) => RemoteReads::Call,
            (false, true) => RemoteReads::Defer,
            (true, true) => RemoteReads::DeferOrRefuse,
            (true, false) => RemoteReads::Refuse,
        });
        let Self { waiting, changed_keys, executed, deferred, .. } = self;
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
        let (mut queued, _) = executed.pop().expect("the running job is the last one");
        match outcome {
            JobOutcome::Waiting(wait, _) if rows.is_local() => {
                waiting.insert(QueuedJob { attempts: Attempts::default(), ..queued }, wait);
            }
            JobOutcome::Waiting(..) => executed.push((queued, outcome)),
            // An uncommitted write may have caused the error.
            JobOutcome::Failed(_) if rows.has_seen_predecessors() => executed.push((queued, outcome)),
            JobOutcome::Obstructed(obstacles) if obstacles.are_only_keys() => {
                queued.attempts.add_keys(obstacles.keys);
                deferred.push(queued);
            }
            _ => queued.finish(outcome),
        }
    }
}
