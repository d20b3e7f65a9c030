//! The steps of locking transactions.
//!
//! Each step is a log entry with a timestamp. The timestamp of the commit step is the commit timestamp of the
//! transaction. This timestamp is higher than the timestamps of all earlier reads. The commit entry also
//! makes all changes visible at once. For these two reasons, readers can ignore locks.
//!
//! Steps are idempotent: a repeated step returns the result of its first attempt.

use std::time::Duration;

use elastickv_consensus::{GroupError, ProposalAnswer, ProposeError};
use elastickv_fsm::{
    Command, CommandAnswer, CommittedWrite, KeyList, LockRejection, Mutations, PreWriteCommand,
    ResolveCommand, TransactionCommand, TransactionPart, TransactionResolution, UnixMillis, WriteRejection,
};
use elastickv_mvcc::{ValueExpiry, expiry};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{GroupId, Term, Timestamp, TransactionId, millis};

use crate::write::{DiskUse, WriteError};
use crate::write_queue::{Queued, RetryQueue};

#[derive(Clone, Debug)]
pub enum TransactionStep {
    PreWrite {
        start_ts: Timestamp,
        ttl: Duration,
        mutations: Mutations,
    },
    Commit {
        start_ts: Timestamp,
        keys: KeyList,
    },
    RollBack {
        start_ts: Timestamp,
    },
    // The steps of a transaction across groups, see `TransactionCommand`.
    Prepare {
        id: TransactionId,
        coordinator: GroupId,
        part: TransactionPart,
        /// The step fails if its timestamp is not below the deadline.
        deadline: Timestamp,
        /// Set in the coordinator's group: the term of the coordinator, and the participants.
        staging: Option<(Term, Vec<GroupId>)>,
    },
    Decide {
        id: TransactionId,
        term: Term,
        participants: Vec<GroupId>,
        part: TransactionPart,
        first_expiry: Option<ValueExpiry>,
    },
    Settle {
        id: TransactionId,
        commit_ts: Option<Timestamp>,
    },
    /// The coordinator discards its staged part.
    Abort {
        id: TransactionId,
        term: Term,
    },
    Forget {
        ids: Vec<TransactionId>,
    },
}

/// The result of a step. It is `Some` only for a commit or a prepare.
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
        use TransactionPart::{Locks, Write};
        match self {
            Self::PreWrite { mutations, .. } => mutations.encoded_len(),
            Self::Prepare { part: Write { reads, mutations, .. }, .. }
            | Self::Decide { part: Write { reads, mutations, .. }, .. } => {
                mutations.encoded_len() + reads.as_ref().map_or(0, |reads| reads.encoded_len())
            }
            Self::Commit { keys, .. }
            | Self::Prepare { part: Locks { keys, .. }, .. }
            | Self::Decide { part: Locks { keys, .. }, .. } => keys.iter().map(<[u8]>::len).sum(),
            Self::Forget { ids } => size_of_val(&ids[..]),
            Self::RollBack { .. } | Self::Settle { .. } | Self::Abort { .. } => 0,
        }
    }

    pub fn disk_use(&self) -> DiskUse<'_> {
        match self {
            Self::PreWrite { mutations, .. }
            | Self::Prepare { part: TransactionPart::Write { mutations, .. }, .. }
            | Self::Decide { part: TransactionPart::Write { mutations, .. }, .. } => {
                DiskUse::Writes(mutations)
            }
            // A commit writes the locked values again. Their size is not known here.
            Self::Commit { .. } | Self::Prepare { .. } | Self::Decide { .. } => DiskUse::Grows,
            // A transaction that is decided must be settled, even on a nearly full disk.
            Self::RollBack { .. } | Self::Settle { .. } | Self::Abort { .. } | Self::Forget { .. } => {
                DiskUse::Frees
            }
        }
    }

    /// The start timestamp of the client's locks, if the step concerns such locks.
    pub fn start_ts(&self) -> Option<Timestamp> {
        match self {
            Self::PreWrite { start_ts, .. }
            | Self::Commit { start_ts, .. }
            | Self::RollBack { start_ts }
            | Self::Prepare { part: TransactionPart::Locks { start_ts, .. }, .. } => Some(*start_ts),
            Self::Prepare { .. }
            | Self::Decide { .. }
            | Self::Settle { .. }
            | Self::Abort { .. }
            | Self::Forget { .. } => None,
        }
    }

    /// The command that the leader of `current_term` proposes with the timestamp `at`.
    pub fn command(&self, current_term: Term, at: Timestamp) -> Result<Command, WriteError> {
        let resolve =
            |start_ts, commit, keys| Command::Resolve(ResolveCommand { at, start_ts, commit, keys });
        Ok(match self.clone() {
            Self::PreWrite { start_ts, ttl, mutations } => {
                let expires_at = UnixMillis::new(at.unix_ms()).saturating_add(millis(ttl));
                Command::PreWrite(PreWriteCommand { at, start_ts, expires_at, mutations })
            }
            Self::Commit { start_ts, keys } => resolve(start_ts, true, keys),
            Self::RollBack { start_ts } => resolve(start_ts, false, KeyList::default()),
            // Another leader may already have told the participants a different outcome.
            Self::Prepare { staging: Some((term, _)), .. }
            | Self::Decide { term, .. }
            | Self::Abort { term, .. }
                if term != current_term && !SafetyRule::CoordinatorTerm.is_disabled() =>
            {
                return Err(GroupError::NotLeader { leader: None }.into());
            }
            Self::Prepare { deadline, .. }
                if at >= deadline && !SafetyRule::PrepareDeadline.is_disabled() =>
            {
                return Err(WriteError::Busy);
            }
            Self::Prepare { id, coordinator, part, staging: None, .. } => {
                Command::Transaction(TransactionCommand::Prepare { id, at, coordinator, part })
            }
            Self::Prepare { id, coordinator, part, deadline, staging: Some((_, participants)) } => {
                Command::Transaction(TransactionCommand::Stage {
                    id,
                    at,
                    coordinator,
                    part,
                    participants,
                    deadline,
                })
            }
            Self::Decide { first_expiry: Some(first), .. } if expiry::is_expired(first.at, at) => {
                return Err(WriteError::Conflict {
                    key: first.key,
                    commit_ts: Timestamp::from_unix_ms(first.at),
                });
            }
            Self::Decide { id, participants, part, .. } => {
                Command::Transaction(TransactionCommand::Commit { id, at, participants, part })
            }
            Self::Settle { id, commit_ts } => {
                Command::Transaction(TransactionCommand::Settle { id, at, commit_ts })
            }
            Self::Abort { id, .. } => {
                Command::Transaction(TransactionCommand::Settle { id, at, commit_ts: None })
            }
            Self::Forget { ids } => Command::Transaction(TransactionCommand::Forget { ids }),
        })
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
            CommandAnswer::Transaction(Ok(written)) => Ok(written),
            CommandAnswer::Resolved(Err(rejection)) | CommandAnswer::Transaction(Err(rejection)) => {
                Err(vec![rejection])
            }
            // The step had no effect, because its entry was not encrypted as required.
            CommandAnswer::WrongForm(_) => return retries.send(self),
            // A step never gets these answers. Dropping `self` reports an unknown outcome to the caller.
            _ => return,
        };
        let is_write = matches!(
            self.request,
            TransactionStep::Prepare { part: TransactionPart::Write { .. }, .. }
                | TransactionStep::Decide { part: TransactionPart::Write { .. }, .. }
        );
        use WriteRejection::{NotOwner, Prepared, StaleTimestamp};
        match outcome.as_ref().map_err(Vec::as_slice) {
            Err([LockRejection::Write(rejection)])
                if is_write || matches!(rejection, StaleTimestamp { .. } | NotOwner | Prepared(_)) =>
            {
                match WriteError::from_rejection(rejection.clone()) {
                    Some(error) => self.fail(error),
                    None => retries.send(self),
                }
            }
            Err([LockRejection::TooManyLocks]) if is_write => self.fail(WriteError::Busy),
            _ => self.answer(outcome.map_err(TransactionStepError::Rejected)),
        }
    }
}
