//! Tests with clusters of real server processes, without and with faults.

mod access;
mod admin;
mod common;
mod diagnostics;
mod failover;
mod founding;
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
