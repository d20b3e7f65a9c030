//! Reads and timestamps. A stale read uses the data of this node, if it has the keys. All other requests run on a
//! leader.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;
use elastickv_access::Role;
use elastickv_fsm::Catalog;
use elastickv_mvcc::{KeyHistory, ReadValue};
use elastickv_txn::{Consistency, ReadAt, ReadOutput};
use elastickv_types::{GroupId, LogIndex, Timestamp};
use futures_util::future::try_join_all;

use super::KeyValues;
use super::Requester;
use super::cluster_clock::ClusterClock;
use crate::calls::{Call, CallKind, Procedure};
use crate::error::StoreError;

type Values = ReadOutput<Vec<Option<ReadValue>>>;

/// Chooses or checks a read timestamp, on the leader of the control group.
struct Begin(Arc<ClusterClock>);

impl Procedure for Begin {
    const NAME: &'static str = "kv.begin";
    type Request = ReadAt;
    type Response = Timestamp;

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        at: &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        match at {
            ReadAt::Newest => self.0.timestamp().await,
            ReadAt::Timestamp(_) => Ok(group.begin(*at).await?),
        }
    }
}

struct AllocateTimestamps(Arc<ClusterClock>);

impl Procedure for AllocateTimestamps {
    const NAME: &'static str = "kv.allocate-timestamps";
    type Request = NonZeroU32;
    type Response = Timestamp;

    async fn execute(
        &self,
        Call { router, group, .. }: Call<'_>,
        count: &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        if router.is_distributed() {
            // This moves the clock above the commits of all data groups.
            self.0.timestamp().await?;
        }
        Ok(group.allocate_timestamps(*count).await?.first)
    }
}

struct Get;

impl Procedure for Get {
    const NAME: &'static str = "kv.get";
    type Request = (Bytes, ReadAt, Consistency);
    type Response = ReadOutput<Option<ReadValue>>;

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        (key, at, consistency): &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        let read = group.get(key.clone(), *at, *consistency).await?;
        group.sample(key, 0);
        Ok(read)
    }
}

struct GetMany;

impl Procedure for GetMany {
    const NAME: &'static str = "kv.get-many";
    type Request = (Vec<Bytes>, ReadAt);
    type Response = Values;

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        (keys, at): &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        let read = group.get_many(keys, *at, Consistency::Linearizable).await?;
        for key in keys {
            group.sample(key, 0);
        }
        Ok(read)
    }
}

struct History;

impl Procedure for History {
    const NAME: &'static str = "kv.history";
    type Request = (Bytes, ReadAt, Option<usize>);
    type Response = (KeyHistory, LogIndex);

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        (key, from, limit): &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        let read = group.history(key, *from, *limit, Consistency::Linearizable).await?;
        Ok((read.found, read.index))
    }
}

pub(super) fn register(kv: &KeyValues) {
    kv.router.register(Arc::new(Begin(kv.clock.clone())));
    kv.router.register(Arc::new(AllocateTimestamps(kv.clock.clone())));
    kv.router.register(Arc::new(Get));
    kv.router.register(Arc::new(GetMany));
    kv.router.register(Arc::new(History));
}

impl KeyValues {
    /// Returns a timestamp for repeatable reads, and for the start of a transaction.
    pub async fn begin(&self, requester: Requester<'_>, at: ReadAt) -> Result<Timestamp, StoreError> {
        requester.identity.require(Role::Read)?;
        self.route_to_control(requester, CallKind::Read).run(&Begin(self.clock.clone()), &at).await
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

    /// Allocates consecutive timestamps and returns the first one. The client needs no role.
    pub async fn allocate_timestamps(
        &self,
        requester: Requester<'_>,
        count: NonZeroU32,
    ) -> Result<Timestamp, StoreError> {
        self.route_to_control(requester, CallKind::Read)
            .run(&AllocateTimestamps(self.clock.clone()), &count)
            .await
    }

    /// Reads one key. A stale read may miss acknowledged writes.
    pub async fn get(
        &self,
        requester: Requester<'_>,
        key: &Bytes,
        at: ReadAt,
        consistency: Consistency,
    ) -> Result<ReadOutput<Option<ReadValue>>, StoreError> {
        self.admit_keys(requester, [key])?;
        self.run_at_key(requester, key, CallKind::read(consistency), &Get, &(key.clone(), at, consistency))
            .await
    }

    /// The value of any row, without a check of grants. `None` if it is missing or unavailable.
    pub async fn peek_row(&self, key: &Bytes) -> Option<Bytes> {
        let read = self.get(Requester::INTERNAL, key, ReadAt::Newest, Consistency::Linearizable).await;
        Some(read.ok()?.found?.value)
    }

    /// Reads several keys at one timestamp. If the values do not fit into one page, the last keys have no result.
    pub async fn get_many(
        &self,
        requester: Requester<'_>,
        keys: &[Bytes],
        at: ReadAt,
    ) -> Result<Values, StoreError> {
        self.admit_keys(requester, keys)?;
        self.router.groups().control().limits().check_keys(keys)?;
        self.with_catalog(requester, Role::Read, |catalog| async move {
            let first = keys.first().map_or(GroupId::CONTROL, |key| catalog.range_of(key).group);
            let is_one_group =
                !catalog.is_distributed() || keys.iter().all(|key| catalog.range_of(key).group == first);
            if !is_one_group {
                return Box::pin(self.get_from_groups(requester, &catalog, keys, at)).await;
            }
            self.route(requester, &catalog, first, CallKind::Read).run(&GetMany, &(keys.to_vec(), at)).await
        })
        .await
    }

    /// Reads all groups in parallel, and returns the values in the order of `keys`.
    async fn get_from_groups(
        &self,
        requester: Requester<'_>,
        catalog: &Catalog,
        keys: &[Bytes],
        at: ReadAt,
    ) -> Result<Values, StoreError> {
        let limits = self.router.groups().control().limits();
        let at = self.fixed_timestamp(requester, at).await?;
        let mut by_group = BTreeMap::<_, Vec<Bytes>>::new();
        for key in keys {
            by_group.entry(catalog.range_of(key).group).or_default().push(key.clone());
        }
        let read = |(id, keys): (GroupId, Vec<Bytes>)| async move {
            let route = self.route(requester, catalog, id, CallKind::Read);
            let values = route.run(&GetMany, &(keys, ReadAt::Timestamp(at))).await?;
            Ok::<_, StoreError>((id, values.found.into_iter()))
        };
        let mut values: BTreeMap<_, _> =
            try_join_all(by_group.into_iter().map(read)).await?.into_iter().collect();
        let mut found = Vec::with_capacity(keys.len());
        let mut bytes = 0;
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
        self.admit_keys(requester, [key])?;
        self.run_at_key(requester, key, CallKind::Read, &History, &(key.clone(), from, limit)).await
    }
}
