//! Tests of the Redis protocol, with real clients and with the test suites of other projects.

mod access;
mod cluster_clients;
mod common;
mod conformance;
mod expiry;
mod failover;
mod frameworks;
mod histories;
mod hostile;
mod import;
mod notifications;
mod one_server;
mod reserved_keys;
mod storage;
mod writers;
