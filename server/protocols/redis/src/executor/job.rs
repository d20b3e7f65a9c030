//! A request that may write, as a job of the executor.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_store::{Batch, Job, RunOutcome, StoreError, Transaction, Wait};
use tokio::time::Instant;

use super::QUICK_SCRIPT_TIME;
use super::execution::{Execution, Interruption};
use super::request::{Outcome, Request, Response};
use super::waits::{Unblock, Waits};
use crate::context::{ScriptPermit, SharedState};
use crate::error::{BlockedCommand, CommandError};
use crate::pubsub::{PublishedMessage, RemoteReceivers};
use crate::reply::Reply;
use crate::storage::{KeyType, root_type};

/// The clocks of two nodes differ by less than this.
const MAX_CLOCK_DIFFERENCE_MS: u64 = 1_000;
/// A script can choose other channels in each run. After this many rounds, it gets only the local count for new ones.
const MAX_COUNTING_ROUNDS: u32 = 2;

/// The trial run of a slow script in the first step.
#[derive(Clone, Debug)]
pub enum Trial {
    NotMade,
    /// The step gets the full time limit for scripts.
    Passed,
    Failed(Reply),
}

/// What the leader has learned from the other nodes about the subscribers that a request reaches.
#[derive(Clone, Default, Debug)]
pub struct CountedReceivers {
    pub counts: RemoteReceivers,
    pub rounds: u32,
}

#[derive(derive_more::Debug)]
#[debug("RequestJob")]
pub struct RequestJob {
    shared: Arc<SharedState>,
    waits: Arc<Waits>,
    request: Arc<Request>,
    trial: Trial,
    receivers: CountedReceivers,
    /// Set after the command has waited for a key.
    blocked: Option<Blocked>,
    /// The messages of the last run.
    messages: Vec<PublishedMessage>,
}

struct Blocked {
    key_type: Option<KeyType>,
    deadline: Option<Instant>,
    timeout_reply: Reply,
}

impl RequestJob {
    pub fn new(
        shared: Arc<SharedState>,
        waits: Arc<Waits>,
        request: Arc<Request>,
        trial: Trial,
        receivers: CountedReceivers,
    ) -> Self {
        Self { shared, waits, request, trial, receivers, blocked: None, messages: Vec::new() }
    }

    /// Returns an interruption only if it concerns the first step. A later step is left for the next request.
    fn run_steps(&mut self, rows: &Transaction, batch: &Batch<'_>) -> Result<Response, Interruption> {
        let mut execution = Execution::new(rows, &self.shared, None, &self.request);
        execution.remote_receivers = &self.receivers.counts;
        loop {
            let is_first = execution.response.replies.is_empty();
            let has_passed = is_first && matches!(self.trial, Trial::Passed);
            let time_limit = if has_passed { self.shared.script_time() } else { QUICK_SCRIPT_TIME };
            execution.scripts = Some(ScriptPermit::new(time_limit));
            let effects = match execution.step() {
                Ok(effects) => effects,
                Err(interruption) if is_first => return Err(interruption),
                Err(_) => break,
            };
            self.messages.extend(effects.messages);
            // Waiting clients get their turn before the next command of a pipeline.
            let wakes_clients = effects.written_keys.iter().any(|key| batch.is_awaited(key));
            if !execution.has_next_step() || wakes_clients || batch.is_full() {
                break;
            }
        }
        Ok(execution.response)
    }

    fn needs_receivers(&self, response: &Response) -> bool {
        !response.uncounted_topics.is_empty()
            && self.receivers.rounds < MAX_COUNTING_ROUNDS
            && self.shared.store.members().len() > 1
    }

    /// The response after `CLIENT UNBLOCK`, if the client has been unblocked.
    fn unblocked(&self, rows: &Transaction) -> Result<Option<Response>, StoreError> {
        let Some(Blocked { timeout_reply, .. }) = &self.blocked else { return Ok(None) };
        let reply = |unblock: Unblock| unblock.error().unwrap_or_else(|| timeout_reply.clone());
        Ok(Unblock::read(rows, &self.request)?.map(|unblock| self.request.single_reply(&reply(unblock))))
    }

    fn block(
        &mut self,
        rows: &Transaction,
        command: BlockedCommand,
    ) -> Result<RunOutcome<Response>, StoreError> {
        let BlockedCommand { keys, key_type, timeout, timeout_reply, .. } = command;
        if rows.is_incomplete() {
            return Ok(RunOutcome::Done(Response::default()));
        }
        let is_new = self.blocked.is_none();
        let now = Instant::now();
        // The command may have waited on other leaders.
        let waited = Duration::from_millis(
            rows.now_ms().saturating_sub(self.request.sent_ms + MAX_CLOCK_DIFFERENCE_MS),
        );
        let deadline = timeout.and_then(|timeout| now.checked_add(timeout.saturating_sub(waited)));
        let blocked = self.blocked.get_or_insert(Blocked { key_type, deadline, timeout_reply });
        let until = blocked.deadline;
        // After its deadline, the command has run one last time. So a timeout is a linearizable read too.
        if until.is_some_and(|deadline| deadline <= now) {
            return Ok(RunOutcome::Done(self.request.single_reply(&blocked.timeout_reply)));
        }
        if is_new {
            if let Some(response) = self.unblocked(rows)? {
                return Ok(RunOutcome::Done(response));
            }
            self.waits.report_blocked(&self.shared.store, &self.request);
        }
        let keys = self.request.root_keys(rows, &keys).chain([Unblock::key(&self.request)]).collect();
        Ok(RunOutcome::Waiting(Wait { keys, until }))
    }
}

impl Job for RequestJob {
    type Output = Response;

    fn run(&mut self, rows: &Transaction, batch: &Batch<'_>) -> Result<RunOutcome<Response>, StoreError> {
        self.messages.clear();
        if let Trial::Failed(error) = &self.trial {
            return Ok(RunOutcome::Done(self.request.single_reply(error)));
        }
        if let Some(response) = self.unblocked(rows)? {
            return Ok(RunOutcome::Done(response));
        }
        let declined = |outcome| RunOutcome::Declined(Response::new(outcome, Vec::new()));
        Ok(match self.run_steps(rows, batch) {
            Ok(response) if self.needs_receivers(&response) => {
                self.messages.clear();
                let uncounted_topics = response.uncounted_topics;
                RunOutcome::Declined(Response {
                    outcome: Outcome::NeedsReceivers,
                    uncounted_topics,
                    ..Response::default()
                })
            }
            Ok(response) => RunOutcome::Done(response),
            Err(Interruption::Blocked(command)) => self.block(rows, *command)?,
            Err(Interruption::ScriptTimedOut) if matches!(self.trial, Trial::Passed) => {
                RunOutcome::Done(self.request.single_reply(&CommandError::TimedOut.into_reply()))
            }
            Err(Interruption::ScriptTimedOut) => declined(Outcome::NeedsTrial),
            Err(Interruption::ReadOnlyScript) => declined(Outcome::ReadOnlyScript),
            Err(Interruption::Unannounced(audited)) => RunOutcome::Declined(Response {
                outcome: Outcome::NeedsEntries,
                audited,
                ..Response::default()
            }),
        })
    }

    fn time_limit(&self) -> Duration {
        self.shared.script_time()
    }

    fn is_ready(&self, rows: &Transaction, key: &Bytes) -> bool {
        let Some(wanted) = self.blocked.as_ref().and_then(|blocked| blocked.key_type) else { return true };
        Unblock::is_key(key) || root_type(rows, key).map_or(true, |found| found == Some(wanted))
    }

    fn committed(&mut self) {
        self.shared.pubsub.publish_in_background(std::mem::take(&mut self.messages));
    }
}
