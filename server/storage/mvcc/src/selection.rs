//! Reads the versions that a backup or a restore needs, page by page and in key order.

use std::ops::Bound;

use bytes::Bytes;
use elastickv_engine::LOST_VALUE;
use elastickv_engine::{Direction, KeyRange};
use elastickv_types::{SpanSet, Timestamp};
use serde::{Deserialize, Serialize};

use crate::DecryptedRow;
use crate::changes::{ChangedVersion, FeedLimits, RecentChanges};
use crate::expiry::NEVER;
use crate::history::KeyVersion;
use crate::key_iter::RawRow;
use crate::row_reader::{RowReader, hides};
use crate::rowkey::RowKey;
use crate::{Result, RowError};

/// The memory of a version, besides its key and its value.
const VERSION_OVERHEAD_BYTES: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Selection {
    /// The newest version of each key at `at`, unless it is a tombstone or has expired at `unexpired_at`.
    Values { at: Timestamp, unexpired_at: Timestamp },
    /// All versions of an interval, including tombstones.
    Changes { after: Timestamp, up_to: Timestamp },
    /// Like `Values`, but a lost value is [`LOST_VALUE`] instead of an error. A restore can then replace it.
    ValuesToReplace { at: Timestamp, unexpired_at: Timestamp },
}

#[derive(Default, Debug)]
pub struct SelectedPage {
    pub versions: Vec<ChangedVersion>,
    pub bytes: usize,
    /// The row key at which the next page begins. A page of changes can end between two versions of a key.
    pub next: Option<Bytes>,
}

impl SelectedPage {
    fn push(&mut self, key: Bytes, version: KeyVersion) {
        self.bytes += key.len() + version.value.len() + VERSION_OVERHEAD_BYTES;
        self.versions.push(ChangedVersion { key, version });
    }
}

impl RowReader<'_> {
    /// Returns the selected versions from the row key `from` on. A page may be empty even if it is not the last.
    pub fn select(
        &self,
        spans: &SpanSet,
        selection: Selection,
        from: &Bytes,
        limits: FeedLimits,
    ) -> Result<SelectedPage> {
        let (Selection::Values { at: oldest_needed, .. }
        | Selection::ValuesToReplace { at: oldest_needed, .. }
        | Selection::Changes { after: oldest_needed, .. }) = selection;
        self.check_retained(oldest_needed)?;
        let (mut page, mut visited, mut finished_key) = (SelectedPage::default(), 0, None);
        for range in spans.iter().filter_map(|span| rest_of(RowKey::range(&span.start, &span.end), from)) {
            for pair in self.view.range(self.keyspace, range, Direction::Forward)? {
                let (raw_key, value) = pair?;
                let row = RawRow::new(self, raw_key, value)?;
                visited += 1;
                if finished_key.as_ref() == Some(&row.head) {
                    continue;
                }
                if visited > limits.scanned_rows || page.bytes >= limits.page_bytes {
                    return Ok(SelectedPage { next: Some(row.raw_key), ..page });
                }
                let unexpired_at = match selection {
                    Selection::Values { at, unexpired_at }
                    | Selection::ValuesToReplace { at, unexpired_at }
                        if row.commit_ts <= at =>
                    {
                        Some(unexpired_at)
                    }
                    Selection::Changes { after, up_to }
                        if after < row.commit_ts && row.commit_ts <= up_to =>
                    {
                        None
                    }
                    _ => continue,
                };
                finished_key = unexpired_at.map(|_| row.head);
                let decrypted = match (self.cipher.decrypt(&row.raw_key, row.value), selection) {
                    (Err(RowError::Lost), Selection::ValuesToReplace { .. }) => DecryptedRow {
                        tombstone: false,
                        expire_at: NEVER,
                        body: Bytes::from_static(LOST_VALUE),
                    },
                    (decrypted, _) => decrypted?,
                };
                if !unexpired_at.is_some_and(|now| hides(&decrypted, now)) {
                    page.push(self.decode(&row.raw_key)?.user_key, KeyVersion::of(row.commit_ts, decrypted));
                }
            }
        }
        Ok(page)
    }

    /// Like [`Self::select`], but finds changes without a scan if `recent` still has all of them.
    pub fn select_recent(
        &self,
        recent: &RecentChanges,
        spans: &SpanSet,
        selection: Selection,
        from: &Bytes,
        limits: FeedLimits,
    ) -> Result<SelectedPage> {
        let rest = KeyRange { start: Bound::Included(from.clone()), end: Bound::Unbounded };
        let known = match selection {
            Selection::Changes { after, up_to } => {
                recent.after(after, &rest).map(|changed| (changed, after, up_to))
            }
            Selection::Values { .. } | Selection::ValuesToReplace { .. } => None,
        };
        let Some((mut changed, after, up_to)) = known else {
            return self.select(spans, selection, from, limits);
        };
        self.check_retained(after)?;
        changed.retain(|(commit_ts, _)| *commit_ts <= up_to);
        changed.sort_unstable_by(|(_, one), (_, other)| one.cmp(other));
        let mut page = SelectedPage::default();
        for (commit_ts, row_key) in changed {
            let key = self.decode(&row_key)?.user_key;
            if !spans.contains(&key) {
                continue;
            }
            if page.bytes >= limits.page_bytes {
                return Ok(SelectedPage { next: Some(row_key), ..page });
            }
            let stored = self.view.get(self.keyspace, &row_key)?.ok_or(RowError::MissingRow { commit_ts })?;
            page.push(key, KeyVersion::of(commit_ts, self.cipher.decrypt(&row_key, stored)?));
        }
        Ok(page)
    }
}

/// The part of a range that is at or after a row key.
fn rest_of(range: KeyRange, from: &Bytes) -> Option<KeyRange> {
    match (&range.start, &range.end) {
        (_, Bound::Excluded(end)) if end <= from => None,
        (Bound::Included(start), _) if start >= from => Some(range),
        _ => Some(KeyRange { start: Bound::Included(from.clone()), ..range }),
    }
}
