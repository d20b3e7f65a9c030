//! Reads all readable versions of a span, so that another group can take over its keys.

use std::ops::Bound;

use bytes::Bytes;
use elastickv_engine::{Direction, KeyRange};
use elastickv_types::{KeySpan, Timestamp};

use crate::Result;
use crate::changes::{ChangedVersion, FeedLimits};
use crate::history::KeyVersion;
use crate::key_iter::RawRow;
use crate::row_reader::{RowReader, hides};
use crate::rowkey::RowKey;

/// Returns each version that a read between `oldest` and `up_to` can see, and the tombstones in that interval.
///
/// These versions never change, so each step can use a new view of the store.
#[derive(derive_more::Debug)]
#[debug("VersionExport({oldest} to {up_to})")]
pub struct VersionExport {
    oldest: Timestamp,
    up_to: Timestamp,
    limits: FeedLimits,
    unread: Option<KeyRange>,
    /// The last key that had a version at or below `oldest`. Its remaining versions are garbage.
    finished_key: Option<Bytes>,
}

impl VersionExport {
    pub fn new(span: KeySpan<'_>, oldest: Timestamp, up_to: Timestamp, limits: FeedLimits) -> Self {
        Self { oldest, up_to, limits, unread: Some(RowKey::range(span.start, span.end)), finished_key: None }
    }

    pub fn is_done(&self) -> bool {
        self.unread.is_none()
    }

    /// Does a bounded amount of work and returns the next versions, which may be an empty list. `rows` must contain all
    /// changes up to `up_to`. An export cannot continue after an error.
    pub fn step(&mut self, rows: &RowReader<'_>) -> Result<Vec<ChangedVersion>> {
        rows.check_retained(self.oldest)?;
        let (mut page, mut bytes) = (Vec::new(), 0);
        let Some(range) = self.unread.clone() else { return Ok(page) };
        for (visited, pair) in rows.view.range(rows.keyspace, range.clone(), Direction::Forward)?.enumerate()
        {
            let (raw_key, value) = pair?;
            if visited >= self.limits.scanned_rows || bytes >= self.limits.page_bytes {
                self.unread = Some(KeyRange { start: Bound::Included(raw_key), ..range });
                return Ok(page);
            }
            let row = RawRow::new(rows, raw_key, value)?;
            let row_bytes = row.raw_key.len() + row.value.len();
            if let Some(version) = self.decrypt_if_readable(rows, row)? {
                // The stored row may be compressed.
                bytes += row_bytes.max(version.key.len() + version.version.value.len());
                page.push(version);
            }
        }
        self.unread = None;
        Ok(page)
    }

    fn decrypt_if_readable(&mut self, rows: &RowReader<'_>, row: RawRow) -> Result<Option<ChangedVersion>> {
        if row.commit_ts > self.up_to || self.finished_key.as_ref() == Some(&row.head) {
            return Ok(None);
        }
        let decrypted = rows.cipher.decrypt(&row.raw_key, row.value)?;
        if row.commit_ts <= self.oldest {
            self.finished_key = Some(row.head);
            if hides(&decrypted, self.oldest) {
                return Ok(None);
            }
        }
        let key = rows.decode(&row.raw_key)?.user_key;
        Ok(Some(ChangedVersion { key, version: KeyVersion::of(row.commit_ts, decrypted) }))
    }
}
