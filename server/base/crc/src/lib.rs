//! The checksums of our own formats, and those of the protocols.
//!
//! The functions of `crc-fast` and `md-5` are inlined into their caller, and are very slow without optimization. This
//! crate is that caller, and every Cargo profile optimizes it.

use crc_fast::{CrcAlgorithm, Digest};

/// The checksum of our own formats.
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// Continues a checksum with more bytes. The checksum of no bytes is 0.
pub fn crc32c_append(checksum: u32, bytes: &[u8]) -> u32 {
    // The last step of CRC-32C inverts the state.
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(!checksum));
    digest.update(bytes);
    digest.finalize() as u32
}

/// The checksum of DynamoDB responses.
pub fn crc32(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iso_hdlc(bytes)
}

/// The hash that assigns a key to a slot of Redis Cluster.
pub fn crc16_xmodem(bytes: &[u8]) -> u16 {
    crc_fast::checksum(CrcAlgorithm::Crc16Xmodem, bytes) as u16
}

/// The checksum of the payloads of `DUMP` and `RESTORE`.
pub fn crc64_redis(bytes: &[u8]) -> u64 {
    crc_fast::checksum(CrcAlgorithm::Crc64Redis, bytes)
}

/// Adds bytes to a CRC of an S3 object.
#[inline(never)]
pub fn update_crc(digest: &mut Digest, bytes: &[u8]) {
    digest.update(bytes);
}

/// Adds bytes to the ETag of an S3 object.
#[inline(never)]
pub fn update_md5(digest: &mut md5::Md5, bytes: &[u8]) {
    md5::Digest::update(digest, bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksums_match_the_published_check_values() {
        let input = b"123456789";
        assert_eq!(crc32c(input), 0xe306_9283);
        assert_eq!(crc32(input), 0xcbf4_3926);
        assert_eq!(crc16_xmodem(input), 0x31c3);
        assert_eq!(crc64_redis(input), 0xe9c6_d914_c4b8_d9ca);
    }

    #[test]
    fn a_checksum_can_be_continued_at_any_position() {
        let bytes: Vec<u8> = (0..251).cycle().take(2000).collect();
        for position in 0..=bytes.len() {
            let (front, back) = bytes.split_at(position);
            assert_eq!(crc32c_append(crc32c(front), back), crc32c(&bytes));
        }
    }
}
