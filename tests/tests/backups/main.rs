//! Backups, recovery of lost clusters, and lost sidecars.

#![allow(
    clippy::disallowed_methods,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "tests use the clock, the file system and the terminal directly"
)]

mod interrupted;
mod interrupted_resync;
mod invalid;
mod key_changes;
mod lifecycle;
mod recovery;
mod resync;
