//! Watches. A watch streams the changes of a range from the data of this node.
//!
//! All replicas apply the same changes in the order of their timestamps, so a follower can serve a watch. The follower
//! contacts the leader when the watch starts. While nothing changes, it also contacts the leader for each heartbeat.
//!
//! The *resolved timestamp* tells the client that it has received all changes up to that time. The client resumes a
//! broken watch from this timestamp. Each heartbeat advances the timestamp to the current time. Without heartbeats, the
//! timestamp of an idle watch would become too old to resume from, because of garbage collection.
//!
//! If this node cannot reach the leader, the stream ends, and the client can continue on another node.
//!
//! The watch reads more changes only after its consumer has taken the previous ones (backpressure).

use std::time::Duration;

use elastickv_mvcc::{ChangeFeed, FeedLimits};
use elastickv_txn::ReadFailure;
use elastickv_types::{LogIndex, Timestamp};
use futures_util::TryFutureExt;
use futures_util::future::join;
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::routing::{RequestKind, Route};
use crate::{
    CallOrigin, ChangedVersion, Consistency, Destination, ReadAt, Requester, Role, Store, StoreError,
};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum pause between reads. Without this pause, the watch would read again after every write to any key.
const MIN_IDLE_TIME: Duration = Duration::from_millis(10);

/// The next changes of a watch. A heartbeat has no changes.
#[derive(Debug)]
pub struct ChangeBatch {
    pub changes: Vec<ChangedVersion>,
    pub resolved: Timestamp,
}

impl Store {
    /// Streams the changes of `start..end` after a timestamp. The first batch is ready at once.
    pub async fn watch(
        &self,
        requester: Requester<'_>,
        start: &[u8],
        end: &[u8],
        after: ReadAt,
    ) -> Result<BoxStream<'static, Result<ChangeBatch, StoreError>>, StoreError> {
        requester.identity.require(Role::Read, requester.origin)?;
        let settled = self.catch_up(start, requester.request_id, after).await?;
        let feed = ChangeFeed::new(start, end, settled, FeedLimits::default());
        let (store, start, request_id) = (self.clone(), start.to_vec(), requester.request_id.to_owned());
        let mut watch = Watch { store, start, request_id, feed, settled };
        let (first, _) = watch.step().await?;
        let rest = stream::try_unfold(watch, |mut watch| async { Ok(Some((watch.next().await?, watch))) });
        Ok(stream::once(async { Ok(first) }).chain(rest).boxed())
    }

    /// Waits until the group of `key` on this node has applied all changes up to a timestamp. Returns that timestamp.
    async fn catch_up(&self, key: &[u8], request_id: &str, at: ReadAt) -> Result<Timestamp, StoreError> {
        let group = self.groups().of_key(key);
        let local = |_| group.coordinator.get_many(&[], at, Consistency::Linearizable).err_into();
        let remote = |member| self.parts.transport.get_many(Destination { member, request_id }, &[], at);
        let route = Route::new(group, RequestKind::Read, CallOrigin::Local, self.request_timeout());
        let read = route.run(local, remote).await?;
        let applied = timeout(self.request_timeout(), group.handle().wait_applied(read.index)).await;
        applied.map_err(|_| StoreError::Lagging)?.map_err(ReadFailure::from)?;
        Ok(read.at)
    }
}

struct Watch {
    store: Store,
    start: Vec<u8>,
    request_id: String,
    feed: ChangeFeed,
    /// This node has applied all changes up to this timestamp.
    settled: Timestamp,
}

impl Watch {
    /// Waits for changes, or returns a heartbeat.
    async fn next(&mut self) -> Result<ChangeBatch, StoreError> {
        let heartbeat = Instant::now() + HEARTBEAT_INTERVAL.min(self.store.parts.retention / 4);
        while Instant::now() < heartbeat {
            let (batch, applied) = self.step().await?;
            if !batch.changes.is_empty() {
                return Ok(batch);
            }
            if self.feed.resolved() < self.settled {
                tokio::task::yield_now().await;
                continue;
            }
            let next_entry = self.store.groups().of_key(&self.start).handle().wait_applied(applied.next());
            if let Ok((applied, ())) = timeout_at(heartbeat, join(next_entry, sleep(MIN_IDLE_TIME))).await {
                applied.map_err(ReadFailure::from)?;
            }
        }
        let now = self.store.catch_up(&self.start, &self.request_id, ReadAt::Newest).await?;
        self.settled = self.settled.max(now);
        Ok(self.step().await?.0)
    }

    /// Returns the next changes, possibly none, and the log index at which they were read.
    async fn step(&mut self) -> Result<(ChangeBatch, LogIndex), StoreError> {
        if self.store.is_stopping() {
            return Err(StoreError::Stopping);
        }
        let group = self.store.groups().of_key(&self.start);
        let read = group.coordinator.changes(&mut self.feed, self.settled).await?;
        self.settled = read.at;
        Ok((ChangeBatch { changes: read.found, resolved: self.feed.resolved() }, read.index))
    }
}
