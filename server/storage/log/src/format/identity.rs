//! The file `identity` in the log directory. The file has 32 bytes and names the group of the log. It is written once,
//! after the first segment is created. So if this file exists without any segment, the segments were lost.
//!
//! ```text
//! 0   magic      8   "ekv-rdir"
//! 8   format     u32 1
//! 12  checksum   u32 CRC32C of the other 28 bytes
//! 16  group      u64
//! 24  zero       8
//! ```

use elastickv_types::GroupId;

use super::header::{BadHeader, check_preamble, with_preamble};
use crate::LogDamage;

pub(crate) const IDENTITY_BYTES: usize = 32;
const MAGIC: &[u8; 8] = b"ekv-rdir";
const FORMAT: u32 = 1;

pub(crate) fn encode(group: GroupId) -> Vec<u8> {
    with_preamble::<IDENTITY_BYTES>(MAGIC, FORMAT, &[group.get()]).to_vec()
}

/// Returns the group number. Zero is not a valid number and matches no group.
pub(crate) fn decode(bytes: &[u8]) -> Result<u64, BadHeader> {
    let (found, expected) = (bytes.len() as u64, IDENTITY_BYTES as u64);
    if found != expected {
        return Err(BadHeader::Damage(found, LogDamage::Size { found, expected }));
    }
    let mut fields = check_preamble(MAGIC, FORMAT, bytes)?;
    let group = fields.u64();
    fields.zeroes::<8>().and(group).ok_or(BadHeader::Damage(16, LogDamage::HeaderFields))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flipped_bits_and_wrong_lengths_are_detected() {
        let good = encode(GroupId::CONTROL);
        assert_eq!(decode(&good), Ok(1));
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(decode(&bad), Err(BadHeader::Damage(..))), "bit {bit}");
        }
        for len in 0..good.len() {
            assert!(decode(&good[..len]).is_err());
        }
    }
}
