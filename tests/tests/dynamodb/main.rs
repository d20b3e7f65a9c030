//! Tests of the DynamoDB protocol, with real clients and with the test suites of other projects.

#![allow(
    clippy::disallowed_methods,
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "tests use the clock, the file system and the terminal directly"
)]

mod access;
mod clients;
mod common;
mod conformance;
mod differential;
mod histories;
mod items;
mod leaks;
mod partiql;
mod tables;
