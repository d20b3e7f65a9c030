//! The frame in front of every record's body: 32 bytes, at an offset that is a multiple of 8.
//!
//! ```text
//! 0   checksum       u32 CRC32C of the other 28 bytes
//! 4   kind           u8
//! 5   version        u8  1, or 2 if the body is encrypted and ends with a trailer
//! 6   zero           2
//! 8   segment id     u64 the id in the segment's header
//! 16  offset         u32 where in the segment this record begins
//! 20  synced         u32 how far the segment was synced when this record was written
//! 24  body length    u32
//! 28  body checksum  u32 CRC32C of the body
//! 32  body, then zeroes up to a multiple of 8
//! ```
//!
//! The field `synced` distinguishes damage from a torn write. Both causes leave invalid bytes, but a torn write affects
//! only unsynced data. If a later record shows that the invalid bytes were already synced, the cause is damage.

use bytes::{Buf, BufMut};
use elastickv_sys::file_encryption::RecordTrailer;

use super::SegmentId;

pub(crate) const FRAME_BYTES: u32 = 32;
const ALIGNMENT: u32 = 8;
pub(crate) const VERSION: u8 = 1;
pub(crate) const ENCRYPTED_VERSION: u8 = 2;
pub(crate) const TRAILER_BYTES: u32 = size_of::<RecordTrailer>() as u32;

/// The size of a record with a body of this length.
pub(crate) const fn record_bytes(body: u64) -> u64 {
    FRAME_BYTES as u64 + body.next_multiple_of(ALIGNMENT as u64)
}

/// The number of zeroes after a body of this length.
pub(crate) fn padding(body: u64) -> usize {
    (body.next_multiple_of(u64::from(ALIGNMENT)) - body) as usize
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RecordKind {
    Open = 1,
    Entry = 2,
    Vote = 3,
    Truncate = 4,
    Purge = 5,
    Mark = 6,
    Close = 7,
}

impl RecordKind {
    fn from_u8(raw: u8) -> Option<Self> {
        use RecordKind::{Close, Entry, Mark, Open, Purge, Truncate, Vote};
        [Open, Entry, Vote, Truncate, Purge, Mark, Close].into_iter().find(|kind| *kind as u8 == raw)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Frame {
    pub kind: RecordKind,
    pub is_encrypted: bool,
    pub segment: SegmentId,
    pub offset: u32,
    pub synced: u32,
    pub body_bytes: u32,
    pub body_checksum: u32,
}

/// Why 32 bytes are not a valid frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BadFrame {
    /// All bytes are zero. Either the records end here, or data was lost.
    Blank,
    Checksum,
    /// The frame is intact, but was written for another segment or offset.
    Misplaced,
    /// The frame is intact and at the right offset, but a later version of this program wrote it.
    Unknown {
        kind: u8,
        version: u8,
        synced: u32,
    },
}

impl Frame {
    pub(crate) fn encode(&self) -> [u8; FRAME_BYTES as usize] {
        let mut bytes = [0; FRAME_BYTES as usize];
        let mut out = bytes.split_at_mut(4).1;
        out.put_slice(&[self.kind as u8, if self.is_encrypted { ENCRYPTED_VERSION } else { VERSION }, 0, 0]);
        out.put_u64(self.segment.get());
        for word in [self.offset, self.synced, self.body_bytes, self.body_checksum] {
            out.put_u32(word);
        }
        let checksum = elastickv_crc::crc32c(bytes.split_at(4).1);
        bytes.as_mut_slice().put_u32(checksum);
        bytes
    }

    /// Decodes the frame expected at `offset` of this segment.
    pub(crate) fn decode(
        bytes: &[u8; FRAME_BYTES as usize],
        segment: SegmentId,
        offset: u32,
    ) -> Result<Self, BadFrame> {
        if *bytes == [0; FRAME_BYTES as usize] {
            return Err(BadFrame::Blank);
        }
        let mut fields = bytes.as_slice();
        let checksum = fields.get_u32();
        if checksum != elastickv_crc::crc32c(fields) {
            return Err(BadFrame::Checksum);
        }
        let (kind, version, zero) = (fields.get_u8(), fields.get_u8(), fields.get_u16());
        let (written_for, synced) = ((fields.get_u64(), fields.get_u32()), fields.get_u32());
        if written_for != (segment.get(), offset) || synced > offset {
            return Err(BadFrame::Misplaced);
        }
        let known =
            RecordKind::from_u8(kind).filter(|_| matches!(version, VERSION | ENCRYPTED_VERSION) && zero == 0);
        let kind = known.ok_or(BadFrame::Unknown { kind, version, synced })?;
        let (body_bytes, body_checksum) = (fields.get_u32(), fields.get_u32());
        Ok(Self {
            kind,
            is_encrypted: version == ENCRYPTED_VERSION,
            segment,
            offset,
            synced,
            body_bytes,
            body_checksum,
        })
    }

    /// The length of the body without its trailer.
    pub(crate) fn content_bytes(&self) -> u32 {
        self.body_bytes.saturating_sub(if self.is_encrypted { TRAILER_BYTES } else { 0 })
    }

    /// What the tag of an encrypted body covers, in addition to the segment and the offset.
    pub(crate) fn authenticated_fields(&self) -> [u8; 5] {
        let [a, b, c, d] = self.synced.to_be_bytes();
        [self.kind as u8, a, b, c, d]
    }

    /// Returns the `synced` field of an intact frame, even if the kind or the version of the frame is unknown.
    pub(crate) fn synced_by(
        bytes: &[u8; FRAME_BYTES as usize],
        segment: SegmentId,
        offset: u32,
    ) -> Option<u32> {
        match Self::decode(bytes, segment, offset) {
            Ok(frame) => Some(frame.synced),
            Err(BadFrame::Unknown { synced, .. }) => Some(synced),
            Err(BadFrame::Blank | BadFrame::Checksum | BadFrame::Misplaced) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: RecordKind) -> Frame {
        let segment = SegmentId::from_random(3);
        Frame { kind, is_encrypted: false, segment, offset: 64, synced: 64, body_bytes: 24, body_checksum: 9 }
    }

    #[test]
    fn a_frame_is_valid_only_at_its_own_segment_and_offset() {
        let frame = frame(RecordKind::Vote);
        let segment = frame.segment;
        let good = frame.encode();
        assert_eq!(Frame::decode(&good, segment, 64), Ok(frame));
        assert_eq!(Frame::decode(&good, segment, 72), Err(BadFrame::Misplaced));
        assert_eq!(Frame::decode(&good, SegmentId::from_random(4), 64), Err(BadFrame::Misplaced));
        assert_eq!(Frame::decode(&[0; 32], segment, 64), Err(BadFrame::Blank));
        for bit in 0..good.len() * 8 {
            let mut bad = good;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Frame::decode(&bad, segment, 64), Err(BadFrame::Checksum), "bit {bit}");
        }
    }

    #[test]
    fn an_unknown_kind_or_version_is_reported() {
        let frame = frame(RecordKind::Mark);
        for (at, value, kind, version) in [(4, 9, 9, 1), (5, 3, 6, 3)] {
            let mut other = frame.encode();
            other[at] = value;
            let checksum = elastickv_crc::crc32c(&other[4..]).to_be_bytes();
            other[..4].copy_from_slice(&checksum);
            let expected = BadFrame::Unknown { kind, version, synced: 64 };
            assert_eq!(Frame::decode(&other, frame.segment, 64), Err(expected));
        }
    }
}
