//! The preflight checks and the problems that they can find.

use elastickv_fsm::KeyState;
use elastickv_fsm::UnsupportedVersion;
use elastickv_types::{FullNodeId, GroupId, KeyId, LocalEpoch, LogIndex, NodeName, Purpose, StoreId};

/// A preflight check. The variants are in the order in which the checks run and are shown.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum GateCheck {
    /// This check and the next two apply to the whole cluster.
    Membership,
    Quorum,
    Key,
    /// The checks from here to `Disk` apply to each member.
    ShortId,
    Reachable,
    Identity,
    Version,
    Encryption,
    Kek,
    State,
    Keys,
    Epochs,
    Clock,
    FileSystem,
    Disk,
    /// The remaining checks apply to each member before a key is closed or retired.
    EncryptingKey,
    Rows,
    Files,
    Reads,
    Rewrite,
    Snapshot,
    Log,
    Leftovers,
}

impl GateCheck {
    /// The checks that only apply when a key is closed or retired.
    pub const KEY_CHECKS: [Self; 9] = [
        Self::Key,
        Self::EncryptingKey,
        Self::Rows,
        Self::Files,
        Self::Reads,
        Self::Rewrite,
        Self::Snapshot,
        Self::Log,
        Self::Leftovers,
    ];

    pub const ALL: [Self; 14] = [
        Self::Membership,
        Self::Quorum,
        Self::ShortId,
        Self::Reachable,
        Self::Identity,
        Self::Version,
        Self::Encryption,
        Self::Kek,
        Self::State,
        Self::Keys,
        Self::Epochs,
        Self::Clock,
        Self::FileSystem,
        Self::Disk,
    ];

    /// The name in machine-readable output.
    pub fn name(self) -> &'static str {
        self.name_and_title().0
    }

    /// The name in text output.
    pub fn title(self) -> &'static str {
        self.name_and_title().1
    }

    fn name_and_title(self) -> (&'static str, &'static str) {
        match self {
            Self::Membership => ("membership-settled", "no membership change in progress"),
            Self::Quorum => ("quorum-answers", "a majority answers"),
            Self::ShortId => ("short-id-unique", "short id is unique"),
            Self::Reachable => ("reachable", "reachable"),
            Self::Identity => ("identity", "node matches the membership"),
            Self::Version => ("cluster-version", "build supports the cluster version"),
            Self::Encryption => ("encryption-enabled", "encryption enabled"),
            Self::Kek => ("kek-unwraps-probe", "KEK unwraps the leader's test key"),
            Self::State => ("state-in-sync", "encryption state in sync"),
            Self::Keys => ("keys-unwrapped", "active keys are unwrapped"),
            Self::Epochs => ("epoch-headroom", "local epochs are left"),
            Self::Clock => ("clock", "clock agrees with the leader"),
            Self::FileSystem => ("file-system", "file system can sync directories"),
            Self::Disk => ("disk", "enough free disk space"),
            Self::Key => ("key-closed", "key is closed"),
            Self::EncryptingKey => ("not-the-encrypting-key", "key is not used for encryption"),
            Self::Rows => ("no-row-under-it", "no values under the key since it was closed"),
            Self::Files => ("no-file-under-it", "no files under the key"),
            Self::Reads => ("no-older-read", "no reads from before the values were counted"),
            Self::Rewrite => ("no-rewrite-at-work", "no rewrite is running"),
            Self::Snapshot => ("snapshot-from-since", "snapshot was taken after the key was closed"),
            Self::Log => ("log-from-since", "log and snapshot start after the last entry under the key"),
            Self::Leftovers => ("nothing-set-aside", "no leftover files with old values"),
        }
    }
}

/// A problem that a check has found. In the texts, "it" means the member. The output shows its name separately.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum GateProblem {
    #[error("a membership change is in progress")]
    MembershipChanging,
    #[error("only {fit} of {voters} voters can take part, but {needed} are needed")]
    NoMajority { fit: usize, needed: usize, voters: usize },
    #[error("it has the same short id as {}, which is or was a member", .with)]
    NodeIdCollision { with: FullNodeId },
    #[error("no answer: {0}")]
    NoAnswer(String),
    #[error("the node that answered is {found}")]
    WrongNode { found: NodeName },
    #[error("the node that answered has store {found}, not the store that joined the cluster")]
    WrongStore { found: StoreId },
    #[error("the node that answered belongs to another cluster, or to none")]
    WrongCluster,
    #[error("its build {build} {error}")]
    VersionUnsupported { build: String, error: UnsupportedVersion },
    #[error("it was started without encryption")]
    EncryptionNotEnabled,
    #[error("it has no KEK")]
    NoKek,
    #[error("its KEK cannot unwrap the leader's test key")]
    KekMismatch,
    #[error("only its previous KEK can unwrap the leader's test key")]
    KekIsPrevious,
    #[error(
        "the leader's current KEK is its previous KEK: restart the members so that all have the same current KEK"
    )]
    KekDiffers,
    #[error("its KEK is currently unavailable: {0}")]
    KekUnavailable(String),
    #[error("it cannot use its KEK: {0}")]
    KekRefused(String),
    #[error("it has applied the control group up to index {applied}, but must reach {wanted}")]
    StateBehind { applied: LogIndex, wanted: LogIndex },
    #[error("it had applied more than the leader when it was asked")]
    StateAhead,
    #[error("its keys or its encryption stage differ from the leader's at index {at}")]
    StateDiffers { at: LogIndex },
    #[error("it has not unwrapped {purpose} key {key}")]
    KeyNotUnwrapped { key: KeyId, purpose: Purpose },
    #[error("it has no local epochs left under key {key}")]
    LocalEpochExhausted { key: KeyId },
    #[error("it is at local epoch {epoch} of {} under key {key}", LocalEpoch::EXHAUSTED)]
    LocalEpochNearEnd { key: KeyId, epoch: LocalEpoch },
    #[error("its clock differs from the leader's by {ms} ms")]
    ClockSkew { ms: u64 },
    #[error("its file system cannot sync directories")]
    UnsupportedFilesystem,
    #[error("its disk has {free} free bytes, which is below the reserve of {reserve}")]
    DiskFull { free: u64, reserve: u64 },
    #[error("key {key} does not exist")]
    UnknownKey { key: KeyId },
    #[error("key {key} is {state}: a newer key must replace it first")]
    KeyInUse { key: KeyId, state: KeyState },
    #[error("key {key} is not closed yet")]
    NotClosed { key: KeyId },
    #[error("group {group} still accepts entries under key {key}")]
    NotInFloor { key: KeyId, group: GroupId },
    #[error("it still encrypts under key {key}")]
    EncryptsUnder { key: KeyId },
    #[error("its values have not been counted since its last start or snapshot")]
    NotCounted,
    #[error("its values were counted at index {begun}, before the key was closed at {closed}")]
    CountedBefore { begun: LogIndex, closed: LogIndex },
    #[error("{rows} values are still encrypted under the key")]
    RowsLeft { rows: u64 },
    #[error("{files} files are still encrypted under the key, or under an older one")]
    FilesLeft { files: u64 },
    #[error("{rows} values are malformed, so their key is unknown")]
    MalformedRows { rows: u64 },
    #[error("reads from before its values were counted are still open: {reads}")]
    OlderReads { reads: u64 },
    #[error("a rewrite is running: {activity}")]
    RewriteAtWork { activity: String },
    #[error("its snapshot is from index {snapshot}, but must be from after {needed}")]
    SnapshotFromBefore { snapshot: LogIndex, needed: LogIndex },
    #[error("a snapshot from index {begun} is being created or sent, but the key was closed at {closed}")]
    SnapshotUnderWay { begun: LogIndex, closed: LogIndex },
    #[error("it has applied index {applied}, and accepts entries under the key before {floor}")]
    BeforeFloor { applied: LogIndex, floor: LogIndex },
    #[error("its log starts at index {first}, but must start after {last}, the last entry under the key")]
    LogFromBefore { first: LogIndex, last: LogIndex },
    #[error("it has a snapshot from key version {version}, but the key was closed at {closed}")]
    SnapshotKeyVersion { version: LogIndex, closed: LogIndex },
    #[error("replicas that are not running may contain old values: {names}")]
    ClosedReplicas { names: String },
    #[error("leftover files may contain old values or keys: {names}")]
    Leftovers { names: String },
    #[error("its disk has {free} free bytes, which is hardly above the reserve of {reserve}")]
    DiskLow { free: u64, reserve: u64 },
}

impl GateProblem {
    /// The name in machine-readable output.
    pub fn name(&self) -> &'static str {
        match self {
            GateProblem::MembershipChanging => "ChangeInProgress",
            GateProblem::NoMajority { .. } => "NoQuorum",
            GateProblem::NodeIdCollision { .. } => "NodeIdCollision",
            GateProblem::NoAnswer(_) => "Unreachable",
            GateProblem::WrongNode { .. } | GateProblem::WrongStore { .. } => "WrongNode",
            GateProblem::WrongCluster => "ForeignCluster",
            GateProblem::VersionUnsupported { .. } => "ClusterVersionUnsupported",
            GateProblem::EncryptionNotEnabled => "EncryptionNotEnabled",
            GateProblem::NoKek => "NoKek",
            GateProblem::KekMismatch => "KekMismatch",
            GateProblem::KekIsPrevious => "KekIsPrevious",
            GateProblem::KekDiffers => "KekDiffers",
            GateProblem::KekUnavailable(_) => "KekUnavailable",
            GateProblem::KekRefused(_) => "KekRefused",
            GateProblem::StateBehind { .. } | GateProblem::StateAhead => "StateBehind",
            GateProblem::StateDiffers { .. } => "StateDiffers",
            GateProblem::KeyNotUnwrapped { .. } => "KeyNotUnwrapped",
            GateProblem::LocalEpochExhausted { .. } => "LocalEpochExhausted",
            GateProblem::LocalEpochNearEnd { .. } => "LocalEpochNearEnd",
            GateProblem::ClockSkew { .. } => "ClockSkew",
            GateProblem::UnsupportedFilesystem => "UnsupportedFilesystem",
            GateProblem::DiskFull { .. } => "StorageFull",
            GateProblem::DiskLow { .. } => "StorageLow",
            GateProblem::UnknownKey { .. } => "UnknownKey",
            GateProblem::KeyInUse { .. } => "KeyInUse",
            GateProblem::NotClosed { .. } => "KeyNotClosed",
            GateProblem::NotInFloor { .. } => "NotInKeyFloor",
            GateProblem::EncryptsUnder { .. } => "EncryptsUnderKey",
            GateProblem::NotCounted => "NotCounted",
            GateProblem::CountedBefore { .. } => "CountedBefore",
            GateProblem::RowsLeft { .. } => "RowsLeft",
            GateProblem::FilesLeft { .. } => "FilesLeft",
            GateProblem::MalformedRows { .. } => "MalformedRows",
            GateProblem::OlderReads { .. } => "OlderReads",
            GateProblem::SnapshotUnderWay { .. } => "SnapshotUnderWay",
            GateProblem::BeforeFloor { .. } => "BeforeKeyFloor",
            GateProblem::RewriteAtWork { .. } => "RewriteAtWork",
            GateProblem::SnapshotFromBefore { .. } | GateProblem::SnapshotKeyVersion { .. } => {
                "SnapshotFromBefore"
            }
            GateProblem::LogFromBefore { .. } => "LogFromBefore",
            GateProblem::Leftovers { .. } | GateProblem::ClosedReplicas { .. } => "Leftovers",
        }
    }

    /// Whether the problem is likely to disappear soon, so that a retry makes sense.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            GateProblem::MembershipChanging
                | GateProblem::KekUnavailable(_)
                | GateProblem::StateBehind { .. }
                | GateProblem::StateAhead
                | GateProblem::KeyNotUnwrapped { .. }
                | GateProblem::OlderReads { .. }
                | GateProblem::SnapshotUnderWay { .. }
                | GateProblem::BeforeFloor { .. }
                | GateProblem::EncryptsUnder { .. }
                | GateProblem::NotInFloor { .. }
                | GateProblem::SnapshotKeyVersion { .. }
                | GateProblem::ClosedReplicas { .. }
        )
    }
}
