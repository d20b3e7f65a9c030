//! Atomic writes. If the outcome of a write is unknown, the store does not repeat it. The client can repeat a write
//! safely if the write has a request id.

use std::time::Duration;

use bytes::Bytes;
use elastickv_mvcc::expiry;
use elastickv_txn::{Coordinator, WriteRequest};
use elastickv_types::RequestId;
use futures_util::TryFutureExt;

use crate::{
    CommittedWrite, DeleteRangeResult, KeyCondition, LimitError, Mutation, Mutations, ReadSet, Requester,
    Role, Store, StoreError,
};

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

impl Store {
    /// Returns after a majority has stored the write and the leader has applied it.
    pub async fn write(
        &self,
        requester: Requester<'_>,
        write: &Write<'_>,
    ) -> Result<CommittedWrite, StoreError> {
        let first_key = write.changes.first().map_or(&[][..], |change| change.key());
        let (route, group) = self.route(requester, Role::Write, first_key)?;
        let request = write.request(group)?;
        group.check_limits(&request)?;
        let local = |_| async {
            let request = match write.changes.iter().any(Change::has_ttl) {
                true => {
                    // The clock of a new leader can be seconds behind until it is ready. Values would expire too early.
                    group.wait_for_leadership().await?;
                    write.request(group)?
                }
                false => request.clone(),
            };
            Ok(group.write(request).await?)
        };
        route.run(local, |leader| self.parts.transport.write(requester.via(leader), write)).await
    }

    /// Deletes the first keys of a range, at most as many as one write can contain.
    pub async fn delete_range(
        &self,
        requester: Requester<'_>,
        request_id: Option<RequestId>,
        start: &Bytes,
        end: &Bytes,
    ) -> Result<DeleteRangeResult, StoreError> {
        let (route, group) = self.route(requester, Role::Write, start)?;
        let remote =
            |leader| self.parts.transport.delete_range(requester.via(leader), request_id, start, end);
        route.run(|_| group.delete_range(request_id, start, end).err_into(), remote).await
    }
}
