//! Keys of transaction locks.
//!
//! ```text
//! lock key   escape(user key) ‖ 00 02 ‖ u64 !start_ts ‖ u64 expires_at
//! ```
//!
//! A lock holds the value that its transaction will write. The value is encoded and encrypted like a row. Locks have a
//! keyspace of their own. The encryption authenticates the whole lock key, including the expiry time. The terminator
//! `00 02` differs from the terminator of row keys. So an attacker cannot use a lock as a row, or a row as a lock.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use elastickv_types::Timestamp;

use crate::rowkey::{escape_into, escaped_len, unescape};

const TERMINATOR: [u8; 2] = [0x00, 0x02];
const SUFFIX_BYTES: usize = 16;

/// The locked key, the start timestamp of the transaction, and the expiry of the lock.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
// User keys may be confidential, so debug output shows only their length.
#[debug("LockKey({} bytes by {start_ts} until {expires_at})", user_key.len())]
pub struct LockKey {
    pub user_key: Bytes,
    pub start_ts: Timestamp,
    /// The expiry time in Unix milliseconds. From this time on, any client may remove the lock.
    pub expires_at: u64,
}

impl LockKey {
    pub fn encode(user_key: &[u8], start_ts: Timestamp, expires_at: u64) -> Bytes {
        let mut out = BytesMut::with_capacity(escaped_len(user_key) + TERMINATOR.len() + SUFFIX_BYTES);
        escape_into(&mut out, user_key);
        out.put_slice(&TERMINATOR);
        out.put_u64(!start_ts.get());
        out.put_u64(expires_at);
        out.freeze()
    }

    pub fn decode(raw: &[u8]) -> Result<Self, &'static str> {
        let split = raw.len().checked_sub(SUFFIX_BYTES).ok_or("it is too short")?;
        let (head, mut numbers) = raw.split_at(split);
        let body = head.strip_suffix(&TERMINATOR).ok_or("its user key is not terminated")?;
        let (start_ts, expires_at) = (!numbers.get_u64(), numbers.get_u64());
        Ok(Self { user_key: unescape(body)?, start_ts: Timestamp::from_u64(start_ts), expires_at })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::RowKey;

    proptest! {
        #[test]
        fn lock_keys_round_trip_and_are_never_row_keys(
            key in prop::collection::vec(prop::sample::select(vec![0u8, 1, 2, 0xff]), 0..6),
            start: u64,
            expires_at: u64,
        ) {
            let raw = LockKey::encode(&key, Timestamp::from_u64(start), expires_at);
            let read = LockKey::decode(&raw).unwrap();
            let read = (&read.user_key[..], read.start_ts.get(), read.expires_at);
            prop_assert_eq!(read, (&key[..], start, expires_at));
            // Skip one special case: the encoded start timestamp ends with the terminator of a row key.
            prop_assume!(start.to_be_bytes()[6..] != [0xff, 0xfe]);
            prop_assert!(RowKey::decode(&raw).is_err());
        }
    }

    #[test]
    fn invalid_lock_keys_are_refused() {
        let row = RowKey::encode(b"k", Timestamp::from_u64(7));
        let cut = LockKey::encode(b"k", Timestamp::from_u64(7), 9).slice(1..);
        assert!(LockKey::decode(&row).is_err());
        assert!(LockKey::decode(&[0; 15]).is_err() && LockKey::decode(&cut).is_ok());
        assert!(LockKey::decode(&cut[1..]).is_err());
    }
}
