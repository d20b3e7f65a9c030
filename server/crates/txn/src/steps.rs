//! The steps of two-phase transactions.
//!
//! Each step is a log entry with a timestamp. The timestamp of the commit step is the commit timestamp of the
//! transaction. This timestamp is higher than the timestamps of all earlier reads. The commit entry also
//! makes all changes visible at once. For these two reasons, readers can ignore locks.
//!
//! Steps are idempotent: a repeated step returns the result of its first attempt.

use std::time::Duration;

use elastickv_consensus::{ProposalAnswer, ProposeError};
use elastickv_fsm::{
    Command, CommandAnswer, CommittedWrite, KeyList, LockRejection, Mutations, PreWriteCommand,
    ResolveCommand, TransactionResolution, UnixMillis, WriteRejection,
};
use elastickv_types::{Timestamp, millis};

use crate::write::{DiskUse, WriteError};
use crate::write_queue::{Queued, RetryQueue};

#[derive(Clone, Debug)]
pub enum TransactionStep {
    PreWrite { start_ts: Timestamp, ttl: Duration, mutations: Mutations },
    Commit { start_ts: Timestamp, keys: KeyList },
    RollBack { start_ts: Timestamp },
}

/// The result of a step. It is `Some` only for a commit.
pub type StepOutcome = Option<CommittedWrite>;

/// Why a step had no effect.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TransactionStepError {
    #[error(transparent)]
    Write(#[from] WriteError),
    /// The state machine rejected the step. There is either one reason for the whole transaction, or one
    /// reason per key.
    #[error("{} keys were rejected", .0.len())]
    Rejected(Vec<LockRejection>),
}

pub type QueuedStep = Queued<TransactionStep, StepOutcome, TransactionStepError>;
pub type StepRetryQueue = RetryQueue<TransactionStep, StepOutcome, TransactionStepError>;

impl TransactionStep {
    pub fn bytes(&self) -> usize {
        match self {
            TransactionStep::PreWrite { mutations, .. } => mutations.encoded_len(),
            TransactionStep::Commit { keys, .. } => keys.iter().map(<[u8]>::len).sum(),
            TransactionStep::RollBack { .. } => 0,
        }
    }

    pub fn disk_use(&self) -> DiskUse {
        match self {
            TransactionStep::PreWrite { mutations, .. } => DiskUse::of(mutations),
            // A commit writes the locked values again. Their size is not known here.
            TransactionStep::Commit { .. } => DiskUse::Grows,
            TransactionStep::RollBack { .. } => DiskUse::Frees,
        }
    }

    pub fn command(&self, at: Timestamp) -> Command {
        let resolve =
            |start_ts, commit, keys| Command::Resolve(ResolveCommand { at, start_ts, commit, keys });
        match self.clone() {
            TransactionStep::PreWrite { start_ts, ttl, mutations } => {
                let expires_at = UnixMillis::new(at.unix_ms()).saturating_add(millis(ttl));
                Command::PreWrite(PreWriteCommand { at, start_ts, expires_at, mutations })
            }
            TransactionStep::Commit { start_ts, keys } => resolve(start_ts, true, keys),
            TransactionStep::RollBack { start_ts } => resolve(start_ts, false, KeyList::default()),
        }
    }
}

impl QueuedStep {
    /// Answers the caller. If the step has to be retried, this method queues the step again instead.
    pub fn handle_result(self, result: Result<ProposalAnswer, ProposeError>, retries: &StepRetryQueue) {
        let applied = match result.map(|answer| answer.result) {
            Ok(applied) => applied,
            Err(error) if retries.should_retry(&error) => return retries.send(self),
            Err(error) => return self.fail(error.into()),
        };
        let outcome = match applied {
            CommandAnswer::PreWritten(result) => result.map(|()| None),
            CommandAnswer::Resolved(Ok(TransactionResolution::RolledBack { .. })) => Ok(None),
            CommandAnswer::Resolved(Ok(TransactionResolution::Committed(written))) => Ok(Some(written)),
            // The step had no effect. Its timestamp was too low, or its entry was not encrypted as required.
            CommandAnswer::Resolved(Err(LockRejection::Write(WriteRejection::StaleTimestamp { .. })))
            | CommandAnswer::WrongForm(_) => return retries.send(self),
            CommandAnswer::Resolved(Err(rejection)) => Err(vec![rejection]),
            // A step never gets these answers. Dropping `self` reports an unknown outcome to the caller.
            _ => return,
        };
        self.answer(outcome.map_err(TransactionStepError::Rejected));
    }
}
