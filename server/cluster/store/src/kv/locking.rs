//! The steps of locking transactions (ADR 26). Each step is idempotent.
//!
//! The locks of a transaction can be in any group, and a client does not have to name them when it ends the
//! transaction. So the leader of the control group ends it, and includes all data groups.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::{Action, Role, wait_for_budget};
use elastickv_fsm::{Catalog, CommittedWrite, KeyList, Mutations};
use elastickv_txn::{LimitError, ReadFailure, TransactionStepError, WriteRequest};
use elastickv_types::{GroupId, Timestamp};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::KeyValues;
use super::Requester;
use super::across_groups::{CommitPlan, CrossGroupCommitter, GroupPart, split_write};
use crate::calls::{Call, CallKind, Procedure, RETRY_DELAY};
use crate::error::StoreError;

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

/// Locks the keys of one group, and stores their new values with the locks.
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

/// Turns the locks of a transaction in all groups into versions, at one timestamp.
struct CommitLocks(CrossGroupCommitter);

impl Procedure for CommitLocks {
    const NAME: &'static str = "kv.commit";
    type Request = (Timestamp, Vec<Bytes>);
    type Response = CommittedWrite;

    async fn execute(
        &self,
        Call { router, group: control, .. }: Call<'_>,
        (start_ts, keys): &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        // Only a leader knows all groups in which the client may hold locks.
        control.wait_for_leadership().await?;
        let deadline = Instant::now() + router.request_timeout() / 2;
        while router.is_distributed() && !control.has_ended(*start_ts)? {
            let plan = lock_plan(&router.groups().catalog(), *start_ts, keys)?;
            match self.0.commit(control.clone(), plan).await {
                // A client can lock a key in its new group before the catalog of this node shows the move.
                Err(error) if error.is_moved() && Instant::now() < deadline => sleep(RETRY_DELAY).await,
                Err(rejection @ StoreError::Rejected(_)) => {
                    // A deposed leader does not know that its successor has ended the transaction.
                    control.apply_all_committed().await.map_err(ReadFailure::from)?;
                    if !control.has_ended(*start_ts)? {
                        return Err(rejection);
                    }
                }
                result => return result,
            }
        }
        let keys = KeyList::of(keys.iter().map(|key| &key[..])).map_err(LimitError::from)?;
        Ok(control.commit(*start_ts, keys).await?)
    }
}

/// Records the rollback in the control group, and then releases the locks in the data groups.
struct RollBack;

impl Procedure for RollBack {
    const NAME: &'static str = "kv.roll-back";
    type Request = Timestamp;
    type Response = ();

    async fn execute(
        &self,
        Call { router, group: control, .. }: Call<'_>,
        start_ts: &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        let result = match control.roll_back(*start_ts).await {
            // The control group may have forgotten a transaction that still holds locks in data groups.
            result @ (Ok(()) | Err(TransactionStepError::Rejected(_))) => result,
            Err(error) => return Err(error.into()),
        };
        // The transaction can no longer commit. If a group misses the call, its locks expire.
        let catalog = router.groups().catalog();
        let timeout = router.request_timeout() / 2;
        join_all(catalog.groups_in_use().map(|id| router.call_group(&ReleaseLocks, id, start_ts, timeout)))
            .await;
        Ok(result?)
    }
}

pub(super) fn register(kv: &KeyValues) {
    kv.router.register(Arc::new(ReleaseLocks));
    kv.router.register(Arc::new(Prewrite));
    kv.router.register(Arc::new(CommitLocks(kv.committer.clone())));
    kv.router.register(Arc::new(RollBack));
}

impl KeyValues {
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
        wait_for_budget(self.quotas.admit_keys(mutations)?).await;
        self.with_catalog(requester, Role::Write, |catalog| async move {
            self.router.groups().control().check_prewrite(mutations, ttl)?;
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
        self.router.groups().control().check_commit(keys)?;
        self.route_to_control(requester, CallKind::Write)
            .run(&CommitLocks(self.committer.clone()), &(start_ts, keys.to_vec()))
            .await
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
