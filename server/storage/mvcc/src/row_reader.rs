//! Read access to the rows of one keyspace.

use bytes::Bytes;
use elastickv_engine::{Direction, KeyspaceName, View};
use elastickv_types::Timestamp;

use crate::expiry;
use crate::row_cipher::{DecryptedRow, RowCipher};
use crate::rowkey::RowKey;
use crate::{Result, RowError};

/// A view of a keyspace, the cipher that decrypts its rows, and the oldest readable timestamp.
#[derive(Clone, Copy, Debug)]
pub struct RowReader<'a> {
    pub view: &'a dyn View,
    pub keyspace: &'a KeyspaceName,
    pub cipher: &'a dyn RowCipher,
    /// Versions below this timestamp may have been collected. Get this timestamp after you open the view
    /// ([`ReadPins::oldest`](crate::ReadPins::oldest)).
    pub oldest: Timestamp,
}

impl RowReader<'_> {
    /// Fails if `at` is below the oldest readable timestamp.
    pub(crate) fn check_retained(&self, at: Timestamp) -> Result<()> {
        check_retained(at, self.oldest)
    }

    pub(crate) fn decode(&self, raw: &[u8]) -> Result<RowKey> {
        RowKey::decode(raw).map_err(|reason| self.not_a_key(reason))
    }

    pub(crate) fn not_a_key(&self, reason: &'static str) -> RowError {
        RowError::RowKey { keyspace: self.keyspace.to_string(), reason }
    }

    /// The newest stored version of a key at or below a timestamp.
    pub(crate) fn newest(&self, user_key: &[u8], at: Timestamp) -> Result<Option<(Bytes, Bytes)>> {
        let versions = RowKey::versions(user_key, at);
        Ok(self.view.range(self.keyspace, versions, Direction::Forward)?.next().transpose()?)
    }

    /// Like [`Self::newest`], but much faster if the key has no later version. The row may come from a cache, and may
    /// be encrypted with another DEK than in the view.
    pub(crate) fn look_up(&self, user_key: &[u8], at: Timestamp) -> Result<Option<(Bytes, Bytes)>> {
        match self.view.first_with_prefix(self.keyspace, &RowKey::prefix(user_key))? {
            Some((raw_key, _)) if RowKey::commit_ts_of(&raw_key) > Some(at) => self.newest(user_key, at),
            latest => Ok(latest),
        }
    }

    /// Decrypts a version. Returns `None` if it is a tombstone or has expired at `at`.
    ///
    /// All readers use this function. It authenticates the row before it trusts the header. So a forged
    /// tombstone or a forged expiry time cannot hide a value.
    pub(crate) fn visible_row(
        &self,
        raw_key: &[u8],
        value: Bytes,
        at: Timestamp,
    ) -> Result<Option<DecryptedRow>> {
        let row = self.cipher.decrypt(raw_key, value)?;
        Ok((!hides(&row, at)).then_some(row))
    }
}

pub(crate) fn check_retained(at: Timestamp, oldest: Timestamp) -> Result<()> {
    match at < oldest {
        true => Err(RowError::ReadTimestampCompacted { asked: at, oldest }),
        false => Ok(()),
    }
}

/// Whether a version is a tombstone or has expired at `at`. In both cases, the key is absent for the reader.
pub(crate) fn hides(row: &DecryptedRow, at: Timestamp) -> bool {
    row.tombstone || expiry::is_expired(row.expire_at, at)
}
