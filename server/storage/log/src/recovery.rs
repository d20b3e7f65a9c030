//! Opens a log: turns the files in its directory into an index, the log's metadata and a write position.
//!
//! The segments are numbered without gaps. A segment is *closed* when the log continues in the next segment. So only
//! the last used segment can be open. Any later segments are preallocated and blank. A missing segment is always
//! detected:
//!
//! - The opening record of the first segment shows whether earlier entries must exist.
//! - A closed segment ends with a record that names the next one.
//! - If all segments are gone, the file `identity` still shows that there was a log.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use elastickv_sys::atomic_file;
use elastickv_sys::files::{Files, SharedFiles};
use elastickv_types::GroupId;

use crate::format::{HEADER_BYTES, LogMetadata, LogRecord, SegmentHeader, SegmentId, Seq, identity};
use crate::index::EntryIndex;
use crate::replay::LogReplay;
use crate::salvage::finish_replacement;
use crate::scan::{ScanResult, SegmentReader, SegmentScanner};
use crate::segment::{LogFileKind, Preallocation, Segment, UsedSegment, file_name, remove_if_exists};
use crate::tail::Tail;
use crate::{LogDamage, LogEnd, LogError, LogOptions};

const IDENTITY: &str = "identity";
const IDENTITY_LIMIT: u64 = 4096;

#[derive(Clone, Debug)]
pub(crate) struct LogDir {
    pub files: SharedFiles,
    pub dir: PathBuf,
    pub group: GroupId,
}

#[derive(Debug)]
pub(crate) struct RecoveredLog {
    pub index: EntryIndex,
    pub position: WritePosition,
    /// Preallocated blank segments after the current one.
    pub spares: VecDeque<Arc<Segment>>,
}

#[derive(Debug)]
pub(crate) struct WritePosition {
    pub metadata: LogMetadata,
    pub finished: VecDeque<UsedSegment>,
    pub current: UsedSegment,
    /// The offset of the next record in the current segment. Everything before it is durable.
    pub at: u32,
    pub previous: Option<SegmentId>,
    /// Whether the last records of the log may be unsynced, because no later record states that they were synced.
    pub unconfirmed: bool,
}

pub(crate) fn recover(log_dir: &LogDir, options: &LogOptions) -> Result<RecoveredLog, LogError> {
    let segments = open_segments(log_dir, options)?;
    let used = last_used(&segments)?;
    let synced = LogEnd::read(&*log_dir.files, &log_dir.dir)?;
    segments.iter().skip(used).try_for_each(|blank| SegmentEnd::BLANK.must_reach(synced, blank))?;
    let mut replay = LogReplay::default();
    let mut end = SegmentEnd::BLANK;
    let mut in_use = segments.iter().take(used).peekable();
    while let Some(segment) = in_use.next() {
        end = replay_segment(&mut replay, segment)?;
        end.must_reach(synced, segment)?;
        match in_use.peek() {
            None => end.repair(segment)?,
            Some(next) => end.must_be_closed(segment, next)?,
        }
    }
    let recovered = assemble(segments, replay, end)?;
    log_dir.files.sync_dir(&log_dir.dir).map_err(LogError::io("syncing", &log_dir.dir))?;
    Ok(recovered)
}

/// Opens all segments in order. In a new directory it creates the first segment.
fn open_segments(log_dir: &LogDir, options: &LogOptions) -> Result<Vec<Arc<Segment>>, LogError> {
    let (files, dir) = (log_dir.files.as_ref(), log_dir.dir.as_path());
    finish_replacement(files, dir)?;
    ensure_dir(files, dir)?;
    let (seqs, has_identity) = list_segments(files, dir)?;
    if has_identity {
        check_identity(log_dir)?;
    }
    let mut segments = Vec::new();
    let consecutive = std::iter::successors(seqs.first().copied(), |seq| seq.next());
    for (seq, expected) in seqs.iter().zip(consecutive) {
        if *seq != expected {
            return Err(LogError::SegmentMissing { path: dir.join(file_name(expected)) });
        }
        segments.push(Arc::new(Segment::open(files, dir, *seq, log_dir.group)?));
    }
    if segments.is_empty() {
        if has_identity {
            return Err(LogError::SegmentMissing { path: dir.join(file_name(Seq::FIRST)) });
        }
        let size = u32::try_from(options.first_segment_bytes).unwrap_or(u32::MAX);
        let id = SegmentId::from_random(options.random.u64());
        let header = SegmentHeader { id, group: log_dir.group, seq: Seq::FIRST, size };
        segments.push(Arc::new(Segment::create(files, dir, header, Preallocation::WriteZeroes)?));
    }
    if !has_identity {
        write_identity(log_dir)?;
    }
    Ok(segments)
}

fn write_identity(log_dir: &LogDir) -> Result<(), LogError> {
    let path = log_dir.dir.join(IDENTITY);
    atomic_file::replace(&*log_dir.files, &path, &identity::encode(log_dir.group))
        .map_err(LogError::io("writing", &path))
}

/// Returns the path of the file if it was damaged.
pub(crate) fn repair_identity(log_dir: &LogDir) -> Result<Option<PathBuf>, LogError> {
    match check_identity(log_dir) {
        Err(LogError::Damaged { path, .. } | LogError::SegmentMissing { path }) => {
            // Without the parent, the replica has been deleted on purpose.
            if log_dir.dir.parent().is_some_and(|parent| log_dir.files.exists(parent).unwrap_or(false)) {
                ensure_dir(&*log_dir.files, &log_dir.dir)?;
            }
            write_identity(log_dir).map(|()| Some(path))
        }
        checked => checked.map(|()| None),
    }
}

fn ensure_dir(files: &dyn Files, dir: &Path) -> Result<(), LogError> {
    let failed = |doing| LogError::io(doing, dir);
    if files.exists(dir).map_err(failed("looking for"))? {
        return Ok(());
    }
    files.create_dir(dir).map_err(failed("creating"))?;
    match dir.parent().filter(|parent| !parent.is_empty()) {
        Some(parent) => files.sync_dir(parent).map_err(failed("syncing the parent directory of")),
        None => Ok(()),
    }
}

/// Lists the segments in order, and tells whether the identity file exists. Removes unfinished segments that a crash
/// left behind.
pub(crate) fn list_segments(files: &dyn Files, dir: &Path) -> Result<(Vec<Seq>, bool), LogError> {
    let mut seqs = Vec::new();
    let mut has_identity = false;
    for name in files.list(dir).map_err(LogError::io("listing", dir))? {
        match LogFileKind::read(&name) {
            LogFileKind::Segment(seq) => seqs.push(seq),
            LogFileKind::Unfinished => remove_if_exists(files, &dir.join(&name))?,
            LogFileKind::Invalid => return Err(LogError::UnknownFile { path: dir.join(&name) }),
            LogFileKind::Other => has_identity |= name == IDENTITY,
        }
    }
    seqs.sort();
    Ok((seqs, has_identity))
}

fn check_identity(log_dir: &LogDir) -> Result<(), LogError> {
    let path = log_dir.dir.join(IDENTITY);
    let bytes = log_dir.files.read(&path, IDENTITY_LIMIT).map_err(LogError::reading(&path, 0))?;
    match identity::decode(&bytes) {
        Ok(group) if group == log_dir.group.get() => Ok(()),
        Ok(found) => Err(LogError::ForeignGroup { path, found, expected: log_dir.group }),
        Err(bad) => Err(bad.into_error(path)),
    }
}

/// The number of segments, without the blank ones at the end.
fn last_used(segments: &[Arc<Segment>]) -> Result<usize, LogError> {
    for (position, segment) in segments.iter().enumerate().rev() {
        if !is_blank(segment)? {
            return Ok(position + 1);
        }
    }
    Ok(0)
}

fn is_blank(segment: &Segment) -> Result<bool, LogError> {
    let first = 8.min(segment.size - HEADER_BYTES);
    if SegmentReader::of(segment).bytes(HEADER_BYTES, first)?.iter().any(|byte| *byte != 0) {
        return Ok(false);
    }
    let tail = Tail::examine(segment, HEADER_BYTES, LogDamage::MissingData)?;
    Ok(tail.end == tail.at)
}

fn is_opened(segment: &Segment) -> Result<bool, LogError> {
    let first = SegmentScanner::of(segment).next_record()?;
    Ok(matches!(first, ScanResult::Record(found) if matches!(found.record, LogRecord::Open(_))))
}

/// Where the valid records of a segment end.
struct SegmentEnd {
    at: u32,
    /// The highest synced offset that is stored in a record of the segment.
    synced: u32,
    /// The end of the last record that needs a sync. Opening records and mark records need no sync.
    data_end: u32,
    /// Why the scan found no further record. `None` if the segment ends with its closing record.
    reason: Option<LogDamage>,
}

fn replay_segment(replay: &mut LogReplay, segment: &Arc<Segment>) -> Result<SegmentEnd, LogError> {
    let mut scan = SegmentScanner::of(segment);
    let mut segment_end = SegmentEnd::BLANK;
    loop {
        match scan.next_record()? {
            ScanResult::Record(found) => {
                replay.apply(segment, &found)?;
                segment_end.at = scan.at();
                segment_end.synced = segment_end.synced.max(found.synced);
                match found.record {
                    LogRecord::Open(_) | LogRecord::Mark(_) => {}
                    LogRecord::Close(_) => return Ok(SegmentEnd { data_end: segment_end.at, ..segment_end }),
                    _ => segment_end.data_end = segment_end.at,
                }
            }
            ScanResult::End(reason) => return Ok(SegmentEnd { reason: Some(reason), ..segment_end }),
        }
    }
}

impl SegmentEnd {
    const BLANK: Self = Self { at: HEADER_BYTES, synced: HEADER_BYTES, data_end: HEADER_BYTES, reason: None };

    fn must_reach(&self, synced: Option<LogEnd>, segment: &Segment) -> Result<(), LogError> {
        if synced.is_some_and(|synced| synced.is_after(segment, self.at)) {
            return Err(segment.damaged(self.at, self.reason.unwrap_or(LogDamage::MissingData)));
        }
        Ok(())
    }

    /// Checks the bytes after the last record of the log. Erases a torn write, and reports damage as an error.
    fn repair(&self, segment: &Segment) -> Result<(), LogError> {
        let tail = match self.reason {
            Some(reason) => Tail::examine(segment, self.at, reason)?,
            None => Tail::empty(self.at),
        };
        tail.repair(segment, self.synced)
    }

    /// Checks that `segment` ends with a closing record. This is required because `next` is already in use.
    fn must_be_closed(&self, segment: &Segment, next: &Segment) -> Result<(), LogError> {
        match self.reason {
            None => Ok(()),
            Some(LogDamage::MissingData) if !is_opened(next)? => {
                let tail = Tail::examine(next, HEADER_BYTES, LogDamage::NotBlank)?;
                Err(next.damaged(tail.first, LogDamage::NotBlank))
            }
            Some(LogDamage::MissingData) => Err(segment.damaged(self.at, LogDamage::NotClosed)),
            Some(reason) => Err(segment.damaged(self.at, reason)),
        }
    }
}

/// Finds the segment in which writing continues. Checks that no segment is missing at the start or the end of the log.
fn assemble(
    segments: Vec<Arc<Segment>>,
    replay: LogReplay,
    end: SegmentEnd,
) -> Result<RecoveredLog, LogError> {
    check_first_segment(&segments, &replay)?;
    let mut finished = VecDeque::new();
    let mut spares: VecDeque<_> = segments.into();
    let mut open = None;
    for replayed in &replay.segments {
        spares.pop_front();
        let used_segment = replayed.used.clone();
        match replayed.closed {
            None => open = Some(used_segment),
            Some(next) => {
                check_next(&used_segment.segment, next, spares.front())?;
                finished.push_back(used_segment);
            }
        }
    }
    let at = if open.is_some() { end.at } else { HEADER_BYTES };
    let blank = if open.is_some() { None } else { spares.pop_front().map(UsedSegment::blank) };
    let current = open.or(blank).ok_or(LogError::SegmentNumbersExhausted)?;
    let previous = finished.back().map(|before: &UsedSegment| before.segment.id);
    let (metadata, unconfirmed) = (replay.metadata(), end.data_end > end.synced);
    let position = WritePosition { metadata, finished, current, at, previous, unconfirmed };
    Ok(RecoveredLog { index: replay.index, position, spares })
}

/// Checks that all entries before the first existing segment were purged or truncated.
fn check_first_segment(segments: &[Arc<Segment>], replay: &LogReplay) -> Result<(), LogError> {
    let first = segments.first().filter(|first| first.seq != Seq::FIRST);
    let Some(first) = first else { return Ok(()) };
    if replay.segments.is_empty() || !replay.index.is_complete() {
        let before = Seq::from_u64(u64::from(first.seq.get()) - 1).unwrap_or(Seq::FIRST);
        return Err(LogError::SegmentMissing { path: first.path.with_file_name(file_name(before)) });
    }
    Ok(())
}

fn check_next(closed: &Segment, next: SegmentId, found: Option<&Arc<Segment>>) -> Result<(), LogError> {
    let Some(found) = found else {
        let seq = closed.seq.next().ok_or(LogError::SegmentNumbersExhausted)?;
        return Err(LogError::SegmentMissing { path: closed.path.with_file_name(file_name(seq)) });
    };
    match found.id == next {
        true => Ok(()),
        false => Err(found.damaged(16, LogDamage::BrokenChain)),
    }
}
