//! Tests of the DynamoDB protocol, with real clients and with the test suites of other projects.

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
