//! Test harness: clusters of real server processes, clients, faults, and checks of the results.
//!
//! The harness does not depend on the internals of a server. A test starts the built binary in a scratch directory
//! ([`cluster`]) and calls it like any client ([`client`]). The test kills, suspends and partitions nodes ([`process`],
//! [`links`], [`nemesis`]) while writers run ([`workload`]). Then it compares every response with the data in the
//! cluster ([`verify`]). Other tests run concurrent transactions and reads ([`histories`]), and `elastickv-check`
//! decides whether the recorded history is consistent.
//!
//! Tests wait for a condition with a deadline ([`wait`]) and never for a fixed time. When a test ends or is killed, all
//! its processes are stopped ([`scratch`]).

#![allow(
    clippy::disallowed_methods,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "tests use the clock, the file system and the terminal directly"
)]

pub mod canaries;
pub mod certificates;
pub mod client;
pub mod cluster;
pub mod conda;
pub mod conformance;
pub mod data_files;
pub mod debian;
pub mod dynamodb;
pub mod endpoint;
pub mod fault_points;
pub mod file_modes;
pub mod histories;
pub mod http;
pub mod large_data;
pub mod links;
pub mod members;
pub mod nemesis;
pub mod node_js;
pub mod nonces;
pub mod object_stores;
pub mod operator;
pub mod partitions;
pub mod ports;
pub mod process;
pub mod prometheus;
pub mod python;
pub mod read_monitor;
pub mod redis;
pub mod round_trips;
pub mod runbooks;
pub mod s3;
pub mod scale;
pub mod scratch;
pub mod sqs;
pub mod summary;
pub mod test_slots;
pub mod tmpfs;
pub mod transcripts;
pub mod verify;
pub mod wait;
pub mod workload;
pub mod workspace;
pub mod written_canaries;

// These only enable features of other libraries. See Cargo.toml.
use {assert_cmd as _, proptest as _, stateright as _};
