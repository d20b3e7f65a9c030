//! Row keys.
//!
//! ```text
//! row key   escape(user key) ‖ 00 01 ‖ u64 !commit_ts
//! escape    00 → 00 FF, every other byte as it is
//! ```
//!
//! The terminator sorts before every escaped byte. Rows are therefore ordered by user key, even if one key is
//! a prefix of another. The inverted timestamp puts the newest version first.

use std::ops::Bound;

use bytes::{BufMut, Bytes, BytesMut};
use elastickv_engine::{KeyRange, SUFFIX_BYTES};
use elastickv_types::Timestamp;

const TERMINATOR: [u8; 2] = [0x00, 0x01];
pub(crate) const TIMESTAMP_BYTES: usize = SUFFIX_BYTES;
pub(crate) const TOO_SHORT: &str = "it is shorter than a timestamp";

pub fn escaped_len(user_key: &[u8]) -> usize {
    user_key.len() + user_key.iter().filter(|&&byte| byte == 0).count()
}

pub(crate) fn escape_into(out: &mut BytesMut, user_key: &[u8]) {
    for part in user_key.split_inclusive(|&byte| byte == 0) {
        out.extend_from_slice(part);
        if part.last() == Some(&0) {
            out.put_u8(0xff);
        }
    }
}

/// The key of a version: the user key and the commit timestamp.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
// User keys may be confidential, so debug output shows only their length.
#[debug("RowKey({} bytes at {commit_ts})", user_key.len())]
pub struct RowKey {
    pub user_key: Bytes,
    pub commit_ts: Timestamp,
}

impl RowKey {
    pub fn encode(user_key: &[u8], commit_ts: Timestamp) -> Bytes {
        let mut out = BytesMut::with_capacity(Self::encoded_len(user_key));
        Self::encode_into(user_key, commit_ts, &mut out);
        out.freeze()
    }

    pub fn encoded_len(user_key: &[u8]) -> usize {
        escaped_len(user_key) + TERMINATOR.len() + TIMESTAMP_BYTES
    }

    pub fn encode_into(user_key: &[u8], commit_ts: Timestamp, out: &mut BytesMut) {
        escape_into(out, user_key);
        out.put_slice(&TERMINATOR);
        out.put_u64(!commit_ts.get());
    }

    /// The part of a row key that all versions of a user key share.
    pub(crate) fn prefix(user_key: &[u8]) -> BytesMut {
        let mut out = BytesMut::with_capacity(Self::encoded_len(user_key));
        escape_into(&mut out, user_key);
        out.put_slice(&TERMINATOR);
        out
    }

    pub fn decode(raw: &[u8]) -> Result<Self, &'static str> {
        let split = raw.len().checked_sub(TIMESTAMP_BYTES).ok_or(TOO_SHORT)?;
        let (head, timestamp) = raw.split_at(split);
        let body = head.strip_suffix(&TERMINATOR).ok_or("its user key is not terminated")?;
        let timestamp = timestamp.try_into().map_err(|_| TOO_SHORT)?;
        Ok(Self { user_key: unescape(body)?, commit_ts: Timestamp::from_u64(!u64::from_be_bytes(timestamp)) })
    }

    /// Decodes only the timestamp. Returns `None` if the row key is too short.
    pub(crate) fn commit_ts_of(raw: &[u8]) -> Option<Timestamp> {
        raw.last_chunk().map(|inverted| Timestamp::from_u64(!u64::from_be_bytes(*inverted)))
    }

    /// The range of all versions of a key at or below a timestamp, newest first.
    pub fn versions(user_key: &[u8], at: Timestamp) -> KeyRange {
        let mut last = Self::prefix(user_key);
        last.put_bytes(0xff, TIMESTAMP_BYTES);
        KeyRange { start: Bound::Included(Self::encode(user_key, at)), end: Bound::Included(last.freeze()) }
    }

    /// The range of all versions of the keys in `start..end`. An empty `end` means no upper bound.
    pub fn range(start: &[u8], end: &[u8]) -> KeyRange {
        let end = match end.is_empty() {
            true => Bound::Unbounded,
            false => Bound::Excluded(Self::prefix(end).freeze()),
        };
        KeyRange { start: Bound::Included(Self::prefix(start).freeze()), end }
    }
}

pub(crate) fn unescape(body: &[u8]) -> Result<Bytes, &'static str> {
    let mut out = BytesMut::with_capacity(body.len());
    let mut rest = body.iter();
    while let Some(&byte) = rest.next() {
        out.put_u8(byte);
        if byte == 0 && rest.next() != Some(&0xff) {
            return Err("a zero byte in its user key is not escaped");
        }
    }
    Ok(out.freeze())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn invalid_row_keys_are_refused() {
        for bad in [&b""[..], b"1234567", b"a12345678", b"\x00\x00\x00\x0112345678"] {
            assert!(RowKey::decode(bad).is_err(), "{bad:?}");
        }
    }

    fn key() -> impl Strategy<Value = Vec<u8>> {
        // With few distinct bytes, keys are often prefixes of each other.
        let byte = prop_oneof![4 => prop::sample::select(vec![0u8, 1, 2, 0xfe, 0xff]), 1 => any::<u8>()];
        prop::collection::vec(byte, 0..6)
    }

    fn timestamp() -> impl Strategy<Value = u64> {
        prop_oneof![0u64..4, any::<u64>()]
    }

    proptest! {
        #[test]
        fn rows_sort_by_key_then_newest_first(a in key(), b in key(), s in timestamp(), t in timestamp()) {
            let (s, t) = (Timestamp::from_u64(s), Timestamp::from_u64(t));
            let rows = RowKey::encode(&a, s).cmp(&RowKey::encode(&b, t));
            prop_assert_eq!(rows, a.cmp(&b).then(t.cmp(&s)));
        }

        #[test]
        fn row_keys_round_trip(a in key(), s: u64) {
            let s = Timestamp::from_u64(s);
            let back = RowKey::decode(&RowKey::encode(&a, s)).unwrap();
            prop_assert_eq!((&back.user_key[..], back.commit_ts), (&a[..], s));
        }
    }
}
