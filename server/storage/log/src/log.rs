//! The handle to an open log.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use elastickv_sys::file_encryption::FilesByKey;
use elastickv_sys::files::SharedFiles;
use elastickv_sys::{random, task};
use elastickv_types::{GroupId, LogId, LogIndex};
use parking_lot::{Condvar, Mutex};

use crate::index::EntrySlot;
use crate::journal::Journal;
use crate::preallocate::{OnSegmentCreated, Preallocator};
use crate::read::ReadBatch;
use crate::recovery::{LogDir, RecoveredLog, recover, repair_identity};
use crate::state::{LogCallback, LogSpace, LogState, LogStats, SharedLogState, WriterTask};
use crate::verify::{VerifiedSegment, verify};
use crate::writer::{LogWriter, run_callback};
use crate::{EndFile, LogEntry, LogError, LogOptions, Vote};

/// A handle to the log of one group. All clones share the same log. Dropping the last handle waits for pending calls.
#[derive(Clone)]
pub struct Log {
    open: Arc<OpenLog>,
}

struct OpenLog {
    log_dir: LogDir,
    shared: Arc<SharedLogState>,
    end_file: Arc<EndFile>,
    max_payload: u64,
    writer: Mutex<Option<JoinHandle<()>>>,
    /// In a simulated cluster, the writer has no thread. It is taken out while it works.
    simulated_writer: Mutex<Option<LogWriter>>,
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state();
        let (first, last) = (state.index.first_index(), state.index.last());
        f.debug_struct("Log").field("first", &first).field("last", &last).finish_non_exhaustive()
    }
}

impl Log {
    /// Opens the log in `dir` and creates it if it does not exist. The directory belongs to this log alone. The caller
    /// must ensure that no other process uses the directory.
    pub fn open(
        files: SharedFiles,
        dir: &Path,
        group: GroupId,
        options: LogOptions,
    ) -> Result<Self, LogError> {
        let options = options.within_bounds();
        let log_dir = LogDir { files, dir: dir.to_owned(), group };
        let RecoveredLog { index, position, spares } = recover(&log_dir, &options)?;
        let state = LogState::new(index, position.metadata, options.cache_bytes);
        let shared = Arc::new(SharedLogState { state: Mutex::new(state), wake: Condvar::new() });
        let segment_created: OnSegmentCreated = {
            let shared = Arc::downgrade(&shared);
            Arc::new(move || shared.upgrade().iter().for_each(|shared| shared.segment_created()))
        };
        let newest = Arc::clone(spares.back().unwrap_or(&position.current.segment));
        let preallocator =
            Preallocator::after(&newest, spares, log_dir.clone(), options.clone(), segment_created);
        let max_payload = options.max_payload_bytes;
        let end_file = Arc::new(EndFile::new(log_dir.files.clone(), dir));
        let journal = Journal::at(position, preallocator, end_file.clone(), options.stopwatch.clone());
        let writer = LogWriter::new(Arc::clone(&shared), journal, log_dir.clone(), options)?;
        let (writer, simulated_writer) = if task::is_simulated() {
            (None, Some(writer))
        } else {
            let thread = task::thread(&format!("log-{group}"), move || writer.run());
            (Some(thread.map_err(LogError::io("starting a thread for", dir))?), None)
        };
        let (writer, simulated_writer) = (writer.into(), simulated_writer.into());
        let open = OpenLog { log_dir, shared, end_file, max_payload, writer, simulated_writer };
        Ok(Self { open: Arc::new(open) })
    }

    /// Appends entries to the log. They are readable as soon as this call returns. `done` runs when they are durable.
    /// If this returns an error, nothing was appended and `done` does not run.
    ///
    /// If the disk is full, `done` gets [`LogError::Full`], and the log removes these entries and all entries appended
    /// after them. With [`LogOptions::wait_when_full`], the entries wait for free space instead, and all later calls
    /// wait behind them. If the log is closed during the wait, the entries are refused.
    pub fn append(&self, entries: Vec<LogEntry>, done: LogCallback) -> Result<(), LogError> {
        let mut state = self.state();
        if let Some(refusal) = state.refusal() {
            return Err(refusal);
        }
        state.append(&entries, self.open.max_payload)?;
        let work = if entries.is_empty() { WriterTask::Nothing } else { WriterTask::Append(entries) };
        if task::is_simulated() && state.queue.is_empty() {
            task::spawn(self.open.clone().write_after_simulated_sync());
        }
        state.enqueue(work, done);
        drop(state);
        self.open.shared.wake.notify_one();
        Ok(())
    }

    /// Removes every entry after `last_kept`, or all of them if it is `None`.
    pub fn truncate_after(&self, last_kept: Option<LogIndex>, done: LogCallback) {
        self.submit(done, |state| state.truncate(last_kept));
    }

    /// Removes every entry up to `upto`. If `upto` lies beyond the last entry, the log becomes empty and
    /// continues after `upto`.
    ///
    /// If the disk is too full to record the purge, `done` gets [`LogError::Full`]. The entries are no longer readable,
    /// but their files remain, and the entries may reappear after the log is reopened. The log completes the purge by
    /// itself when there is free space.
    pub fn purge(&self, upto: LogId, done: LogCallback) {
        self.submit(done, |state| state.purge(upto));
    }

    pub fn save_vote(&self, vote: Vote, done: LogCallback) {
        self.submit(done, |state| {
            state.vote = Some(vote);
            Ok(WriterTask::Vote(vote))
        });
    }

    pub fn vote(&self) -> Option<Vote> {
        self.state().vote
    }

    /// Saves the committed index. The log writes the index soon, but does not sync just for this purpose.
    pub fn save_committed(&self, id: Option<LogId>) {
        let mut state = self.state();
        if state.committed == id {
            return;
        }
        state.committed = id;
        state.committed_changed = true;
        // A writer that is not sleeping will see the change by itself.
        if state.sleeping {
            self.open.shared.wake.notify_one();
        }
    }

    /// The last saved committed id. Returns `None` if the log has no entry with exactly this id.
    pub fn committed(&self) -> Option<LogId> {
        let state = self.state();
        state.committed.filter(|id| state.index.holds(*id))
    }

    /// Reads the entries in `from..to`, without gaps. Returns at most `max_bytes` of payload, except that the first
    /// entry is always returned. Reading beyond the last entry returns nothing and is not an error.
    pub fn read(&self, from: LogIndex, to: LogIndex, max_bytes: usize) -> Result<Vec<LogEntry>, LogError> {
        let (batches, cached) = self.plan(from, to, max_bytes)?;
        let mut entries = Vec::new();
        if !batches.is_empty() {
            task::in_place(|| batches.iter().try_for_each(|batch| batch.read(&mut entries)))?;
        }
        entries.extend(cached);
        Ok(entries)
    }

    /// The id of the entry at `index`. This also works for the last purged entry.
    pub fn id_at(&self, index: LogIndex) -> Option<LogId> {
        self.state().index.id_at(index)
    }

    /// The payload bytes of the entries after `after`, up to and including `upto`.
    pub fn bytes_between(&self, after: LogIndex, upto: LogIndex) -> u64 {
        self.state().index.bytes_between(after, upto)
    }

    /// The index of the first entry within the last `bytes` payload bytes of the log.
    pub fn first_within(&self, bytes: u64) -> LogIndex {
        self.state().index.first_within(bytes)
    }

    /// The index of the first entry, or of the next entry if the log is empty.
    pub fn first_index(&self) -> LogIndex {
        self.state().index.first_index()
    }

    /// The lowest index of any entry in a file, including purged entries. Purged entries stay on disk if the disk was
    /// too full to record the purge.
    pub fn first_index_on_disk(&self) -> Option<LogIndex> {
        self.state().first_written
    }

    /// The id of the last entry. If the log is empty, the id of the last purged entry.
    pub fn last_id(&self) -> Option<LogId> {
        self.state().index.last()
    }

    pub fn current_file(&self) -> Option<PathBuf> {
        self.state().segments.values().next_back().map(|segment| segment.path.clone())
    }

    pub fn purged(&self) -> Option<LogId> {
        self.state().index.purged()
    }

    pub fn stats(&self) -> LogStats {
        let state = self.state();
        LogStats {
            segments: state.all_segments().count() as u64,
            disk_bytes: state.all_segments().map(|segment| u64::from(segment.size)).sum(),
            cached_bytes: state.cache.bytes(),
            queued_bytes: state.queued_bytes,
            ..state.stats
        }
    }

    /// A segment counts once for each key of its records.
    pub fn count_segments(&self, counts: &mut FilesByKey) {
        let state = self.state();
        for key in state.all_segments().filter_map(|segment| segment.cipher.as_ref()).flat_map(|it| it.keys())
        {
            *counts.entry(key).or_default() += 1;
        }
    }

    /// Starts a new segment if the current segment holds entries. A purge can then remove the files of all entries that
    /// exist now.
    pub fn roll(&self, done: LogCallback) {
        self.submit(done, |_| Ok(WriterTask::Roll));
    }

    /// Like [`Self::roll`], but a purge can then remove all files that exist now, including the preallocated ones.
    pub fn leave_segments(&self, done: LogCallback) {
        self.submit(done, |_| Ok(WriterTask::LeaveSegments));
    }

    /// Verifies the newest segment whose number is below `before`. Returns `None` if there is no such segment.
    pub fn verify_segment(&self, before: u32) -> Result<Option<VerifiedSegment>, LogError> {
        let Some((segment, end)) = self.state().segment_before(before) else { return Ok(None) };
        let (bytes, damage) = match verify(&self.open.log_dir, &segment, end) {
            Ok(bytes) => (bytes, None),
            Err(_) if !self.state().has_segment(segment.seq) => (0, None),
            Err(error) if error.damaged_file().is_some() => (0, Some(error)),
            Err(error) => return Err(error),
        };
        Ok(Some(VerifiedSegment { number: segment.seq.get(), bytes, damage }))
    }

    /// Writes the file `identity` again if it is damaged, and then returns its path.
    pub fn repair_identity(&self) -> Result<Option<PathBuf>, LogError> {
        repair_identity(&self.open.log_dir)
    }

    pub fn end_file(&self) -> &EndFile {
        &self.open.end_file
    }

    /// The failure that stopped the log. It is permanent until the log is reopened.
    pub fn fault(&self) -> Option<LogError> {
        self.state().fault.clone()
    }

    pub fn space(&self) -> LogSpace {
        self.state().space
    }

    /// Finishes all pending calls, records that everything is durable, and closes the log. Other handles then
    /// get [`LogError::Closed`]. Returns an error if the log had failed or fails now.
    pub fn close(self) -> Result<(), LogError> {
        self.open.shut_down();
        self.fault().map_or(Ok(()), Err)
    }

    fn state(&self) -> parking_lot::MutexGuard<'_, LogState> {
        self.open.shared.state.lock()
    }

    /// Applies a change to the shared state and queues it for the writer.
    fn submit(&self, done: LogCallback, change: impl FnOnce(&mut LogState) -> Result<WriterTask, LogError>) {
        let mut state = self.state();
        let work = state.refusal().map_or(Ok(()), Err).and_then(|()| change(&mut state));
        match work {
            Ok(work) => {
                let follows_fixed_sync =
                    !state.queue.is_empty() && !self.open.log_dir.files.simulated_sync_time().is_zero();
                state.enqueue(work, done);
                drop(state);
                self.open.shared.wake.notify_one();
                if !follows_fixed_sync {
                    self.open.write_simulated();
                }
            }
            Err(refusal) => {
                drop(state);
                run_callback(done, Err(refusal));
            }
        }
    }

    /// Splits a read into two parts: batches to read from segments, and the cached entries that follow.
    fn plan(
        &self,
        from: LogIndex,
        to: LogIndex,
        max_bytes: usize,
    ) -> Result<(Vec<ReadBatch>, Vec<LogEntry>), LogError> {
        let state = self.state();
        if let Some(fault) = &state.fault {
            return Err(fault.clone());
        }
        if let Some(purged) = state.index.purged().filter(|purged| from < to && from <= purged.index) {
            return Err(LogError::Purged { requested: from, purged });
        }
        let (mut batches, mut cached): (Vec<ReadBatch>, Vec<LogEntry>) = (Vec::new(), Vec::new());
        let mut bytes = 0_usize;
        for index in (from.get()..to.get()).map(LogIndex::new) {
            let (Some(id), Some(slot)) = (state.index.id_at(index), state.index.slot(index)) else { break };
            bytes = bytes.saturating_add(slot.payload() as usize);
            if bytes > max_bytes && index > from {
                break;
            }
            match (state.cache.get(index), slot) {
                (Some(payload), _) => cached.push(LogEntry { id, payload: payload.clone() }),
                (None, EntrySlot::Written(location)) => {
                    if !batches.last_mut().is_some_and(|batch| batch.extend(id, location)) {
                        let segment =
                            state.segments.get(&location.seq).ok_or(LogError::MissingLocation { index })?;
                        batches.push(ReadBatch::new(Arc::clone(segment), id, location));
                    }
                }
                (None, EntrySlot::Pending { .. }) => return Err(LogError::MissingLocation { index }),
            }
        }
        Ok((batches, cached))
    }
}

impl OpenLog {
    /// Unless the disk has a fixed sync time, most syncs take a millisecond, and a few stall.
    async fn write_after_simulated_sync(self: Arc<Self>) {
        loop {
            let mut time = self.log_dir.files.simulated_sync_time();
            // As on a real disk, a sync of fixed length does not cover the calls that arrive while it runs.
            let mut first_later = self.shared.state.lock().calls;
            if time.is_zero() {
                let longest = if random::fast_u64().is_multiple_of(200) { 300 } else { 1 };
                time = Duration::from_millis(1 + random::fast_u64() % longest);
                first_later = u32::MAX;
            }
            task::sleep(time).await;
            let later = Vec::from_iter(
                self.shared.state.lock().queue.extract_if(.., |call| call.number >= first_later),
            );
            self.write_simulated();
            if later.is_empty() {
                return;
            }
            let queue = &mut self.shared.state.lock().queue;
            queue.extend(later);
            queue.sort_by_key(|call| call.number);
        }
    }

    /// Has no effect outside of a simulated cluster.
    fn write_simulated(&self) {
        let writer = self.simulated_writer.lock().take();
        if let Some(writer) = writer.and_then(LogWriter::run_while_busy) {
            *self.simulated_writer.lock() = Some(writer);
        }
    }

    fn shut_down(&self) {
        let writer = {
            let mut state = self.shared.state.lock();
            state.closing = true;
            self.shared.wake.notify_one();
            self.writer.lock().take()
        };
        self.write_simulated();
        // A callback on the writer thread may drop the last handle. The writer thread must not join itself.
        let other_thread = writer.filter(|writer| writer.thread().id() != std::thread::current().id());
        if other_thread.is_some_and(|writer| task::in_place(|| writer.join()).is_err()) {
            self.shared.fail(&LogError::WriterStopped);
        }
    }
}

impl Drop for OpenLog {
    fn drop(&mut self) {
        self.shut_down();
    }
}
