//! Atomic writes. If the outcome of a write is unknown, the store does not repeat it. The client can repeat a write
//! safely if the write has a request id.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_fsm::{CommittedWrite, KeySet, KeySpan, Mutation, Mutations, ReadSet};
use elastickv_mvcc::{ValueExpiry, expiry};
use elastickv_sys::pause_point;
use elastickv_txn::{Coordinator, DeleteRangeResult, KeyCondition, LimitError, WriteError, WriteRequest};
use elastickv_types::RequestId;

use crate::across_groups::{Plan, Share, first_key, split_write};
use crate::routing::RequestKind;
use crate::{CallOrigin, ErrorKind, Group, Requester, Role, Store, StoreError};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expiry {
    Never,
    /// Unix time in milliseconds.
    At(u64),
    /// A TTL. The leader converts it with its own clock.
    After(Duration),
}

#[derive(Clone, derive_more::Debug)]
pub enum Change {
    #[debug("Put({} bytes, {expiry:?})", value.len())]
    Put { key: Bytes, value: Bytes, expiry: Expiry },
    #[debug("Delete")]
    Delete { key: Bytes },
}

#[derive(Default, Debug)]
pub struct Write<'a> {
    /// Makes the write idempotent.
    pub request_id: Option<RequestId>,
    /// Keys and ranges that must not have changed since they were read.
    pub reads: Option<ReadSet>,
    pub conditions: &'a [KeyCondition],
    pub changes: &'a [Change],
}

impl Change {
    pub fn key(&self) -> &Bytes {
        let (Self::Put { key, .. } | Self::Delete { key }) = self;
        key
    }

    fn has_ttl(&self) -> bool {
        matches!(self, Self::Put { expiry: Expiry::After(_), .. })
    }

    fn mutation(&self, group: &Coordinator) -> Mutation<'_> {
        let Self::Put { key, value, expiry } = self else { return Mutation::Delete { key: self.key() } };
        let expire_at = match *expiry {
            Expiry::Never => expiry::NEVER,
            Expiry::At(at) => at,
            Expiry::After(ttl) => group.expire_at(ttl),
        };
        Mutation::Put { key, value, expire_at }
    }
}

impl Write<'_> {
    fn request(&self, group: &Coordinator) -> Result<WriteRequest, LimitError> {
        Ok(WriteRequest {
            request_id: self.request_id,
            reads: self.reads.clone(),
            conditions: self.conditions.to_vec(),
            mutations: Mutations::of(self.changes.iter().map(|change| change.mutation(group)))?,
        })
    }
}

impl Group {
    /// Commits a write whose limits are checked, and whose reads are known to be valid until `first_expiry`.
    pub(crate) async fn write_alone(
        &self,
        request: WriteRequest,
        first_expiry: Option<ValueExpiry>,
    ) -> Result<CommittedWrite, StoreError> {
        pause_point!(WriteRouted);
        let done = self.write_summarized(request.reads, first_expiry, request.mutations.clone()).await?;
        self.sample_writes(&request.mutations);
        Ok(done)
    }
}

impl Store {
    /// Returns after a majority has stored the write, and later reads are certain to see it.
    pub async fn write(
        &self,
        requester: Requester<'_>,
        write: &Write<'_>,
    ) -> Result<CommittedWrite, StoreError> {
        requester.identity.require(Role::Write, requester.origin)?;
        requester.check_keys(write.changes.iter().map(Change::key))?;
        requester.check_keys(write.conditions.iter().map(|condition| &condition.key))?;
        let reads = write.reads.as_ref().map(|reads| requester.read_set(reads)).transpose()?;
        let write = &Write { reads, ..*write };
        let request = &write.request(self.groups().control())?;
        self.groups().control().check_limits(request)?;
        let local = |group: Arc<Group>, _| async move {
            let request = match write.changes.iter().any(Change::has_ttl) {
                true => {
                    // The clock of a new leader can be wrong until it is ready. Values would expire too early.
                    group.wait_for_leadership().await?;
                    write.request(&group)?
                }
                false => request.clone(),
            };
            self.write_on_leader(&group, request).await
        };
        let remote = |leader| self.parts.transport.write(requester.via(leader), write);
        self.run_at_key(requester, first_key(request), RequestKind::Write, local, remote).await
    }

    /// Commits a write whose first key belongs to `group`.
    async fn write_on_leader(
        &self,
        group: &Arc<Group>,
        request: WriteRequest,
    ) -> Result<CommittedWrite, StoreError> {
        if !Self::serves_alone(group, &request) {
            return Box::pin(self.write_across_groups(group, request)).await;
        }
        pause_point!(WriteRouted);
        let mutations = request.mutations.clone();
        let done = group.write(request).await?;
        group.sample_writes(&mutations);
        Ok(done)
    }

    async fn write_across_groups(
        &self,
        group: &Arc<Group>,
        request: WriteRequest,
    ) -> Result<CommittedWrite, StoreError> {
        group.wait_for_leadership().await?;
        let catalog = self.groups().catalog();
        let mut parts = split_write(&catalog, &request)?;
        let is_coordinator = catalog.range_of(first_key(&request)).group == group.id() && parts.len() > 1;
        let own = parts.remove(&group.id()).filter(|_| is_coordinator).ok_or(WriteError::NotOwner)?;
        let share = |request| Share::Write { request, is_summarized: false };
        let others = parts.into_iter().map(|(id, part)| (id, share(part))).collect();
        let plan = Plan { own: share(own), others, first_expiry: None };
        match self.commit_across_groups(group.clone(), plan).await {
            // An earlier attempt of the request may have caused the error.
            Err(error) if request.request_id.is_some() && error.kind() != ErrorKind::OutcomeUnknown => {
                group.look_up_result(request.request_id, KeySet::Key(first_key(&request))).await?.ok_or(error)
            }
            result => result,
        }
    }

    /// Deletes the first keys of a range, at most as many as one write of one group can contain.
    pub async fn delete_range(
        &self,
        requester: Requester<'_>,
        request_id: Option<RequestId>,
        start: &Bytes,
        end: &Bytes,
    ) -> Result<DeleteRangeResult, StoreError> {
        let end = &requester.range_end(start, end)?;
        self.with_catalog(requester, Role::Write, |catalog| async move {
            let id = catalog.range_of(start).group;
            let is_divisible = catalog.is_distributed() && requester.origin == CallOrigin::Local;
            let mut ranges = catalog.ranges_in(KeySpan { start, end }).take_while(|_| is_divisible);
            let boundary = ranges.find(|range| range.group != id).map(|range| &range.span.start);
            let end = boundary.unwrap_or(end);
            let local =
                |group: Arc<Group>, _| async move { Ok(group.delete_range(request_id, start, end).await?) };
            let remote =
                |leader| self.parts.transport.delete_range(requester.via(leader), request_id, start, end);
            let deleted = self.route(requester, &catalog, id, RequestKind::Write).run(local, remote).await?;
            Ok(DeleteRangeResult { next: deleted.next.or(boundary.cloned()), ..deleted })
        })
        .await
    }
}
