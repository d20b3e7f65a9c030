//! The steps of locking transactions (ADR 26). Each step is idempotent.
//!
//! The locks of a transaction can be in any group, and a client does not have to name them when it ends the
//! transaction. So the leader of the control group ends it, and includes all data groups.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_fsm::{Catalog, CommittedWrite, KeyList, LockRejection, Mutations, WriteRejection};
use elastickv_txn::{LimitError, TransactionStepError, WriteRequest};
use elastickv_types::{GroupId, Timestamp};
use futures_util::future::join_all;

use crate::across_groups::{CommitPlan, GroupPart, split_write};
use crate::{Action, Call, CallKind, Procedure, Requester, Role, Store, StoreError};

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

/// Releases the locks of a transaction that the control group has rolled back.
struct ReleaseLocks;

impl Procedure for ReleaseLocks {
    const NAME: &'static str = "locks.roll-back";
    type Request = Timestamp;
    type Response = ();

    async fn execute(&self, Call { group, .. }: Call<'_>, start_ts: &Timestamp) -> Result<(), StoreError> {
        Ok(group.roll_back(*start_ts).await?)
    }
}

struct Prewrite;

impl Procedure for Prewrite {
    const NAME: &'static str = "kv.prewrite";
    type Request = (Timestamp, Option<Duration>, Mutations);
    type Response = ();

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        (start_ts, ttl, mutations): &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        group.sample_writes(mutations);
        Ok(group.prewrite(*start_ts, *ttl, mutations.clone()).await?)
    }
}

struct CommitLocks;

impl Procedure for CommitLocks {
    const NAME: &'static str = "kv.commit";
    type Request = (Timestamp, Vec<Bytes>);
    type Response = CommittedWrite;

    async fn execute(
        &self,
        Call { store, group: control, .. }: Call<'_>,
        (start_ts, keys): &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        // Only a leader knows all groups in which the client may hold locks.
        control.wait_for_leadership().await?;
        let catalog = store.groups().catalog();
        if catalog.is_distributed() && !control.has_ended(*start_ts)? {
            let result =
                store.commit_across_groups(control.clone(), lock_plan(&catalog, *start_ts, keys)?).await;
            if !matches!(result, Err(StoreError::Rejected(_))) || !control.has_ended(*start_ts)? {
                return result;
            }
        }
        let keys = KeyList::of(keys.iter().map(|key| &key[..])).map_err(LimitError::from)?;
        Ok(control.commit(*start_ts, keys).await?)
    }
}

struct RollBack;

impl Procedure for RollBack {
    const NAME: &'static str = "kv.roll-back";
    type Request = Timestamp;
    type Response = ();

    async fn execute(
        &self,
        Call { store, group: control, .. }: Call<'_>,
        start_ts: &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        let result = match control.roll_back(*start_ts).await {
            // The control group may have forgotten a transaction that still holds locks in data groups.
            result @ (Ok(()) | Err(TransactionStepError::Rejected(_))) => result,
            Err(error) => return Err(error.into()),
        };
        // The transaction can no longer commit. If a group misses the call, its locks expire.
        let (catalog, timeout) = (store.groups().catalog(), store.request_timeout() / 2);
        join_all(catalog.groups_in_use().map(|id| store.call_group(&ReleaseLocks, id, start_ts, timeout)))
            .await;
        Ok(result?)
    }
}

pub(crate) fn register(store: &Store) {
    store.register(Arc::new(ReleaseLocks));
    store.register(Arc::new(Prewrite));
    store.register(Arc::new(CommitLocks));
    store.register(Arc::new(RollBack));
}

impl Store {
    /// Locks keys and stores their new values, which must have no expiry time. Repeating the call extends the lifetime
    /// of the locks. If the keys belong to several groups, a failed call may have locked some of them.
    pub async fn prewrite(
        &self,
        requester: Requester<'_>,
        start_ts: Timestamp,
        ttl: Option<Duration>,
        mutations: &Mutations,
    ) -> Result<(), StoreError> {
        requester.check_may_lock()?;
        requester.check_keys(Action::Write, mutations.iter().map(|mutation| mutation.key()))?;
        self.with_catalog(requester, Role::Write, |catalog| async move {
            self.groups().control().check_prewrite(mutations, ttl)?;
            let request = WriteRequest { mutations: mutations.clone(), ..WriteRequest::default() };
            let parts = split_write(&catalog, &request)?;
            let lock = |(id, part): (GroupId, WriteRequest)| {
                let route = self.route(requester, &catalog, id, CallKind::Write);
                async move { route.run(&Prewrite, &(start_ts, ttl, part.mutations)).await }
            };
            let mut rejections = Vec::new();
            for result in join_all(parts.into_iter().map(lock)).await {
                match result {
                    Err(StoreError::Rejected(rejected)) => rejections.extend(rejected),
                    other => other?,
                }
            }
            if rejections.is_empty() { Ok(()) } else { Err(StoreError::Rejected(rejections)) }
        })
        .await
    }

    /// Commits all changes of a transaction. Fails if the transaction does not hold a lock on each key in `keys`.
    pub async fn commit(
        &self,
        requester: Requester<'_>,
        start_ts: Timestamp,
        keys: &[Bytes],
    ) -> Result<CommittedWrite, StoreError> {
        requester.identity.require(Role::Write)?;
        requester.check_may_lock()?;
        requester.check_keys(Action::Write, keys)?;
        self.groups().control().check_commit(keys)?;
        self.route_to_control(requester, CallKind::Write).run(&CommitLocks, &(start_ts, keys.to_vec())).await
    }

    /// Later steps of the transaction are rejected.
    pub async fn roll_back(&self, requester: Requester<'_>, start_ts: Timestamp) -> Result<(), StoreError> {
        requester.identity.require(Role::Write)?;
        requester.check_may_lock()?;
        self.route_to_control(requester, CallKind::Write).run(&RollBack, &start_ts).await
    }
}

/// Includes groups that have no ranges. Such a group may have rolled back expired locks before its ranges moved away.
fn lock_plan(catalog: &Catalog, start_ts: Timestamp, keys: &[Bytes]) -> Result<CommitPlan, LimitError> {
    let share = |id: GroupId| {
        let own_keys = keys.iter().filter(|key| catalog.range_of(key).group == id);
        Ok::<_, LimitError>(GroupPart::Locks { start_ts, keys: KeyList::of(own_keys.map(|key| &key[..]))? })
    };
    let hosted = catalog.groups.iter().filter(|(_, group)| !group.replicas.is_empty());
    let others = hosted.map(|(id, _)| Ok((*id, share(*id)?))).collect::<Result<_, LimitError>>()?;
    Ok(CommitPlan { own: share(GroupId::CONTROL)?, others, first_expiry: None })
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
