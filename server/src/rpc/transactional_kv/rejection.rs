//! Converts rejections of two-phase transactions to errors for clients.

use elastickv_fsm::{LockRejection, WriteRejection};
use elastickv_proto::KeyError;
use tonic::Code;

use crate::error_response::ErrorResponse;

/// A `retryable` error means that a new attempt of the whole transaction may succeed.
pub fn key_error(rejection: &LockRejection) -> KeyError {
    let error = |reason: &str, retryable| KeyError {
        message: rejection.to_string(),
        retryable,
        reason: reason.to_owned(),
        ..KeyError::default()
    };
    match rejection {
        LockRejection::Write(WriteRejection::KeyLocked { key, expires_at, .. }) => {
            KeyError { key: key.clone(), until_ms: expires_at.get(), ..error("KeyLocked", true) }
        }
        LockRejection::Write(WriteRejection::Conflict { key, commit_ts }) => {
            KeyError { key: key.clone(), commit_ts: commit_ts.get(), ..error("Conflict", true) }
        }
        LockRejection::Write(WriteRejection::ReadTimestampCompacted { .. }) => {
            error("ReadTimestampCompacted", true)
        }
        // Two-phase transactions are never rejected for these reasons. Only normal writes are.
        LockRejection::Write(
            WriteRejection::StaleTimestamp { .. }
            | WriteRejection::RequestExpired { .. }
            | WriteRejection::RequestAhead { .. },
        ) => error("Busy", true),
        LockRejection::TooManyLocks => error("TooManyLocks", true),
        LockRejection::AlreadyEnded { committed: None, .. } => error("TransactionRolledBack", true),
        LockRejection::AlreadyEnded { committed: Some(at), .. } => {
            KeyError { commit_ts: at.get(), ..error("TransactionCommitted", false) }
        }
        LockRejection::Expired { .. } => error("TransactionExpired", false),
        LockRejection::StartsAhead { .. } => error("StartsAhead", false),
        LockRejection::NotUnderWay { .. } => error("NotUnderWay", false),
        LockRejection::NotLocked { key } => KeyError { key: key.clone(), ..error("NotLocked", false) },
    }
}

/// Converts the first rejection to a gRPC error. This is needed for responses that have no field for key errors.
pub fn refusal(rejections: &[LockRejection]) -> ErrorResponse {
    let Some(rejection) = rejections.first() else {
        return ErrorResponse::new(Code::Aborted, "OutcomeUnknown", "no reason was given");
    };
    let refusal = ErrorResponse::precondition(key_error(rejection).reason, rejection);
    match rejection {
        LockRejection::AlreadyEnded { committed: Some(at), .. } => refusal.with("commit_ts", at),
        _ => refusal,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use elastickv_fsm::UnixMillis;
    use elastickv_types::Timestamp;

    use super::*;

    const KEY: Bytes = Bytes::from_static(b"a secret");

    #[test]
    fn error_messages_do_not_contain_keys() {
        let (start_ts, expires_at) = (Timestamp::from_u64(7), UnixMillis::new(9));
        let locked = LockRejection::Write(WriteRejection::KeyLocked { key: KEY, start_ts, expires_at });
        let changed = LockRejection::Write(WriteRejection::Conflict { key: KEY, commit_ts: start_ts });
        for (rejection, wanted) in [
            (locked, ("KeyLocked", true, 0, 9)),
            (changed, ("Conflict", true, 7, 0)),
            (LockRejection::NotLocked { key: KEY }, ("NotLocked", false, 0, 0)),
        ] {
            let error = key_error(&rejection);
            assert_eq!(error.key, KEY);
            assert!(!error.message.contains("secret"), "{}", error.message);
            assert_eq!((error.reason.as_str(), error.retryable, error.commit_ts, error.until_ms), wanted);
        }
    }

    #[test]
    fn a_transaction_that_may_have_taken_effect_is_not_retryable() {
        let start_ts = Timestamp::from_u64(7);
        let ended = |committed| key_error(&LockRejection::AlreadyEnded { start_ts, committed });
        assert!(!ended(Some(start_ts)).retryable && ended(None).retryable);
        let expired = LockRejection::Expired { start_ts, horizon: start_ts };
        assert!(!key_error(&expired).retryable, "it may have taken effect");
    }
}
