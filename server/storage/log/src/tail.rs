//! Distinguishes a torn write from damage, and repairs a torn write.
//!
//! Normally, only zeroes follow the last valid record of the current segment. Other bytes have one of two causes: a
//! crash interrupted a write, or the disk lost data that was durable. Every record states how far the segment was
//! synced when the record was written. If a later record shows that the invalid bytes had been synced, they were
//! damaged afterwards. The check looks for such a record at every aligned offset.
//!
//! A torn write is overwritten with zeroes. The repair also rewrites the last valid records, unless they are known to
//! be durable. The reason is that after a failed sync, these records may exist only in the page cache. The kernel then
//! treats them as written, so a second sync alone would not save them.

use crate::format::{FRAME_BYTES, Frame};
use crate::scan::SegmentReader;
use crate::segment::Segment;
use crate::{LogDamage, LogError};

const STEP_BYTES: u32 = 64 * 1024;
static ZEROES: [u8; STEP_BYTES as usize] = [0; STEP_BYTES as usize];

/// What follows the last record of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Tail {
    pub at: u32,
    /// `first..end` is the smallest range that contains all non-zero bytes. If all bytes are zero, both fields equal
    /// `at`.
    pub first: u32,
    pub end: u32,
}

impl Tail {
    pub(crate) fn empty(at: u32) -> Self {
        Self { at, first: at, end: at }
    }

    /// Examines everything after the last record. `reason` tells why there is no record at `at`.
    pub(crate) fn examine(segment: &Segment, at: u32, reason: LogDamage) -> Result<Self, LogError> {
        let mut tail = Self::empty(at);
        let mut reader = SegmentReader::of(segment);
        let mut from = at;
        while from < segment.size {
            let len = STEP_BYTES.min(segment.size - from);
            let bytes = reader.bytes(from, len)?;
            if let Some((first, last)) = nonzero_range(bytes) {
                tail.first = if tail.end == at { from + first } else { tail.first };
                tail.end = from + last + 1;
                // A frame may begin in this chunk of bytes and end in the next chunk.
                let reach = (len + FRAME_BYTES).min(segment.size - from);
                if proves_sync(reader.bytes(from, reach)?, segment, from, at) {
                    return Err(segment.damaged(at, reason));
                }
            }
            from += len;
        }
        Ok(tail)
    }

    /// Zeroes a torn write, writes the bytes from `synced` to `at` again, and syncs.
    pub(crate) fn repair(self, segment: &Segment, synced: u32) -> Result<(), LogError> {
        let mut reader = SegmentReader::of(segment);
        for from in (synced..self.at).step_by(STEP_BYTES as usize) {
            let bytes = reader.bytes(from, STEP_BYTES.min(self.at - from))?;
            segment.file.write_all_at(bytes, u64::from(from)).map_err(segment.io("repairing"))?;
        }
        for from in (self.at..self.end).step_by(STEP_BYTES as usize) {
            let zeroes = ZEROES.get(..STEP_BYTES.min(self.end - from) as usize).unwrap_or_default();
            segment.file.write_all_at(zeroes, u64::from(from)).map_err(segment.io("repairing"))?;
        }
        segment.file.sync_data().map_err(segment.io("syncing"))
    }
}

fn nonzero_range(bytes: &[u8]) -> Option<(u32, u32)> {
    if ZEROES.get(..bytes.len()) == Some(bytes) {
        return None;
    }
    let first = bytes.iter().position(|byte| *byte != 0)?;
    let last = bytes.iter().rposition(|byte| *byte != 0)?;
    Some((first as u32, last as u32))
}

/// Whether `bytes` contain a record whose `synced` field is greater than `point`.
fn proves_sync(bytes: &[u8], segment: &Segment, from: u32, point: u32) -> bool {
    let id = segment.id.get().to_be_bytes();
    let frames = bytes.windows(FRAME_BYTES as usize).enumerate().step_by(8);
    let candidates = frames.filter(|(_, frame)| frame.get(8..16) == Some(&id));
    candidates
        .filter_map(|(at, frame)| Frame::synced_by(frame.first_chunk()?, segment.id, from + at as u32))
        .any(|synced| synced > point)
}
