//! Appends records to the log, across segments.
//!
//! An append starts only when there is space for all its entries. So a full disk never leaves an append half written.
//! The end of the last segment is a reserve that entries may not use. The reserve keeps votes, truncations and purges
//! working on a full disk.
//!
//! Every record states how far the segment was synced when the record was written. A *mark* is a record that contains
//! only this information and the committed id.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use elastickv_sys::latency::Stopwatch;
use elastickv_types::{LogId, LogIndex};

use crate::format::frame::TRAILER_BYTES;
use crate::format::{
    FRAME_BYTES, HEADER_BYTES, LogMetadata, LogRecord, OpeningRecord, SegmentId, record_bytes,
};
use crate::index::EntryLocation;
use crate::preallocate::Preallocator;
use crate::recovery::WritePosition;
use crate::segment::{Preallocation, Segment, UsedSegment};
use crate::segment_writer::{SegmentWriter, WriteCounters};
use crate::{EndFile, LogEnd, LogEntry, LogError, Vote};

/// Encryption may begin after the space of a record was reserved. So each record gets room for a trailer.
const TRAILER_ROOM: u64 = record_bytes(TRAILER_BYTES as u64) - FRAME_BYTES as u64;
/// Sizes of the first and the last record of a segment.
const OPENING_BYTES: u64 = FRAME_BYTES as u64 + 80 + TRAILER_ROOM;
const CLOSE_BYTES: u64 = FRAME_BYTES as u64 + 8 + TRAILER_ROOM;

/// The bounds for the size of the reserve, which is normally a sixteenth of the last segment.
const MIN_RESERVE: u64 = 512;
const MAX_RESERVE: u64 = 64 * 1024;
/// How many bytes of the reserve must stay free after a vote and after a purge. The last bytes are for one truncation.
/// A second truncation is never needed, because a full log accepts no new entries.
const RESERVE_AFTER_VOTES: u64 = 256;
const RESERVE_AFTER_PURGES: u64 = 64 + TRAILER_ROOM;

pub(crate) struct Journal {
    pub preallocator: Preallocator,
    segment_writer: SegmentWriter,
    end_file: Arc<EndFile>,
    metadata: LogMetadata,
    finished: VecDeque<UsedSegment>,
    current: UsedSegment,
    previous: Option<SegmentId>,
    /// New segments that the writer has not published yet.
    new_segments: Vec<Arc<Segment>>,
    /// The end of the last record that needs a sync. Opening records and marks need no sync.
    data_end: u32,
    /// The highest synced offset that is stored in a record of the current segment.
    confirmed_end: u32,
    /// The committed id that was most recently written to a record.
    recorded_commit: Option<LogId>,
    /// Whether a mark was already attempted. A sync or a new committed id resets this flag.
    mark_attempted: bool,
}

impl Journal {
    pub(crate) fn at(
        position: WritePosition,
        preallocator: Preallocator,
        end_file: Arc<EndFile>,
        stopwatch: Stopwatch,
    ) -> Self {
        let WritePosition { metadata, finished, current, at, previous, unconfirmed } = position;
        let new_segments = finished.iter().chain([&current]).map(|used| Arc::clone(&used.segment)).collect();
        let journal = Self {
            preallocator,
            segment_writer: SegmentWriter::at(Arc::clone(&current.segment), at, stopwatch),
            end_file,
            metadata,
            finished,
            current,
            previous,
            new_segments,
            data_end: at,
            confirmed_end: if unconfirmed { 0 } else { at },
            recorded_commit: metadata.committed,
            mark_attempted: false,
        };
        journal.update_end_file();
        journal
    }

    pub(crate) fn metadata(&self) -> &LogMetadata {
        &self.metadata
    }

    pub(crate) fn counters(&self) -> WriteCounters {
        self.segment_writer.counters()
    }

    pub(crate) fn written_bytes(&self) -> u32 {
        self.segment_writer.written()
    }

    pub(crate) fn take_new_segments(&mut self) -> impl Iterator<Item = Arc<Segment>> {
        self.new_segments.drain(..)
    }

    /// The lowest index of any entry in a file, including truncated and purged ones.
    pub(crate) fn first_written(&self) -> Option<LogIndex> {
        self.finished.iter().chain([&self.current]).filter_map(|used| used.first).min()
    }

    /// The number of entry bytes that still fit.
    pub(crate) fn free_bytes(&self) -> u64 {
        let free_ranges: Vec<_> = self.free_ranges().collect();
        let kept = free_ranges.last().map_or(0, |(_, size)| reserve(*size));
        let free =
            free_ranges.iter().map(|(at, size)| size.saturating_sub(at + opening_at(*at) + CLOSE_BYTES));
        free.sum::<u64>().saturating_sub(kept)
    }

    /// Starts creating the next segment if a quarter of the current segment is used.
    pub(crate) fn preallocate_if_due(&mut self) -> Result<(), LogError> {
        if u64::from(self.segment_writer.next()) * 4 <= u64::from(self.current.segment.size) {
            return Ok(());
        }
        self.preallocator.preallocate_next(Preallocation::cheapest(self.segment_writer.bytes_per_sync()))
    }

    /// Allocates space for all of these entries.
    pub(crate) fn reserve(&mut self, entries: &[LogEntry]) -> Result<(), LogError> {
        while let Some(missing) = self.first_without_space(entries) {
            self.allocate_for(missing)?;
        }
        Ok(())
    }

    /// Writes an entry. The caller must have reserved space for it.
    pub(crate) fn entry(&mut self, entry: &LogEntry) -> Result<EntryLocation, LogError> {
        let record = LogRecord::Entry(entry.id);
        while !self.fits(entry_bytes(entry), 0) {
            self.roll()?;
        }
        assert_eq!(entry.id.index, LogIndex::after(self.metadata.last), "a log has no gaps");
        let at = self.put(&record, &entry.payload)?;
        self.metadata.last = Some(entry.id);
        self.current.add_entry(entry.id.index);
        Ok(EntryLocation { seq: self.current.segment.seq, at, payload: entry.payload.len() as u32 })
    }

    pub(crate) fn vote(&mut self, vote: Vote) -> Result<(), LogError> {
        self.write_control(&LogRecord::Vote(vote), RESERVE_AFTER_VOTES)?;
        self.metadata.vote = Some(vote);
        Ok(())
    }

    pub(crate) fn truncate(&mut self, kept: Option<LogId>) -> Result<(), LogError> {
        self.write_control(&LogRecord::Truncate(kept), 0)?;
        self.metadata.last = kept;
        self.finished.iter_mut().chain([&mut self.current]).for_each(|used| used.truncate(kept));
        Ok(())
    }

    pub(crate) fn purge(&mut self, upto: LogId) -> Result<(), LogError> {
        self.write_control(&LogRecord::Purge(upto), RESERVE_AFTER_PURGES)?;
        self.metadata.purged = Some(upto);
        if self.metadata.last.is_none_or(|last| last.index < upto.index) {
            self.metadata.last = Some(upto);
        }
        Ok(())
    }

    pub(crate) fn commit(&mut self, committed: Option<LogId>) {
        self.mark_attempted &= self.metadata.committed == committed;
        self.metadata.committed = committed;
    }

    /// Whether a mark would record anything new.
    pub(crate) fn needs_mark(&self) -> bool {
        !self.mark_attempted && !self.is_confirmed()
    }

    /// Writes a mark without syncing it. Does nothing if there is no space.
    pub(crate) fn mark(&mut self) -> Result<(), LogError> {
        let record = LogRecord::Mark(self.metadata.committed);
        let keep = reserve(u64::from(self.current.segment.size));
        self.mark_attempted = true;
        if self.fits(body_bytes(&record), keep) || !self.preallocator.ready().is_empty() {
            self.write_control(&record, keep)?;
        }
        Ok(())
    }

    /// Writes and syncs the last mark before the log closes. May start a new segment for the mark. If the disk is full,
    /// the mark is skipped.
    pub(crate) fn write_final_mark(&mut self) -> Result<(), LogError> {
        if self.is_confirmed() {
            return self.segment_writer.flush();
        }
        let record = LogRecord::Mark(self.metadata.committed);
        match self.write_control(&record, reserve(u64::from(self.current.segment.size))) {
            Err(full) if full.is_full() => {}
            other => other?,
        }
        self.sync()
    }

    /// Starts a new segment if any entry was ever written to the current segment.
    pub(crate) fn start_new_segment(&mut self) -> Result<(), LogError> {
        if self.current.first.is_none() {
            return Ok(());
        }
        if self.preallocator.ready().is_empty() {
            self.allocate_for(0)?;
        }
        self.roll()
    }

    /// Closes the current segment and the preallocated ones. The opening record of a new segment repeats the metadata.
    pub(crate) fn leave_segments(&mut self) -> Result<(), LogError> {
        self.allocate_for(0)?;
        while !self.preallocator.ready().is_empty() {
            self.roll()?;
        }
        self.open()?;
        self.sync()
    }

    /// Flushes the buffer, and syncs if any record requires it.
    pub(crate) fn sync_if_needed(&mut self) -> Result<(), LogError> {
        if self.data_end > self.segment_writer.synced() { self.sync() } else { self.segment_writer.flush() }
    }

    /// Removes and returns the oldest segments whose entries are all purged or truncated. These segments may hold the
    /// only durable copy of the vote and other metadata. In that case, this function first syncs the opening record of
    /// the current segment, which repeats the metadata.
    pub(crate) fn take_dead_segments(&mut self) -> Result<Vec<Arc<Segment>>, LogError> {
        let purged = self.metadata.purged.map(|purged| purged.index);
        let dead = self.finished.iter().take_while(|oldest| oldest.last <= purged).count();
        if dead == self.finished.len() && dead > 0 && self.segment_writer.synced() == HEADER_BYTES {
            self.open()?;
            self.sync()?;
        }
        Ok(self.finished.drain(..dead).map(|used| used.segment).collect())
    }

    /// One pair (write offset, size) for the current segment and for each preallocated segment.
    fn free_ranges(&self) -> impl Iterator<Item = (u64, u64)> {
        let current = (u64::from(self.segment_writer.next()), u64::from(self.current.segment.size));
        let blank = |segment: &Arc<Segment>| (u64::from(HEADER_BYTES), u64::from(segment.size));
        [current].into_iter().chain(self.preallocator.ready().iter().map(blank))
    }

    /// The length of the first record that would not fit, or `None` if all these entries fit.
    fn first_without_space(&self, entries: &[LogEntry]) -> Option<u64> {
        let mut free_ranges = self.free_ranges().peekable();
        let (mut at, mut size) = free_ranges.next()?;
        for entry in entries {
            let bytes = entry_bytes(entry);
            loop {
                let keep = if free_ranges.peek().is_none() { reserve(size) } else { 0 };
                let end = at + opening_at(at) + bytes;
                if end + CLOSE_BYTES + keep <= size {
                    at = end;
                    break;
                }
                match free_ranges.next() {
                    Some(range) => (at, size) = range,
                    None => return Some(bytes),
                }
            }
        }
        None
    }

    fn allocate_for(&mut self, record: u64) -> Result<(), LogError> {
        let used = u64::from(HEADER_BYTES) + OPENING_BYTES + record + CLOSE_BYTES;
        // The reserve is 1/16 of the whole segment. The other 15/16 are `used`, so the reserve is `used / 15`.
        self.preallocator.create_blocking(used + (used / 15 + 8).clamp(MIN_RESERVE, MAX_RESERVE))
    }

    /// Whether a record fits into the current segment and leaves `keep` bytes free.
    fn fits(&self, bytes: u64, keep: u64) -> bool {
        let at = u64::from(self.segment_writer.next());
        at + opening_at(at) + bytes + CLOSE_BYTES + keep <= u64::from(self.current.segment.size)
    }

    /// Writes a record that is not an entry. In the last segment it leaves `keep` bytes free.
    fn write_control(&mut self, record: &LogRecord, keep: u64) -> Result<(), LogError> {
        let bytes = body_bytes(record);
        loop {
            let last = self.preallocator.ready().is_empty();
            if self.fits(bytes, if last { keep } else { 0 }) {
                return self.put(record, &Bytes::new()).map(|_| ());
            }
            match last {
                true => self.allocate_for(bytes)?,
                false => self.roll()?,
            }
        }
    }

    /// Closes and syncs the current segment, and continues in the next segment. The next segment must already exist.
    fn roll(&mut self) -> Result<(), LogError> {
        let next = self.preallocator.take().ok_or(LogError::SegmentNumbersExhausted)?;
        self.put(&LogRecord::Close(next.id), &Bytes::new())?;
        self.sync()?;
        self.previous = Some(self.current.segment.id);
        self.new_segments.push(Arc::clone(&next));
        self.finished.push_back(std::mem::replace(&mut self.current, UsedSegment::blank(next)));
        self.segment_writer.switch_to(Arc::clone(&self.current.segment));
        self.data_end = HEADER_BYTES;
        // The first record of the new segment will confirm that the closed segment is durable.
        self.confirmed_end = 0;
        Ok(())
    }

    /// Buffers a record. If the segment is still empty, this method buffers the opening record first.
    fn put(&mut self, record: &LogRecord, payload: &Bytes) -> Result<u32, LogError> {
        self.open()?;
        let at = self.frame(record, payload)?;
        match record {
            LogRecord::Mark(committed) => self.recorded_commit = *committed,
            _ => self.data_end = self.segment_writer.next(),
        }
        Ok(at)
    }

    /// Whether the written records contain the current committed id and state that all data is synced.
    fn is_confirmed(&self) -> bool {
        self.data_end <= self.confirmed_end && self.recorded_commit == self.metadata.committed
    }

    fn open(&mut self) -> Result<(), LogError> {
        if self.segment_writer.next() == HEADER_BYTES {
            let opening = OpeningRecord { previous: self.previous, metadata: self.metadata };
            self.frame(&LogRecord::Open(opening), &Bytes::new())?;
            self.recorded_commit = self.metadata.committed;
        }
        Ok(())
    }

    fn frame(&mut self, record: &LogRecord, payload: &Bytes) -> Result<u32, LogError> {
        self.confirmed_end = self.segment_writer.synced();
        self.segment_writer.put(record, payload)
    }

    fn sync(&mut self) -> Result<(), LogError> {
        self.mark_attempted = false;
        self.segment_writer.sync()?;
        self.update_end_file();
        Ok(())
    }

    /// All records must be synced.
    fn update_end_file(&self) {
        if let LogMetadata { vote: Some(vote), last: Some(last), .. } = self.metadata {
            let segment = self.current.segment.id;
            let offset = self.segment_writer.synced();
            self.end_file
                .update(LogEnd { vote, last, segment, offset, is_final: false }, &self.current.segment);
        }
    }
}

/// The space to reserve for the opening record when writing at offset `at`. Only an empty segment needs this space.
fn opening_at(at: u64) -> u64 {
    if at == u64::from(HEADER_BYTES) { OPENING_BYTES } else { 0 }
}

fn reserve(size: u64) -> u64 {
    (size / 16).clamp(MIN_RESERVE, MAX_RESERVE)
}

fn entry_bytes(entry: &LogEntry) -> u64 {
    record_bytes((crate::format::body::ENTRY_BYTES + entry.payload.len()) as u64) + TRAILER_ROOM
}

fn body_bytes(record: &LogRecord) -> u64 {
    record_bytes(record.encode().len() as u64) + TRAILER_ROOM
}
