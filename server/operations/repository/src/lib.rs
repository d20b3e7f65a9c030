//! Backups in object storage or in a directory (ADR 84, `docs/formats/backup.md`).
//!
//! A *backup* is a full copy of all values at one timestamp, followed by any number of *increments*. A *repository*
//! holds the backups of one cluster.
//!
//! ```text
//! ID/header.json          the cluster, and the wrapped key of this backup
//! ID/data/…               rows
//! ID/manifests/NUMBER     the data objects of the full copy (number 0) or of an increment
//! ID/summary.json         the number of manifests; written last
//! ```
//!
//! This crate reads and writes these objects. It knows nothing about Raft groups.

mod backup;
mod documents;
mod error;
mod location;
mod repository;
mod rows;
mod storage;
#[cfg(test)]
mod tests;

pub use backup::{Backup, Contents};
pub use documents::{BackupHeader, ClockLead, DataObject, Manifest, Placement, Summary, WrappedBackupKey};
pub use error::{BackupError, ErrorKind, Result};
pub use location::Location;
pub use repository::{Description, Listed, Moment, Repository, time_text};
pub use rows::{BackupRow, Digest};
pub use storage::{BackupStorage, StorageReply, StorageRequest, Verb};
