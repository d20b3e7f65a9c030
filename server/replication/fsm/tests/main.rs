//! Tests of the state machine: scripts, random commands, and a model checker.

#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "a test"
)]

mod goldenscripts;
mod model;
mod random;
mod support;
