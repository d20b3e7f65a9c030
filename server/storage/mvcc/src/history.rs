//! Reads the versions of one key.

use bytes::Bytes;
use elastickv_engine::Direction;
use elastickv_types::Timestamp;

use crate::Result;
use crate::row_cipher::DecryptedRow;
use crate::row_reader::{RowReader, hides};
use crate::rowkey::RowKey;
use crate::scan::PageLimit;

#[derive(Clone, PartialEq, Eq, derive_more::Debug, serde::Serialize, serde::Deserialize)]
#[debug(
    "KeyVersion({} of {} bytes at {commit_ts})",
    if *tombstone { "tombstone" } else { "value" },
    value.len()
)]
pub struct KeyVersion {
    pub commit_ts: Timestamp,
    pub tombstone: bool,
    /// Unix time in milliseconds; zero means never.
    pub expire_at: u64,
    pub value: Bytes,
}

impl KeyVersion {
    pub(crate) fn of(commit_ts: Timestamp, row: DecryptedRow) -> Self {
        Self { commit_ts, tombstone: row.tombstone, expire_at: row.expire_at, value: row.body }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub struct KeyHistory {
    /// The versions, newest first.
    pub versions: Vec<KeyVersion>,
    /// The timestamp from which to continue, or `None` if there are no more versions.
    pub next: Option<Timestamp>,
}

impl RowReader<'_> {
    /// Returns the versions of a key at or below a timestamp, newest first, up to a limit.
    ///
    /// The history ends with the version that is visible at the oldest readable timestamp. Older versions are
    /// never returned, even if they are still stored. So the answer is the same on every replica.
    pub fn history(&self, user_key: &[u8], from: Timestamp, limit: PageLimit) -> Result<KeyHistory> {
        self.check_retained(from)?;
        let mut versions = Vec::new();
        let mut bytes = 0;
        let range = RowKey::versions(user_key, from);
        for pair in self.view.range(self.keyspace, range, Direction::Forward)? {
            let (raw_key, value) = pair?;
            let commit_ts = self.decode(&raw_key)?.commit_ts;
            let row = self.cipher.decrypt(&raw_key, value)?;
            let last = commit_ts <= self.oldest;
            if last && hides(&row, self.oldest) {
                break;
            }
            bytes += row.body.len();
            let full = versions.len() >= limit.pairs.get() || bytes > limit.bytes;
            if full && !versions.is_empty() {
                // A read below `oldest` would be rejected, so the next page starts at `oldest` or above.
                return Ok(KeyHistory { versions, next: Some(commit_ts.max(self.oldest)) });
            }
            versions.push(KeyVersion::of(commit_ts, row));
            if last {
                break;
            }
        }
        Ok(KeyHistory { versions, next: None })
    }
}
