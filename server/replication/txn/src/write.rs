//! A client's write request, its result and its errors.

use bytes::Bytes;
use elastickv_consensus::{GroupError, ProposeError};
use elastickv_fsm::{Mutations, ReadSet, UnixMillis, WriteRejection};
use elastickv_types::{RequestId, Timestamp, TransactionId};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct WriteRequest {
    /// Makes the write idempotent.
    pub request_id: Option<RequestId>,
    /// Keys and ranges that must not have changed since they were read.
    pub reads: Option<ReadSet>,
    /// The conditions are checked at the timestamp of `reads`, or at the current time if `reads` is `None`.
    /// They must still be met when the write takes effect.
    pub conditions: Vec<KeyCondition>,
    pub mutations: Mutations,
}

/// A condition for the state of a key.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
// The debug output omits keys, because they are user data.
#[debug("KeyCondition(key of {} bytes: {expected:?})", key.len())]
#[derive(Serialize, Deserialize)]
pub struct KeyCondition {
    pub key: Bytes,
    pub expected: ExpectedKeyState,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ExpectedKeyState {
    Absent,
    Exists,
    /// The current value of the key was committed at this timestamp.
    Version(Timestamp),
}

impl ExpectedKeyState {
    /// `found` is the commit timestamp of the current value.
    pub fn is_met_by(self, found: Option<Timestamp>) -> bool {
        match self {
            ExpectedKeyState::Absent => found.is_none(),
            ExpectedKeyState::Exists => found.is_some(),
            ExpectedKeyState::Version(wanted) => found == Some(wanted),
        }
    }
}

/// The effect of a write on disk usage after garbage collection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskUse<'a> {
    Grows,
    /// The node decides whether these mutations grow or free, because only the node knows the rows of the adapters.
    Writes(&'a Mutations),
    /// The write is a deletion or a rollback. It is accepted even if the disk is nearly full.
    Frees,
}

/// Why writes are currently not accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AdmissionError {
    StorageFull,
    Draining,
    /// The node requires encryption, and the cluster is still enabling it.
    NotEncrypted,
}

#[derive(Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum WriteError {
    #[error(transparent)]
    Group(#[from] GroupError),
    /// Nothing was proposed. A retry succeeds once this node has unwrapped an encryption key, or once another
    /// node becomes the leader.
    #[error("cannot encrypt a log entry: {0}")]
    NoKey(String),
    #[error("too many writes are waiting")]
    Busy,
    #[error("no free disk space for writes")]
    StorageFull,
    #[error("the write was proposed, but its outcome is unknown")]
    OutcomeUnknown,
    /// Data that was read has changed. A new attempt with new reads may succeed.
    #[error("a key that was read has changed at {commit_ts}")]
    Conflict { key: Bytes, commit_ts: Timestamp },
    /// A transaction has locked the key. The same write may succeed after that transaction has ended.
    #[error("a key is locked until {}", .until.utc())]
    KeyLocked { key: Bytes, until: UnixMillis },
    #[error("a condition is not met: {}", describe_version(.found))]
    ConditionFailed { key: Bytes, found: Option<Timestamp> },
    /// The request id is so old that its outcome is no longer known.
    #[error(
        "the request id was created at {}, but results up to {} are no longer stored",
        .created.utc(),
        .horizon.utc()
    )]
    RequestExpired { created: UnixMillis, horizon: UnixMillis },
    #[error(
        "the request id was created at {}, which is ahead of the cluster's time, {}",
        .created.utc(),
        .at.utc()
    )]
    RequestAhead { created: UnixMillis, at: UnixMillis },
    #[error("cannot validate reads at {asked}; the oldest timestamp that can be validated is {oldest}")]
    ReadTimestampCompacted { asked: Timestamp, oldest: Timestamp },
    #[error("the ranges that the write depends on have more than {limit} rows; read less in one transaction")]
    TooMuchRead { limit: usize },
    #[error("timestamp {asked} is in the future; the current one is {now}")]
    ReadInFuture { asked: Timestamp, now: Timestamp },
    #[error("cannot read a row that the write depends on: {0}")]
    Damaged(String),
    #[error("a range of the request is moving or is being restored; try again")]
    NotOwner,
    /// The coordinator waits for the transaction and tries again. Callers get this error only to prevent a deadlock.
    #[error("the unfinished transaction {0} uses a key of the request; try again")]
    Prepared(TransactionId),
}

// The debug output omits keys, because they are user data.
impl std::fmt::Debug for WriteError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}

fn describe_version(found: &Option<Timestamp>) -> String {
    found.map_or("the key is absent".to_owned(), |at| format!("the key was written at {at}"))
}

impl WriteError {
    pub(crate) fn stopped(reason: &str) -> Self {
        GroupError::Stopped(reason.to_owned()).into()
    }

    /// Converts a rejection into an error. Returns `None` if the write only needs a retry with a new timestamp.
    pub(crate) fn from_rejection(rejection: WriteRejection) -> Option<Self> {
        Some(match rejection {
            WriteRejection::StaleTimestamp { .. } => return None,
            WriteRejection::NotOwner => Self::NotOwner,
            WriteRejection::Prepared(id) => Self::Prepared(id),
            WriteRejection::Conflict { key, commit_ts } => Self::Conflict { key, commit_ts },
            WriteRejection::KeyLocked { key, expires_at, .. } => Self::KeyLocked { key, until: expires_at },
            WriteRejection::RequestExpired { created, horizon } => Self::RequestExpired { created, horizon },
            WriteRejection::RequestAhead { created, at } => Self::RequestAhead { created, at },
            WriteRejection::ReadTimestampCompacted { asked, oldest } => {
                Self::ReadTimestampCompacted { asked, oldest }
            }
        })
    }
}

impl From<AdmissionError> for WriteError {
    fn from(refused: AdmissionError) -> Self {
        match refused {
            AdmissionError::StorageFull => WriteError::StorageFull,
            AdmissionError::NotEncrypted => {
                WriteError::NoKey("the cluster is still enabling encryption".to_owned())
            }
            AdmissionError::Draining => GroupError::NotLeader { leader: None }.into(),
        }
    }
}

impl From<ProposeError> for WriteError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Group(error) => error.into(),
            ProposeError::NoKey(text) => WriteError::NoKey(text),
            ProposeError::OutcomeUnknown => WriteError::OutcomeUnknown,
        }
    }
}
