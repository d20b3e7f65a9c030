//! Atomic writes. If the outcome of a write is unknown, the node does not repeat it. The client can repeat a write
//! safely if the write has a request id.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::{Action, Role, wait_for_budget};
use elastickv_fsm::{CommittedWrite, KeySet, Mutation, Mutations, ReadSet, UnixMillis, request_created_at};
use elastickv_mvcc::expiry;
use elastickv_sys::pause_point;
use elastickv_txn::{
    Consistency, DeleteRangeResult, KeyCondition, LimitError, ReadAt, WriteError, WriteRequest,
};
use elastickv_types::{KeySpan, RequestId, Timestamp};

use super::KeyValues;
use super::Requester;
use super::across_groups::{CommitPlan, CrossGroupCommitter, GroupPart, first_key, split_write};
use crate::calls::{Call, CallKind, Procedure};
use crate::error::{ErrorKind, StoreError};
use crate::groups::Group;

/// A group refuses all request ids that are older than the last one that it has evicted. So with many ids from the
/// future, one user could block the writes of all others. A group cannot fill its table of ids within this time.
const MAX_USER_CLOCK_LEAD_MS: u64 = 5_000;

/// When a value becomes invisible.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expiry {
    Never,
    /// Unix time in milliseconds.
    At(u64),
    /// A TTL. The leader converts it with its own clock.
    After(Duration),
}

#[derive(Clone, derive_more::Debug)]
pub enum KeyUpdate {
    #[debug("Put({} bytes, {expiry:?})", value.len())]
    Put { key: Bytes, value: Bytes, expiry: Expiry },
    #[debug("Delete")]
    Delete { key: Bytes },
}

/// Changes that take effect together, and only if all reads and conditions are still valid.
#[derive(Default, Debug)]
pub struct AtomicWrite<'a> {
    /// Makes the write idempotent.
    pub request_id: Option<RequestId>,
    /// Keys and ranges that must not have changed since they were read.
    pub reads: Option<ReadSet>,
    pub conditions: &'a [KeyCondition],
    pub changes: &'a [KeyUpdate],
}

impl KeyUpdate {
    pub fn key(&self) -> &Bytes {
        let (Self::Put { key, .. } | Self::Delete { key }) = self;
        key
    }

    fn ttl(&self) -> Option<Duration> {
        match self {
            Self::Put { expiry: Expiry::After(ttl), .. } => Some(*ttl),
            _ => None,
        }
    }

    /// The mutation has no expiry time if the change has a TTL.
    fn mutation(&self) -> Mutation<'_> {
        match self {
            Self::Put { key, value, expiry: Expiry::At(at) } => Mutation::Put { key, value, expire_at: *at },
            Self::Put { key, value, .. } => Mutation::Put { key, value, expire_at: expiry::NEVER },
            Self::Delete { key } => Mutation::Delete { key },
        }
    }
}

/// Commits a write on the leader of its first key. The request contains the TTL of each mutation.
struct CommitWrite(CrossGroupCommitter);

impl Procedure for CommitWrite {
    const NAME: &'static str = "kv.write";
    type Request = (WriteRequest, Vec<Option<Duration>>);
    type Response = CommittedWrite;

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        (request, ttls): &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        let mut timed = request.clone();
        if ttls.iter().any(Option::is_some) {
            // The clock of a new leader can be wrong until it is ready. Values would expire too early.
            group.wait_for_leadership().await?;
            let mutations = request.mutations.iter().zip(ttls).map(|pair| match pair {
                (Mutation::Put { key, value, .. }, Some(ttl)) => {
                    Mutation::Put { key, value, expire_at: group.expire_at(*ttl) }
                }
                (mutation, _) => mutation,
            });
            timed.mutations = Mutations::of(mutations).map_err(LimitError::from)?;
        }
        self.write_on_leader(group, timed).await
    }
}

impl CommitWrite {
    /// Commits a write whose first key belongs to `group`.
    async fn write_on_leader(
        &self,
        group: &Arc<Group>,
        request: WriteRequest,
    ) -> Result<CommittedWrite, StoreError> {
        if !group.serves_alone(&request) {
            return Box::pin(self.write_across_groups(group, request)).await;
        }
        pause_point!(WriteRouted);
        let mutations = request.mutations.clone();
        let done = group.write(request).await?;
        group.sample_writes(&mutations);
        Ok(done)
    }

    /// Fails with a moved range if the catalog of this node disagrees with the ownership of `group`.
    async fn write_across_groups(
        &self,
        group: &Arc<Group>,
        request: WriteRequest,
    ) -> Result<CommittedWrite, StoreError> {
        group.wait_for_leadership().await?;
        let catalog = self.0.router.groups().catalog();
        let mut parts = split_write(&catalog, &request)?;
        let is_coordinator = catalog.range_of(first_key(&request)).group == group.id() && parts.len() > 1;
        let own = parts.remove(&group.id()).filter(|_| is_coordinator).ok_or(WriteError::NotOwner)?;
        let share = |request| GroupPart::Write { request, is_summarized: false };
        let others = parts.into_iter().map(|(id, part)| (id, share(part))).collect();
        let plan = CommitPlan { own: share(own), others, first_expiry: None };
        match self.0.commit(group.clone(), plan).await {
            // An earlier attempt of the request may have caused the error.
            Err(error) if request.request_id.is_some() && error.kind() != ErrorKind::OutcomeUnknown => {
                group.look_up_result(request.request_id, KeySet::Key(first_key(&request))).await?.ok_or(error)
            }
            result => result,
        }
    }
}

/// Finds the result of a committed write by its id and its first key.
struct LookUpWrite;

impl Procedure for LookUpWrite {
    const NAME: &'static str = "kv.look-up-write";
    type Request = (RequestId, Bytes);
    type Response = Option<CommittedWrite>;

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        (id, key): &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        Ok(group.look_up_result(Some(*id), KeySet::Key(key)).await?)
    }
}

struct DeleteRange;

impl Procedure for DeleteRange {
    const NAME: &'static str = "kv.delete-range";
    type Request = (Option<RequestId>, Bytes, Bytes);
    type Response = DeleteRangeResult;

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        (request_id, start, end): &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        Ok(group.delete_range(*request_id, start, end).await?)
    }
}

pub(super) fn register(kv: &KeyValues) {
    kv.router.register(Arc::new(CommitWrite(kv.committer.clone())));
    kv.router.register(Arc::new(LookUpWrite));
    kv.router.register(Arc::new(DeleteRange));
}

impl KeyValues {
    /// Returns after a majority has stored the write, and later reads are certain to see it.
    pub async fn write(
        &self,
        requester: Requester<'_>,
        write: &AtomicWrite<'_>,
    ) -> Result<CommittedWrite, StoreError> {
        let request = self.checked_request(requester, write)?;
        let admitted = if requester.is_internal {
            Ok(Duration::ZERO)
        } else {
            self.quotas.admit_keys(&request.mutations)
        };
        wait_for_budget(admitted.clone().unwrap_or_default()).await;
        if let Err(refusal) = admitted.map_err(StoreError::from) {
            // An earlier attempt of the request may have filled the quota.
            let Some(id) = request.request_id else { return Err(refusal) };
            let lookup = &(id, Bytes::copy_from_slice(first_key(&request)));
            let earlier =
                Box::pin(self.run_at_key(requester, &lookup.1, CallKind::Write, &LookUpWrite, lookup));
            return earlier.await?.ok_or(refusal);
        }
        let request = &(request, write.changes.iter().map(KeyUpdate::ttl).collect());
        self.run_at_key(
            requester,
            first_key(&request.0),
            CallKind::Write,
            &CommitWrite(self.committer.clone()),
            request,
        )
        .await
    }

    fn checked_request(
        &self,
        requester: Requester<'_>,
        write: &AtomicWrite<'_>,
    ) -> Result<WriteRequest, StoreError> {
        requester.identity.require(Role::Write)?;
        self.check_request_time(requester, write.request_id)?;
        requester.check_keys(Action::Write, write.changes.iter().map(KeyUpdate::key))?;
        self.admit_keys(requester, write.conditions.iter().map(|condition| &condition.key))?;
        let reads = write.reads.as_ref().map(|reads| requester.read_set(reads)).transpose()?;
        let mutations =
            Mutations::of(write.changes.iter().map(KeyUpdate::mutation)).map_err(LimitError::from)?;
        let request = WriteRequest {
            request_id: write.request_id,
            reads,
            conditions: write.conditions.to_vec(),
            mutations,
        };
        self.router.groups().control().check_limits(&request)?;
        Ok(request)
    }

    /// The preview of [`Self::write`]. It does not look for conflicts with `write.reads`.
    pub async fn check_write(
        &self,
        requester: Requester<'_>,
        write: &AtomicWrite<'_>,
    ) -> Result<(), StoreError> {
        let request = self.checked_request(requester, write)?;
        self.quotas.check_keys(&request.mutations)?;
        for KeyCondition { key, expected } in write.conditions {
            let found = self.version_of(key).await?;
            if !expected.is_met_by(found) {
                return Err(WriteError::ConditionFailed { key: key.clone(), found }.into());
            }
        }
        // One read of each group shows that the group has a quorum.
        let catalog = self.router.groups().catalog();
        let keys = write.changes.iter().map(KeyUpdate::key);
        for key in BTreeMap::from_iter(keys.map(|key| (catalog.range_of(key).group, key))).into_values() {
            self.check_available(key).await?;
        }
        Ok(())
    }

    /// The preview of [`Self::delete_range`].
    pub async fn check_delete_range(
        &self,
        requester: Requester<'_>,
        start: &Bytes,
        end: &Bytes,
    ) -> Result<(), StoreError> {
        let end = &requester.range_end(Action::Drop, start, end)?;
        requester.identity.require(Role::Write)?;
        let catalog = self.router.groups().catalog();
        let ranges = catalog.ranges_in(KeySpan { start, end });
        for key in
            BTreeMap::from_iter(ranges.map(|range| (range.group, start.max(&range.span.start)))).into_values()
        {
            // The empty key is no valid key.
            self.check_available(&if key.is_empty() { Bytes::from_static(&[0]) } else { key.clone() })
                .await?;
        }
        Ok(())
    }

    async fn version_of(&self, key: &Bytes) -> Result<Option<Timestamp>, StoreError> {
        let read = self.get(Requester::INTERNAL, key, ReadAt::Newest, Consistency::Linearizable).await?;
        Ok(read.found.map(|row| row.commit_ts))
    }

    /// A write can replace a damaged row.
    async fn check_available(&self, key: &Bytes) -> Result<(), StoreError> {
        match self.version_of(key).await {
            Err(error) if error.kind() != ErrorKind::Damaged => Err(error),
            _ => Ok(()),
        }
    }

    fn check_request_time(&self, requester: Requester<'_>, id: Option<RequestId>) -> Result<(), WriteError> {
        let id = id.filter(|_| requester.identity.permissions().user().is_some());
        let Some(created) = id.as_ref().and_then(request_created_at) else { return Ok(()) };
        let at = UnixMillis::new(self.router.groups().control().clock().wall_time().unix_ms());
        if created > at.saturating_add(MAX_USER_CLOCK_LEAD_MS) {
            return Err(WriteError::RequestAhead { created, at });
        }
        Ok(())
    }

    /// Deletes the first keys of a range, at most as many as one write of one group can contain.
    pub async fn delete_range(
        &self,
        requester: Requester<'_>,
        request_id: Option<RequestId>,
        start: &Bytes,
        end: &Bytes,
    ) -> Result<DeleteRangeResult, StoreError> {
        self.check_request_time(requester, request_id)?;
        let end = &requester.range_end(Action::Drop, start, end)?;
        self.with_catalog(requester, Role::Write, |catalog| async move {
            let id = catalog.range_of(start).group;
            let mut ranges =
                catalog.ranges_in(KeySpan { start, end }).take_while(|_| catalog.is_distributed());
            let boundary = ranges.find(|range| range.group != id).map(|range| &range.span.start);
            let request = (request_id, start.clone(), boundary.unwrap_or(end).clone());
            let deleted =
                self.route(requester, &catalog, id, CallKind::Write).run(&DeleteRange, &request).await?;
            Ok(DeleteRangeResult { next: deleted.next.or(boundary.cloned()), ..deleted })
        })
        .await
    }
}
