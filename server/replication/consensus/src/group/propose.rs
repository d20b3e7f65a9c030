//! Encodes commands as log entries, and passes them to the Raft library.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use elastickv_fsm::{Command, is_always_clear};
use elastickv_sys::latency::WriteStage;
use elastickv_sys::{failpoint, misbehavior, pause_point};
use elastickv_types::{LogId, Term};
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResponse;
use tokio::time::Instant;

use super::{GroupError, GroupHandle, not_leader};
use crate::convert::{self, ApplyResult, Callback, Proposal, TypeConfig};

/// Why a proposal has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// If the group has stopped, the entry may or may not be committed. In all other cases, nothing was proposed.
    #[error(transparent)]
    Group(#[from] GroupError),
    /// Nothing was proposed, because the entry must be encrypted and no key is available.
    #[error("cannot encrypt a log entry: {0}")]
    NoKey(String),
    /// The entry was proposed. The leader changed before its outcome was known.
    #[error("the leader changed, and it is unknown whether the proposal was committed")]
    OutcomeUnknown,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProposalAnswer {
    pub id: LogId,
    pub result: ApplyResult,
}

pub type ProposalCallback = Box<dyn FnOnce(Result<ProposalAnswer, ProposeError>) + Send>;

fn propose_error(error: ClientWriteError<TypeConfig>) -> ProposeError {
    match error {
        ClientWriteError::ForwardToLeader(forward) => not_leader(&forward).into(),
        ClientWriteError::LogEntryDiscarded(_) => ProposeError::OutcomeUnknown,
        other => GroupError::Stopped(other.to_string()).into(),
    }
}

impl GroupHandle {
    /// Proposes a command as the leader of `term`. If `term` has ended, the command is rejected, even if this node has
    /// been elected again. The callback `done` receives the outcome. If the group stops, `done` is never called, and
    /// the outcome is unknown.
    ///
    /// Normally, the applied state decides whether the entry is encrypted. But once this node has proposed a cutover
    /// entry, it encrypts all following entries without waiting for the outcome. So writes can continue during a
    /// cutover. If the cutover succeeds, no user data follows it in plaintext. If the cutover fails, the encrypted
    /// entries are rejected and proposed again.
    pub async fn propose(&self, term: Term, command: &Command, done: ProposalCallback) {
        let done = match command.changes_admission() {
            true => self.block_admissions(done).await,
            false => done,
        };
        let cutovers = self.inner.pending_cutovers.clone();
        if !command.is_marker() {
            let _encoding = self.inner.encoding_lock.read().await;
            let after_cutover = cutovers.load(Ordering::SeqCst) > 0;
            self.encode_and_propose(term, command, after_cutover, done).await;
            failpoint!(EntryHanded, if command.concerns_keys());
            return;
        }
        let started = self.inner.config.stopwatch.now();
        let encoding = self.inner.encoding_lock.write().await;
        cutovers.fetch_add(1, Ordering::SeqCst);
        let on_result = Box::new(move |result| {
            cutovers.fetch_sub(1, Ordering::SeqCst);
            done(result);
        });
        self.encode_and_propose(term, command, true, on_result).await;
        drop(encoding);
        self.inner.config.stopwatch.record_since(WriteStage::Marker, started);
        failpoint!(EntryHanded);
    }

    /// Blocks the admission of new members until the outcome of the proposal is known.
    async fn block_admissions(&self, done: ProposalCallback) -> ProposalCallback {
        let guard = self.inner.admission_lock.clone().lock_owned().await;
        Box::new(move |result| {
            drop(guard);
            done(result);
        })
    }

    async fn encode_and_propose(
        &self,
        term: Term,
        command: &Command,
        after_cutover: bool,
        done: ProposalCallback,
    ) {
        let state = self.inner.replica.applied().state;
        let encrypted = (after_cutover || state.raft.cutover.is_some()) && !is_always_clear(command);
        let encrypted =
            encrypted && !misbehavior!(ProposeClear, if matches!(command, Command::WriteBatch(_)));
        match self.inner.replica.keys.payload(self.inner.group, command, encrypted) {
            Ok(payload) => {
                pause_point!(WritesEncrypted, if encrypted && matches!(command, Command::WriteBatch(_)));
                self.propose_payload(term, payload, done).await;
            }
            Err(error) => done(Err(ProposeError::NoKey(error.to_string()))),
        }
    }

    async fn propose_payload(&self, term: Term, payload: Bytes, done: ProposalCallback) {
        let record = self.inner.commit_record.clone();
        let began = Instant::now();
        let answer = Callback(Box::new(move |result: Result<ClientWriteResponse<TypeConfig>, _>| {
            if result.is_ok() {
                record.lock().record_commit(term, began);
            }
            let response = result.map_err(propose_error);
            done(response.map(|ok| ProposalAnswer { id: convert::log_id(&ok.log_id), result: ok.data }));
        }));
        let proposal = self.inner.raft.write(Proposal(payload)).with_leader(convert::leader_of(term));
        if let Err(fatal) = proposal.responder(answer).await {
            tracing::error!(
                group = self.inner.group.get(), error = %fatal,
                "cannot propose an entry, because the group has stopped"
            );
        }
    }
}
