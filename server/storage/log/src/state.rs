//! The state that callers and the writer thread share: the log as readers see it, and the queue of calls to
//! write.
//!
//! Each call is added to the queue, and readers see its effect at once. The writer takes the whole queue, writes it and
//! syncs once. Readers may therefore see entries that are not durable yet. If the disk is full,
//! [`LogState::reject_appends`] removes the rejected entries again.

use std::collections::BTreeMap;
use std::sync::Arc;

use elastickv_types::{LogId, LogIndex};
use parking_lot::{Condvar, Mutex};

use crate::cache::Cache;
use crate::format::{LogMetadata, Seq};
use crate::index::{EntryIndex, EntryLocation, EntrySlot};
use crate::segment::Segment;
use crate::{LogEntry, LogError, Vote};

/// Receives the outcome of a call. The callback runs once, on the writer thread of the log, and must not block. Calls
/// are answered in order, with two exceptions. First, a purge is answered only after its files are removed. Second, if
/// the log refuses a call immediately, the callback runs at once on the caller's thread.
pub type LogCallback = Box<dyn FnOnce(Result<(), LogError>) + Send>;

/// Whether the log could preallocate disk space for its next segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LogSpace {
    /// The next segment exists, or it is not needed yet.
    #[default]
    Available,
    /// The disk is full. About `left` bytes of entries still fit, and proposers should stop. The log retries the
    /// allocation regularly.
    Full { left: u64 },
}

/// Counters since the log was opened, and current sizes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogStats {
    /// The number of syncs. The creation of segments is not counted here, nor in `writes` and `bytes_written`.
    pub fsyncs: u64,
    pub writes: u64,
    pub bytes_written: u64,
    /// The number of `append` calls.
    pub appends: u64,
    pub entries: u64,
    pub segments: u64,
    pub disk_bytes: u64,
    pub cached_bytes: u64,
    /// Payload bytes that are not written yet.
    pub queued_bytes: u64,
}

pub(crate) struct SharedLogState {
    pub state: Mutex<LogState>,
    pub wake: Condvar,
}

#[derive(Debug)]
pub(crate) enum WriterTask {
    Append(Vec<LogEntry>),
    Truncate(Option<LogId>),
    Purge(LogId),
    Vote(Vote),
    Roll,
    /// Continues in a segment that does not exist yet.
    LeaveSegments,
    /// There is nothing to write, but the call is still answered after the earlier calls.
    Nothing,
}

pub(crate) struct QueuedCall {
    /// The number of the call. After a truncation, the number distinguishes old and new entries with the same index.
    pub number: u32,
    pub work: WriterTask,
    pub done: LogCallback,
}

/// Where an entry of a call was written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WrittenEntry {
    pub index: LogIndex,
    pub call: u32,
    pub location: EntryLocation,
}

#[derive(Default)]
pub(crate) struct LogState {
    pub index: EntryIndex,
    pub cache: Cache,
    pub segments: BTreeMap<Seq, Arc<Segment>>,
    pub spares: Vec<Arc<Segment>>,
    /// The end of the records in the file of the last of `segments`.
    pub written_bytes: u32,
    /// The lowest index ever written to one of the segments, including truncated and purged entries.
    pub first_written: Option<LogIndex>,
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    /// Whether `committed` has changed since the writer last read it.
    pub committed_changed: bool,
    pub queue: Vec<QueuedCall>,
    pub queued_bytes: u64,
    pub calls: u32,
    /// Without `segments` and `disk_bytes`, which `Log::stats` adds.
    pub stats: LogStats,
    pub space: LogSpace,
    pub fault: Option<LogError>,
    pub closing: bool,
    /// Whether the creation of a segment has finished or failed.
    pub segment_event: bool,
    /// Whether the writer sleeps until it is woken.
    pub sleeping: bool,
}

impl SharedLogState {
    pub(crate) fn segment_created(&self) {
        self.state.lock().segment_event = true;
        self.wake.notify_one();
    }

    /// Stops the log permanently. Returns the queued calls, which the caller must answer.
    pub(crate) fn fail(&self, fault: &LogError) -> Vec<QueuedCall> {
        let mut state = self.state.lock();
        state.fault.get_or_insert_with(|| fault.clone());
        std::mem::take(&mut state.queue)
    }
}

impl LogState {
    pub(crate) fn new(index: EntryIndex, metadata: LogMetadata, cache_bytes: u64) -> Self {
        let cache = Cache::empty_before(index.next_index(), cache_bytes);
        Self { index, cache, vote: metadata.vote, committed: metadata.committed, ..Self::default() }
    }

    /// Why the log accepts no more calls; `None` if it still accepts calls.
    pub(crate) fn refusal(&self) -> Option<LogError> {
        self.fault.clone().or_else(|| self.closing.then_some(LogError::Closed))
    }

    /// Makes entries visible to readers. If an index is not the next expected index, this method fails and changes
    /// nothing.
    pub(crate) fn append(&mut self, entries: &[LogEntry], limit: u64) -> Result<(), LogError> {
        let mut expected = self.index.next_index();
        for entry in entries {
            let found = entry.id.index;
            if found != expected || found.get() == u64::MAX {
                return Err(LogError::Gap { expected, found });
            }
            let bytes = entry.payload.len() as u64;
            if bytes > limit {
                return Err(LogError::TooLarge { id: entry.id, bytes, limit });
            }
            expected = expected.next();
        }
        let call = self.calls;
        for entry in entries {
            self.index.push(entry.id, EntrySlot::Pending { call, payload: entry.payload.len() as u32 });
            self.cache.push(entry.payload.clone());
            self.queued_bytes += entry.payload.len() as u64;
        }
        self.stats.appends += 1;
        self.stats.entries += entries.len() as u64;
        Ok(())
    }

    /// Hides the entries after `last_kept` from readers, and returns the task for the writer.
    pub(crate) fn truncate(&mut self, last_kept: Option<LogIndex>) -> Result<WriterTask, LogError> {
        let next = last_kept.map_or(0, |kept| kept.get().saturating_add(1));
        if next >= self.index.next_index().get() {
            return Ok(WriterTask::Nothing);
        }
        if let Some(purged) = self.index.purged().filter(|purged| next <= purged.index.get()) {
            return Err(LogError::Purged { requested: last_kept.unwrap_or_default(), purged });
        }
        let kept = last_kept.and_then(|kept| self.index.id_at(kept));
        self.truncate_to(kept);
        Ok(WriterTask::Truncate(kept))
    }

    /// Hides the entries up to `upto` from readers, and returns the task for the writer.
    pub(crate) fn purge(&mut self, upto: LogId) -> Result<WriterTask, LogError> {
        if self.index.purged().is_some_and(|purged| upto.index <= purged.index) {
            return Ok(WriterTask::Nothing);
        }
        if let Some(held) = self.index.id_at(upto.index).filter(|held| *held != upto) {
            return Err(LogError::Conflict { requested: upto, held });
        }
        self.index.purge(upto);
        self.cache.purge(self.index.first_index());
        Ok(WriterTask::Purge(upto))
    }

    pub(crate) fn enqueue(&mut self, work: WriterTask, done: LogCallback) {
        self.queue.push(QueuedCall { number: self.calls, work, done });
        self.calls = self.calls.wrapping_add(1);
    }

    /// Records where entries were written. From now on the cache may evict them.
    pub(crate) fn record_written(&mut self, written: &[WrittenEntry]) {
        for entry in written {
            self.index.set_location(entry.index, entry.call, entry.location);
            self.queued_bytes = self.queued_bytes.saturating_sub(u64::from(entry.location.payload));
        }
        let index = &self.index;
        self.cache.evict(|at| matches!(index.slot(at), Some(EntrySlot::Written(_))));
    }

    /// Removes the entries of an append that did not fit on the disk. Also removes all later entries, because the log
    /// must not have a gap. Other queued calls still take effect. `last` is the last entry that stays. Returns two
    /// lists: the callbacks of the rejected appends, and the remaining calls.
    pub(crate) fn reject_appends(
        &mut self,
        calls: Vec<QueuedCall>,
        mut last: Option<LogId>,
    ) -> (Vec<LogCallback>, Vec<QueuedCall>) {
        let (mut refused, mut left) = (Vec::new(), Vec::new());
        for mut call in calls.into_iter().chain(std::mem::take(&mut self.queue)) {
            match call.work {
                WriterTask::Append(entries) => {
                    self.queued_bytes -= entries.iter().map(|entry| entry.payload.len() as u64).sum::<u64>();
                    refused.push(call.done);
                    continue;
                }
                WriterTask::Truncate(kept) if LogIndex::after(kept) >= LogIndex::after(last) => {
                    call.work = WriterTask::Nothing
                }
                WriterTask::Truncate(kept) => last = kept,
                WriterTask::Purge(upto) if LogIndex::after(last) <= upto.index => last = Some(upto),
                WriterTask::Purge(_)
                | WriterTask::Vote(_)
                | WriterTask::Roll
                | WriterTask::LeaveSegments
                | WriterTask::Nothing => {}
            }
            left.push(call);
        }
        self.truncate_to(last);
        (refused, left)
    }

    fn truncate_to(&mut self, last: Option<LogId>) {
        self.index.truncate(last);
        self.cache.truncate(self.index.next_index());
    }
}
