//! The Raft log of one group: a segmented write-ahead log with group commit.
//!
//! The log stores entries, the vote and the committed index, and reports when each of them is durable. It does not
//! depend on the Raft library, and does not interpret entries.
//!
//! # Segments
//!
//! The log is a sequence of files called *segments*. A segment is created at its full size ([`preallocate`]) and filled
//! with records from front to back ([`journal`], [`segment_writer`]). [`format`] describes the layout. A segment is
//! removed as a whole once all its entries are purged. Segments are append-only. So a truncation is also written as a
//! record. The state of the log is the result of replaying its records in order ([`replay`]).
//!
//! Each segment begins with an *opening* record. This record repeats the vote and three log ids (purged, last,
//! committed), so that older segments can be removed.
//!
//! # Writing
//!
//! Each log has one [`writer`] thread. It takes all queued calls, writes them, syncs once and then answers them (group
//! commit). The callers and the writer share the [`state`] of the log. Readers see a change at once, before the change
//! is durable.
//!
//! # Recovery
//!
//! Opening a log scans its segments ([`scan`]) and replays their records. Any bytes after the last record are
//! either a torn write or damage ([`tail`], [`end_file`], [`recovery`]). A torn write is erased; damage is an error. The
//! caller can then build a new log from what is left ([`salvage`]). [`verify`] finds damage while the log is open.
//!
//! # Assumptions about the file system
//!
//! After a successful sync, all earlier writes are on disk. A directory sync makes file names durable. After a crash,
//! any part of an unsynced write may be present or missing.

mod cache;
mod end_file;
mod entry;
mod error;
mod format;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod index;
mod journal;
mod log;
mod notes;
mod options;
mod preallocate;
mod read;
mod recovery;
mod replay;
mod salvage;
mod scan;
mod segment;
mod segment_writer;
mod state;
mod tail;
#[cfg(test)]
mod tests;
mod verify;
mod writer;

pub use end_file::{EndFile, LogEnd};
pub use entry::{LogEntry, Vote};
pub use error::{LogDamage, LogError};
pub use log::Log;
pub use notes::LostRecords;
pub use options::LogOptions;
pub use salvage::{DamagedLog, aside_dir, decrypted_records, finish_replacement, remove_aside};
pub use state::{LogCallback, LogSpace, LogStats};
pub use verify::VerifiedSegment;
