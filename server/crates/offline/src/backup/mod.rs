//! Creates, verifies and restores backups.
//!
//! ```text
//! MANIFEST.json    list of files with sizes and checksums; written last
//! keys.json        the wrapped DEKs of the cluster
//! group-1.snap     the control group's snapshot: its state and its rows, as stored
//! group-2.snap …   the snapshots of data groups, if the backup is distributed
//! ```
//!
//! Each snapshot is a *part*. If the control group owns all keys, its snapshot is the only part. Otherwise the backup
//! is *distributed*: it consists of the versions up to one timestamp, and each part provides some spans of keys.
//!
//! A backup is protected in the same way as the disk of a node: encrypted values stay encrypted. Anyone who
//! has both the backup and the KEK can read all data.

mod checksum;
mod keys;
mod lock;
mod manifest;
mod merge;
mod rekey;
mod restore;
mod sources;
#[cfg(test)]
mod tests;
mod unfinished;
mod value_counts;
mod verify;

use std::io;
use std::path::{Path, PathBuf};

use elastickv_fsm::{RestoreError, SnapshotError};
use elastickv_log::LogError;
use elastickv_types::KeyId;

use crate::data_dir::DataDirError;
use manifest::{DISTRIBUTED_SCHEMA, SINGLE_GROUP_SCHEMA};

pub use keys::{BackupKey, BackupKeys};
pub use lock::BackupLock;
pub use manifest::{FileFacts, GroupFacts, KeyCount, Manifest, SpanFacts};
pub(crate) use rekey::kek_deadline;
pub use rekey::{KekProof, NewClusterKeys, RekeyError};
pub use restore::{EmptyDir, RestoreSummary, RestoredNode};
pub use unfinished::{BackupPart, BackupPlan, PartFile, UnfinishedBackup};
pub use value_counts::ValueCounts;
pub use verify::{Backup, VerifiedBackup};

/// The maximum size of the manifest and of the key file.
pub(crate) const MAX_JSON_BYTES: u64 = 16 << 20;

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("{} has no manifest: it is an unfinished backup, or not a backup", dir.display())]
    NoManifest { dir: PathBuf },
    #[error("{} is invalid: {reason}", path.display())]
    Unreadable { path: PathBuf, reason: String },
    #[error(
        "{} has schema {found}, but this build supports {SINGLE_GROUP_SCHEMA} and {DISTRIBUTED_SCHEMA}",
        path.display()
    )]
    Schema { path: PathBuf, found: String },
    #[error("{} is missing", path.display())]
    Missing { path: PathBuf },
    #[error("the snapshots in {} do not contain all ranges", dir.display())]
    RangesMissing { dir: PathBuf },
    /// The backup has encrypted values but no keys.
    #[error("{} is missing, but {rows} values are encrypted", path.display())]
    MissingSidecar { path: PathBuf, rows: u64 },
    #[error("{} has {found} bytes instead of {expected}", path.display())]
    Truncated { path: PathBuf, found: u64, expected: u64 },
    #[error("{} was modified: its checksum does not match", path.display())]
    ChecksumMismatch { path: PathBuf },
    #[error("{} belongs to another backup: {what}", path.display())]
    OtherBackup { path: PathBuf, what: String },
    #[error("{rows} values are encrypted under key {key}, which is not in the backup")]
    KeyMissing { key: KeyId, rows: u64 },
    #[error("{} already exists", path.display())]
    Exists { path: PathBuf },
    #[error("another process is writing the backup {}", dir.display())]
    InProgress { dir: PathBuf },
    #[error("{} is not empty", dir.display())]
    NotEmpty { dir: PathBuf },
    #[error("{} contains no unfinished backup to resume", dir.display())]
    NothingToResume { dir: PathBuf },
    #[error("{}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error("cannot restore the state of the backup: {0}")]
    State(#[from] RestoreError),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Keyring(#[from] elastickv_keyring::KeyringError),
    #[error("cannot unwrap a key: {0}")]
    Crypto(#[from] elastickv_crypto::CryptoError),
    #[error("cannot read a row: {0}")]
    Row(#[from] elastickv_mvcc::RowError),
}

pub(crate) fn io_at(path: &Path) -> impl Fn(io::Error) -> BackupError + use<> {
    let path = path.to_owned();
    move |error| BackupError::Io { path: path.clone(), error }
}

fn unreadable(path: &Path, reason: impl ToString) -> BackupError {
    BackupError::Unreadable { path: path.to_owned(), reason: reason.to_string() }
}
