//! Finds the keys to delete for a delete-range request.

use std::num::NonZeroUsize;

use bytes::Bytes;
use elastickv_engine::Direction;
use elastickv_types::Timestamp;

use crate::Result;
use crate::key_iter::KeyIter;
use crate::row::RowHeader;
use crate::row_reader::RowReader;

/// Limits of one page. Each page advances by at least one key.
#[derive(Clone, Copy, Debug)]
pub struct DeleteRangeLimit {
    pub keys: NonZeroUsize,
    pub bytes: usize,
    pub visited: usize,
}

#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("DeletableKeys({} keys, more: {})", keys.len(), next.is_some())]
pub struct DeletableKeys {
    pub keys: Vec<Bytes>,
    /// The key to continue from, or `None` at the end of the range.
    pub next: Option<Bytes>,
}

impl RowReader<'_> {
    /// Returns one page of the keys in `start..end`. Skips a key if its newest version is a tombstone.
    ///
    /// Rows are not decrypted. If a row cannot be parsed, its key is still returned, so that the client can delete it.
    /// Without decryption, a forged tombstone looks real, so its key is skipped. Readers of that key still get an
    /// error. To repair the key, delete it with a single-key request.
    pub fn deletable_keys(&self, start: &[u8], end: &[u8], limit: DeleteRangeLimit) -> Result<DeletableKeys> {
        let mut key_iter = KeyIter::new(self, start, end, Timestamp::MAX, Direction::Forward)?;
        let mut keys: Vec<Bytes> = Vec::new();
        let (mut bytes, mut has_advanced) = (0, false);
        while let Some(entry) = key_iter.next()? {
            let deleted = entry.newest.is_none_or(|(_, value)| is_tombstone(value));
            let size = if deleted { 0 } else { entry.user_key.len() };
            let full = !deleted && (keys.len() >= limit.keys.get() || bytes + size > limit.bytes);
            if has_advanced && (key_iter.visited() > limit.visited || full) {
                return Ok(DeletableKeys { keys, next: Some(entry.user_key) });
            }
            has_advanced = true;
            if !deleted {
                bytes += size;
                keys.push(entry.user_key);
            }
        }
        Ok(DeletableKeys { keys, next: None })
    }
}

fn is_tombstone(value: Bytes) -> bool {
    RowHeader::split(value).is_ok_and(|(header, _)| header.tombstone)
}
