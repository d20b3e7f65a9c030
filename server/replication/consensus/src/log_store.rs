//! Connects the log to openraft's storage traits.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::time::Duration;

use elastickv_log::{Log, LogCallback, LogEntry, LogError};
use elastickv_types::LogIndex;
use futures_util::FutureExt;
use futures_util::{Stream, TryStreamExt, stream};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use crate::convert::{self, RaftEntry, RaftLogId, RaftVote, TypeConfig};
use crate::entry;
use crate::log_repair::DamagedEntries;
use crate::recent_waits::RecentWaits;

/// Maximum payload of one read.
const READ_BYTES: usize = 4 << 20;
const SPACE_RETRY_INTERVAL: Duration = Duration::from_millis(50);
const COPY_RETRY_INTERVAL: Duration = Duration::from_millis(200);
const MAX_DELAY_MEMORY: Duration = Duration::from_secs(20);

/// The index after the last entry that is durable on this node.
pub type DurableEnd = watch::Receiver<LogIndex>;

/// How long appends wait for the disk.
#[derive(Debug, Default)]
pub struct SyncDelay {
    /// When each unfinished append has begun, oldest first.
    pending: VecDeque<Instant>,
    /// The longest recent wait, and its end.
    slowest: Option<(Duration, Instant)>,
    waits: RecentWaits,
}

impl SyncDelay {
    /// A wait counts for this many times its length, so that the result is steady on a slow disk.
    const MEMORY_FACTOR: u32 = 2;

    fn recent(&self) -> Duration {
        self.slowest
            .filter(|(wait, end)| end.elapsed() < (*wait * Self::MEMORY_FACTOR).min(MAX_DELAY_MEMORY))
            .map_or(Duration::ZERO, |(wait, _)| wait)
    }

    fn finish_append(&mut self) {
        let Some(began) = self.pending.pop_front() else { return };
        self.waits.record(began);
        if began.elapsed() >= self.recent() / 2 {
            self.slowest = Some((began.elapsed(), Instant::now()));
        }
    }

    pub fn times(&self) -> SyncTimes {
        let current = self.pending.front().map_or(Duration::ZERO, Instant::elapsed);
        SyncTimes {
            longest: current.max(self.recent()),
            latest: current.max(self.waits.last().unwrap_or_default()),
            shortest: self.waits.shortest(),
        }
    }
}

/// How long recent log entries have waited for the disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct SyncTimes {
    pub longest: Duration,
    pub latest: Duration,
    /// Each of the last few syncs has taken at least this long.
    pub shortest: Duration,
}

#[derive(Clone, Debug)]
pub struct LogStore {
    pub log: Log,
    pub sync_delay: Arc<Mutex<SyncDelay>>,
    pub appended: Arc<Notify>,
    /// The index after the last purge whose files the log has removed, or has failed to remove.
    pub purged_end: watch::Sender<LogIndex>,
    /// Without this, damage is an error.
    pub damaged_entries: Option<Arc<DamagedEntries>>,
    durable_end: watch::Sender<LogIndex>,
}

impl LogStore {
    pub fn new(log: Log) -> Self {
        let (durable_end, _) = watch::channel(LogIndex::after(log.last_id()));
        let purged_end = watch::Sender::new(log.first_index());
        Self {
            log,
            durable_end,
            purged_end,
            sync_delay: Arc::default(),
            appended: Arc::default(),
            damaged_entries: None,
        }
    }

    pub fn durable_end(&self) -> DurableEnd {
        self.durable_end.subscribe()
    }

    /// Returns `None` if the first entry is damaged, and no member has sent a copy.
    async fn read(&self, from: LogIndex, to: LogIndex) -> io::Result<Option<Vec<RaftEntry>>> {
        let entries = match (self.log.read(from, to, READ_BYTES), &self.damaged_entries) {
            (Err(error), Some(damaged)) if damaged.report(&error) => {
                let entries = Box::pin(damaged.read(from, to, READ_BYTES)).await;
                if entries.is_empty() {
                    tokio::time::sleep(COPY_RETRY_INTERVAL).await;
                    return Ok(None);
                }
                entries
            }
            (read, _) => read.map_err(io::Error::other)?,
        };
        entries.into_iter().map(entry::decode).collect::<io::Result<_>>().map(Some)
    }

    /// Waits for an operation of the log's writer thread. Returns `false` if the disk was full.
    async fn call(&self, submit: impl FnOnce(LogCallback)) -> io::Result<bool> {
        let (tx, rx) = oneshot::channel();
        submit(Box::new(move |result| drop(tx.send(result))));
        match rx.await.map_err(|_| io::Error::other(LogError::Closed))? {
            Ok(()) => Ok(true),
            Err(full) if full.is_full() => Ok(false),
            Err(error) => Err(io::Error::other(error)),
        }
    }
}

/// The entries from `first` to the end of the log, read in parts. The caller must stop at the first error.
pub fn entries_from(log: &Log, first: LogIndex) -> impl Iterator<Item = Result<LogEntry, LogError>> {
    let (mut next, mut part) = (first.max(log.first_index()), Vec::new().into_iter());
    std::iter::from_fn(move || {
        if part.len() == 0 {
            match log.read(next, LogIndex::new(u64::MAX), READ_BYTES) {
                Ok(entries) => part = entries.into_iter(),
                Err(error) => return Some(Err(error)),
            }
        }
        part.next().inspect(|entry| next = entry.id.index.next()).map(Ok)
    })
}

fn bounds(range: &impl RangeBounds<u64>) -> (LogIndex, LogIndex) {
    let from = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index + 1,
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(index) => index.saturating_add(1),
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    (LogIndex::new(from), LogIndex::new(to))
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<RaftEntry>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        self.entries_stream(range).await.try_collect().await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<RaftEntry>> {
        // The Raft library turns an empty result into a heartbeat.
        Ok(self.read(LogIndex::new(start), LogIndex::new(end)).await?.unwrap_or_default())
    }

    /// Reads the range in parts, so that memory use does not depend on the length of the range.
    async fn entries_stream<R>(&mut self, range: R) -> impl Stream<Item = io::Result<RaftEntry>> + Send
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let (from, to) = bounds(&range);
        let parts = stream::try_unfold((self.clone(), from), move |(store, from)| async move {
            let part = loop {
                if let Some(part) = store.read(from, to).await? {
                    break part;
                }
            };
            let next = part.last().map(|last| LogIndex::new(last.log_id.index + 1));
            let entries = stream::iter(part.into_iter().map(io::Result::Ok));
            io::Result::Ok(next.map(|next| (entries, (store, next))))
        });
        parts.try_flatten()
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        Ok(self.log.vote().map(convert::raft_vote))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        Ok(LogState {
            last_purged_log_id: self.log.purged().map(convert::raft_log_id),
            last_log_id: self.log.last_id().map(convert::raft_log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    /// Retries while the disk is full. A vote must be durable before it is sent, and an error would stop the group.
    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        let vote = convert::vote(vote);
        while !self.call(|done| self.log.save_vote(vote, done)).await? {
            tokio::time::sleep(SPACE_RETRY_INTERVAL).await;
        }
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<RaftLogId>) -> io::Result<()> {
        self.log.save_committed(committed.as_ref().map(convert::log_id));
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<RaftLogId>> {
        Ok(self.log.committed().map(convert::raft_log_id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + Send,
        I::IntoIter: Send,
    {
        let entries: Vec<_> = entries.into_iter().map(|entry| entry::encode(&entry)).collect();
        let Some(last) = entries.last().map(|entry| entry.id.index) else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        let durable_end = self.durable_end.clone();
        let sync_delay = self.sync_delay.clone();
        sync_delay.lock().pending.push_back(Instant::now());
        let done: LogCallback = Box::new(move |result| {
            sync_delay.lock().finish_append();
            if result.is_ok() {
                durable_end.send_replace(last.next());
            }
            callback.io_completed(result.map_err(io::Error::other));
        });
        self.log.append(entries, done).map_err(io::Error::other)?;
        self.appended.notify_waiters();
        Ok(())
    }

    async fn truncate_after(&mut self, last_kept: Option<RaftLogId>) -> io::Result<()> {
        let last_kept = last_kept.map(|id| LogIndex::new(id.index));
        // The log reserves space for a truncation, so this call succeeds even on a full disk.
        self.call(|done| self.log.truncate_after(last_kept, done)).await?;
        // The log answers its calls in order. So no callback of a truncated entry can still change `durable_end`.
        self.durable_end.send_replace(LogIndex::after(self.log.last_id()));
        Ok(())
    }

    async fn purge(&mut self, upto: RaftLogId) -> io::Result<()> {
        let upto = convert::log_id(&upto);
        // If the disk is full, the log completes the purge later.
        let purged_end = self.purged_end.clone();
        let purged = self.call(|done| {
            let finish = move |result| {
                purged_end.send_replace(upto.index.next());
                done(result);
            };
            self.log.purge(upto, Box::new(finish));
        });
        if upto.index < *self.durable_end.borrow() {
            // The Raft library sends no heartbeat while it waits here. A crash only brings the entries back, and a
            // failed write also fails the next append. So only an immediate refusal counts.
            return purged.now_or_never().transpose().map(drop);
        }
        purged.await?;
        self.durable_end.send_if_modified(|end| {
            let behind = *end <= upto.index;
            if behind {
                *end = upto.index.next();
            }
            behind
        });
        Ok(())
    }
}
