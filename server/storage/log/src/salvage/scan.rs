//! Finds the intact records of a damaged log, and what the gaps between them may have contained.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use elastickv_sys::files::{Files, OpenMode, is_damage};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{LogId, LogIndex};

use super::{Payload, SalvagedEntry};
use crate::format::body::ENTRY_BYTES;
use crate::format::frame::BadFrame;
use crate::format::{
    FRAME_BYTES, Frame, HEADER_BYTES, LogRecord, RecordKind, SegmentHeader, SegmentId, Seq, record_bytes,
};
use crate::index::EntryLocation;
use crate::recovery::{LogDir, list_segments};
use crate::segment::{Segment, cipher_of, file_name};
use crate::{LogEnd, LogError, Vote};

const ALIGNMENT: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Remains {
    /// Also has the entries that were truncated later. An id always stands for the same entry.
    pub entries: BTreeMap<LogId, SalvagedEntry>,
    pub committed: Option<LogId>,
    pub vote: Option<Vote>,
    /// Whether no record after `vote` is lost that may have been a vote.
    pub is_vote_current: bool,
    pub last: Option<LogId>,
    pub is_last_current: bool,
}

/// An intact frame. The record is `None` if its body is damaged.
type ScannedRecord = (Frame, Option<LogRecord>);

struct ScannedSegment {
    segment: Arc<Segment>,
    records: Vec<ScannedRecord>,
    /// The header is intact, the file has its size, and all of it is readable.
    is_complete: bool,
    /// The file is readable, and at least a frame of zeroes follows the last record.
    ends_blank: bool,
    /// The state after the last known sync, if that was in this segment.
    synced: Option<LogEnd>,
}

impl Remains {
    pub(super) fn read(log_dir: &LogDir, synced: Option<LogEnd>) -> Result<Self, LogError> {
        let mut remains = Self::default();
        let mut newest: Option<ScannedSegment> = None;
        let mut blank = Vec::new();
        for seq in list_segments(&*log_dir.files, &log_dir.dir)?.0 {
            let named = newest
                .as_ref()
                .filter(|it| it.segment.seq.next() == Some(seq))
                .and_then(ScannedSegment::next);
            match ScannedSegment::read(log_dir, seq, named, synced)? {
                Some(scanned) if !scanned.records.is_empty() || scanned.synced.is_some() => {
                    newest.replace(scanned).inspect(|older| remains.replay(older));
                }
                scanned => blank.extend(scanned.filter(|it| it.is_complete).map(|it| it.segment.id)),
            }
        }
        let Some(mut newest) = newest else { return Ok(remains) };
        let has_end = match newest.next() {
            Some(next) => blank.contains(&next),
            None => newest.is_complete || newest.ends_blank,
        };
        if has_end && newest.next().is_none() {
            newest.drop_torn_write();
        }
        remains.replay(&newest);
        if !has_end {
            remains.skip_gap();
        }
        Ok(remains)
    }

    fn skip_gap(&mut self) {
        self.is_vote_current &= SafetyRule::LostVotes.is_disabled();
        self.is_last_current = false;
    }

    fn replay(&mut self, scanned: &ScannedSegment) {
        // The opening record ends this gap.
        self.skip_gap();
        let Some(synced) = scanned.synced else {
            return self.replay_from(HEADER_BYTES, &scanned.segment, &scanned.records);
        };
        let before = scanned.records.partition_point(|(frame, _)| frame.offset < synced.offset);
        let (before, after) = scanned.records.split_at(before);
        self.replay_from(HEADER_BYTES, &scanned.segment, before);
        self.set_vote(Some(synced.vote));
        self.set_last(Some(synced.last));
        self.replay_from(synced.offset, &scanned.segment, after);
    }

    fn replay_from(&mut self, mut expected: u32, segment: &Arc<Segment>, records: &[ScannedRecord]) {
        for (frame, record) in records {
            if frame.offset != expected {
                self.skip_gap();
            }
            expected = end_of(frame);
            match (record, frame.kind) {
                (Some(record), _) => self.apply(segment, frame, *record),
                (None, RecordKind::Open | RecordKind::Vote) => self.skip_gap(),
                (None, RecordKind::Entry | RecordKind::Truncate) => self.is_last_current = false,
                // A forger can give this kind to any frame, for example to that of a truncation.
                (None, _) if segment.active_cipher().is_some() => self.is_last_current = false,
                // The store or a snapshot covers what a purge has removed.
                (None, RecordKind::Purge | RecordKind::Mark | RecordKind::Close) => {}
            }
        }
    }

    fn apply(&mut self, segment: &Arc<Segment>, frame: &Frame, record: LogRecord) {
        match record {
            LogRecord::Open(opening) => {
                self.set_vote(opening.metadata.vote);
                self.set_last(opening.metadata.last);
            }
            LogRecord::Entry(id) => {
                let payload = frame.content_bytes() - ENTRY_BYTES as u32;
                let location = EntryLocation { seq: segment.seq, at: frame.offset, payload };
                let previous = self.last.filter(|last| self.is_last_current && last.index.next() == id.index);
                self.add(id, SalvagedEntry { previous, payload: Payload::Stored(segment.clone(), location) });
                self.set_last(Some(id));
            }
            LogRecord::Vote(vote) => self.set_vote(Some(vote)),
            LogRecord::Truncate(kept) => self.set_last(kept),
            LogRecord::Purge(upto) if LogIndex::after(self.last) <= upto.index => self.last = Some(upto),
            LogRecord::Mark(committed) => self.committed = committed,
            LogRecord::Purge(_) | LogRecord::Close(_) => {}
        }
    }

    pub(super) fn add(&mut self, id: LogId, entry: SalvagedEntry) {
        let previous = entry.previous;
        let known = self.entries.entry(id).or_insert(entry);
        known.previous = known.previous.or(previous);
    }

    pub(super) fn set_vote(&mut self, vote: Option<Vote>) {
        self.vote = vote;
        self.is_vote_current = true;
    }

    pub(super) fn set_last(&mut self, last: Option<LogId>) {
        self.last = last;
        self.is_last_current = true;
    }
}

fn end_of(frame: &Frame) -> u32 {
    frame.offset.saturating_add(record_bytes(frame.body_bytes.into()) as u32)
}

impl ScannedSegment {
    /// `named` is the id that the previous segment gives to this one. Returns `None` if nothing of the file is left.
    fn read(
        log_dir: &LogDir,
        seq: Seq,
        named: Option<SegmentId>,
        synced: Option<LogEnd>,
    ) -> Result<Option<Self>, LogError> {
        let path = log_dir.dir.join(file_name(seq));
        let files = &log_dir.files;
        let failed = || LogError::io("reading", &path);
        let (bytes, is_readable) = match files.read(&path, u32::MAX.into()) {
            Err(error) if is_damage(&error) => {
                (files.read_what_is_left(&path, &[]).map_err(failed())?, false)
            }
            read => (read.map_err(failed())?, true),
        };
        let header = bytes.first_chunk().and_then(|header| SegmentHeader::decode(header).ok());
        let id = header.map(|header| header.id).or(named).or_else(|| id_in_first_frame(&bytes));
        let Some(id) = id else { return Ok(None) };
        let file = files.open(&path, OpenMode::Read).map_err(failed())?;
        let cipher = cipher_of(&**files, &path, id);
        let segment = Arc::new(Segment { seq, id, size: bytes.len() as u32, path, file, cipher });
        let records = intact_records(&segment, &bytes)?;
        let rest = bytes.get(records.last().map_or(HEADER_BYTES, |(frame, _)| end_of(frame)) as usize..);
        let is_blank = |rest: &[u8]| rest.len() >= FRAME_BYTES as usize && rest.iter().all(|byte| *byte == 0);
        Ok(Some(Self {
            is_complete: is_readable && header.is_some_and(|header| header.size == segment.size),
            ends_blank: is_readable && rest.is_some_and(is_blank),
            synced: synced.filter(|synced| synced.segment == id),
            segment,
            records,
        }))
    }

    fn next(&self) -> Option<SegmentId> {
        match self.records.last()? {
            (_, Some(LogRecord::Close(next))) => Some(*next),
            _ => None,
        }
    }

    /// A defect is a torn write if nothing shows that it was synced.
    fn drop_torn_write(&mut self) {
        let in_end_file = self.synced.map(|synced| synced.offset);
        let synced = self.records.iter().map(|(frame, _)| frame.synced).chain(in_end_file).max().unwrap_or(0);
        let mut expected = HEADER_BYTES;
        let first_torn = self.records.iter().position(|(frame, record)| {
            let is_torn = expected >= synced && (frame.offset != expected || record.is_none());
            expected = end_of(frame);
            is_torn
        });
        self.records.truncate(first_torn.unwrap_or(usize::MAX));
    }
}

/// The frame at an offset, with the segment id that it claims.
fn frame_at(bytes: &[u8], at: usize) -> Option<(&[u8; FRAME_BYTES as usize], SegmentId)> {
    let frame = bytes.get(at..)?.first_chunk()?;
    Some((frame, SegmentId::from_u64(u64::from_be_bytes(*frame.get(8..)?.first_chunk()?))?))
}

fn id_in_first_frame(bytes: &[u8]) -> Option<SegmentId> {
    (HEADER_BYTES as usize..bytes.len()).step_by(ALIGNMENT).find_map(|at| {
        let (frame, id) = frame_at(bytes, at)?;
        Frame::decode(frame, id, at as u32).ok().map(|_| id)
    })
}

/// The decrypted records of a segment, one after the other. Empty if the file is no segment.
pub fn decrypted_records(files: &dyn Files, path: &Path) -> Result<Vec<u8>, LogError> {
    let bytes = files.read_what_is_left(path, &[]).map_err(LogError::io("reading", path))?;
    let Some(id) = id_in_first_frame(&bytes) else { return Ok(Vec::new()) };
    let file = files.open(path, OpenMode::Read).map_err(LogError::io("reading", path))?;
    let cipher = cipher_of(files, path, id);
    let segment =
        Segment { seq: Seq::FIRST, id, size: bytes.len() as u32, path: path.to_owned(), file, cipher };
    let mut decrypted = Vec::new();
    for (frame, record) in intact_records(&segment, &bytes)? {
        if let Some(body) = body_of(&frame, &bytes).filter(|_| frame.is_encrypted && record.is_some()) {
            decrypted.extend_from_slice(&segment.content(&frame, body)?);
        }
    }
    Ok(decrypted)
}

fn body_of<'b>(frame: &Frame, segment: &'b [u8]) -> Option<&'b [u8]> {
    segment.get(frame.offset as usize + FRAME_BYTES as usize..)?.get(..frame.body_bytes as usize)
}

fn intact_records(segment: &Segment, bytes: &[u8]) -> Result<Vec<ScannedRecord>, LogError> {
    let mut records = Vec::new();
    let mut at = HEADER_BYTES as usize;
    while at < bytes.len() {
        let own = frame_at(bytes, at).filter(|(_, id)| *id == segment.id);
        match own.map(|(frame, id)| Frame::decode(frame, id, at as u32)) {
            Some(Ok(frame)) => {
                let body = body_of(&frame, bytes);
                let intact = body.filter(|body| elastickv_crc::crc32c(body) == frame.body_checksum);
                let content = match intact.map(|body| segment.content(&frame, body)).transpose() {
                    Err(error) if error.damaged_file().is_some() => None,
                    content => content?,
                };
                records.push((frame, content.and_then(|content| LogRecord::decode(frame.kind, &content))));
                at += record_bytes(frame.body_bytes.into()) as usize;
            }
            Some(Err(BadFrame::Unknown { kind, version, .. })) => {
                return Err(LogError::UnknownRecord {
                    path: segment.path.clone(),
                    offset: at as u64,
                    kind,
                    version,
                });
            }
            _ => at += ALIGNMENT,
        }
    }
    Ok(records)
}
