//! Errors of a node's keyring. No variant contains key bytes, a wrapped key or a load token.

use std::io;
use std::path::PathBuf;

use elastickv_crypto::CryptoError;
use elastickv_types::{ClusterId, GroupId, KeyId, LocalEpoch, LogIndex, Purpose};

use crate::load_mark::MismatchedParts;

pub type Result<T, E = KeyringError> = std::result::Result<T, E>;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyringError {
    #[error("cannot {doing} {path}: {text}", path = path.display())]
    Io { doing: &'static str, path: PathBuf, kind: io::ErrorKind, text: String },
    /// The file system cannot make files durable.
    #[error("cannot sync files in {dir} to disk: {text}", dir = dir.display())]
    UnsupportedFilesystem { dir: PathBuf, text: String },
    #[error("{path} is damaged: {problem}", path = path.display())]
    Damaged { path: PathBuf, problem: SidecarFormatError },
    #[error("{path} has version {found}, but this build supports {known}", path = path.display())]
    Version { path: PathBuf, found: u64, known: u64 },
    /// The file is intact but belongs to another node or cluster.
    #[error("{path} belongs to {found}, not to {expected}", path = path.display())]
    Foreign { path: PathBuf, found: String, expected: String },
    /// The new content is invalid; nothing was written.
    #[error("{path} would become invalid: {problem}", path = path.display())]
    Unwritable { path: PathBuf, problem: SidecarFormatError },
    /// An earlier write failed. The content on disk is unknown until the node restarts.
    #[error("{path} is read-only after an earlier failure: {first}", path = path.display())]
    ReadOnlyAfterFailure { path: PathBuf, first: Box<KeyringError> },
    #[error("cannot read or write the load mark of the {part}: {text}")]
    LoadMark { part: &'static str, kind: io::ErrorKind, text: String },
    /// Some parts of the data directory were restored from an old copy.
    #[error("parts of the data directory were restored from an old copy: {parts}")]
    PartsRolledBack { parts: MismatchedParts },
    /// The whole data directory was restored from an old copy. The cluster knows a newer epoch than the directory.
    #[error(
        "the whole data directory was restored from an old copy: epoch {registered} is registered under key \
         {key}, but the directory contains {held}"
    )]
    DataDirRolledBack { key: KeyId, held: LocalEpoch, registered: LocalEpoch },
    /// This node has no local epochs left for a key, or no nonces left in the last epoch.
    #[error("{purpose} key {key} has no local epoch left on this node")]
    LocalEpochExhausted { key: KeyId, purpose: Purpose },
    /// Lowering the epoch would repeat nonces.
    #[error("the local epoch under key {key} cannot go back from {recorded} to {asked}")]
    EpochBackwards { key: KeyId, recorded: LocalEpoch, asked: LocalEpoch },
    #[error("another key has id {key}")]
    KeyConflict { key: KeyId },
    #[error("the recorded keys belong to cluster {recorded}, not to cluster {asked}")]
    OtherCluster { recorded: ClusterId, asked: ClusterId },
    #[error("group {group} was cut over at {recorded}, not at {asked}")]
    CutoverConflict { group: GroupId, recorded: LogIndex, asked: LogIndex },
    #[error("there is no active {purpose} key to record")]
    NoActiveKey { purpose: Purpose },
    /// The sidecar has no keys yet, so it cannot record the index at which encryption begins (the cutover).
    #[error("the keys of this node are not recorded yet")]
    NotRecorded,
    /// The unwrapped key is not the expected one.
    #[error("the unwrapped key is not key {key}")]
    KekMismatch { key: KeyId },
    #[error(transparent)]
    Lookup(#[from] KeyLookupError),
    #[error(transparent)]
    Crypto(#[from] CryptoError),
}

/// Why a key is not available.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyLookupError {
    #[error("{purpose} key {key} is unknown on this node")]
    Unknown { key: KeyId, purpose: Purpose },
    /// The key will be unwrapped later; callers wait for it.
    #[error("{purpose} key {key} is not unwrapped yet")]
    NotUnwrapped { key: KeyId, purpose: Purpose },
    #[error("key {key} is a {found} key, not a {asked} key")]
    OtherPurpose { key: KeyId, asked: Purpose, found: Purpose },
    #[error("{purpose} key {key} is retired")]
    Retired { key: KeyId, purpose: Purpose },
    /// This node cannot encrypt with any key of this purpose. A usable key is unwrapped, and its state is active or
    /// retiring. This node must also be registered as a writer of the key.
    #[error("no {purpose} key is available for encryption yet")]
    NoEncryptingKey { purpose: Purpose },
}

impl KeyLookupError {
    /// Whether the caller can wait for the key.
    pub fn is_temporary(&self) -> bool {
        matches!(self, Self::NotUnwrapped { .. } | Self::NoEncryptingKey { .. })
    }
}

/// What is wrong with a sidecar, and where.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SidecarFormatError {
    #[error("it is not the JSON of a sidecar: {0}")]
    Syntax(String),
    #[error("it is {found} bytes long, more than the {limit} allowed")]
    TooLong { found: u64, limit: u64 },
    #[error("field {field} {reason}")]
    Invalid { field: String, reason: String },
    #[error("its checksum is {written}, but its content has checksum {computed}")]
    Checksum { written: String, computed: String },
}

impl SidecarFormatError {
    pub(crate) fn syntax(error: serde_json::Error) -> Self {
        SidecarFormatError::Syntax(error.to_string())
    }

    pub(crate) fn invalid(field: impl Into<String>, reason: impl std::fmt::Display) -> Self {
        SidecarFormatError::Invalid { field: field.into(), reason: reason.to_string() }
    }
}

/// How an operator can resolve an error. The caller translates the remedy into a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remedy {
    /// Rebuild the sidecar from the node's own state or from the leader.
    Resync,
    /// Run the version that wrote the file, or a newer one.
    OtherBuild,
    /// The data directory belongs to another node: start with this node's own directory.
    OwnDirectory,
    /// Move the data directory to a local file system.
    OtherFilesystem,
    /// Remove the member, and let the node join with a new data directory under a new name.
    Rejoin,
    /// Rotate the key. To start the node before that, the operator must allow the node to reuse its last epoch.
    Rotate,
    /// Provide the KEK that wrapped the key.
    OtherKek,
    /// Check the disk, then restart.
    Disk,
    /// No remedy: a log entry contradicts the recorded state. Report it as a bug.
    Report,
}

impl KeyringError {
    pub fn remedy(&self) -> Remedy {
        match self {
            Self::Damaged { .. } => Remedy::Resync,
            Self::Version { .. } => Remedy::OtherBuild,
            Self::Foreign { .. } => Remedy::OwnDirectory,
            Self::UnsupportedFilesystem { .. } => Remedy::OtherFilesystem,
            // The store and the log match each other, so rebuilding the sidecar is enough.
            Self::PartsRolledBack { parts: MismatchedParts::Sidecar } => Remedy::Resync,
            Self::PartsRolledBack { .. } | Self::DataDirRolledBack { .. } => Remedy::Rejoin,
            Self::LocalEpochExhausted { .. } => Remedy::Rotate,
            Self::KekMismatch { .. } => Remedy::OtherKek,
            Self::Io { .. } | Self::ReadOnlyAfterFailure { .. } | Self::LoadMark { .. } => Remedy::Disk,
            Self::Unwritable { .. }
            | Self::EpochBackwards { .. }
            | Self::KeyConflict { .. }
            | Self::CutoverConflict { .. }
            | Self::OtherCluster { .. }
            | Self::NoActiveKey { .. }
            | Self::NotRecorded
            | Self::Lookup(_)
            | Self::Crypto(_) => Remedy::Report,
        }
    }
}
