//! Watches. A watch streams the changes of a span of keys, in the order of their timestamps.
//!
//! Each group that stores a part of the span is a *source* of changes. A change is passed on when all sources have
//! reached its timestamp. If a range moves, the watch continues at the same position with the new sources, because the
//! new group has the same versions.
//!
//! The *resolved timestamp* tells the client that it has received all changes up to that time. The client resumes a
//! broken watch from this timestamp. Each heartbeat advances the timestamp to the current time. Without heartbeats, the
//! timestamp of an idle watch would become too old to resume from, because of garbage collection.
//!
//! If this node cannot reach a leader, the stream ends, and the client can continue on another node.
//!
//! The watch reads more changes only after its consumer has taken the previous ones (backpressure). It keeps at most
//! one page per source.

mod source;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use elastickv_access::Role;
use elastickv_mvcc::{ChangedVersion, FeedLimits, FeedPosition};
use elastickv_txn::{ReadAt, ReadFailure};
use elastickv_types::{GroupId, KeySpan, Span, Timestamp};
use futures_util::future::{select_all, try_join_all};
use futures_util::stream;
use futures_util::stream::{BoxStream, StreamExt};
use tokio::time::{Instant, sleep, timeout};

use super::KeyValues;
use crate::error::StoreError;
use crate::kv::Requester;
use source::ChangeSource;

pub(super) use source::{ParkedFeeds, ReadChanges};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before a retry while a range is moving.
const MOVE_RETRY_DELAY: Duration = Duration::from_millis(10);

/// The next changes of a watch. A heartbeat has no changes.
#[derive(Debug)]
pub struct ChangeBatch {
    pub changes: Vec<ChangedVersion>,
    pub resolved: Timestamp,
}

impl KeyValues {
    /// Streams the changes of `start..end` after a timestamp. The first batch is ready at once.
    pub async fn watch(
        &self,
        requester: Requester<'_>,
        start: &[u8],
        end: &[u8],
        after: ReadAt,
    ) -> Result<BoxStream<'static, Result<ChangeBatch, StoreError>>, StoreError> {
        requester.identity.require(Role::Read)?;
        let end = &self.admit_range(requester, KeySpan { start, end }, true)?;
        let span = KeySpan { start, end }.to_span();
        let request_id = requester.request_id.to_owned();
        let is_control_only = self.spans_by_group(&span).keys().eq([&GroupId::CONTROL]);
        let after = if is_control_only {
            self.catch_up(&request_id, after).await?
        } else {
            self.fixed_timestamp(requester, after).await?
        };
        let closed = if is_control_only { after } else { Timestamp::ZERO };
        let mut watch = Watch {
            kv: self.clone(),
            span,
            request_id,
            sources: Vec::new(),
            pending: VecDeque::new(),
            delivered: FeedPosition::after(after),
            wanted: after,
            is_started: false,
        };
        watch.choose_sources(closed);
        watch.fetch_despite_moves().await?;
        let first = watch.take_batch();
        let rest = stream::try_unfold(watch, |mut watch| async { Ok(Some((watch.next().await?, watch))) });
        Ok(stream::once(async { Ok(first) }).chain(rest).boxed())
    }

    /// The result is never empty, because even a watch of no keys needs heartbeats.
    fn spans_by_group(&self, span: &Span) -> BTreeMap<GroupId, Vec<Span>> {
        let mut spans = BTreeMap::<_, Vec<Span>>::new();
        for segment in self.router.groups().catalog().segments(span.keys()) {
            spans.entry(segment.group).or_default().push(segment.span);
        }
        if spans.is_empty() { [(GroupId::CONTROL, Vec::new())].into() } else { spans }
    }

    /// Waits until this node has applied all entries of the control group up to a timestamp. Returns that timestamp.
    async fn catch_up(&self, request_id: &str, at: ReadAt) -> Result<Timestamp, StoreError> {
        let read = self.get_many(Requester { request_id, ..Requester::INTERNAL }, &[], at).await?;
        let applied = self.router.groups().control().handle().wait_applied(read.index);
        let applied = timeout(self.router.request_timeout(), applied).await;
        applied.map_err(|_| StoreError::Lagging)?.map_err(ReadFailure::from)?;
        Ok(read.at)
    }

    fn next_heartbeat(&self) -> Instant {
        Instant::now() + HEARTBEAT_INTERVAL.min(self.retention / 4)
    }
}

struct Watch {
    kv: KeyValues,
    span: Span,
    request_id: String,
    sources: Vec<ChangeSource>,
    /// The changes that the sources have returned and the client has not received, in order.
    pending: VecDeque<ChangedVersion>,
    delivered: FeedPosition,
    /// All sources must reach this timestamp before the watch waits for new changes.
    wanted: Timestamp,
    /// Whether all sources have confirmed that their new commits will be above the start of the watch.
    is_started: bool,
}

impl Watch {
    /// Waits for changes, or returns a heartbeat.
    async fn next(&mut self) -> Result<ChangeBatch, StoreError> {
        let heartbeat = self.kv.next_heartbeat();
        loop {
            let batch = self.take_batch();
            if !batch.changes.is_empty() || Instant::now() >= heartbeat {
                return Ok(batch);
            }
            self.fetch_despite_moves().await?;
        }
    }

    /// This node must have applied the entries of the control group up to the timestamp `closed`.
    fn choose_sources(&mut self, closed: Timestamp) {
        let source = |(group, spans)| ChangeSource::new(group, spans, self.delivered.clone(), closed);
        self.sources = self.kv.spans_by_group(&self.span).into_iter().map(source).collect();
        self.pending.clear();
    }

    async fn fetch_despite_moves(&mut self) -> Result<(), StoreError> {
        let deadline = Instant::now() + self.kv.router.request_timeout();
        loop {
            match self.fetch().await {
                Err(error) if error.is_moved() && Instant::now() < deadline => sleep(MOVE_RETRY_DELAY).await,
                result => return result,
            }
            self.choose_sources(Timestamp::ZERO);
        }
    }

    /// Reads from the sources that delay the next change. If there is no such change, waits for one first.
    async fn fetch(&mut self) -> Result<(), StoreError> {
        if self.kv.node.is_stopping() {
            return Err(StoreError::Stopping);
        }
        if self.is_started && self.pending.is_empty() && self.frontier().resolved() >= self.wanted {
            self.wait_for_any_source().await?;
        }
        let needed = self.pending.front().map_or(FeedPosition::after(self.wanted), ChangedVersion::position);
        let behind = self.sources.iter_mut().filter(|source| !self.is_started || *source.position() < needed);
        let reads = behind.map(|source| source.read(&self.kv, &self.request_id, Some(self.wanted)));
        let pages = try_join_all(reads).await?;
        self.add_pending(pages.into_iter().flatten());
        self.is_started = true;
        Ok(())
    }

    async fn wait_for_any_source(&mut self) -> Result<(), StoreError> {
        let reads =
            self.sources.iter_mut().map(|source| Box::pin(source.read(&self.kv, &self.request_id, None)));
        let (page, index, others) = select_all(reads).await;
        drop(others);
        self.add_pending(page?);
        // After a heartbeat of one source, the other sources advance to its time.
        if let Some(source) = self.sources.get(index).filter(|_| self.pending.is_empty()) {
            self.wanted = self.wanted.max(source.position().resolved());
        }
        Ok(())
    }

    fn add_pending(&mut self, changes: impl IntoIterator<Item = ChangedVersion>) {
        self.pending.extend(changes);
        let order = |a: &ChangedVersion, b: &ChangedVersion| {
            (a.version.commit_ts, &a.key).cmp(&(b.version.commit_ts, &b.key))
        };
        self.pending.make_contiguous().sort_by(order);
        self.wanted = self.pending.back().map_or(self.wanted, |last| self.wanted.max(last.version.commit_ts));
    }

    /// The position up to which all sources have returned their changes.
    fn frontier(&self) -> &FeedPosition {
        self.sources.iter().map(ChangeSource::position).min().unwrap_or(&self.delivered)
    }

    /// Takes the changes up to the frontier. A batch ends between two commits, unless one commit is too large for it.
    fn take_batch(&mut self) -> ChangeBatch {
        let frontier = self.frontier().clone();
        let limits = FeedLimits::default();
        let mut changes = Vec::<ChangedVersion>::new();
        let mut bytes = 0;
        self.delivered = loop {
            let Some(next) = self.pending.front().filter(|next| next.position() <= frontier) else {
                break frontier;
            };
            match changes.last().filter(|last| last.version.commit_ts == next.version.commit_ts) {
                Some(last) if bytes >= limits.max_page_bytes => break last.position(),
                None if bytes >= limits.page_bytes => {
                    break FeedPosition::after(next.version.commit_ts.previous());
                }
                _ => bytes += size_of::<ChangedVersion>() + next.key.len() + next.version.value.len(),
            }
            changes.extend(self.pending.pop_front());
        };
        ChangeBatch { changes, resolved: self.delivered.resolved() }
    }
}
