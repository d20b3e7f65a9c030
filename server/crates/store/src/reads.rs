//! Reads and timestamps. A stale read uses the data of this node. All other requests run on the leader.

use std::num::NonZeroU32;

use bytes::Bytes;
use elastickv_types::{LogIndex, Timestamp};
use futures_util::TryFutureExt;

use crate::routing::{RequestKind, Route};
use crate::{
    Consistency, KeyHistory, RangeScan, ReadAt, ReadOutput, ReadValue, Requester, Role, ScanPage, Store,
    StoreError,
};

impl Store {
    /// Returns a timestamp for repeatable reads, and for the start of a transaction.
    pub async fn begin(&self, requester: Requester<'_>, at: ReadAt) -> Result<Timestamp, StoreError> {
        let (route, group) = self.route(requester, Role::Read, &[])?;
        let remote = |leader| self.parts.transport.begin(requester.via(leader), at);
        route.run(|_| group.begin(at).err_into(), remote).await
    }

    /// Allocates consecutive timestamps and returns the first one. The client needs no role.
    pub async fn allocate_timestamps(
        &self,
        requester: Requester<'_>,
        count: NonZeroU32,
    ) -> Result<Timestamp, StoreError> {
        let group = &self.groups().control;
        let local = |_| async { Ok(group.coordinator.allocate_timestamps(count).await?.first) };
        let remote = |leader| self.parts.transport.allocate_timestamps(requester.via(leader), count);
        Route::new(group, RequestKind::Read, requester.origin, self.request_timeout())
            .run(local, remote)
            .await
    }

    pub async fn get(
        &self,
        requester: Requester<'_>,
        key: &Bytes,
        at: ReadAt,
        consistency: Consistency,
    ) -> Result<ReadOutput<Option<ReadValue>>, StoreError> {
        let (route, group) = self.route(requester, Role::Read, key)?;
        let remote = |leader| self.parts.transport.get(requester.via(leader), key, at, consistency);
        route.run(|_| group.get(key.clone(), at, consistency).err_into(), remote).await
    }

    /// Reads several keys at one timestamp. If the values do not fit into one page, the last keys have no result.
    pub async fn get_many(
        &self,
        requester: Requester<'_>,
        keys: &[Bytes],
        at: ReadAt,
    ) -> Result<ReadOutput<Vec<Option<ReadValue>>>, StoreError> {
        let (route, group) = self.route(requester, Role::Read, keys.first().map_or(&[], |key| key))?;
        let remote = |leader| self.parts.transport.get_many(requester.via(leader), keys, at);
        route.run(|_| group.get_many(keys, at, Consistency::Linearizable).err_into(), remote).await
    }

    pub async fn scan(
        &self,
        requester: Requester<'_>,
        scan: &RangeScan,
        consistency: Consistency,
    ) -> Result<ReadOutput<ScanPage>, StoreError> {
        let (route, group) = self.route(requester, Role::Read, &scan.start)?;
        // A stale scan needs the leader only if this node is behind the timestamp of the previous page.
        let forwarded = || RangeScan { at: scan.page_at(consistency), ..scan.clone() };
        let remote = |leader| self.parts.transport.scan(requester.via(leader), forwarded());
        route.run(|_| group.scan(scan.clone(), consistency).err_into(), remote).await
    }

    /// Returns the versions of a key up to a timestamp, and the log index at which they were read.
    pub async fn history(
        &self,
        requester: Requester<'_>,
        key: &Bytes,
        from: ReadAt,
        limit: Option<usize>,
    ) -> Result<(KeyHistory, LogIndex), StoreError> {
        let (route, group) = self.route(requester, Role::Read, key)?;
        let local = |_| async {
            let read = group.history(key, from, limit, Consistency::Linearizable).await?;
            Ok((read.found, read.index))
        };
        route.run(local, |leader| self.parts.transport.history(requester.via(leader), key, from, limit)).await
    }
}
