//! The thread that executes all requests that may write.
//!
//! The writer takes all queued requests, and executes them one after another in one transaction. Each request sees the
//! writes of the requests before it. So requests for the same key never conflict, and a row that changes many times is
//! written only once. The responses are sent after the commit. Meanwhile, the next batch is collected.
//!
//! A commit can still conflict with a write through gRPC, or with the expiry of a key. The writer then executes the
//! requests again. This is safe, because they have no effect before the commit.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use elastickv_store::{CallOrigin, ErrorKind, Freshness, Store, StoreError, Transaction, supervise};
use elastickv_types::Term;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::blocked::{BlockedJob, BlockedJobs, JobNumber};
use super::execution::{Execution, Interruption, database_index};
use super::request::{Outcome, Request, RequestKind, Response};
use super::responses::{earlier_response, store_response};
use super::waiting_reads::written_streams;
use super::{QUICK_SCRIPT_TIME, SharedState, UNBLOCKED};
use crate::error::{BlockedCommand, CommandError};
use crate::pubsub::PublishedMessage;
use crate::reply::Reply;
use crate::scripting::{ScriptEngine, ScriptRunner};
use crate::storage::{root_key, root_type};

/// A batch ends when its writes reach one of these sizes, or when it has run for this time.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_ROWS: usize = 10_000;
const BATCH_TIME: Duration = Duration::from_millis(20);
/// After this many conflicts, only the first step of a request is executed, in its own batch.
const SHARED_ATTEMPTS: u8 = 2;
const MAX_ATTEMPTS: u8 = 10;
/// How often the writer checks whether it is still the leader, and whether blocked clients are still connected.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(derive_more::Debug)]
#[debug("Job({number})")]
pub struct Job {
    pub request: Arc<Request>,
    pub origin: CallOrigin,
    pub answer: oneshot::Sender<Result<Response, StoreError>>,
    pub number: JobNumber,
    /// When a blocked command stops waiting.
    pub deadline: Option<Instant>,
    /// The first step has passed a trial run, so it gets the full time limit for scripts.
    pub passed_trial: bool,
    conflicts: u8,
}

impl Job {
    pub fn new(
        request: Arc<Request>,
        origin: CallOrigin,
        passed_trial: bool,
        answer: oneshot::Sender<Result<Response, StoreError>>,
    ) -> Self {
        Self { request, origin, answer, number: 0, deadline: None, passed_trial, conflicts: 0 }
    }

    pub fn finish(self, result: Result<Response, StoreError>) {
        // The receiver is gone if the client has disconnected.
        drop(self.answer.send(result));
    }

    pub fn finish_with(self, reply: &Reply) {
        let response = self.request.single_reply(reply);
        self.finish(Ok(response));
    }

    fn needs_own_batch(&self) -> bool {
        self.conflicts >= SHARED_ATTEMPTS
    }
}

#[derive(Debug)]
pub struct Writer {
    store: Store,
    shared: Arc<SharedState>,
    engine: ScriptEngine,
    queue: VecDeque<Job>,
    last_number: JobNumber,
    blocked: BlockedJobs,
    /// The term in which the blocked jobs have last checked their keys.
    term: Option<Term>,
    /// `Settled` if the next batch must wait for pending writes.
    freshness: Freshness,
}

/// The results that wait for the commit.
#[derive(Default)]
struct Batch {
    responses: Vec<(Job, Response)>,
    messages: Vec<PublishedMessage>,
    /// Written keys for which jobs may be waiting.
    ready_keys: VecDeque<Bytes>,
}

impl Writer {
    pub fn new(store: Store, shared: Arc<SharedState>) -> Self {
        let (engine, queue, blocked) = (ScriptEngine::default(), VecDeque::new(), BlockedJobs::default());
        Self {
            store,
            shared,
            engine,
            queue,
            last_number: 0,
            blocked,
            term: None,
            freshness: Freshness::Acknowledged,
        }
    }

    pub async fn run(mut self, incoming: &mut mpsc::UnboundedReceiver<Job>) {
        let mut next_check = Instant::now();
        loop {
            self.shared.blocked_writes.store(self.blocked.len(), Ordering::Relaxed);
            if self.queue.is_empty() {
                let wake_at = self.blocked.next_deadline().map_or(next_check, |at| at.min(next_check));
                tokio::select! {
                    biased;
                    job = incoming.recv() => match job {
                        Some(job) => self.accept(job),
                        None => return,
                    },
                    () = tokio::time::sleep_until(wake_at), if self.blocked.len() > 0 => {}
                }
            }
            while let Ok(job) = incoming.try_recv() {
                self.accept(job);
            }
            let (now, term) = (Instant::now(), self.store.leading_term());
            if std::mem::replace(&mut self.term, term) != term {
                // Another leader may have changed the keys. If this node is not the leader, the jobs are forwarded.
                self.requeue_blocked();
            }
            if now >= next_check {
                next_check = now + CHECK_INTERVAL;
                self.blocked.remove_if(|job| job.answer.is_closed());
            }
            // After its deadline, a job runs one last time. So a timeout is a linearizable read too.
            self.queue.extend(std::iter::from_fn(|| self.blocked.pop_expired(now)));
            if !self.queue.is_empty() {
                self.run_batch().await;
            }
        }
    }

    fn accept(&mut self, job: Job) {
        self.last_number += 1;
        self.queue.push_back(Job { number: self.last_number, ..job });
    }

    fn requeue_blocked(&mut self) {
        self.blocked.remove_if(|_| true).into_iter().rev().for_each(|job| self.queue.push_front(job));
    }

    async fn run_batch(&mut self) {
        let rows = match self.store.begin_local(self.freshness).await.and_then(|pending| pending.open()) {
            Ok(rows) => rows,
            Err(error) => return self.queue.drain(..).for_each(|job| job.finish(Err(error.clone()))),
        };
        let freshness = std::mem::replace(&mut self.freshness, Freshness::Acknowledged);
        let (mut batch, began) = (Batch::default(), Instant::now());
        let mut is_first = true;
        while let Some(job) = self.queue.pop_front_if(|job| is_first || !job.needs_own_batch()) {
            let is_last = job.needs_own_batch();
            self.execute(&rows, job, &mut batch);
            if is_last || is_full(&rows) || began.elapsed() >= BATCH_TIME {
                break;
            }
            is_first = false;
        }
        if freshness != Freshness::Settled && rows.needs_settled_snapshot() {
            self.freshness = Freshness::Settled;
            batch.responses.into_iter().rev().for_each(|(job, _)| self.queue.push_front(job));
            return self.requeue_blocked();
        }
        let streams = written_streams(&rows);
        let result = self.store.commit_local(rows).await;
        self.shared.waiting_reads.wake(streams);
        self.shared.blocked_writes.store(self.blocked.len(), Ordering::Relaxed);
        match result {
            Ok(()) => {
                self.shared.pubsub.publish_in_background(batch.messages);
                batch.responses.into_iter().for_each(|(job, response)| job.finish(Ok(response)));
            }
            Err(error) => self.handle_failed_commit(batch, &error),
        }
    }

    fn handle_failed_commit(&mut self, batch: Batch, error: &StoreError) {
        if error.kind() == ErrorKind::OutcomeUnknown {
            // The writes may still be applied, so the next batch waits for them. Otherwise, a job could block on a key
            // just before such a write, and would never wake up.
            self.freshness = Freshness::Settled;
        }
        // One job may have caused the error of the whole batch. In that case, each job is retried in its own batch.
        let is_shared = batch.responses.len() > 1;
        for (mut job, _) in batch.responses.into_iter().rev() {
            job.conflicts = match error.kind() {
                ErrorKind::Conflict => job.conflicts + 1,
                ErrorKind::Locked | ErrorKind::Invalid | ErrorKind::StorageFull if is_shared => {
                    SHARED_ATTEMPTS
                }
                _ => MAX_ATTEMPTS,
            };
            match job.conflicts < MAX_ATTEMPTS {
                true => self.queue.push_front(job),
                false => job.finish(Err(error.clone())),
            }
        }
        // Jobs may have started to wait because of writes that were not committed.
        self.requeue_blocked();
    }

    /// Executes a job, and the blocked jobs that can continue because of it.
    fn execute(&mut self, rows: &Transaction, job: Job, batch: &mut Batch) {
        self.execute_one(rows, job, batch);
        while let Some(key) = batch.ready_keys.pop_front() {
            let mut from = 0;
            while let Some(waiting) = self.blocked.next_waiting_for(&key, from) {
                let number = waiting.job.number;
                from = number + 1;
                let is_ready = |wanted| root_type(rows, &key).map_or(true, |found| found == Some(wanted));
                if waiting.key_type.is_none_or(is_ready)
                    && let Some(job) = self.blocked.remove(number)
                {
                    match is_full(rows) {
                        true => self.queue.push_back(job),
                        false => self.execute_one(rows, job, batch),
                    }
                }
            }
        }
    }

    fn execute_one(&mut self, rows: &Transaction, job: Job, batch: &mut Batch) {
        if job.answer.is_closed() {
            return;
        }
        if matches!(job.request.kind, RequestKind::UnblockWithTimeout | RequestKind::UnblockWithError) {
            return self.unblock(job);
        }
        match supervise(self.shared.script_time(), || self.run_steps(rows, &job, batch)) {
            Ok(Ok(response)) => batch.responses.push((job, response)),
            Ok(Err(Interruption::Blocked(blocked))) => self.block(rows, job, *blocked, batch),
            Ok(Err(Interruption::ScriptTimedOut)) if job.passed_trial => {
                job.finish_with(&CommandError::TimedOut.into_reply());
            }
            Ok(Err(Interruption::ScriptTimedOut)) => {
                job.finish(Ok(Response::new(Outcome::NeedsTrial, Vec::new())))
            }
            Ok(Err(Interruption::ReadOnlyScript)) => {
                job.finish(Ok(Response::new(Outcome::ReadOnlyScript, Vec::new())))
            }
            Err(error) => job.finish(Err(error)),
        }
    }

    /// Returns an interruption only if it concerns the first step. A later step is left for the next request.
    fn run_steps(
        &self,
        rows: &Transaction,
        job: &Job,
        batch: &mut Batch,
    ) -> Result<Result<Response, Interruption>, StoreError> {
        let is_forwarded = job.origin != CallOrigin::Local;
        if is_forwarded && let Some(response) = earlier_response(rows, &job.request)? {
            return Ok(Ok(response));
        }
        let mut execution = Execution::new(rows, &self.shared, None, &job.request);
        let (mut has_written, began) = (false, Instant::now());
        loop {
            let is_first = execution.response.replies.is_empty();
            let time_limit =
                if is_first && job.passed_trial { self.shared.script_time() } else { QUICK_SCRIPT_TIME };
            execution.scripts = Some(ScriptRunner::new(&self.engine, time_limit));
            let effects = match execution.step() {
                Ok(effects) => effects,
                Err(interruption) if is_first => return Ok(Err(interruption)),
                Err(_) => break,
            };
            has_written |= !effects.written_keys.is_empty();
            batch.messages.extend(effects.messages);
            let waiting_before = batch.ready_keys.len();
            let is_awaited = |key: &Bytes| self.blocked.next_waiting_for(key, 0).is_some();
            batch.ready_keys.extend(effects.written_keys.into_iter().filter(is_awaited));
            // Waiting clients get their turn before the next command of a pipeline.
            let wakes_clients = batch.ready_keys.len() > waiting_before;
            let must_commit = job.needs_own_batch() || is_full(rows) || began.elapsed() >= BATCH_TIME;
            if !execution.has_next_step() || wakes_clients || must_commit {
                break;
            }
        }
        if job.origin == CallOrigin::Repeated || (is_forwarded && has_written) {
            store_response(rows, &job.request, &execution.response)?;
        }
        Ok(Ok(execution.response))
    }

    fn block(&mut self, rows: &Transaction, mut job: Job, blocked: BlockedCommand, batch: &mut Batch) {
        let BlockedCommand { keys, key_type, timeout, timeout_reply, repeat_as } = blocked;
        let now = Instant::now();
        job.deadline = job.deadline.or_else(|| now.checked_add(timeout?));
        if job.deadline.is_some_and(|deadline| deadline <= now) {
            let response = job.request.single_reply(&timeout_reply);
            if job.origin == CallOrigin::Repeated
                && let Err(error) = store_response(rows, &job.request, &response)
            {
                return job.finish(Err(error));
            }
            return batch.responses.push((job, response));
        }
        if let Some(words) = repeat_as
            && let Some(command) = Arc::make_mut(&mut job.request).commands.first_mut()
        {
            command.words = words;
        }
        let database = database_index(job.request.commands.first().map_or(0, |command| command.database));
        let keys = keys.iter().map(|key| root_key(database, key)).collect();
        self.blocked.insert(BlockedJob { job: Job { conflicts: 0, ..job }, keys, key_type });
    }

    fn unblock(&mut self, job: Job) {
        let found = self.blocked.remove_if(|blocked| blocked.request.session == job.request.session);
        let count = found.len();
        for blocked in found {
            match job.request.kind {
                RequestKind::UnblockWithError => {
                    blocked.finish_with(&Reply::error(UNBLOCKED));
                }
                _ => self.queue.push_front(Job { deadline: Some(Instant::now()), ..blocked }),
            }
        }
        job.finish_with(&count.into());
    }
}

fn is_full(rows: &Transaction) -> bool {
    let size = rows.write_size();
    size.bytes >= BATCH_BYTES || size.rows >= BATCH_ROWS
}
