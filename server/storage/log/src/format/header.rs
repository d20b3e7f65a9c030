//! The segment header: the first 64 bytes of the file.
//!
//! ```text
//! 0   magic        8   "ekv-rlog"
//! 8   format       u32 1
//! 12  checksum     u32 CRC32C of the other 60 bytes, in every format
//! 16  segment id   u64 random, not zero
//! 24  group        u64
//! 32  sequence     u64 1, 2, 3, … without gaps
//! 40  size         u64 of the whole file; constant
//! 48  zero         16
//! ```

use std::path::PathBuf;

use bytes::BufMut;
use elastickv_types::GroupId;

use super::fields::FixedFieldReader;
use super::{SegmentId, Seq};
use crate::{LogDamage, LogError};

pub(crate) const HEADER_BYTES: u32 = 64;
const MAGIC: &[u8; 8] = b"ekv-rlog";
const FORMAT: u32 = 1;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SegmentHeader {
    pub id: SegmentId,
    pub group: GroupId,
    pub seq: Seq,
    pub size: u32,
}

/// Why 64 bytes are not a valid segment header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BadHeader {
    Damage(u64, LogDamage),
    Format(u32),
}

impl BadHeader {
    pub(crate) fn into_error(self, path: PathBuf) -> LogError {
        match self {
            Self::Damage(offset, reason) => LogError::Damaged { path, offset, reason },
            Self::Format(found) => LogError::UnknownFormat { path, found },
        }
    }
}

impl SegmentHeader {
    pub(crate) fn encode(&self) -> [u8; HEADER_BYTES as usize] {
        let fields = [self.id.get(), self.group.get(), self.seq.get().into(), self.size.into()];
        with_preamble(MAGIC, FORMAT, &fields)
    }

    pub(crate) fn decode(bytes: &[u8; HEADER_BYTES as usize]) -> Result<Self, BadHeader> {
        let fields = check_preamble(MAGIC, FORMAT, bytes)?;
        Self::fields(fields).ok_or(BadHeader::Damage(16, LogDamage::HeaderFields))
    }

    fn fields(mut fields: FixedFieldReader<'_>) -> Option<Self> {
        let id = SegmentId::from_u64(fields.u64()?)?;
        let group = GroupId::from_u64(fields.u64()?)?;
        let seq = Seq::from_u64(fields.u64()?)?;
        let size = u32::try_from(fields.u64()?).ok().filter(|&size| size >= HEADER_BYTES)?;
        fields.zeroes::<16>()?;
        Some(Self { id, group, seq, size })
    }
}

/// Encodes the preamble (magic, format, checksum), then `fields`, then zeroes. The identity file has the same
/// preamble.
pub(crate) fn with_preamble<const N: usize>(magic: &[u8; 8], format: u32, fields: &[u64]) -> [u8; N] {
    let mut bytes = [0; N];
    let mut out = bytes.as_mut_slice();
    out.put_slice(magic);
    out.put_u32(format);
    out.put_u32(0);
    fields.iter().for_each(|field| out.put_u64(*field));
    let checksum = checksum(&bytes);
    bytes.split_at_mut(12).1.put_u32(checksum);
    bytes
}

/// Verifies the preamble of a complete header, and returns the fields after it.
pub(crate) fn check_preamble<'a>(
    magic: &[u8; 8],
    format: u32,
    bytes: &'a [u8],
) -> Result<FixedFieldReader<'a>, BadHeader> {
    let mut fields = FixedFieldReader::of(bytes);
    if fields.bytes::<8>().as_ref() != Some(magic) {
        return Err(BadHeader::Damage(0, LogDamage::Magic));
    }
    let found = fields.u32().unwrap_or(0);
    if fields.u32() != Some(checksum(bytes)) {
        return Err(BadHeader::Damage(0, LogDamage::HeaderChecksum));
    }
    if found == format { Ok(fields) } else { Err(BadHeader::Format(found)) }
}

fn checksum(bytes: &[u8]) -> u32 {
    let (front, rest) = bytes.split_at(12);
    elastickv_crc::crc32c_append(elastickv_crc::crc32c(front), rest.split_at(4).1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> SegmentHeader {
        let group = GroupId::from_u64(7).unwrap();
        SegmentHeader { id: SegmentId::from_random(42), group, seq: Seq::FIRST, size: 4096 }
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        let good = header().encode();
        assert_eq!(SegmentHeader::decode(&good), Ok(header()));
        for bit in 0..good.len() * 8 {
            let mut bad = good;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(SegmentHeader::decode(&bad), Err(BadHeader::Damage(..))), "bit {bit}");
        }
    }

    #[test]
    fn an_unknown_format_is_reported() {
        let mut other = header().encode();
        other[11] = 2;
        let checksum = checksum(&other).to_be_bytes();
        other[12..16].copy_from_slice(&checksum);
        assert_eq!(SegmentHeader::decode(&other), Err(BadHeader::Format(2)));
    }
}
