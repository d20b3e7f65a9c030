//! `Txn/Watch`: streams the changes of a range from the data of this node.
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
//! The server waits until the transport has taken a response before it reads more changes (backpressure).

use std::sync::Arc;
use std::time::Duration;

use elastickv_mvcc::{ChangeFeed, FeedLimits};
use elastickv_proto::v1::{KeyChange, ReadRequest, WatchRequest, WatchResponse};
use elastickv_types::{LogIndex, Timestamp};
use futures_util::future::join;
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{Code, Status};

use crate::error_response::ErrorResponse;
use crate::listener::Caller;
use crate::node::Node;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum pause between reads. Without this pause, the watch would read again after every write to any key.
const MIN_IDLE_TIME: Duration = Duration::from_millis(10);
const READ_RPC: &str = "/elastickv.v1.Txn/Read";

pub async fn start(
    node: Arc<Node>,
    caller: &Caller,
    request: WatchRequest,
) -> Result<BoxStream<'static, Result<WatchResponse, Status>>, Status> {
    let reader =
        Caller { path: READ_RPC.to_owned(), request_id: caller.request_id.clone(), ..Caller::default() };
    let settled = catch_up(&node, &reader, request.after_ts).await?;
    let range = request.range.unwrap_or_default();
    let feed = ChangeFeed::new(&range.start, &range.end, settled, FeedLimits::default());
    let mut watch = Watch { node, reader, feed, settled };
    let (first, _) = watch.step().await?;
    let rest = stream::try_unfold(watch, |mut watch| async { Ok(Some((watch.next().await?, watch))) });
    Ok(stream::once(async { Ok(first) }).chain(rest).boxed())
}

struct Watch {
    node: Arc<Node>,
    /// The identity that this node uses when it sends read requests to the leader.
    reader: Caller,
    feed: ChangeFeed,
    /// This node has applied all changes up to this timestamp.
    settled: Timestamp,
}

impl Watch {
    /// Waits for changes, or returns a heartbeat.
    async fn next(&mut self) -> Result<WatchResponse, Status> {
        let heartbeat = Instant::now() + HEARTBEAT_INTERVAL.min(self.node.config.gc_retention / 4);
        while Instant::now() < heartbeat {
            let (response, applied) = self.step().await?;
            if !response.changes.is_empty() {
                return Ok(response);
            }
            if self.feed.resolved() < self.settled {
                tokio::task::yield_now().await;
                continue;
            }
            let next_entry = self.node.group().wait_applied(applied.next());
            if let Ok((applied, ())) = timeout_at(heartbeat, join(next_entry, sleep(MIN_IDLE_TIME))).await {
                applied.map_err(|error| ErrorResponse::group(self.node.group(), error))?;
            }
        }
        self.settled = self.settled.max(catch_up(&self.node, &self.reader, 0).await?);
        Ok(self.step().await?.0)
    }

    /// Returns the next changes, possibly none, and the log index at which they were read.
    async fn step(&mut self) -> Result<(WatchResponse, LogIndex), ErrorResponse> {
        if self.node.serving_state.is_stopping() {
            return Err(not_ready("this node is stopping", "Stopping"));
        }
        let read = self.node.coordinator.changes(&mut self.feed, self.settled).await;
        let read = read.map_err(|error| ErrorResponse::read(self.node.group(), error))?;
        self.settled = read.at;
        let changes = read.found.into_iter();
        let changes = changes
            .map(|change| KeyChange { key: change.key, version: Some(super::version(change.version)) });
        Ok((
            WatchResponse { changes: changes.collect(), resolved_ts: self.feed.resolved().get() },
            read.index,
        ))
    }
}

/// Waits until this node has applied all changes up to a timestamp, and returns that timestamp. Zero means the current
/// time.
async fn catch_up(node: &Node, reader: &Caller, ts: u64) -> Result<Timestamp, Status> {
    let read = super::read(node, reader, ReadRequest { ts, keys: Vec::new() }).await?.into_inner();
    let applied = node.group().wait_applied(LogIndex::new(read.read_at_index));
    let applied = timeout(node.config.request_timeout, applied).await;
    let applied = applied.map_err(|_| not_ready("this node is too far behind the leader", "Lagging"))?;
    applied.map_err(|error| ErrorResponse::group(node.group(), error))?;
    Ok(Timestamp::from_u64(read.ts))
}

fn not_ready(message: &str, why: &str) -> ErrorResponse {
    ErrorResponse::new(Code::Unavailable, "NotReady", message).with("why", why)
}
