//! Why a group has rejected a step of a locking transaction, in the form that clients see.

use bytes::Bytes;
use elastickv_fsm::{LockRejection, WriteRejection};

/// Why a step had no effect. Fields that do not apply are empty or zero.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("StepRejection({reason})")]
#[derive(serde::Serialize, serde::Deserialize)]
pub struct StepRejection {
    /// The stable name of the cause, such as "KeyLocked".
    pub reason: String,
    pub message: String,
    /// A new attempt of the whole transaction may succeed.
    pub retryable: bool,
    pub key: Bytes,
    /// When the conflicting write, or the transaction itself, was committed.
    pub commit_ts: u64,
    /// When the lock on the key expires, in Unix milliseconds.
    pub until_ms: u64,
}

const NOT_LOCKED: &str = "NotLocked";

impl StepRejection {
    pub(crate) fn is_not_locked(&self) -> bool {
        self.reason == NOT_LOCKED
    }
}

impl From<&LockRejection> for StepRejection {
    fn from(rejection: &LockRejection) -> Self {
        let error = |reason: &str, retryable| Self {
            message: rejection.to_string(),
            retryable,
            reason: reason.to_owned(),
            ..Self::default()
        };
        match rejection {
            LockRejection::Write(WriteRejection::KeyLocked { key, expires_at, .. }) => {
                Self { key: key.clone(), until_ms: expires_at.get(), ..error("KeyLocked", true) }
            }
            LockRejection::Write(WriteRejection::Conflict { key, commit_ts }) => {
                Self { key: key.clone(), commit_ts: commit_ts.get(), ..error("Conflict", true) }
            }
            LockRejection::Write(WriteRejection::ReadTimestampCompacted { .. }) => {
                error("ReadTimestampCompacted", true)
            }
            // These reasons apply only to normal writes, or the coordinator has already handled them.
            LockRejection::Write(
                WriteRejection::StaleTimestamp { .. }
                | WriteRejection::RequestExpired { .. }
                | WriteRejection::RequestAhead { .. }
                | WriteRejection::NotOwner
                | WriteRejection::Prepared(_),
            ) => error("Busy", true),
            LockRejection::TooManyLocks => error("TooManyLocks", true),
            LockRejection::AlreadyEnded { committed: None, .. } => error("TransactionRolledBack", true),
            LockRejection::AlreadyEnded { committed: Some(at), .. } => {
                Self { commit_ts: at.get(), ..error("TransactionCommitted", false) }
            }
            LockRejection::Expired { .. } => error("TransactionExpired", false),
            LockRejection::StartsAhead { .. } => error("StartsAhead", false),
            LockRejection::NotUnderWay { .. } => error("NotUnderWay", false),
            LockRejection::NotLocked { key } => Self { key: key.clone(), ..error(NOT_LOCKED, false) },
        }
    }
}

#[cfg(test)]
mod tests {
    use elastickv_fsm::UnixMillis;
    use elastickv_types::Timestamp;

    use super::*;

    const KEY: Bytes = Bytes::from_static(b"a secret");

    #[test]
    fn error_messages_do_not_contain_keys() {
        let start_ts = Timestamp::from_u64(7);
        let expires_at = UnixMillis::new(9);
        let locked = LockRejection::Write(WriteRejection::KeyLocked { key: KEY, start_ts, expires_at });
        let changed = LockRejection::Write(WriteRejection::Conflict { key: KEY, commit_ts: start_ts });
        for (rejection, wanted) in [
            (locked, ("KeyLocked", true, 0, 9)),
            (changed, ("Conflict", true, 7, 0)),
            (LockRejection::NotLocked { key: KEY }, ("NotLocked", false, 0, 0)),
        ] {
            let error = StepRejection::from(&rejection);
            assert_eq!(error.key, KEY);
            assert!(!error.message.contains("secret"), "{}", error.message);
            assert_eq!((error.reason.as_str(), error.retryable, error.commit_ts, error.until_ms), wanted);
        }
    }

    #[test]
    fn a_transaction_that_may_have_taken_effect_is_not_retryable() {
        let start_ts = Timestamp::from_u64(7);
        let ended = |committed| StepRejection::from(&LockRejection::AlreadyEnded { start_ts, committed });
        assert!(!ended(Some(start_ts)).retryable && ended(None).retryable);
        let expired = LockRejection::Expired { start_ts, horizon: start_ts };
        assert!(!StepRejection::from(&expired).retryable, "it may have taken effect");
    }
}
