//! The hash slots of Redis Cluster. Keys with the same hash tag have the same slot, and so the same group.

use std::ops::RangeInclusive;
use std::slice;

pub const SLOTS: u16 = 16384;
pub(crate) const ALL_SLOTS: &[RangeInclusive<u16>] = slice::from_ref(&(0..=SLOTS - 1));

pub fn slot_of(key: &[u8]) -> u16 {
    elastickv_crc::crc16_xmodem(hash_tag(key).unwrap_or(key)) % SLOTS
}

/// The text between the first `{` and the next `}`, unless it is empty.
fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let rest = key.get(key.iter().position(|byte| *byte == b'{')? + 1..)?;
    rest.get(..rest.iter().position(|byte| *byte == b'}')?).filter(|tag| !tag.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_match_the_specification() {
        assert_eq!((slot_of(b"foo"), slot_of(b"a{foo}{b}")), (12182, 12182));
        assert_eq!(hash_tag(b"a{}{b}"), None);
    }
}
