//! The retry policy: what to do after a failed call.
//!
//! A read can always be retried. A write can be retried if it never reached Raft: either the client could not connect,
//! or the server rejected the write first. If a response is lost, only an idempotent write is retried. Any other write
//! fails with an unknown outcome. `docs/grpc.md` has these rules for other languages.

use std::time::Duration;

use elastickv_types::{ErrorReason, PeerAddress};
use tonic::Code as Grpc;

use crate::{RejectionDetails, RpcFailure};

/// Whether a call changes anything, and whether it can be repeated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CallKind {
    Read,
    Write,
    /// A write with a request id, which lets the servers detect duplicates.
    IdempotentWrite,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RetryDecision {
    /// Call the leader at this address.
    Follow(PeerAddress),
    /// Call another node. After all nodes have failed, pause and start again.
    Elsewhere,
    /// Call again after a pause. The duration is the minimum pause that the server asked for.
    Pause(Option<Duration>),
    Stop,
}

pub fn decide_retry(kind: CallKind, failure: &RpcFailure) -> RetryDecision {
    if outcome_is_unknown(kind, failure) {
        // If the request id has expired, the servers can no longer detect a duplicate.
        let is_recognized = failure.reason() != Some(ErrorReason::RequestExpired);
        let is_safe = kind == CallKind::IdempotentWrite && is_recognized;
        return if is_safe { RetryDecision::Elsewhere } else { RetryDecision::Stop };
    }
    match failure {
        RpcFailure::Unconnected { .. }
        | RpcFailure::Untrusted { .. }
        | RpcFailure::TimedOut { .. }
        | RpcFailure::Broken { .. } => RetryDecision::Elsewhere,
        // The endpoint belongs to another cluster. Stop, so that the user notices the wrong endpoint.
        RpcFailure::Foreign { .. } => RetryDecision::Stop,
        RpcFailure::Refused { reason, details, .. } => after_rejection(*reason, details),
        RpcFailure::Unnamed { status, .. } if is_rejection(*status) => RetryDecision::Stop,
        RpcFailure::Unnamed { .. } => RetryDecision::Elsewhere,
    }
}

fn after_rejection(reason: ErrorReason, details: &RejectionDetails) -> RetryDecision {
    use ErrorReason::*;
    match reason {
        NotLeader => details.leader_address.clone().map_or(RetryDecision::Elsewhere, RetryDecision::Follow),
        // `KeyNotUnwrapped` means that the leader cannot decrypt a data key. Another node will become the leader.
        NoLeader | NoQuorum | NotReady | KeyNotUnwrapped | OutcomeUnknown | Fault => RetryDecision::Elsewhere,
        // The members refuse what this node forwards.
        Removed | NotAMember => RetryDecision::Elsewhere,
        // A lock will be released by its owner or will expire, and a move will end.
        Busy | KeyLocked | RangeBusy | RangeMoved => RetryDecision::Pause(details.retry_after),
        _ => RetryDecision::Stop,
    }
}

pub fn outcome_is_unknown(kind: CallKind, failure: &RpcFailure) -> bool {
    use ErrorReason::{Fault, OutcomeUnknown, RequestExpired};
    if kind == CallKind::Read {
        return false;
    }
    match failure {
        RpcFailure::Unconnected { .. } | RpcFailure::Untrusted { .. } | RpcFailure::Foreign { .. } => false,
        RpcFailure::TimedOut { .. } | RpcFailure::Broken { .. } => true,
        RpcFailure::Refused { reason, .. } => matches!(reason, OutcomeUnknown | Fault | RequestExpired),
        RpcFailure::Unnamed { status, .. } => !is_rejection(*status),
    }
}

/// True if the status proves that the server did not execute the request. Any other status may come from a proxy or
/// from the transport.
fn is_rejection(status: Grpc) -> bool {
    matches!(
        status,
        Grpc::InvalidArgument
            | Grpc::NotFound
            | Grpc::AlreadyExists
            | Grpc::PermissionDenied
            | Grpc::Unauthenticated
            | Grpc::FailedPrecondition
            | Grpc::OutOfRange
            | Grpc::Unimplemented
    )
}

#[cfg(test)]
mod tests {
    use super::CallKind::{IdempotentWrite, Read, Write};
    use super::ErrorReason::*;
    use super::RetryDecision::{Elsewhere, Follow, Pause, Stop};
    use super::*;
    use crate::samples::{address, refused, timed_out, unconnected};

    /// This policy prevents duplicate writes.
    #[test]
    fn retries_writes_only_if_they_were_not_proposed() {
        let retried = [
            NotLeader,
            NoLeader,
            NoQuorum,
            NotReady,
            Removed,
            NotAMember,
            Busy,
            KeyLocked,
            KeyNotUnwrapped,
            RangeBusy,
            RangeMoved,
        ];
        let unknown = [OutcomeUnknown, Fault, RequestExpired];
        for reason in ErrorReason::ALL {
            let failure = refused(*reason);
            assert_eq!(decide_retry(Write, &failure) != Stop, retried.contains(reason), "{reason:?}");
            assert_eq!(outcome_is_unknown(Write, &failure), unknown.contains(reason), "{reason:?}");
        }
        assert_eq!(decide_retry(Write, &unconnected("n1:1")), Elsewhere);
    }

    #[test]
    fn retries_after_a_lost_response_only_if_the_call_is_idempotent() {
        let broken = RpcFailure::Broken { address: address("n1:1"), cause: String::new() };
        for failure in [timed_out("n1:1"), broken] {
            let outcome = |kind| (decide_retry(kind, &failure), outcome_is_unknown(kind, &failure));
            assert_eq!(outcome(Write), (Stop, true), "{failure:?}");
            assert_eq!(outcome(IdempotentWrite), (Elsewhere, true), "{failure:?}");
            assert_eq!(outcome(Read), (Elsewhere, false), "{failure:?}");
        }
    }

    #[test]
    fn the_kind_of_call_decides_whether_a_rejected_call_is_retried() {
        for (kind, reason, wanted) in [
            (Write, NotLeader, Elsewhere),
            (IdempotentWrite, OutcomeUnknown, Elsewhere),
            (IdempotentWrite, RequestExpired, Stop),
            (IdempotentWrite, Conflict, Stop),
            (IdempotentWrite, Busy, Pause(None)),
            (Read, Fault, Elsewhere),
            (Read, EmptyKey, Stop),
        ] {
            assert_eq!(decide_retry(kind, &refused(reason)), wanted, "{kind:?} {reason:?}");
        }
    }

    #[test]
    fn never_retries_a_write_after_an_error_without_a_reason() {
        for status in (0..=16).map(Grpc::from_i32) {
            let failure = RpcFailure::Unnamed { address: address("n1:1"), status, message: String::new() };
            assert_eq!(decide_retry(Write, &failure), Stop, "{status:?}");
        }
    }

    #[test]
    fn follows_the_leader_and_waits_if_it_is_busy() {
        let after = |reason, details| {
            let message = String::new();
            decide_retry(Write, &RpcFailure::Refused { address: address("n1:1"), reason, message, details })
        };
        let details = RejectionDetails { leader_address: Some(address("n2:2")), ..Default::default() };
        assert_eq!(after(NotLeader, details), Follow(address("n2:2")));
        let retry_after = Some(Duration::from_millis(70));
        assert_eq!(after(Busy, RejectionDetails { retry_after, ..Default::default() }), Pause(retry_after));
    }
}
