//! Rows (docs/internals/formats/row.md), scan tokens and garbage collection cursors (docs/internals/formats/scan-token.md).

use bytes::Bytes;
use elastickv_mvcc::gc::GcCursor;
use elastickv_mvcc::{ReadPins, RowHeader, RowKey, ScanToken};
use elastickv_types::Timestamp;

use super::{COSTLY_BYTES, golden, target};
use crate::{FuzzTarget, MemoryLimit};

const PAGE: &str = include_str!("../../../../docs/internals/formats/row.md");
const TOKENS: &str = include_str!("../../../../docs/internals/formats/scan-token.md");

/// The limit covers the decoded value, and a copy of the input with a corrected checksum.
const CHECKSUM_LIMIT: MemoryLimit = MemoryLimit { factor: 3, fixed: 1024 };

pub const KEY: FuzzTarget = target("row-key", key, rows, long_keys, MemoryLimit::TWICE);
pub const VALUE: FuzzTarget = target("row-value", value, rows, long_values, MemoryLimit::TWICE);
pub const TOKEN: FuzzTarget = target("scan-token", token, tokens, long_tokens, CHECKSUM_LIMIT);
pub const CURSOR: FuzzTarget = target("gc-cursor", cursor, tokens, long_cursors, CHECKSUM_LIMIT);

fn rows() -> Vec<Vec<u8>> {
    golden(PAGE)
}

/// Two long keys. One consists of letters, and the other consists of escaped zero bytes.
fn long_keys() -> Vec<Vec<u8>> {
    let key = |user_key: &[u8]| [user_key, &[0, 1], &[0xff; 8]].concat();
    vec![key(&[b'a'; COSTLY_BYTES]), key(&[0, 0xff].repeat(COSTLY_BYTES / 2))]
}

fn long_values() -> Vec<Vec<u8>> {
    vec![[&[0; 9][..], &[7; COSTLY_BYTES]].concat()]
}

/// Encodes `prefix`, the length of `position`, `position` and a checksum.
fn with_position(prefix: &[u8], position: &[u8]) -> Vec<u8> {
    with_checksum(&[prefix, &(position.len() as u32).to_be_bytes(), position, &[0; 4]].concat())
}

fn long_tokens() -> Vec<Vec<u8>> {
    [COSTLY_BYTES, 4096].map(|len| with_position(&[&[1, 0][..], &[7; 16]].concat(), &vec![b'a'; len])).into()
}

fn long_cursors() -> Vec<Vec<u8>> {
    long_keys().iter().map(|key| with_position(&[&[1][..], &[0; 8]].concat(), key)).collect()
}

fn key(data: &[u8]) {
    if let Ok(key) = RowKey::decode(data) {
        assert_eq!(RowKey::encode(&key.user_key, key.commit_ts), data, "the encoding of a key is unique");
    }
}

fn value(data: &[u8]) {
    if let Ok((header, body)) = RowHeader::split(Bytes::copy_from_slice(data)) {
        assert_eq!(header.join(&body), data, "the encoding of a row is unique");
    }
}

fn tokens() -> Vec<Vec<u8>> {
    golden(TOKENS)
}

/// Recomputes the checksum. Otherwise the decoder would reject almost every mutated input at once.
fn with_checksum(data: &[u8]) -> Vec<u8> {
    let (body, _) = data.split_at(data.len().saturating_sub(4));
    [body, &elastickv_crc::crc32c(body).to_be_bytes()].concat()
}

fn token(data: &[u8]) {
    for bytes in [data, &with_checksum(data)] {
        if let Ok(token) = ScanToken::decode(bytes) {
            assert_eq!(token.encode(), bytes, "the encoding of a token is unique");
        }
    }
}

fn cursor(data: &[u8]) {
    let allowed = ReadPins::new(Timestamp::MAX).watermark();
    for bytes in [data, &with_checksum(data)] {
        if let Ok(cursor) = GcCursor::decode(bytes, allowed) {
            assert_eq!(cursor.encode(), bytes, "the encoding of a cursor is unique");
        }
    }
}
