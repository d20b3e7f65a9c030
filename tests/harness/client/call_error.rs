//! Errors of calls, and what they say about the outcome of a write.

use std::collections::HashMap;
use std::error::Error;
use std::fmt;
use std::time::Duration;

use elastickv_client::RpcFailure;
use elastickv_client::raw::{CallKind, outcome_is_unknown};
use tonic::{Code, Status};
use tonic_types::StatusExt;

const DOMAIN: &str = "elastickv";

/// The outcome of a write that was not acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ErrorOutcome {
    /// The write was rejected and can never take effect.
    NoEffect,
    /// The write may have taken effect, or may take effect later.
    Unknown,
}

/// An error response, or no response at all.
#[derive(Clone, Debug)]
pub struct CallError {
    pub code: Code,
    /// The machine-readable reason, or empty if there is none.
    pub reason: String,
    pub message: String,
    pub metadata: HashMap<String, String>,
    /// The view of the client library. The checkers of histories rely on it, and so test its rules.
    failure: Box<RpcFailure>,
}

impl CallError {
    pub(super) fn timed_out(timeout: Duration) -> Self {
        Status::deadline_exceeded(format!("no answer within {timeout:?}")).into()
    }

    /// Returns what a client can conclude about a write.
    pub fn outcome(&self) -> ErrorOutcome {
        if outcome_is_unknown(CallKind::Write, &self.failure) {
            ErrorOutcome::Unknown
        } else {
            ErrorOutcome::NoEffect
        }
    }

    pub fn is(&self, reason: &str) -> bool {
        self.reason == reason
    }

    /// Returns the reason, or the status code if the error has no reason. Tests group errors by this text.
    pub fn kind(&self) -> String {
        match (self.reason.as_str(), matches!(*self.failure, RpcFailure::Unconnected { .. })) {
            ("", true) => "cannot connect".to_owned(),
            ("", false) => format!("{:?}", self.code),
            (reason, _) => reason.to_owned(),
        }
    }
}

impl From<Status> for CallError {
    fn from(status: Status) -> Self {
        let info = status.get_details_error_info().filter(|info| info.domain == DOMAIN);
        let (reason, metadata) = info.map_or_default(|info| (info.reason, info.metadata));
        let address = "node:1".parse().expect("the address is valid");
        Self {
            code: status.code(),
            reason,
            message: status.message().to_owned(),
            metadata,
            failure: Box::new(RpcFailure::of_status(&address, &status, Duration::ZERO)),
        }
    }
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.kind(), self.message)
    }
}

impl Error for CallError {}

#[cfg(test)]
mod tests {
    use tonic_types::ErrorDetails;

    use super::*;
    use crate::client::NodeClient;
    use crate::ports;

    fn error_with_reason(reason: &str, domain: &str) -> CallError {
        let details = ErrorDetails::with_error_info(reason, domain, [("leader".to_owned(), "n2".to_owned())]);
        Status::with_error_details(Code::Unavailable, "text", details).into()
    }

    #[test]
    fn only_certain_reasons_prove_that_a_write_has_no_effect() {
        assert_eq!(error_with_reason("NoQuorum", "elastickv").outcome(), ErrorOutcome::NoEffect);
        assert_eq!(error_with_reason("NoQuorum", "elsewhere").outcome(), ErrorOutcome::Unknown);
        assert_eq!(error_with_reason("OutcomeUnknown", "elastickv").outcome(), ErrorOutcome::Unknown);
        assert_eq!(error_with_reason("", "elastickv").outcome(), ErrorOutcome::Unknown);
        assert_eq!(error_with_reason("NotLeader", "elastickv").metadata["leader"], "n2");
    }

    #[tokio::test]
    async fn a_failed_connection_proves_that_a_write_has_no_effect() {
        let unused_address = ports::free().expect("a port");
        let client = NodeClient::new(&unused_address.to_string()).expect("a client");
        let error = client.put("k".into(), "v".into(), "".into()).await.err().expect("the connection fails");
        assert_eq!((error.outcome(), error.kind().as_str()), (ErrorOutcome::NoEffect, "cannot connect"));
    }
}
