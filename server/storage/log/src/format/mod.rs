//! The on-disk format of a segment. Integers are big-endian. `docs/internals/formats/raft-log.md` has the full
//! description.
//!
//! A segment consists of a header and records. The rest of the file is filled with zeroes. Each record starts with a
//! frame (a small header) that has its own checksum. So a scan can still find the records that follow a damaged record.

pub(crate) mod body;
pub(crate) mod fields;
pub(crate) mod frame;
pub(crate) mod header;
pub(crate) mod identity;

pub(crate) use body::{LogMetadata, LogRecord, OpeningRecord};
pub(crate) use frame::{FRAME_BYTES, Frame, RecordKind, record_bytes};
pub(crate) use header::{HEADER_BYTES, SegmentHeader};

use std::num::{NonZeroU32, NonZeroU64};

/// The sequence number of a segment: 1, 2, 3, …
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, derive_more::Display)]
pub(crate) struct Seq(NonZeroU32);

impl Seq {
    pub(crate) const FIRST: Seq = Seq(NonZeroU32::MIN);

    pub(crate) fn from_u64(raw: u64) -> Option<Self> {
        u32::try_from(raw).ok().and_then(NonZeroU32::new).map(Self)
    }

    pub(crate) fn get(self) -> u32 {
        self.0.get()
    }

    /// Returns `None` if the sequence numbers are used up.
    pub(crate) fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }
}

/// A random id, generated when the segment is created. Every record contains this id, so that leftover bytes of another
/// file are never mistaken for records.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct SegmentId(NonZeroU64);

impl SegmentId {
    /// Maps 0, which is not a valid id, to 1.
    pub(crate) fn from_random(raw: u64) -> Self {
        Self(NonZeroU64::new(raw).unwrap_or(NonZeroU64::MIN))
    }

    pub(crate) fn from_u64(raw: u64) -> Option<Self> {
        NonZeroU64::new(raw).map(Self)
    }

    pub(crate) fn get(self) -> u64 {
        self.0.get()
    }
}
