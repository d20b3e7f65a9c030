//! Tests of the Redis protocol, with real clients and with the test suites of other projects.

#![allow(
    clippy::disallowed_methods,
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "tests use the clock, the file system and the terminal directly"
)]

mod access;
mod common;
mod conformance;
mod expiry;
mod failover;
mod frameworks;
mod histories;
mod hostile;
mod import;
mod reserved_keys;
mod storage;
mod writers;
