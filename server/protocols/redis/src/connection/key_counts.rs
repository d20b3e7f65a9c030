//! The numbers of keys for `DBSIZE` and `INFO`.
//!
//! Counters in the store would make each `SET` read its key, and an expiry writes nothing that could lower them. So the
//! leaders count the headers of their rows. `INFO` reuses a count: the longer it took, the longer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_store::{Call, CallKind, Procedure, ReadAt, Store, StoreError};
use elastickv_sys::task;
use elastickv_types::{Span, Timestamp};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Semaphore, SemaphorePermit, watch};
use tokio::time::{Instant, timeout};

use crate::executor::DATABASE_READ_TIME;
use crate::storage::{DATABASES, database_of_root, database_span, skip_to_roots};

const CALL_TIME: Duration = Duration::from_millis(200);
const PARALLEL_SPANS: usize = 4;
/// Counts share the threads for pages with all scans.
const PARALLEL_COUNTS: usize = 2;
const QUEUE_TIME: Duration = Duration::from_secs(10);
/// A count is reused for this many times its duration.
const REUSE_FACTOR: u32 = 50;
/// How long `INFO` waits for a new count.
const COUNT_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
pub struct KeyCount {
    pub keys: u64,
    pub expiring: u64,
    /// The sum of the times to live, in milliseconds.
    pub time_left: u64,
}

pub type Counts = [KeyCount; DATABASES as usize];

#[derive(Debug)]
pub struct KeyCounter {
    running: Semaphore,
    last: watch::Sender<Counts>,
    /// When the last count becomes outdated. A running count holds the lock.
    due: Arc<Mutex<Instant>>,
}

impl KeyCount {
    fn add(&mut self, other: Self) {
        self.keys += other.keys;
        self.expiring += other.expiring;
        self.time_left = self.time_left.saturating_add(other.time_left);
    }
}

impl KeyCounter {
    pub fn start(store: &Store) -> Arc<Self> {
        let due = Arc::new(Mutex::new(Instant::now()));
        let counter =
            Arc::new(Self { running: Semaphore::new(PARALLEL_COUNTS), last: watch::Sender::default(), due });
        store.register(counter.clone());
        counter
    }

    pub async fn recent(self: &Arc<Self>, store: &Store) -> Counts {
        if let Some(mut due) = self.due.clone().try_lock_owned().ok().filter(|due| **due <= Instant::now()) {
            let counter = self.clone();
            let store = store.clone();
            let began = Instant::now();
            let counting = task::spawn(async move {
                // A failed count may have waited for a timeout, so its duration is not its cost.
                let factor = if counter.count(&store).await.is_ok() { REUSE_FACTOR } else { 2 };
                *due = Instant::now() + began.elapsed() * factor;
            });
            drop(timeout(COUNT_TIMEOUT, counting).await);
        }
        *self.last.borrow()
    }

    pub async fn count(&self, store: &Store) -> Result<Counts, StoreError> {
        let _running = self.wait_for_turn().await?;
        // Without a common timestamp, the count works on full disks, and may outlast the retention of old versions.
        let total = self.count_span(store, database_span(0..=DATABASES - 1), None).await?;
        self.last.send_replace(total);
        Ok(total)
    }

    pub async fn count_in(&self, store: &Store, spans: &[Span]) -> Result<Counts, StoreError> {
        let _running = self.wait_for_turn().await?;
        let at = Some(store.kv().timestamp_for(spans).await?);
        let catalog = store.groups().catalog();
        let segments = Vec::from_iter(spans.iter().flat_map(|span| catalog.segments(span.keys())));
        let counts = stream::iter(segments).map(|segment| self.count_span(store, segment.span, at));
        let total = counts
            .buffer_unordered(PARALLEL_SPANS)
            .try_fold(Counts::default(), |total, more| async move { Ok(sum(total, more)) });
        timeout(DATABASE_READ_TIME, total).await.map_err(|_| StoreError::ReadTimedOut(DATABASE_READ_TIME))?
    }

    async fn wait_for_turn(&self) -> Result<SemaphorePermit<'_>, StoreError> {
        let permit = timeout(QUEUE_TIME, self.running.acquire()).await;
        permit.ok().and_then(Result::ok).ok_or(StoreError::TooManyLongReads)
    }

    async fn count_span(
        &self,
        store: &Store,
        mut rest: Span,
        at: Option<Timestamp>,
    ) -> Result<Counts, StoreError> {
        let mut total = Counts::default();
        while rest.start < rest.end {
            let (counts, next) =
                store.call_home(self, &rest.start, &(rest.clone(), at), CallKind::Read).await?;
            total = sum(total, counts);
            rest.start = next;
        }
        Ok(total)
    }
}

fn sum(mut total: Counts, more: Counts) -> Counts {
    total.iter_mut().zip(more).for_each(|(total, count)| total.add(count));
    total
}

/// Counts the first keys of a span, and returns where the rest begins.
impl Procedure for KeyCounter {
    const NAME: &'static str = "redis.count-keys";
    type Request = (Span, Option<Timestamp>);
    type Response = (Counts, Bytes);

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        (span, at): &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        // The end of the span may have moved to another group. If its start has, the read fails, and is routed again.
        let end = group.next_owned(span.keys()).map_or(span.end.clone(), |owned| owned.end);
        let mut rest = Span { start: span.start.clone(), end };

        // On a full disk, the timestamp can be old.
        let now_ms = at.unwrap_or(Timestamp::ZERO).max(group.clock().wall_time()).unix_ms();
        let mut counts = Counts::default();
        let mut add = |key: Bytes, expire_at: u64| {
            let time_left = expire_at.saturating_sub(now_ms);
            if let Some(count) = database_of_root(&key).and_then(|index| counts.get_mut(usize::from(index)))
                && (expire_at == 0 || time_left > 0)
            {
                count.add(KeyCount { keys: 1, expiring: (expire_at > 0).into(), time_left });
            }
        };
        let began = Instant::now();
        while rest.start < rest.end && began.elapsed() < CALL_TIME {
            let next =
                group.live_keys(rest.keys(), at.map_or(ReadAt::Newest, ReadAt::Timestamp), &mut add).await?;
            rest.start = next.map_or(rest.end.clone(), skip_to_roots);
            tokio::task::yield_now().await;
        }
        Ok((counts, rest.start))
    }
}
