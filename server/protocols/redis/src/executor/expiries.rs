//! Publishes the event `expired`.
//!
//! An expiry writes nothing. So while this event is on, each leader watches its keys, and remembers those that expire
//! soon. A regular scan finds the keys that were written long ago.

use std::collections::{BTreeSet, HashMap};
use std::num::NonZeroUsize;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_store::{
    ChangedVersion, Executor, Freshness, Group, Home, KeySpan, ReadAt, ReadPace, Requester, StoreError,
    Transaction,
};
use elastickv_sys::periodic;
use elastickv_types::{Span, millis};
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use tokio::time::{Instant, timeout};

use crate::context::SharedState;
use crate::notifications::EventFlags;
use crate::storage::{DATABASES, database_of_root, database_span, split_name};

const MIN_SCAN_INTERVAL: Duration = Duration::from_mins(1);
/// The interval between two scans is at least this many times the duration of a scan.
const SCAN_PAUSE_FACTOR: u32 = 20;
const ROWS_PER_PAGE: NonZeroUsize = NonZeroUsize::new(2048).unwrap();
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The limit for the remembered keys of one span. Further keys expire without an event.
const MAX_BYTES: usize = 64 << 20;
const TIMER_BYTES: usize = 200;

/// Runs while this node leads the group.
pub async fn report_expiries(executor: Executor, shared: Arc<SharedState>, group: Arc<Group>) {
    let is_wanted = |flags: EventFlags| flags.is_on() && flags.has(b'x');
    // Unlike `ReadAt::Newest`, this needs no other group.
    let now = || ReadAt::Timestamp(group.clock().now());
    let mut setting = shared.notifications.subscribe();
    let mut after = now();
    let worker = group.handle().worker("Redis expiries");
    loop {
        while !is_wanted(setting.borrow_and_update().0) {
            drop(setting.changed().await);
            after = ReadAt::Timestamp(setting.borrow().1);
        }
        let spans = owned_spans(&group);
        let follow = |span| Follower { executor: &executor, shared: &shared, group: &group, span }.run(after);
        let following = async {
            let mut followers = pin!(try_join_all(spans.iter().map(follow)));
            let ended = loop {
                match timeout(MIN_SCAN_INTERVAL, &mut followers).await {
                    Ok(ended) => break ended,
                    // A watch ends only with an error, so a period without one counts as a round.
                    Err(_) => worker.end_round(),
                }
            };
            worker.record_round(ended);
            periodic::sleep(CHECK_INTERVAL).await;
        };
        let until_outdated = async {
            while is_wanted(shared.notifications.flags()) && owned_spans(&group) == spans {
                periodic::sleep(CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            () = following => {}
            () = until_outdated => worker.end_round(),
        }
        after = now();
    }
}

fn owned_spans(group: &Group) -> Vec<Span> {
    let Span { start, end } = database_span(0..=DATABASES - 1);
    let next = |start: &Bytes| group.next_owned(KeySpan { start, end: &end });
    std::iter::successors(next(&start), |last| next(&last.end)).collect()
}

struct Follower<'a> {
    executor: &'a Executor,
    shared: &'a SharedState,
    group: &'a Arc<Group>,
    span: &'a Span,
}

#[derive(Default)]
struct Timers {
    /// The expiry time and the name, by the key of the row.
    by_row: HashMap<Bytes, (u64, Bytes)>,
    by_time: BTreeSet<(u64, Bytes)>,
    bytes: usize,
    /// The next scan finds the keys that expire after this time.
    horizon: u64,
}

impl Follower<'_> {
    async fn run(self, after: ReadAt) -> Result<(), StoreError> {
        let mut batches = self
            .shared
            .store
            .kv()
            .watch(Requester::INTERNAL, &self.span.start, &self.span.end, after)
            .await?;
        let mut timers = Timers::default();
        let mut next_scan = Instant::now();
        let mut interval = MIN_SCAN_INTERVAL;
        while let Some(batch) = batches.next().await.transpose()? {
            let began = Instant::now();
            if began >= next_scan {
                timers.horizon = self.group.clock().wall_time().unix_ms() + 2 * millis(interval);
                self.scan(&mut timers).await?;
                (next_scan, interval) =
                    (began + interval, MIN_SCAN_INTERVAL.max(began.elapsed() * SCAN_PAUSE_FACTOR));
            }
            // A key has expired only if no change before that time has extended its life.
            for ChangedVersion { key, version } in batch.changes {
                self.publish(&mut timers, version.commit_ts.unix_ms());
                timers.set(&key, version.value, Some(version.expire_at).filter(|at| *at != 0));
            }
            self.publish(&mut timers, batch.resolved.unix_ms());
        }
        Ok(())
    }

    async fn scan(&self, timers: &mut Timers) -> Result<(), StoreError> {
        let mut next = Some(self.span.start.clone());
        while let Some(start) = next {
            let home = Home::new(self.group, &self.span.start);
            let end = self.span.end.clone();
            let read = move |rows: &Transaction| rows.scan_unvalidated(&start, &end, ROWS_PER_PAGE);
            let page = self.executor.read(home, Freshness::Acknowledged, ReadPace::Unlimited, read).await??;
            for (key, row) in page.rows {
                // The watch has not reached the time of this scan, so it may still need an older timer.
                if !timers.by_row.contains_key(&key) {
                    timers.set(&key, row.value, row.expire_at);
                }
            }
            next = page.next;
        }
        Ok(())
    }

    fn publish(&self, timers: &mut Timers, now_ms: u64) {
        while let Some((_, row)) = timers.by_time.first().filter(|(at, _)| *at <= now_ms).cloned() {
            if let (Some(name), Some(database)) = (timers.remove(&row), database_of_root(&row)) {
                let messages = self.shared.notifications.flags().messages(database, &name, (b'x', "expired"));
                self.shared.pubsub.publish_in_background(messages);
            }
        }
    }
}

impl Timers {
    fn set(&mut self, row: &[u8], value: Bytes, expire_at: Option<u64>) {
        self.remove(row);
        if let Some(at) = expire_at.filter(|at| *at < self.horizon && self.bytes < MAX_BYTES)
            && database_of_root(row).is_some()
            && let Ok((name, _)) = split_name(value)
        {
            // Slices would keep whole pages in memory.
            let row = Bytes::copy_from_slice(row);
            let name = Bytes::copy_from_slice(&name);
            self.bytes += TIMER_BYTES + name.len();
            self.by_time.insert((at, row.clone()));
            self.by_row.insert(row, (at, name));
        }
    }

    fn remove(&mut self, row: &[u8]) -> Option<Bytes> {
        let (row, (at, name)) = self.by_row.remove_entry(row)?;
        self.by_time.remove(&(at, row));
        self.bytes -= TIMER_BYTES + name.len();
        Some(name)
    }
}
