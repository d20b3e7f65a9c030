//! Tests of the Redis protocol, with real clients and with the test suites of other projects.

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
