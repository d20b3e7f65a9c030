//! Verifies the files of an open log. It opens them by name, so it also finds a file that was deleted.

use std::sync::Arc;

use crate::format::{HEADER_BYTES, LogRecord, Seq};
use crate::recovery::LogDir;
use crate::scan::{ScanResult, SegmentScanner};
use crate::segment::Segment;
use crate::state::LogState;
use crate::{LogDamage, LogError};

/// The segments are verified from the newest to the oldest, so that new segments cannot prolong a pass.
#[derive(Debug)]
pub struct VerifiedSegment {
    pub number: u32,
    pub bytes: u64,
    pub damage: Option<LogError>,
}

impl LogState {
    pub(crate) fn all_segments(&self) -> impl DoubleEndedIterator<Item = &Arc<Segment>> {
        self.segments.values().chain(&self.spares)
    }

    pub(crate) fn has_segment(&self, seq: Seq) -> bool {
        self.all_segments().any(|segment| segment.seq == seq)
    }

    /// The newest segment before `number`, and the offset up to which it must have records.
    pub(crate) fn segment_before(&self, number: u32) -> Option<(Arc<Segment>, u32)> {
        let segment = self.all_segments().rfind(|segment| segment.seq.get() < number)?;
        let end = match Some(&segment.seq).cmp(&self.segments.keys().next_back()) {
            std::cmp::Ordering::Less => u32::MAX,
            std::cmp::Ordering::Equal => self.written_bytes,
            std::cmp::Ordering::Greater => HEADER_BYTES,
        };
        Some((segment.clone(), end))
    }
}

/// Returns the number of verified bytes. The zeroes after the records carry no information, and are not read.
pub(crate) fn verify(log_dir: &LogDir, expected: &Segment, end: u32) -> Result<u64, LogError> {
    let segment = Segment::open(&*log_dir.files, &log_dir.dir, expected.seq, log_dir.group)?;
    if segment.id != expected.id {
        return Err(segment.damaged(0, LogDamage::HeaderFields));
    }
    let mut scanner = SegmentScanner::of(&segment);
    while scanner.at() < end {
        match scanner.next_record()? {
            ScanResult::Record(found) if matches!(found.record, LogRecord::Close(_)) => break,
            ScanResult::Record(_) => {}
            ScanResult::End(reason) => return Err(segment.damaged(scanner.at(), reason)),
        }
    }
    Ok(scanner.at().into())
}
