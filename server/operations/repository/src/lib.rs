//! Backups in object storage or in a directory (ADR 84, `docs/internals/formats/backup.md`).
//!
//! A *backup* is a full copy of all values at one timestamp, followed by any number of *increments*. A *repository*
//! holds the backups of one cluster.
//!
//! ```text
//! ID/header.json     the cluster
//! ID/keys/…          the key of this backup, wrapped by a KEK
//! ID/recovery/…      the same key, encrypted for each recovery key
//! ID/data/…          rows
//! ID/manifests/…     the data objects of the full copy or of an increment
//! ID/summaries/…     the last manifest that belongs to the backup
//! ```
//!
//! This crate reads and writes these objects. It knows nothing about Raft groups.

mod backup;
mod cipher;
mod documents;
mod error;
mod location;
mod manifest;
mod recovery;
mod repository;
mod rows;
mod storage;
#[cfg(test)]
mod tests;
mod wall_time;

pub use backup::Backup;
pub use cipher::ObjectCipher;
pub use documents::{BackupHeader, KeyIdentity, Summary, WrappedBackupKey};
pub use error::{BackupError, ErrorKind, Result};
pub use location::Location;
pub use manifest::{Block, ClockLead, Contents, DataObject, DraftManifest, Extent, Manifest, Placement};
pub use recovery::{MAX_RECOVERY_KEYS, RecoveredKey, RecoveryKey, RecoveryKeyName, RecoverySecret};
pub use repository::{Description, Listed, Moment, Repository, time_text};
pub use rows::{BackupRow, Digest, NewestRows};
pub use storage::{BackupStorage, StorageReply, StorageRequest, Verb};

/// The most full copies that a schedule can keep, because the replicated state lists all of them.
pub const MAX_KEPT_BACKUPS: u32 = 200;
