//! Access to the operating system: clock, files, randomness, threads and tasks.
//!
//! The server uses the real implementations. Tests use replacements from `tests/support`: a manual clock, reproducible
//! randomness, and files that lose unsynced data or run out of space. Other crates must use this crate instead of the
//! standard library for these purposes. A lint enforces this rule.

#![allow(clippy::disallowed_methods, reason = "this crate wraps these functions")]

pub mod atomic_file;
pub mod backoff;
pub mod clock;
pub mod devices;
pub mod dir_tree;
#[cfg(feature = "testing")]
pub mod failpoints;
pub mod file_encryption;
pub mod files;
pub mod latency;
pub mod memory_protection;
#[cfg(not(feature = "testing"))]
mod no_failpoints;
pub mod open_files;
pub mod periodic;
pub mod private_files;
pub mod process;
pub mod random;
pub mod safety_rules;
#[cfg(feature = "testing")]
pub mod simulation;
pub mod small_file;
pub mod supervisor;
pub mod task;
pub mod token_bucket;
pub mod watched_files;
pub mod worker;
