//! Reads entries back from segments.
//!
//! Neighbouring entries are read in one call, and their payloads share one buffer. Each record is verified again, so a
//! damaged entry is an error and is never returned.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use elastickv_types::LogId;

use crate::format::body::ENTRY_BYTES;
use crate::format::frame::TRAILER_BYTES;
use crate::format::{FRAME_BYTES, Frame, LogRecord, RecordKind};
use crate::index::EntryLocation;
use crate::segment::Segment;
use crate::{LogDamage, LogEntry, LogError};

/// A reference to one payload keeps the whole shared buffer in memory. So `READ_BYTES` limits the size of the buffer,
/// and `MAX_GAP` limits the unused bytes between two entries.
const READ_BYTES: u32 = 1024 * 1024;
const MAX_GAP: u32 = 4 * 1024;

/// Entries of one segment that are read in one call.
pub(crate) struct ReadBatch {
    segment: Arc<Segment>,
    from: u32,
    to: u32,
    entries: Vec<(LogId, EntryLocation)>,
}

impl ReadBatch {
    pub(crate) fn new(segment: Arc<Segment>, id: LogId, location: EntryLocation) -> Self {
        Self { segment, from: location.at, to: end_of(location), entries: vec![(id, location)] }
    }

    /// Adds an entry if it follows the last entry of the batch, directly or after a small gap.
    pub(crate) fn extend(&mut self, id: LogId, location: EntryLocation) -> bool {
        let near = location.at >= self.to && location.at - self.to <= MAX_GAP;
        let short = end_of(location).saturating_sub(self.from) <= READ_BYTES;
        if self.segment.seq != location.seq || !near || !short {
            return false;
        }
        self.to = end_of(location);
        self.entries.push((id, location));
        true
    }

    pub(crate) fn read(&self, into: &mut Vec<LogEntry>) -> Result<(), LogError> {
        // The index does not say whether the last record has a trailer.
        let end = self.to.saturating_add(TRAILER_BYTES).min(self.segment.size).max(self.to);
        let mut bytes = vec![0; (end - self.from) as usize];
        self.segment.read(self.from, &mut bytes)?;
        let bytes = Bytes::from(bytes);
        for &(id, location) in &self.entries {
            let record = bytes.slice((location.at - self.from) as usize..);
            into.push(self.check(record, id, location)?);
        }
        Ok(())
    }

    fn check(&self, record: Bytes, id: LogId, location: EntryLocation) -> Result<LogEntry, LogError> {
        let damaged = |reason| self.segment.damaged(location.at, reason);
        let mut body = record;
        let frame = body.first_chunk().ok_or(damaged(LogDamage::FrameChecksum))?;
        let frame = Frame::decode(frame, self.segment.id, location.at)
            .map_err(|_| damaged(LogDamage::FrameChecksum))?;
        body.advance(FRAME_BYTES as usize);
        body.truncate(frame.body_bytes as usize);
        if elastickv_crc::crc32c(&body) != frame.body_checksum {
            return Err(damaged(LogDamage::BodyChecksum));
        }
        if let Cow::Owned(decrypted) = self.segment.content(&frame, &body)? {
            body = decrypted.into();
        }
        if frame.kind != RecordKind::Entry
            || LogRecord::decode(RecordKind::Entry, &body) != Some(LogRecord::Entry(id))
        {
            return Err(damaged(LogDamage::WrongEntry));
        }
        body.advance(ENTRY_BYTES);
        Ok(LogEntry { id, payload: body })
    }
}

fn end_of(location: EntryLocation) -> u32 {
    location.at + FRAME_BYTES + ENTRY_BYTES as u32 + location.payload
}
