//! Finds versions that were committed after a read. The state machine uses them to detect conflicts.
//!
//! Tombstones are included, because a deletion is a conflict too. Rows are not decrypted, since the commit
//! timestamp is part of the row key. The expiry of a value creates no new version. So the caller must check
//! separately whether a value in the read set has expired.

use bytes::Bytes;
use elastickv_engine::{Direction, KeyspaceName, View};
use elastickv_types::Timestamp;

use crate::RowError;
use crate::key_iter::KeyIter;
use crate::row::RowHeader;
use crate::row_cipher::CleartextCipher;
use crate::row_reader::RowReader;
use crate::{Result, expiry};

/// The commit timestamp of the key's newest version, if that timestamp is later than `than`.
pub fn newer_version(
    view: &dyn View,
    keyspace: &KeyspaceName,
    user_key: &[u8],
    than: Timestamp,
) -> Result<Option<Timestamp>> {
    let rows = rows(view, keyspace);
    let Some((raw_key, _)) = rows.look_up(user_key, Timestamp::MAX)? else { return Ok(None) };
    let newest = rows.decode(&raw_key)?.commit_ts;
    Ok((newest > than).then_some(newest))
}

/// The first key in `start..end` with a version newer than `than`. An empty `end` means no upper bound.
pub fn first_newer_version(
    view: &dyn View,
    keyspace: &KeyspaceName,
    (start, end): (&[u8], &[u8]),
    than: Timestamp,
) -> Result<Option<(Bytes, Timestamp)>> {
    let rows = rows(view, keyspace);
    let mut key_iter = KeyIter::new(&rows, start, end, Timestamp::MAX, Direction::Forward)?;
    while let Some(entry) = key_iter.next()? {
        let Some((raw_key, _)) = entry.newest else { continue };
        let newest = rows.decode(&raw_key)?.commit_ts;
        if newest > than {
            return Ok(Some((entry.user_key, newest)));
        }
    }
    Ok(None)
}

/// The expiry of a value that was read.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
// User keys may be confidential.
#[debug("ValueExpiry(at {at})")]
#[derive(serde::Serialize, serde::Deserialize)]
pub struct ValueExpiry {
    pub key: Bytes,
    /// Unix time in milliseconds.
    pub at: u64,
}

impl ValueExpiry {
    /// Returns `None` if the value never expires, or had already expired at `read_ts`.
    pub fn of(key: &[u8], expire_at: u64, read_ts: Timestamp) -> Option<Self> {
        let expires = expire_at != expiry::NEVER && !expiry::is_expired(expire_at, read_ts);
        expires.then(|| Self { key: Bytes::copy_from_slice(key), at: expire_at })
    }

    pub fn earliest(one: Option<Self>, other: Option<Self>) -> Option<Self> {
        one.into_iter().chain(other).min_by_key(|expiry| expiry.at)
    }
}

/// Properties of the keys and ranges that were read at a timestamp.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadSummary {
    /// The number of rows to visit in order to check the ranges for changes.
    pub rows: usize,
    pub earliest_expiry: Option<ValueExpiry>,
}

/// Summarizes a read set. Visits at most `max_rows` rows of its ranges. The expiry times of values newer than `read_ts`
/// do not matter, because these values cause a conflict anyway.
pub fn summarize_reads<'s>(
    rows: &RowReader<'_>,
    ranges: impl Iterator<Item = (&'s [u8], &'s [u8])>,
    keys: impl Iterator<Item = &'s [u8]>,
    read_ts: Timestamp,
    max_rows: usize,
) -> Result<ReadSummary> {
    let (mut visited, mut earliest_expiry) = (0, None);
    let mut note_expiry = |key: &[u8], newest: Option<(Bytes, Bytes)>| -> Result<()> {
        if let Some((raw_key, value)) = newest {
            let expire_at = match RowHeader::split(&value[..]) {
                Err(RowError::Lost) => rows.cipher.decrypt(&raw_key, value)?.expire_at,
                split => split?.0.expire_at,
            };
            let expiry = ValueExpiry::of(key, expire_at, read_ts);
            earliest_expiry = ValueExpiry::earliest(earliest_expiry.take(), expiry);
        }
        Ok(())
    };
    for (start, end) in ranges {
        let mut key_iter = KeyIter::new(rows, start, end, Timestamp::MAX, Direction::Forward)?;
        while visited + key_iter.visited() < max_rows
            && let Some(entry) = key_iter.next()?
        {
            note_expiry(&entry.user_key, entry.newest)?;
        }
        visited += key_iter.visited();
    }
    for key in keys {
        note_expiry(key, rows.look_up(key, read_ts)?)?;
    }
    Ok(ReadSummary { rows: visited, earliest_expiry })
}

/// A reader that does not decrypt rows. `oldest` can be zero, because callers search only for recent versions, which
/// garbage collection never removes.
fn rows<'a>(view: &'a dyn View, keyspace: &'a KeyspaceName) -> RowReader<'a> {
    RowReader { view, keyspace, cipher: &CleartextCipher, oldest: Timestamp::ZERO }
}
