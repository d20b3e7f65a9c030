//! Results of planning a command.

use elastickv_types::{KeyId, LogIndex, Timestamp};

use super::{LockRejection, RangeChange, RangeRejection, WrongEntryForm};
use crate::command::TimestampBounds;
use crate::state::{ChangeResult, EncryptionStage, PlannedAction, Rejection, WriteRejection};

/// A write that took effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub struct CommittedWrite {
    pub commit_ts: Timestamp,
    /// The index of the entry that committed the write.
    pub index: LogIndex,
    /// Whether the request was a retry. If so, this is the result of its first attempt.
    pub repeated: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransactionResolution {
    Committed(CommittedWrite),
    /// `changed` says whether the transaction held locks before this rollback.
    RolledBack {
        changed: bool,
    },
}

/// The result of a successful registration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RegistryUpdate {
    pub changed: bool,
}

/// The answer to the proposer of an entry.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum CommandAnswer {
    /// The entry contained no command.
    #[default]
    Nothing,
    /// The entry was not encrypted as required. The proposer has to propose the command again.
    WrongForm(WrongEntryForm),
    /// One result for each write of the batch.
    Writes(Vec<Result<CommittedWrite, WriteRejection>>),
    /// The timestamp bounds after the entry. They can be higher than the requested bounds.
    Ceiling(TimestampBounds),
    /// The error case lists the conflicts of all keys.
    PreWritten(Result<(), Vec<LockRejection>>),
    Resolved(Result<TransactionResolution, LockRejection>),
    Registered(Result<RegistryUpdate, Rejection>),
    Done(Result<ChangeResult, Rejection>),
    Ranges(Result<RangeChange, RangeRejection>),
    /// The result of a step of a transaction across groups. Only its commit has a value.
    Transaction(Result<Option<CommittedWrite>, LockRejection>),
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Decision {
    pub actions: Vec<PlannedAction>,
    pub answer: CommandAnswer,
}

impl Decision {
    /// The decision for an entry that is not encrypted as required.
    pub fn wrong_form(wrong_form: WrongEntryForm) -> Self {
        Self::answer_only(CommandAnswer::WrongForm(wrong_form))
    }

    /// Whether performing the decision writes rows. If storage encryption is enabled, writing rows needs an
    /// encryption key.
    pub fn writes_rows(&self) -> bool {
        use PlannedAction::{EndTransaction, PutLocks, PutRows, ReleaseLocks};
        self.actions.iter().any(|action| {
            matches!(action, PutRows { .. } | PutLocks { .. } | EndTransaction { .. } | ReleaseLocks { .. })
        })
    }

    pub(super) fn answer_only(answer: CommandAnswer) -> Self {
        Self { actions: Vec::new(), answer }
    }

    pub(super) fn done(result: Result<ChangeResult, Rejection>) -> Self {
        Self::answer_only(CommandAnswer::Done(result))
    }

    /// Adds [`PlannedAction::WriteSidecar`] and [`PlannedAction::PublishKeyring`] where necessary. After a node has
    /// registered for a key, it may encrypt with that key. So a registration needs `PublishKeyring`. It does not need
    /// `WriteSidecar`, because the sidecar (the node's key file) contains no registrations.
    pub(super) fn with_keyring_updates(mut self) -> Self {
        let is_in_sidecar = |action: &PlannedAction| {
            matches!(action, PlannedAction::MoveControlIndex { .. } | PlannedAction::CutOver { .. })
        };
        let changes_sidecar = self.actions.iter().any(is_in_sidecar);
        let registered = self.actions.iter().any(|action| matches!(action, PlannedAction::PutWriter(_)));
        if changes_sidecar {
            self.actions.insert(0, PlannedAction::WriteSidecar);
        }
        if changes_sidecar || registered {
            self.actions.push(PlannedAction::PublishKeyring);
        }
        self
    }
}

impl From<PlannedChange> for Decision {
    fn from(PlannedChange { actions, done }: PlannedChange) -> Self {
        Self { actions, answer: CommandAnswer::Done(Ok(done)) }
    }
}

/// The actions and the result of one change, for example of a step of an operation.
#[derive(Debug)]
pub(super) struct PlannedChange {
    pub actions: Vec<PlannedAction>,
    pub done: ChangeResult,
}

impl PlannedChange {
    pub fn new(at: LogIndex, actions: Vec<PlannedAction>) -> Self {
        Self { actions, done: ChangeResult { changed: true, first: at, key: None } }
    }

    /// Creates a change to the keys. It also advances the control index and the keyring version.
    pub fn of_keys(at: LogIndex, changes: impl IntoIterator<Item = PlannedAction>) -> Self {
        let moved = [PlannedAction::MoveControlIndex { at }, PlannedAction::MoveKeyringVersion { at }];
        Self::new(at, changes.into_iter().chain(moved).collect())
    }

    /// Creates a change to the encryption stage. It advances the control index, but not the keyring version.
    pub fn of_stage(at: LogIndex, stage: EncryptionStage) -> Self {
        Self::new(at, vec![PlannedAction::SetStage(stage), PlannedAction::MoveControlIndex { at }])
    }

    /// Creates the result for a change that was already made at index `first`.
    pub fn already_made(first: LogIndex) -> Self {
        Self { actions: Vec::new(), done: ChangeResult { changed: false, first, key: None } }
    }

    pub fn with_key(self, key: KeyId) -> Self {
        Self { done: ChangeResult { key: Some(key), ..self.done }, ..self }
    }
}
