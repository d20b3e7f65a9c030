//! Reasons for rejecting a command. They are the same on every replica.

use bytes::Bytes;
use elastickv_types::{
    ErrorReason, FullNodeId, KeyId, LocalEpoch, LogId, LogIndex, OperationId, Purpose, Timestamp,
    TransactionId,
};
use serde::{Deserialize, Serialize};

use crate::command::{MAX_KEYS, OperationKind, ReasonText, RefusalName, UnixMillis};
use crate::state::KeyState;

#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteRejection {
    /// The request is so old that its result may already have been deleted.
    #[error(
        "the request id was created at {}, but results up to {} are no longer stored",
        .created.utc(),
        .horizon.utc()
    )]
    RequestExpired { created: UnixMillis, horizon: UnixMillis },
    /// The time in the request id is too far in the future. The result of the request would be kept too long.
    #[error(
        "the request id was created at {}, which is ahead of the cluster's time, {}",
        .created.utc(),
        .at.utc()
    )]
    RequestAhead { created: UnixMillis, at: UnixMillis },
    #[error("timestamp {proposed} is not after the last timestamp of the group, {last}")]
    StaleTimestamp { proposed: Timestamp, last: Timestamp },
    #[error("cannot validate reads at {asked}; the oldest timestamp that can be validated is {oldest}")]
    ReadTimestampCompacted { asked: Timestamp, oldest: Timestamp },
    /// The read set has changed. `key` is the smallest changed key.
    #[error("a key that was read has changed at {commit_ts}")]
    Conflict { key: Bytes, commit_ts: Timestamp },
    /// Another transaction has locked the key. The write can be tried again later.
    #[error("a key is locked until {} by the transaction that started at {start_ts}", .expires_at.utc())]
    KeyLocked { key: Bytes, start_ts: Timestamp, expires_at: UnixMillis },
    #[error("the group does not serve a key of the request")]
    NotOwner,
    /// The write can be tried again after this transaction is settled.
    #[error("the prepared transaction {0} uses a key of the request")]
    Prepared(TransactionId),
}

// The debug output omits keys, because they are user data.
impl std::fmt::Debug for WriteRejection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}

/// The key state that a step requires.
#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display, Serialize, Deserialize)]
pub enum RequiredKeyState {
    #[display("installed")]
    Installed,
    #[display("active")]
    Active,
    #[display("retiring")]
    Retiring,
    #[display("closed")]
    Closed,
    /// Any state except retired.
    #[display("not retired")]
    Held,
}

/// Why a registration, an operation or a job was rejected. The history stores the variant and not the error text,
/// because texts can differ between the builds of replicas.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum Rejection {
    #[error("only the control group can decide this")]
    NotControlGroup,

    // --- registry of writers
    #[error(
        "node {node} proposed local epoch {proposed} under key {key}, but another process has used {last}"
    )]
    LocalEpochRollback { key: KeyId, node: FullNodeId, proposed: LocalEpoch, last: LocalEpoch },
    #[error("node {node} has the same short id as node {holder}, which is a writer under key {key}")]
    NodeIdCollision { key: KeyId, node: FullNodeId, holder: FullNodeId },

    // --- operations
    #[error("operation {running}, {kind}, has been running since log index {begun}")]
    OperationRunning { running: OperationId, kind: OperationKind, begun: LogIndex },
    #[error("operation {operation} is not running")]
    OperationNotRunning { operation: OperationId },
    #[error("operation id {operation} is older than the stored history")]
    OperationIdExpired { operation: OperationId },
    #[error("operation id {operation} contains no time")]
    OperationIdUntimed { operation: OperationId },
    #[error(
        "operation id {operation} was created at {}, which is ahead of the leader's clock, {}",
        .created.utc(),
        .at.utc()
    )]
    OperationIdAhead { operation: OperationId, created: UnixMillis, at: UnixMillis },
    #[error("operation id {operation} belongs to another operation, {kind}")]
    OperationIdReused { operation: OperationId, kind: OperationKind },
    #[error("an operation of kind {kind} has no such step")]
    StepNotOfOperation { kind: OperationKind },
    #[error("the deadline of the operation is {}, but the time is {}", .deadline.utc(), .at.utc())]
    DeadlineNotReached { deadline: UnixMillis, at: UnixMillis },
    #[error("the deadline of the operation, {}, has passed", .deadline.utc())]
    DeadlinePassed { deadline: UnixMillis },
    #[error("{}", .text)]
    Refused { name: RefusalName, text: ReasonText },

    // --- stage
    #[error("membership {named} was checked, but {} is in effect", .effective.map_or("none".to_owned(), |id| id.to_string()))]
    MembershipChanged { named: LogId, effective: Option<LogId> },
    #[error("encryption is not bootstrapped")]
    NotBootstrapped,
    #[error("encryption was bootstrapped at {first} with other keys")]
    BootstrappedOtherwise { first: LogIndex },

    // --- keys
    #[error("key {key} does not exist")]
    UnknownKey { key: KeyId },
    #[error("key id {key} was already used")]
    KeyIdUsed { key: KeyId },
    #[error("key {key} has the wrong state: expected {wanted}, found {found}")]
    KeyStateWrong { key: KeyId, found: KeyState, wanted: RequiredKeyState },
    #[error("key {key} has purpose {found}")]
    KeyPurposeWrong { key: KeyId, found: Purpose },
    #[error("key {key} was closed at {closed}, not at {named}")]
    CloseIndexWrong { key: KeyId, closed: LogIndex, named: LogIndex },
    #[error("key {key} is not in the key floor of the control group")]
    NotInKeyFloor { key: KeyId },
    #[error("the key floor would exclude key {key}, under which its own entry is encrypted")]
    FloorHoldsOwnKey { key: KeyId },
    #[error("key {key} is missing among the rewrapped keys")]
    RewrapIncomplete { key: KeyId },
    #[error("key {key} is rewrapped twice")]
    RewrapTwice { key: KeyId },
    #[error("the wrapped key {key} does not match the commitment of the key")]
    CommitmentWrong { key: KeyId },
    #[error("key {key} would exceed the limit of {MAX_KEYS} keys; retire some keys first")]
    TooManyKeys { key: KeyId },
    #[error("key {key} has the creation time {created}, which is too late")]
    CreatedTooLate { key: KeyId, created: UnixMillis },

    // --- log of a group
    #[error("log entries are not encrypted yet, so a key floor could exclude their first key")]
    FloorBeforeCutover,

    // --- jobs
    #[error("rows are not encrypted yet, so they cannot be rewritten")]
    RowsNotEncrypted,
    #[error("job {job} has been running since log index {begun}")]
    JobRunning { job: OperationId, begun: LogIndex },
    #[error("job {job} does not exist")]
    UnknownJob { job: OperationId },
    #[error("job {job} ended at log index {since}")]
    JobOver { job: OperationId, since: LogIndex },
}

macro_rules! rejection_codes {
    ($($code:literal $name:ident,)*) => {
        impl Rejection {
            /// The number that identifies the rejection in answers. It never changes.
            pub fn code(&self) -> u32 {
                match self {
                    Rejection::Refused { .. } => 13,
                    $(Rejection::$name { .. } => $code,)*
                }
            }

            /// The machine-readable name.
            pub fn name(&self) -> &str {
                match self {
                    Rejection::Refused { name, .. } if name.as_str().is_empty() => ErrorReason::Refused.name(),
                    Rejection::Refused { name, .. } => name.as_str(),
                    $(Rejection::$name { .. } => ErrorReason::$name.name(),)*
                }
            }
        }
    };
}

rejection_codes! {
    1 NotControlGroup,
    2 LocalEpochRollback,
    3 NodeIdCollision,
    4 OperationRunning,
    5 OperationNotRunning,
    6 OperationIdExpired,
    7 OperationIdUntimed,
    8 OperationIdAhead,
    9 OperationIdReused,
    10 StepNotOfOperation,
    11 DeadlineNotReached,
    12 DeadlinePassed,
    14 MembershipChanged,
    15 NotBootstrapped,
    16 BootstrappedOtherwise,
    17 UnknownKey,
    18 KeyIdUsed,
    19 KeyStateWrong,
    20 KeyPurposeWrong,
    21 CloseIndexWrong,
    22 NotInKeyFloor,
    23 FloorHoldsOwnKey,
    24 RewrapIncomplete,
    25 RewrapTwice,
    26 CommitmentWrong,
    27 TooManyKeys,
    28 CreatedTooLate,
    29 FloorBeforeCutover,
    30 RowsNotEncrypted,
    31 JobRunning,
    32 UnknownJob,
    33 JobOver,
}
