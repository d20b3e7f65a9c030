//! Scans the records of a segment from the beginning. The scan stops at the first offset that has no valid record.

use crate::format::frame::BadFrame;
use crate::format::{FRAME_BYTES, Frame, HEADER_BYTES, LogRecord, record_bytes};
use crate::segment::Segment;
use crate::{LogDamage, LogError};

const READ_BYTES: u32 = 256 * 1024;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ScannedRecord {
    pub at: u32,
    pub synced: u32,
    /// Length of the body, including an entry's log id and payload.
    pub body: u32,
    pub record: LogRecord,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ScanResult {
    Record(ScannedRecord),
    /// There is no valid record here. The caller decides whether this is the end of the log or damage.
    End(LogDamage),
}

pub(crate) struct SegmentScanner<'a> {
    segment: &'a Segment,
    reader: SegmentReader<'a>,
    at: u32,
}

impl<'a> SegmentScanner<'a> {
    pub(crate) fn of(segment: &'a Segment) -> Self {
        Self { segment, reader: SegmentReader::of(segment), at: HEADER_BYTES }
    }

    pub(crate) fn at(&self) -> u32 {
        self.at
    }

    /// Reads the next record. Returns an error if the segment cannot be read, or if an intact record is of an
    /// unknown kind or version.
    pub(crate) fn next_record(&mut self) -> Result<ScanResult, LogError> {
        let left = self.segment.size - self.at;
        if left < FRAME_BYTES {
            return Ok(ScanResult::End(LogDamage::MissingData));
        }
        let (segment, at) = (self.segment, self.at);
        let bytes = self.reader.bytes(at, FRAME_BYTES)?.first_chunk().ok_or(BadFrame::Blank);
        let frame = match bytes.and_then(|bytes| Frame::decode(bytes, segment.id, at)) {
            Ok(frame) => frame,
            Err(BadFrame::Blank) => return Ok(ScanResult::End(LogDamage::MissingData)),
            Err(BadFrame::Checksum) => return Ok(ScanResult::End(LogDamage::FrameChecksum)),
            Err(BadFrame::Misplaced) => return Ok(ScanResult::End(LogDamage::Misplaced)),
            Err(BadFrame::Unknown { kind, version, .. }) => {
                let (path, offset) = (segment.path.clone(), u64::from(at));
                return Err(LogError::UnknownRecord { path, offset, kind, version });
            }
        };
        let record_len = record_bytes(u64::from(frame.body_bytes));
        match u32::try_from(record_len) {
            Ok(record_len) if record_len <= left => self.body(&frame, record_len),
            _ => Err(self.segment.damaged(self.at, LogDamage::TooLong(record_len))),
        }
    }

    fn body(&mut self, frame: &Frame, record_len: u32) -> Result<ScanResult, LogError> {
        let at = self.at;
        let padded = self.reader.bytes(at + FRAME_BYTES, record_len - FRAME_BYTES)?;
        let (body, padding) = padded.split_at(frame.body_bytes as usize);
        if elastickv_crc::crc32c(body) != frame.body_checksum {
            return Ok(ScanResult::End(LogDamage::BodyChecksum));
        }
        if padding.iter().any(|byte| *byte != 0) {
            return Ok(ScanResult::End(LogDamage::Padding));
        }
        // A torn write does not have a correct checksum, so a record that is not authentic is always damage.
        let content = self.segment.content(frame, body)?;
        let record = LogRecord::decode(frame.kind, &content)
            .ok_or_else(|| self.segment.damaged(at, LogDamage::Body))?;
        self.at += record_len;
        Ok(ScanResult::Record(ScannedRecord {
            at,
            synced: frame.synced,
            body: frame.content_bytes(),
            record,
        }))
    }
}

/// A read buffer for a segment. If a read is outside the buffered range, the buffer is refilled from that offset.
pub(crate) struct SegmentReader<'a> {
    segment: &'a Segment,
    start: u32,
    bytes: Vec<u8>,
}

impl<'a> SegmentReader<'a> {
    pub(crate) fn of(segment: &'a Segment) -> Self {
        Self { segment, start: 0, bytes: Vec::new() }
    }

    /// Returns `len` bytes at offset `at`. The range must lie within the segment.
    pub(crate) fn bytes(&mut self, at: u32, len: u32) -> Result<&[u8], LogError> {
        let inside = at >= self.start && (at - self.start) as usize + len as usize <= self.bytes.len();
        if !inside {
            let wanted = len.max(READ_BYTES).min(self.segment.size - at);
            self.bytes.clear();
            self.bytes.resize(wanted as usize, 0);
            self.start = at;
            self.segment.read(at, &mut self.bytes)?;
        }
        let from = (at - self.start) as usize;
        let found = self.bytes.get(from..from + len as usize);
        found.ok_or_else(|| self.segment.damaged(at, LogDamage::TooLong(u64::from(len))))
    }
}
