//! Operations on encryption keys: their id, initiator, kind and phases.
//!
//! All times come from the proposer of the entry. A replica never compares these times with its own clock,
//! since replicas could then decide differently.

use elastickv_types::{LogId, LogIndex, OperationId, Purpose};
use serde::{Deserialize, Serialize};

use super::BoundedText;

/// Unix time in milliseconds, according to the proposer's clock.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Debug,
    Default,
    derive_more::Display,
    Serialize,
    Deserialize,
)]
pub struct UnixMillis(u64);

impl UnixMillis {
    pub const fn new(raw: u64) -> Self {
        Self(raw)
    }

    pub const fn get(self) -> u64 {
        self.0
    }

    pub const fn saturating_add(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }

    pub const fn saturating_sub(self, ms: u64) -> Self {
        Self(self.0.saturating_sub(ms))
    }

    /// Formats the time as RFC 3339 in UTC. A time outside the supported range is formatted as a number.
    pub fn utc(self) -> String {
        let time = i64::try_from(self.0).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        time.map_or_else(|| self.to_string(), |time| format!("{time:.3}"))
    }
}

pub type ActorName = BoundedText<128>;
pub type ReasonText = BoundedText<512>;

/// A machine-readable name of a refusal. It may be empty.
pub type RefusalName = BoundedText<32>;

/// The time at which an operation id was generated, or `None` if the id is not a UUIDv7.
pub fn operation_created_at(operation: &OperationId) -> Option<UnixMillis> {
    uuid_created_at(operation.as_bytes())
}

/// The timestamp of a UUIDv7.
pub(super) fn uuid_created_at(id: &[u8; 16]) -> Option<UnixMillis> {
    let [a, b, c, d, e, f, version, _, variant, ..] = *id;
    let ms = u64::from_be_bytes([0, 0, a, b, c, d, e, f]);
    (version >> 4 == 7 && variant >> 6 == 0b10).then_some(UnixMillis::new(ms))
}

/// Identifies the operation of an entry, the user who requested the operation, and the reason.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CommandOrigin {
    pub operation: OperationId,
    pub actor: ActorName,
    pub reason: ReasonText,
    pub at: UnixMillis,
}

/// The kind of an operation, which determines the allowed steps.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, derive_more::Display, Serialize, Deserialize,
)]
#[display("{}", self.as_str())]
pub enum OperationKind {
    Bootstrap,
    EnableStorage,
    EnableRaft,
    Rotate,
    Rewrap,
    Close,
    Retire,
}

impl OperationKind {
    pub const ALL: [Self; 7] = [
        Self::Bootstrap,
        Self::EnableStorage,
        Self::EnableRaft,
        Self::Rotate,
        Self::Rewrap,
        Self::Close,
        Self::Retire,
    ];

    /// Whether encryption must already be bootstrapped. `EnableStorage` creates the first keys itself if necessary.
    pub fn needs_bootstrap(self) -> bool {
        !matches!(self, OperationKind::Bootstrap | OperationKind::EnableStorage)
    }

    pub fn allows(self, step: StepKind) -> bool {
        match step {
            StepKind::Bootstrap => matches!(self, OperationKind::Bootstrap | OperationKind::EnableStorage),
            StepKind::Install | StepKind::Activate => self == OperationKind::Rotate,
            StepKind::Rewrap => self == OperationKind::Rewrap,
            StepKind::Retire => self == OperationKind::Retire,
            StepKind::EnableStorage => self == OperationKind::EnableStorage,
            StepKind::Close => matches!(self, OperationKind::Close | OperationKind::Retire),
        }
    }

    pub fn as_str(self) -> &'static str {
        match self {
            OperationKind::Bootstrap => "bootstrap",
            OperationKind::EnableStorage => "enable-storage-envelope",
            OperationKind::EnableRaft => "enable-raft-envelope",
            OperationKind::Rotate => "rotate-dek",
            OperationKind::Rewrap => "rewrap-deks",
            OperationKind::Close => "close-dek",
            OperationKind::Retire => "retire-dek",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum StepKind {
    Bootstrap,
    Install,
    Rewrap,
    Retire,
    EnableStorage,
    Activate,
    Close,
}

impl StepKind {
    pub const ALL: [Self; 7] = [
        Self::Bootstrap,
        Self::Install,
        Self::Rewrap,
        Self::Retire,
        Self::EnableStorage,
        Self::Activate,
        Self::Close,
    ];
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OperationCommand {
    pub origin: CommandOrigin,
    pub phase: OperationPhase,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum OperationPhase {
    Begin {
        kind: OperationKind,
        /// For a rotation: which key to replace, the storage key or the raft key. A new leader needs this field if the
        /// rotation has no steps yet.
        purpose: Option<Purpose>,
        since: UnixMillis,
        deadline: UnixMillis,
        /// The membership for which the preflight checks were run.
        membership: LogId,
    },
    End(OperationEnd),
}

/// The explicit end of an operation. Usually the last step ends the operation, and this entry is not needed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum OperationEnd {
    /// The operation succeeded. `changed` says whether it changed anything. `first` is the log index of the original
    /// change.
    Done { changed: bool, first: LogIndex },
    /// A check before the operation failed, or the server could not continue the operation.
    Refused { name: RefusalName, text: ReasonText },
    /// The deadline has passed according to the leader's clock. The entry contains the leader's time.
    DeadlinePassed,
}
