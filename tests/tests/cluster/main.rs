//! Tests with clusters of real server processes, without and with faults.
//!
//! ```text
//! cargo test -p elastickv-tests --test cluster                        the default, short run
//! ELASTICKV_SCALE=full cargo test -p elastickv-tests --test cluster   fifty rounds of faults
//! ELASTICKV_SEED=1 …                                                  repeat the random choices of a run
//! ELASTICKV_KEEP=1 …                                                  keep logs and data directories
//! ```

#![allow(
    clippy::disallowed_methods,
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "tests use the clock, the file system and the terminal directly"
)]

mod access;
mod admin;
mod common;
mod diagnostics;
mod failover;
mod interrupted_change;
mod isolation;
mod kill;
mod kv_commands;
mod leadership_transfer;
mod lease_lock;
mod lock;
mod locking;
mod log_purge;
mod membership;
mod reflection;
mod slow_links;
mod snapshots;
mod three_nodes;
mod txn;
mod watch;
