//! Failures for the unit tests.

use std::time::Duration;

use crate::{ErrorReason, PeerAddress, RpcFailure};

pub fn address(text: &str) -> PeerAddress {
    text.parse().unwrap()
}

pub fn unconnected(at: &str) -> RpcFailure {
    RpcFailure::Unconnected { address: address(at), cause: "connection refused".to_owned() }
}

pub fn timed_out(at: &str) -> RpcFailure {
    RpcFailure::TimedOut { address: address(at), after: Duration::from_secs(1) }
}

pub fn refused(reason: ErrorReason) -> RpcFailure {
    let details = Default::default();
    RpcFailure::Refused { address: address("n1:1"), reason, message: String::new(), details }
}
