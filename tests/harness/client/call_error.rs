//! Errors of calls, and what they say about the outcome of a write.

use std::collections::HashMap;
use std::error::Error;
use std::fmt;
use std::time::Duration;

use tonic::{Code, ConnectError, Status};
use tonic_types::StatusExt;

const DOMAIN: &str = "elastickv";

/// Each of these error reasons proves that a write was not proposed.
const REJECTIONS: [&str; 13] = [
    "NotLeader",
    "NoLeader",
    "NoQuorum",
    "Busy",
    "StorageFull",
    "KeyTooLarge",
    "ValueTooLarge",
    "EmptyKey",
    "ReservedKey",
    "BadRequestId",
    "NotReady",
    "Draining",
    "RangeMoved",
];

/// The outcome of a write that was not acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ErrorOutcome {
    /// The write was not proposed and can never take effect.
    NotProposed,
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
    never_connected: bool,
}

impl CallError {
    pub(super) fn timed_out(timeout: Duration) -> Self {
        Status::deadline_exceeded(format!("no answer within {timeout:?}")).into()
    }

    /// Returns what a client can conclude about a write. If the client could not connect, the write was not proposed.
    /// After any other error without a reason, the outcome is unknown.
    pub fn outcome(&self) -> ErrorOutcome {
        let is_rejection = REJECTIONS.contains(&self.reason.as_str());
        if is_rejection || self.never_connected { ErrorOutcome::NotProposed } else { ErrorOutcome::Unknown }
    }

    pub fn is(&self, reason: &str) -> bool {
        self.reason == reason
    }

    /// Returns the reason, or the status code if the error has no reason. Tests group errors by this text.
    pub fn kind(&self) -> String {
        match (self.reason.as_str(), self.never_connected) {
            ("", true) => "cannot connect".to_owned(),
            ("", false) => format!("{:?}", self.code),
            (reason, _) => reason.to_owned(),
        }
    }
}

impl From<Status> for CallError {
    fn from(status: Status) -> Self {
        let info = status.get_details_error_info().filter(|info| info.domain == DOMAIN);
        let (reason, metadata) = info.map(|info| (info.reason, info.metadata)).unwrap_or_default();
        Self {
            code: status.code(),
            reason,
            message: status.message().to_owned(),
            metadata,
            never_connected: never_connected(&status),
        }
    }
}

fn never_connected(status: &Status) -> bool {
    std::iter::successors(status.source(), |&error| error.source()).any(|error| error.is::<ConnectError>())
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
    use crate::client::Client;
    use crate::ports;

    fn error_with_reason(reason: &str, domain: &str) -> CallError {
        let details = ErrorDetails::with_error_info(reason, domain, [("leader".to_owned(), "n2".to_owned())]);
        Status::with_error_details(Code::Unavailable, "text", details).into()
    }

    #[test]
    fn only_certain_reasons_prove_that_a_write_was_not_proposed() {
        assert_eq!(error_with_reason("NoQuorum", "elastickv").outcome(), ErrorOutcome::NotProposed);
        assert_eq!(error_with_reason("NoQuorum", "elsewhere").outcome(), ErrorOutcome::Unknown);
        assert_eq!(error_with_reason("OutcomeUnknown", "elastickv").outcome(), ErrorOutcome::Unknown);
        assert_eq!(error_with_reason("", "elastickv").outcome(), ErrorOutcome::Unknown);
        assert_eq!(error_with_reason("NotLeader", "elastickv").metadata["leader"], "n2");
    }

    #[tokio::test]
    async fn a_failed_connection_proves_that_a_write_was_not_proposed() {
        let unused_address = ports::free().expect("a port");
        let client = Client::new(&unused_address.to_string()).expect("a client");
        let error = client.put("k".into(), "v".into(), "".into()).await.err().expect("the connection fails");
        assert_eq!((error.outcome(), error.kind().as_str()), (ErrorOutcome::NotProposed, "cannot connect"));
    }
}
