//! Classifies failed calls. The class tells whether the request may have been executed.

use std::error::Error;
use std::io;
use std::time::Duration;

use elastickv_types::{ClusterId, ErrorReason, PeerAddress, duration_text};
use tonic::{Code as Grpc, ConnectError, Status, TimeoutExpired};
use tonic_types::StatusExt;

const ERROR_DOMAIN: &str = "elastickv";
const CONNECTION_REFUSED: &str = "connection refused";

/// Why one call to one node failed.
#[derive(Clone, PartialEq, Eq, Debug, derive_more::Display)]
#[display("{}: {}", self.address(), self.brief())]
pub enum RpcFailure {
    /// There was no connection, so nothing was sent.
    Unconnected { address: PeerAddress, cause: String },
    /// The TLS handshake failed, so the node has not read the request.
    Untrusted { address: PeerAddress, cause: String },
    /// The node does not have the pinned cluster id. The request was not sent.
    Foreign { address: PeerAddress, cause: String, found: Option<ClusterId> },
    /// The request was sent, but no response came in time.
    TimedOut { address: PeerAddress, after: Duration },
    /// The request was sent, but the connection ended before a response.
    Broken { address: PeerAddress, cause: String },
    /// The node rejected the request for a reason that this library knows.
    Refused { address: PeerAddress, reason: ErrorReason, message: String, details: RejectionDetails },
    /// The node rejected the request for an unknown reason.
    Unnamed { address: PeerAddress, status: Grpc, message: String },
}

#[derive(Clone, PartialEq, Eq, derive_more::Debug, Default)]
pub struct RejectionDetails {
    pub leader_address: Option<PeerAddress>,
    pub retry_after: Option<Duration>,
    /// The user's key that the rejection is about.
    #[debug(skip)]
    pub key: Option<Vec<u8>>,
}

impl RpcFailure {
    pub fn of_status(address: &PeerAddress, status: &Status, after: Duration) -> Self {
        let address = address.clone();
        if causes(status).any(|cause| cause.is::<ConnectError>()) {
            return RpcFailure::Unconnected { address, cause: deepest_cause(status) };
        }
        if let Some((reason, details)) = typed_reason(status) {
            return RpcFailure::Refused { address, reason, message: status.message().to_owned(), details };
        }
        if causes(status).any(|cause| cause.is::<TimeoutExpired>()) {
            return RpcFailure::TimedOut { address, after };
        }
        // Only errors of the local transport have a `source()`. Errors from the node have none.
        let is_local = status.source().is_some();
        match status.code() {
            Grpc::DeadlineExceeded => RpcFailure::TimedOut { address, after },
            Grpc::Unavailable | Grpc::Cancelled | Grpc::Unknown | Grpc::Internal | Grpc::Aborted
                if is_local =>
            {
                RpcFailure::Broken { address, cause: deepest_cause(status) }
            }
            code => RpcFailure::Unnamed { address, status: code, message: status.message().to_owned() },
        }
    }

    pub(crate) fn of_connecting(address: &PeerAddress, error: &(dyn Error + 'static)) -> Self {
        let (address, cause) = (address.clone(), deepest_cause(error));
        let handshake =
            causes(error).filter_map(|cause| cause.downcast_ref()).any(elastickv_tls::is_handshake_error);
        if handshake {
            RpcFailure::Untrusted { address, cause }
        } else {
            RpcFailure::Unconnected { address, cause }
        }
    }

    pub fn address(&self) -> &PeerAddress {
        match self {
            RpcFailure::Unconnected { address, .. }
            | RpcFailure::Untrusted { address, .. }
            | RpcFailure::Foreign { address, .. }
            | RpcFailure::TimedOut { address, .. }
            | RpcFailure::Broken { address, .. }
            | RpcFailure::Refused { address, .. }
            | RpcFailure::Unnamed { address, .. } => address,
        }
    }

    pub fn reason(&self) -> Option<ErrorReason> {
        match self {
            RpcFailure::Refused { reason, .. } => Some(*reason),
            _ => None,
        }
    }

    /// Whether the failure shows that the node is stopped or still starting. A timeout shows nothing about the node.
    pub fn shows_node_is_down(&self) -> bool {
        matches!(self, RpcFailure::Unconnected { cause, .. } if cause == CONNECTION_REFUSED)
            || self.reason() == Some(ErrorReason::NotReady)
    }

    /// Whether the node does not know this client, or is not in the client's cluster.
    pub(crate) fn is_from_stranger(&self) -> bool {
        matches!(self, RpcFailure::Foreign { .. })
            || matches!(self.reason(), Some(ErrorReason::ForeignCluster | ErrorReason::Unauthenticated))
    }

    /// The cause without the address, for a table cell or a list.
    pub fn brief(&self) -> String {
        match self {
            RpcFailure::Unconnected { cause, .. }
            | RpcFailure::Untrusted { cause, .. }
            | RpcFailure::Foreign { cause, .. } => cause.clone(),
            RpcFailure::TimedOut { after, .. } => format!("no answer ({})", duration_text(*after)),
            RpcFailure::Broken { cause, .. } => format!("connection lost: {cause}"),
            RpcFailure::Refused { reason, message, .. } if message.is_empty() => reason.name().to_owned(),
            RpcFailure::Unnamed { status, message, .. } if message.is_empty() => format!("{status:?}"),
            RpcFailure::Refused { message, .. } | RpcFailure::Unnamed { message, .. } => message.clone(),
        }
    }
}

fn typed_reason(status: &Status) -> Option<(ErrorReason, RejectionDetails)> {
    let info = status.get_details_error_info()?;
    if info.domain != ERROR_DOMAIN {
        return None;
    }
    let detail = |name: &str| info.metadata.get(name);
    let details = RejectionDetails {
        leader_address: detail("leader_address").and_then(|text| text.parse().ok()),
        retry_after: detail("retry_after_ms").and_then(|ms| ms.parse().ok()).map(Duration::from_millis),
        key: detail("key").and_then(|digits| hex::decode(digits).ok()),
    };
    Some((ErrorReason::parse(&info.reason)?, details))
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error: &&'a (dyn Error + 'static)| (*error).source())
}

fn deepest_cause(error: &(dyn Error + 'static)) -> String {
    let io = causes(error).filter_map(|cause| cause.downcast_ref::<io::Error>()).last();
    match io.map(io::Error::kind) {
        Some(io::ErrorKind::ConnectionRefused) => CONNECTION_REFUSED.to_owned(),
        Some(io::ErrorKind::ConnectionReset) => "connection reset".to_owned(),
        Some(io::ErrorKind::BrokenPipe) => "connection closed".to_owned(),
        _ => causes(error).last().map_or_default(ToString::to_string),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use tonic_types::ErrorDetails;

    use super::*;
    use crate::samples::{address, unconnected};

    fn classify(status: &Status) -> RpcFailure {
        RpcFailure::of_status(&address("n1:1"), status, Duration::from_secs(2))
    }

    fn typed(code: Grpc, reason: &str, domain: &str, metadata: &[(&str, &str)]) -> Status {
        let metadata: HashMap<String, String> =
            metadata.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        Status::with_error_details(code, "says why", ErrorDetails::with_error_info(reason, domain, metadata))
    }

    #[test]
    fn parses_reasons_with_their_details() {
        let details = |code, wanted: ErrorReason, name, value| match classify(&typed(
            code,
            wanted.name(),
            "elastickv",
            &[(name, value)],
        )) {
            RpcFailure::Refused { reason, details, .. } if reason == wanted => details,
            other => panic!("{wanted:?}: {other:?}"),
        };
        let moved = details(Grpc::FailedPrecondition, ErrorReason::NotLeader, "leader_address", "n2:2");
        assert_eq!(moved.leader_address, Some(address("n2:2")));
        let busy = details(Grpc::ResourceExhausted, ErrorReason::Busy, "retry_after_ms", "70");
        assert_eq!(busy.retry_after, Some(Duration::from_millis(70)));
        let conflict = details(Grpc::Aborted, ErrorReason::Conflict, "key", "7475726e");
        assert_eq!(conflict.key.as_deref(), Some(&b"turn"[..]));
    }

    #[test]
    fn unknown_reasons_and_reasons_of_other_domains_count_as_no_reason() {
        for status in [
            typed(Grpc::FailedPrecondition, "FromTheFuture", "elastickv", &[]),
            typed(Grpc::FailedPrecondition, "NotLeader", "example.com", &[]),
            Status::new(Grpc::Unavailable, "a proxy says so"),
        ] {
            assert!(matches!(classify(&status), RpcFailure::Unnamed { .. }), "{status:?}");
        }
    }

    #[test]
    fn a_plain_deadline_error_is_a_timeout() {
        assert_eq!(classify(&Status::new(Grpc::DeadlineExceeded, "")).brief(), "no answer (2.0s)");
    }

    #[test]
    fn distinguishes_refused_from_lost_connections() {
        let refused = io::Error::from(io::ErrorKind::ConnectionRefused);
        let status = Status::from_error(Box::new(ConnectError(Box::new(refused))));
        assert_eq!(classify(&status), unconnected("n1:1"));
        let reset = io::Error::from(io::ErrorKind::ConnectionReset);
        let failure = classify(&Status::from_error(Box::new(reset)));
        assert_eq!(failure.brief(), "connection lost: connection reset");
    }
}
