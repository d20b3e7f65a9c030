//! Reads and timestamps. A stale read uses the data of this node, if it has the keys. All other requests run on a
//! leader.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;
use elastickv_fsm::Catalog;
use elastickv_mvcc::{KeyHistory, ReadValue};
use elastickv_txn::{Consistency, ReadAt, ReadOutput};
use elastickv_types::{GroupId, LogIndex, Timestamp};
use futures_util::future::try_join_all;

use crate::routing::{RequestKind, Route};
use crate::{CallOrigin, Group, Requester, Role, Store, StoreError};

type Values = ReadOutput<Vec<Option<ReadValue>>>;

impl Store {
    /// Returns a timestamp for repeatable reads, and for the start of a transaction.
    pub async fn begin(&self, requester: Requester<'_>, at: ReadAt) -> Result<Timestamp, StoreError> {
        requester.identity.require(Role::Read, requester.origin)?;
        let local = |control: Arc<Group>, _| async move {
            match at {
                ReadAt::Newest => self.cluster_timestamp().await,
                ReadAt::Timestamp(_) => Ok(control.begin(at).await?),
            }
        };
        let remote = |leader| self.parts.transport.begin(requester.via(leader), at);
        self.route_to_control(requester, RequestKind::Read).run(local, remote).await
    }

    /// The timestamp at which a read of several groups takes place.
    pub(crate) async fn fixed_timestamp(
        &self,
        requester: Requester<'_>,
        at: ReadAt,
    ) -> Result<Timestamp, StoreError> {
        match at {
            ReadAt::Newest => self.begin(requester, at).await,
            ReadAt::Timestamp(at) => Ok(at),
        }
    }

    pub(crate) fn route_to_control(&self, requester: Requester<'_>, kind: RequestKind) -> Route<'_> {
        Route::new(self, GroupId::CONTROL, kind, requester.origin, self.request_timeout())
    }

    /// Allocates consecutive timestamps and returns the first one. The client needs no role.
    pub async fn allocate_timestamps(
        &self,
        requester: Requester<'_>,
        count: NonZeroU32,
    ) -> Result<Timestamp, StoreError> {
        let local = |control: Arc<Group>, _| async move {
            if self.is_distributed() {
                self.cluster_timestamp().await?;
            }
            Ok(control.allocate_timestamps(count).await?.first)
        };
        let remote = |leader| self.parts.transport.allocate_timestamps(requester.via(leader), count);
        self.route_to_control(requester, RequestKind::Read).run(local, remote).await
    }

    pub async fn get(
        &self,
        requester: Requester<'_>,
        key: &Bytes,
        at: ReadAt,
        consistency: Consistency,
    ) -> Result<ReadOutput<Option<ReadValue>>, StoreError> {
        requester.check_keys([key])?;
        let local = |group: Arc<Group>, _| async move {
            let read = group.get(key.clone(), at, consistency).await?;
            group.sample(key, 0);
            Ok(read)
        };
        let remote = |leader| self.parts.transport.get(requester.via(leader), key, at, consistency);
        self.run_at_key(requester, key, RequestKind::read(consistency), local, remote).await
    }

    /// Reads several keys at one timestamp. If the values do not fit into one page, the last keys have no result.
    pub async fn get_many(
        &self,
        requester: Requester<'_>,
        keys: &[Bytes],
        at: ReadAt,
    ) -> Result<Values, StoreError> {
        requester.check_keys(keys)?;
        self.with_catalog(requester, Role::Read, |catalog| async move {
            let first = keys.first().map_or(GroupId::CONTROL, |key| catalog.range_of(key).group);
            let is_one_group =
                !catalog.is_distributed() || keys.iter().all(|key| catalog.range_of(key).group == first);
            match is_one_group || requester.origin == CallOrigin::Forwarded {
                true => self.get_from_group(requester, (&catalog, first), keys, at).await,
                false => Box::pin(self.get_from_groups(requester, &catalog, keys, at)).await,
            }
        })
        .await
    }

    async fn get_from_group(
        &self,
        requester: Requester<'_>,
        (catalog, id): (&Catalog, GroupId),
        keys: &[Bytes],
        at: ReadAt,
    ) -> Result<Values, StoreError> {
        let local = |group: Arc<Group>, _| async move {
            let read = group.get_many(keys, at, Consistency::Linearizable).await?;
            keys.iter().for_each(|key| group.sample(key, 0));
            Ok(read)
        };
        let remote = |leader| self.parts.transport.get_many(requester.via(leader), keys, at);
        self.route(requester, catalog, id, RequestKind::Read).run(local, remote).await
    }

    async fn get_from_groups(
        &self,
        requester: Requester<'_>,
        catalog: &Catalog,
        keys: &[Bytes],
        at: ReadAt,
    ) -> Result<Values, StoreError> {
        let limits = self.groups().control().limits();
        limits.check_keys(keys)?;
        let at = self.fixed_timestamp(requester, at).await?;
        let mut by_group = BTreeMap::<_, Vec<Bytes>>::new();
        keys.iter()
            .for_each(|key| by_group.entry(catalog.range_of(key).group).or_default().push(key.clone()));
        let read = |(id, keys): (GroupId, Vec<Bytes>)| async move {
            let values = self.get_from_group(requester, (catalog, id), &keys, ReadAt::Timestamp(at)).await?;
            Ok::<_, StoreError>((id, values.found.into_iter()))
        };
        let mut values: BTreeMap<_, _> =
            try_join_all(by_group.into_iter().map(read)).await?.into_iter().collect();
        let (mut found, mut bytes) = (Vec::with_capacity(keys.len()), 0);
        for value in keys.iter().map_while(|key| values.get_mut(&catalog.range_of(key).group)?.next()) {
            bytes += value.as_ref().map_or(0, |found| found.value.len());
            if bytes > limits.page_bytes && !found.is_empty() {
                break;
            }
            found.push(value);
        }
        Ok(ReadOutput { index: LogIndex::default(), at, found })
    }

    /// Returns the versions of a key up to a timestamp, and the log index at which they were read.
    pub async fn history(
        &self,
        requester: Requester<'_>,
        key: &Bytes,
        from: ReadAt,
        limit: Option<usize>,
    ) -> Result<(KeyHistory, LogIndex), StoreError> {
        requester.check_keys([key])?;
        let local = |group: Arc<Group>, _| async move {
            let read = group.history(key, from, limit, Consistency::Linearizable).await?;
            Ok((read.found, read.index))
        };
        let remote = |leader| self.parts.transport.history(requester.via(leader), key, from, limit);
        self.run_at_key(requester, key, RequestKind::Read, local, remote).await
    }
}
