//! All tests that start real processes. They share one executable, because each executable links most of the workspace.
//!
//! `cargo test --workspace --test processes keys::` runs one suite. CONTRIBUTING.md describes the tiers.

// The harness finds processes and their sockets in /proc.
#![cfg(target_os = "linux")]
#![allow(
    clippy::disallowed_methods,
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "tests use the clock, the file system and the terminal directly"
)]

mod artifacts;
mod backups;
mod builds;
mod client;
mod cluster;
mod compatibility;
mod console;
mod dynamodb;
mod faults;
mod formats;
mod healing;
mod histories;
mod keys;
mod ranges;
mod redis;
mod s3;
mod sharing;
mod soak;
mod sqs;
