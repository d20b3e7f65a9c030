//! The errors of this crate. Their texts contain no keys and no values.
//!
//! A [`StoreError`] travels unchanged from the leader to the node of the client. Each protocol then chooses its own
//! error by the [`ErrorKind`]. Only [`ErrorKind::OutcomeUnknown`] means that a failed write may still take effect.

mod rejection;

use std::borrow::Cow;
use std::time::Duration;

use elastickv_access::AccessRefusal;
use elastickv_consensus::GroupError;
use elastickv_sys::worker::WorkerError;
use elastickv_txn::{LimitError, MemoryExhausted, ReadFailure, TransactionStepError, WriteError};
use elastickv_types::{FullNodeId, GroupId};
use serde::{Deserialize, Serialize};

pub use rejection::StepRejection;

/// What a client can do about an error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErrorKind {
    /// The request had no effect. It may succeed later, or on another node.
    Unavailable,
    /// Data that the request depends on has changed.
    Conflict,
    /// A locking transaction has locked a key.
    Locked,
    Busy,
    StorageFull,
    OverQuota,
    Denied,
    /// The write may or may not take effect.
    OutcomeUnknown,
    /// A retry of the same request fails again.
    Invalid,
    /// Stored data cannot be read.
    Damaged,
}

#[derive(Clone, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum StoreError {
    #[error(transparent)]
    Read(#[from] ReadFailure),
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error(transparent)]
    Limit(#[from] LimitError),
    /// There is either one reason for the whole transaction, or one reason per key.
    #[error("{}", .0.first().map_or("no reason was given", |first| &first.message))]
    Rejected(Vec<StepRejection>),
    #[error(transparent)]
    Access(#[from] AccessRefusal),
    #[error("keys that start with the bytes ff ff are reserved for the data of other protocols")]
    ReservedKey,
    #[error("no leader can be reached; try again")]
    NoLeader,
    #[error("a data group has no leader or no quorum; try again, or run `elastickv-admin doctor`")]
    DataGroupUnavailable,
    #[error("{0} before the read was confirmed")]
    ReadInterrupted(Cow<'static, str>),
    #[error("{0} after the write was accepted; its outcome is unknown")]
    WriteInterrupted(Cow<'static, str>),
    #[error("this node is stopping")]
    Stopping,
    #[error("this node is too far behind the leader")]
    Lagging,
    #[error("too many requests are waiting for the leader; try again")]
    TooManyCalls,
    #[error("too many long reads are running; try again, or read less data at once")]
    TooManyLongReads,
    #[error("the read exceeded its time limit of {0:?}; read less data at once")]
    ReadTimedOut(Duration),
    #[error(transparent)]
    Memory(#[from] MemoryExhausted),
    #[error("a member does not answer")]
    Unreachable,
    #[error("cannot decode a message from another member")]
    MalformedMessage,
    /// Another member does not accept calls from this node. `reason` is the stable name of the cause.
    #[error("{message}")]
    Refused { reason: String, message: String },
    /// Nothing was done. The route follows this answer, so no client gets it.
    #[error("the request conflicts with others, and must run in group {0}")]
    Referred(GroupId),
    #[error(
        "the journal cannot record this call, so it was refused; try again, or run `elastickv-admin doctor`"
    )]
    JournalUnavailable,
    #[error("the journal has no room for further calls of {user}; ask an administrator to raise its size")]
    JournalFull { user: String },
}

impl StoreError {
    pub fn outcome_unknown() -> Self {
        WriteError::OutcomeUnknown.into()
    }

    /// The error of the decoder is left out, because it can quote the record.
    pub(crate) fn undecodable(record: &str) -> Self {
        ReadFailure::Damaged(format!("cannot decode the stored record of {record}")).into()
    }

    /// Whether no replica has sent a copy of a damaged row. Members send such an error only as its text.
    pub(crate) fn is_lost_row(&self) -> bool {
        matches!(self, Self::Read(ReadFailure::Damaged(text)) if *text == elastickv_mvcc::RowError::Lost.to_string())
    }

    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Read(failure) => read_kind(failure),
            Self::Write(error) => write_kind(error),
            Self::Limit(_) | Self::ReservedKey => ErrorKind::Invalid,
            Self::Rejected(rejections) if rejections.iter().all(|each| each.retryable) => ErrorKind::Conflict,
            Self::Rejected(_) => ErrorKind::Invalid,
            Self::Access(refusal) => access_kind(refusal),
            Self::NoLeader
            | Self::DataGroupUnavailable
            | Self::ReadInterrupted(_)
            | Self::ReadTimedOut(_)
            | Self::Stopping
            | Self::Lagging
            | Self::JournalUnavailable
            | Self::Unreachable
            | Self::Refused { .. } => ErrorKind::Unavailable,
            Self::WriteInterrupted(_) => ErrorKind::OutcomeUnknown,
            Self::TooManyCalls | Self::TooManyLongReads | Self::Memory(_) | Self::Referred(_) => {
                ErrorKind::Busy
            }
            Self::JournalFull { .. } => ErrorKind::OverQuota,
            Self::MalformedMessage => ErrorKind::Damaged,
        }
    }

    /// Whether nothing was done, because a group does not serve a key of the request.
    pub fn is_moved(&self) -> bool {
        matches!(self, Self::Read(ReadFailure::NotOwner) | Self::Write(WriteError::NotOwner))
    }

    /// Whether nothing was done, because the node that was asked has no quorum.
    pub(crate) fn lacks_quorum(&self) -> bool {
        matches!(
            self,
            Self::Read(ReadFailure::Group(_)) | Self::Write(WriteError::Group(GroupError::NoQuorum))
        )
    }

    pub(crate) fn is_changed_read(&self) -> bool {
        matches!(self, Self::Write(WriteError::Conflict { .. }))
    }

    /// The leader that another member has named in its refusal.
    pub(crate) fn named_leader(&self) -> Option<FullNodeId> {
        match self.group_error()? {
            GroupError::NotLeader { leader } => *leader,
            _ => None,
        }
    }

    /// Whether nothing was proposed, and the request may succeed on the leader.
    pub(crate) fn needs_leader(&self) -> bool {
        matches!(self, Self::NoLeader) || matches!(self.group_error(), Some(GroupError::NotLeader { .. }))
    }

    fn group_error(&self) -> Option<&GroupError> {
        match self {
            Self::Read(ReadFailure::Group(error)) | Self::Write(WriteError::Group(error)) => Some(error),
            _ => None,
        }
    }
}

impl From<StoreError> for WorkerError {
    fn from(error: StoreError) -> Self {
        let is_permanent =
            matches!(error.kind(), ErrorKind::Denied | ErrorKind::Invalid | ErrorKind::Damaged);
        Self { message: error.to_string(), is_transient: !is_permanent }
    }
}

fn access_kind(refusal: &AccessRefusal) -> ErrorKind {
    match refusal {
        AccessRefusal::Denied { .. } | AccessRefusal::NotGranted { .. } => ErrorKind::Denied,
        AccessRefusal::UserLimit { .. } | AccessRefusal::WriteBudgetExceeded => ErrorKind::Busy,
        AccessRefusal::QuotaExceeded { .. } => ErrorKind::OverQuota,
    }
}

fn read_kind(failure: &ReadFailure) -> ErrorKind {
    match failure {
        ReadFailure::Group(_) | ReadFailure::NotOwner | ReadFailure::NoKey(_) => ErrorKind::Unavailable,
        ReadFailure::Memory(_) => ErrorKind::Busy,
        ReadFailure::Compacted { .. } => ErrorKind::Conflict,
        ReadFailure::BadToken(_)
        | ReadFailure::Limit(_)
        | ReadFailure::InFuture { .. }
        | ReadFailure::ScanTooLarge { .. } => ErrorKind::Invalid,
        ReadFailure::PlaintextRow | ReadFailure::Damaged(_) => ErrorKind::Damaged,
    }
}

fn write_kind(error: &WriteError) -> ErrorKind {
    match error {
        // A group can stop after it has proposed the write.
        WriteError::Group(GroupError::Stopped(_))
        | WriteError::OutcomeUnknown
        | WriteError::RequestExpired { .. } => ErrorKind::OutcomeUnknown,
        WriteError::Group(_) | WriteError::NoKey(_) | WriteError::NotOwner => ErrorKind::Unavailable,
        WriteError::Busy | WriteError::Prepared(_) => ErrorKind::Busy,
        WriteError::StorageFull => ErrorKind::StorageFull,
        WriteError::Conflict { .. }
        | WriteError::ConditionFailed { .. }
        | WriteError::ReadTimestampCompacted { .. } => ErrorKind::Conflict,
        WriteError::KeyLocked { .. } => ErrorKind::Locked,
        WriteError::RequestAhead { .. }
        | WriteError::TooMuchRead { .. }
        | WriteError::ReadInFuture { .. } => ErrorKind::Invalid,
        WriteError::Damaged(_) => ErrorKind::Damaged,
    }
}

impl From<TransactionStepError> for StoreError {
    fn from(error: TransactionStepError) -> Self {
        match error {
            TransactionStepError::Write(error) => error.into(),
            TransactionStepError::Rejected(rejections) => {
                Self::Rejected(rejections.iter().map(Into::into).collect())
            }
        }
    }
}
