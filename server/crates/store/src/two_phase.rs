//! The steps of two-phase transactions (ADR 26). Each step is idempotent.

use std::time::Duration;

use bytes::Bytes;
use elastickv_fsm::{KeyList, LockRejection, WriteRejection};
use elastickv_txn::TransactionStepError;
use elastickv_types::Timestamp;
use futures_util::TryFutureExt;

use crate::{CommittedWrite, LimitError, Mutations, Requester, Role, Store, StoreError};

/// Why a step had no effect. Fields that do not apply are empty or zero.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("StepRejection({reason})")]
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

impl Store {
    /// Locks keys and stores their new values, which must have no expiry time. Repeating the call extends the lifetime
    /// of the locks.
    pub async fn prewrite(
        &self,
        requester: Requester<'_>,
        start_ts: Timestamp,
        ttl: Option<Duration>,
        mutations: &Mutations,
    ) -> Result<(), StoreError> {
        let first_key = mutations.iter().next().map_or(&[][..], |mutation| mutation.key());
        let (route, group) = self.route(requester, Role::Write, first_key)?;
        group.check_prewrite(mutations, ttl)?;
        let remote = |leader| self.parts.transport.prewrite(requester.via(leader), start_ts, ttl, mutations);
        route.run(|_| group.prewrite(start_ts, ttl, mutations.clone()).err_into(), remote).await
    }

    /// Commits all changes of a transaction. Fails if the transaction does not hold a lock on each key in `keys`.
    pub async fn commit(
        &self,
        requester: Requester<'_>,
        start_ts: Timestamp,
        keys: &[Bytes],
    ) -> Result<CommittedWrite, StoreError> {
        let (route, group) = self.route(requester, Role::Write, keys.first().map_or(&[], |key| key))?;
        group.check_commit(keys)?;
        let list = KeyList::of(keys.iter().map(|key| &key[..])).map_err(LimitError::from)?;
        let remote = |leader| self.parts.transport.commit(requester.via(leader), start_ts, keys);
        route.run(|_| group.commit(start_ts, list.clone()).err_into(), remote).await
    }

    /// Later steps of the transaction are rejected.
    pub async fn roll_back(&self, requester: Requester<'_>, start_ts: Timestamp) -> Result<(), StoreError> {
        let (route, group) = self.route(requester, Role::Write, &[])?;
        let remote = |leader| self.parts.transport.roll_back(requester.via(leader), start_ts);
        route.run(|_| group.roll_back(start_ts).err_into(), remote).await
    }
}

impl From<TransactionStepError> for StoreError {
    fn from(error: TransactionStepError) -> Self {
        match error {
            TransactionStepError::Write(error) => error.into(),
            TransactionStepError::Rejected(rejections) => {
                Self::Rejected(rejections.iter().map(Into::into).collect())
            }
        }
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
            // Two-phase transactions are never rejected for these reasons. Only normal writes are.
            LockRejection::Write(
                WriteRejection::StaleTimestamp { .. }
                | WriteRejection::RequestExpired { .. }
                | WriteRejection::RequestAhead { .. },
            ) => error("Busy", true),
            LockRejection::TooManyLocks => error("TooManyLocks", true),
            LockRejection::AlreadyEnded { committed: None, .. } => error("TransactionRolledBack", true),
            LockRejection::AlreadyEnded { committed: Some(at), .. } => {
                Self { commit_ts: at.get(), ..error("TransactionCommitted", false) }
            }
            LockRejection::Expired { .. } => error("TransactionExpired", false),
            LockRejection::StartsAhead { .. } => error("StartsAhead", false),
            LockRejection::NotUnderWay { .. } => error("NotUnderWay", false),
            LockRejection::NotLocked { key } => Self { key: key.clone(), ..error("NotLocked", false) },
        }
    }
}

#[cfg(test)]
mod tests {
    use elastickv_fsm::UnixMillis;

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
