//! Clusters with many ranges in several Raft groups.

#![allow(
    clippy::disallowed_methods,
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "tests use the clock, the file system and the terminal directly"
)]

mod adapters;
mod bank;
mod capacity;
mod catalog;
mod clients;
mod clocks;
mod encryption;
mod histories;
mod hosting;
mod moves;
mod old_copies;
mod requests;
