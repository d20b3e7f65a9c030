//! The changes of one group, for a watch.
//!
//! Every node has a replica of the control group, and reads the changes of that group from its own store. It contacts
//! the leader only to learn that no more changes can commit up to a timestamp. The changes of a data group come from
//! the leader of that group.

use std::collections::VecDeque;
use std::time::Duration;

use elastickv_mvcc::{ChangeFeed, ChangedVersion, FeedLimits, FeedPosition};
use elastickv_txn::{Consistency, ReadAt, ReadFailure};
use elastickv_types::{GroupId, Span, Timestamp};
use futures_util::future::join;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};

use crate::calls::{Call, Procedure};
use crate::error::StoreError;
use crate::groups::Group;
use crate::kv::KeyValues;

/// The minimum pause between reads. Without this pause, the watch would read again after every write to any key.
const MIN_IDLE_TIME: Duration = Duration::from_millis(10);
const MAX_PARKED_FEEDS: usize = 8;

pub(super) enum ChangeSource {
    Control(LocalFeed),
    Data(GroupId, ChangesRequest),
}

impl ChangeSource {
    pub fn new(group: GroupId, spans: Vec<Span>, position: FeedPosition, closed: Timestamp) -> Self {
        match group {
            GroupId::CONTROL => Self::Control(LocalFeed::new(spans, position, closed)),
            _ => Self::Data(group, ChangesRequest { spans, position, until: None }),
        }
    }

    pub fn position(&self) -> &FeedPosition {
        match self {
            Self::Control(local) => local.feed.position(),
            Self::Data(_, request) => &request.position,
        }
    }

    /// See [`LocalFeed::read`].
    pub async fn read(
        &mut self,
        kv: &KeyValues,
        request_id: &str,
        until: Option<Timestamp>,
    ) -> Result<Vec<ChangedVersion>, StoreError> {
        match self {
            Self::Control(local) => local.read(kv, kv.router.groups().control(), request_id, until).await,
            Self::Data(group, request) => {
                request.until = until;
                let limit = kv.router.request_timeout() + super::HEARTBEAT_INTERVAL;
                let (changes, position) =
                    kv.router.call_group(&ReadChanges(kv.clone()), *group, &*request, limit).await?;
                request.position = position;
                Ok(changes)
            }
        }
    }
}

/// Reads changes from a replica on this node.
#[derive(Debug)]
pub(super) struct LocalFeed {
    spans: Vec<Span>,
    feed: ChangeFeed,
    /// The replica has applied all entries with timestamps up to this one.
    closed: Timestamp,
}

impl LocalFeed {
    fn new(spans: Vec<Span>, position: FeedPosition, closed: Timestamp) -> Self {
        Self { feed: ChangeFeed::of_spans(&spans, position, FeedLimits::default()), spans, closed }
    }

    /// Waits for the next changes. Returns none if the feed has reached `until`, or if a heartbeat must be sent.
    /// Cancellation loses no changes.
    async fn read(
        &mut self,
        kv: &KeyValues,
        group: &Group,
        request_id: &str,
        until: Option<Timestamp>,
    ) -> Result<Vec<ChangedVersion>, StoreError> {
        let heartbeat = kv.next_heartbeat();
        while Instant::now() < heartbeat {
            let read = group.changes(&mut self.feed, &self.spans, self.closed).await?;
            if !read.found.is_empty() || until.is_some_and(|until| until <= self.feed.resolved().min(read.at))
            {
                return Ok(read.found);
            }
            if self.feed.resolved() < read.at {
                tokio::task::yield_now().await;
            } else if let Some(until) = until.filter(|until| *until > self.closed) {
                self.close(kv, group, request_id, ReadAt::Timestamp(until)).await?;
            } else {
                let next_entry = group.handle().wait_applied(read.index.next());
                if let Ok((applied, ())) = timeout_at(heartbeat, join(next_entry, sleep(MIN_IDLE_TIME))).await
                {
                    applied.map_err(ReadFailure::from)?;
                }
            }
        }
        self.close(kv, group, request_id, ReadAt::Newest).await?;
        Ok(group.changes(&mut self.feed, &self.spans, self.closed).await?.found)
    }

    /// Makes the leader promise that new entries get timestamps above `at`.
    async fn close(
        &mut self,
        kv: &KeyValues,
        group: &Group,
        request_id: &str,
        at: ReadAt,
    ) -> Result<(), StoreError> {
        let closed = match group.id() {
            GroupId::CONTROL => kv.catch_up(request_id, at).await?,
            _ => group.get_many(&[], at, Consistency::Linearizable).await?.at,
        };
        self.closed = self.closed.max(closed);
        Ok(())
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ChangesRequest {
    spans: Vec<Span>,
    position: FeedPosition,
    until: Option<Timestamp>,
}

/// Returns the next changes of a data group, and the position after them.
pub(crate) struct ReadChanges(pub KeyValues);

/// Feeds that are far behind, between two calls. A new feed would have to scan its spans again for each page.
#[derive(Debug, Default)]
pub(crate) struct ParkedFeeds(Mutex<VecDeque<(GroupId, LocalFeed)>>);

impl ParkedFeeds {
    fn park(&self, group: GroupId, feed: LocalFeed) {
        let mut parked = self.0.lock();
        parked.truncate(MAX_PARKED_FEEDS - 1);
        parked.push_front((group, feed));
    }

    fn take(&self, group: GroupId, request: &ChangesRequest) -> Option<LocalFeed> {
        let mut parked = self.0.lock();
        let index = parked.iter().position(|(id, local)| {
            *id == group && *local.feed.position() == request.position && local.spans == request.spans
        })?;
        parked.remove(index).map(|(_, local)| local)
    }
}

impl Procedure for ReadChanges {
    const NAME: &'static str = "watch.changes";
    type Request = ChangesRequest;
    type Response = (Vec<ChangedVersion>, FeedPosition);

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        request: &ChangesRequest,
    ) -> Result<Self::Response, StoreError> {
        let kv = &self.0;
        let new_feed = || LocalFeed::new(request.spans.clone(), request.position.clone(), Timestamp::ZERO);
        let mut local = kv.parked_feeds.take(group.id(), request).unwrap_or_else(new_feed);
        let changes = local.read(kv, group, "", request.until).await?;
        let position = local.feed.position().clone();
        if local.feed.has_open_window() {
            kv.parked_feeds.park(group.id(), local);
        }
        Ok((changes, position))
    }
}
