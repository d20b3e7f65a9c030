//! Golden tests for the output of `elastickv-admin`, stored in tests/transcripts.
//!
//! An [`Operator`] runs each command twice: with text output at 80 columns, and with JSON output. The text is compared
//! with the stored transcript ([`golden`]). The comparison ignores values that change between runs ([`placeholders`],
//! [`normalize`]). `UPDATE_GOLDEN=1` updates the stored files. The JSON is not stored, but validated with Python's
//! `jsonschema` ([`schemas`]).
//!
//! A test that causes an error can also record its output. [`Operator::expect_error`] names the error code, and
//! [`Operator::compare_with_golden`] compares the output at the end. [`Operator::advice`] runs the command that the
//! error advises, and checks that it helps ([`advice`]).

#![allow(clippy::indexing_slicing, reason = "a panic fails the test")]

mod advice;
mod golden;
mod normalize;
mod operator;
mod placeholders;
mod recorded;
mod schemas;
mod terminal;

pub use advice::{Advice, check_advice_is_followed};
pub use golden::{check_completeness, compare_commands, exit_statuses};
pub use operator::{Operator, tls_flags};
pub use recorded::RecordedCommand;
pub use terminal::{END_OF_INPUT, INTERRUPT, Terminal};
