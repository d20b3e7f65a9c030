//! Tests of the DynamoDB protocol, with real clients and with the test suites of other projects.

mod access;
pub mod clients;
pub mod common;
pub mod conformance;
mod differential;
mod histories;
mod items;
pub mod leaks;
mod partiql;
mod tables;
