//! The changes to a range of keys, in commit order.
//!
//! Every change is a row, but rows are sorted by key and not by time. So a [`ChangeFeed`] works on one
//! *window* (an interval of commit timestamps) at a time. The feed collects and sorts the row keys of the
//! window. Then it reads their values page by page. The feed finds the row keys in one of two ways:
//!
//! - A feed that is close to the newest commit gets the row keys from [`RecentChanges`], an in-memory index
//!   of the latest rows.
//! - A feed that is further behind scans its range of keys. If the row keys need too much memory, the feed
//!   shortens the window. It scans the range again for the next window.
//!
//! Versions above the oldest readable timestamp never change. So each step of a feed can use a new view of the store.
//! While a feed waits for a slow reader, it holds no view. It therefore blocks neither garbage collection nor the
//! replacement of the store.

use std::collections::{BTreeSet, VecDeque};
use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use elastickv_engine::{Batch, BatchOp, Direction, KeyRange, KeyspaceName};
use elastickv_types::{Span, Timestamp};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::feed_position::FeedPosition;
use crate::history::KeyVersion;
use crate::row_reader::RowReader;
use crate::rowkey::{RowKey, TIMESTAMP_BYTES, TOO_SHORT};
use crate::{Result, RowError};

/// A commit timestamp and a row key. Sorting these pairs puts the changes in commit order.
type ChangedRow = (Timestamp, Bytes);

/// Approximate memory of a [`ChangedRow`], with the overhead of its allocation.
fn memory_of((_, row_key): &ChangedRow) -> usize {
    row_key.len() + 96
}

fn before(timestamp: Timestamp) -> Timestamp {
    Timestamp::from_u64(timestamp.get().saturating_sub(1))
}

/// An increment that the index does not cover must scan all rows. So the index may be this many times larger for it.
const BACKUP_INDEX_FACTOR: usize = 8;

/// The keys of the most recently committed rows of a group.
#[derive(derive_more::Debug)]
#[debug("RecentChanges")]
pub struct RecentChanges {
    max_bytes: usize,
    index: Mutex<ChangeIndex>,
}

struct ChangeIndex {
    /// `rows` contains all changes after this timestamp, oldest first.
    complete_after: Timestamp,
    rows: VecDeque<ChangedRow>,
    bytes: usize,
    /// Created by the first conflict check, so that plain writes do not have to update it.
    last_commits: Option<LastCommits>,
    /// The next increment of a backup needs the changes after this timestamp.
    wanted_after: Option<Timestamp>,
}

/// Upper bounds for the timestamps of the last commits of all keys. Keys with the same hash share a bound.
struct LastCommits(Box<[Timestamp; Self::SLOTS]>);

impl LastCommits {
    /// If 1,000 other keys were written since a read, about 6 % of the checks still need the store.
    const SLOTS: usize = 1 << 14;

    #[expect(clippy::indexing_slicing, reason = "the index is below the length")]
    fn of(&mut self, row_key: &[u8]) -> &mut Timestamp {
        let prefix = row_key.split_last_chunk::<TIMESTAMP_BYTES>().map_or(row_key, |(prefix, _)| prefix);
        &mut self.0[xxh3_64(prefix) as usize % Self::SLOTS]
    }
}

/// The keys of the new rows in a batch.
#[derive(derive_more::Debug)]
#[debug("AddedRows({})", _0.len())]
pub struct AddedRows(Vec<ChangedRow>);

impl AddedRows {
    pub fn of(batch: &Batch, rows: &KeyspaceName) -> Self {
        let added = batch.ops().iter().filter_map(|op| match op {
            BatchOp::Put { keyspace, key, .. } if keyspace == rows => {
                Some((RowKey::commit_ts_of(key)?, key.clone()))
            }
            _ => None,
        });
        let mut added: Vec<_> = added.collect();
        added.sort_by_key(|(commit_ts, _)| *commit_ts);
        Self(added)
    }

    /// Removes the rows of a span whose commit timestamps are in `committed`.
    pub fn remove(&mut self, span: &Span, committed: impl RangeBounds<Timestamp>) {
        let KeyRange { start, end } = RowKey::range(&span.start, &span.end);
        let is_inside =
            |row_key: &Bytes| RangeBounds::<Bytes>::contains(&(start.as_ref(), end.as_ref()), row_key);
        self.0.retain(|(commit_ts, row_key)| !(committed.contains(commit_ts) && is_inside(row_key)));
    }
}

impl RecentChanges {
    pub fn new(last_commit_ts: Timestamp, max_bytes: usize) -> Self {
        let (rows, bytes, last_commits) = Default::default();
        let index =
            ChangeIndex { complete_after: last_commit_ts, rows, bytes, last_commits, wanted_after: None };
        Self { max_bytes, index: Mutex::new(index) }
    }

    /// Adds rows to the index. Call this function before the rows become visible in the store.
    pub fn record(&self, added: AddedRows) {
        let mut index = self.index.lock();
        index.bytes += added.0.iter().map(memory_of).sum::<usize>();
        for row in added.0 {
            if let Some(last_commits) = &mut index.last_commits {
                let last_commit = last_commits.of(&row.1);
                *last_commit = row.0.max(*last_commit);
            }
            // A transaction across groups can commit below the newest timestamp.
            match index.rows.back().is_none_or(|(last, _)| *last <= row.0) {
                true => index.rows.push_back(row),
                false => {
                    let position = index.rows.partition_point(|(commit_ts, _)| *commit_ts <= row.0);
                    index.rows.insert(position, row);
                }
            }
        }
        let is_wanted = |index: &ChangeIndex| {
            index.wanted_after.zip(index.rows.front()).is_some_and(|(after, (oldest, _))| *oldest > after)
        };
        if index.bytes > self.max_bytes * BACKUP_INDEX_FACTOR {
            index.wanted_after = None;
        }
        while index.bytes > self.max_bytes
            && !is_wanted(&index)
            && let Some(oldest) = index.rows.pop_front()
        {
            index.bytes -= memory_of(&oldest);
            index.complete_after = index.complete_after.max(oldest.0);
        }
    }

    /// Lets the index grow beyond its usual size, up to a limit, so that it keeps the changes after a timestamp.
    pub fn keep_after(&self, after: Timestamp) {
        self.index.lock().wanted_after = Some(after);
    }

    /// Call this after a snapshot was installed, or after keys were adopted. Records that the index lacks the
    /// changes up to `last_commit_ts`.
    pub fn skip_to(&self, last_commit_ts: Timestamp) {
        let mut index = self.index.lock();
        (index.complete_after, index.last_commits) = (last_commit_ts, None);
    }

    /// If this function returns `false`, the store has no version of the key after the timestamp.
    pub fn may_have_changed(&self, key: &[u8], after: Timestamp) -> bool {
        let ChangeIndex { complete_after, rows, last_commits, .. } = &mut *self.index.lock();
        let last_commits = last_commits.get_or_insert_with(|| {
            let newest = rows.back().map_or(*complete_after, |(commit_ts, _)| *commit_ts.max(complete_after));
            LastCommits(Box::new([newest; LastCommits::SLOTS]))
        });
        *last_commits.of(&RowKey::encode(key, after)) > after
    }

    /// The user keys that have changed after a timestamp. Returns `None` if they are unknown or exceed `limit`.
    pub fn keys_after(&self, after: Timestamp, limit: usize) -> Option<Vec<Bytes>> {
        let index = self.index.lock();
        let newer = index.rows.range(index.rows.partition_point(|(commit_ts, _)| *commit_ts <= after)..);
        let is_known = index.complete_after <= after && newer.len() <= limit;
        is_known
            .then(|| newer.filter_map(|(_, row_key)| Some(RowKey::decode(row_key).ok()?.user_key)).collect())
    }

    /// The changes in `range` after a timestamp. Returns `None` if the index no longer contains all of them.
    pub(crate) fn after(&self, after: Timestamp, range: &KeyRange) -> Option<Vec<ChangedRow>> {
        let index = self.index.lock();
        let bounds = (range.start.as_ref(), range.end.as_ref());
        (index.complete_after <= after).then(|| {
            let first = index.rows.partition_point(|(commit_ts, _)| *commit_ts <= after);
            let newer = index.rows.range(first..);
            newer.filter(|(_, row_key)| RangeBounds::<Bytes>::contains(&bounds, row_key)).cloned().collect()
        })
    }
}

/// Bounds the memory of a feed and the duration of its steps.
#[derive(Clone, Copy, Debug)]
pub struct FeedLimits {
    /// The memory limit for the row keys of a window. A single transaction may exceed this limit.
    pub window_bytes: usize,
    /// The maximum number of rows that one step scans.
    pub scanned_rows: usize,
    /// When a page reaches this size, the page ends after the current transaction.
    pub page_bytes: usize,
    /// A page ends at this size even within a transaction.
    pub max_page_bytes: usize,
}

impl Default for FeedLimits {
    fn default() -> Self {
        Self { window_bytes: 4 << 20, scanned_rows: 50_000, page_bytes: 256 << 10, max_page_bytes: 2 << 20 }
    }
}

/// A new version of a key.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[debug("ChangedVersion({version:?})")]
pub struct ChangedVersion {
    pub key: Bytes,
    pub version: KeyVersion,
}

impl ChangedVersion {
    /// The position of a feed that has just returned this change.
    pub fn position(&self) -> FeedPosition {
        FeedPosition::after_key(self.version.commit_ts, self.key.clone())
    }
}

/// Returns each change of some spans once, sorted by commit timestamp and then by key.
#[derive(derive_more::Debug)]
#[debug("ChangeFeed(at {position:?}, window ends at {window_end})")]
pub struct ChangeFeed {
    /// Sorted, and without overlaps.
    ranges: Vec<KeyRange>,
    limits: FeedLimits,
    position: FeedPosition,
    /// The window contains the changes after `position`, up to and including this timestamp.
    window_end: Timestamp,
    window: BTreeSet<ChangedRow>,
    window_bytes: usize,
    /// The rows that must still be scanned before the window is complete.
    unscanned: VecDeque<KeyRange>,
}

impl ChangeFeed {
    /// Creates a feed of the changes to `start..end` after a timestamp. An empty `end` means no upper bound.
    pub fn new(start: &[u8], end: &[u8], after: Timestamp, limits: FeedLimits) -> Self {
        let span = Span { start: Bytes::copy_from_slice(start), end: Bytes::copy_from_slice(end) };
        Self::of_spans(&[span], FeedPosition::after(after), limits)
    }

    /// Creates a feed that continues at a position. The spans must be sorted and must not overlap.
    pub fn of_spans(spans: &[Span], position: FeedPosition, limits: FeedLimits) -> Self {
        Self {
            ranges: spans.iter().map(|span| RowKey::range(&span.start, &span.end)).collect(),
            limits,
            window_end: position.resolved(),
            position,
            window: BTreeSet::new(),
            window_bytes: 0,
            unscanned: VecDeque::new(),
        }
    }

    /// All changes up to this timestamp have been returned.
    pub fn resolved(&self) -> Timestamp {
        self.position.resolved()
    }

    pub fn position(&self) -> &FeedPosition {
        &self.position
    }

    /// Whether the feed has collected changes that it has not returned yet, or is still collecting them.
    pub fn has_open_window(&self) -> bool {
        self.resolved() < self.window_end
    }

    /// Does a bounded amount of work and returns the next changes, which may be an empty list. `rows` must
    /// contain all changes up to `settled`. All future commits must have a timestamp above `settled`.
    pub fn step(
        &mut self,
        rows: &RowReader<'_>,
        recent: &RecentChanges,
        settled: Timestamp,
    ) -> Result<Vec<ChangedVersion>> {
        rows.check_retained(self.resolved())?;
        if !self.has_open_window() && self.resolved() < settled {
            self.window_end = settled;
            match recent.after(self.resolved(), &self.outer_range()) {
                Some(mut changed) => {
                    changed.retain(|(_, row_key)| self.covers(row_key));
                    changed.into_iter().for_each(|row| self.add(row));
                }
                None => self.unscanned = self.ranges.clone().into(),
            }
        }
        self.scan(rows)?;
        if self.unscanned.is_empty() { self.read_page(rows) } else { Ok(Vec::new()) }
    }

    /// The smallest range that contains all ranges of the feed.
    fn outer_range(&self) -> KeyRange {
        let bounds = self.ranges.first().zip(self.ranges.last());
        bounds.map_or(KeyRange::ALL, |(first, last)| KeyRange {
            start: first.start.clone(),
            end: last.end.clone(),
        })
    }

    fn covers(&self, row_key: &Bytes) -> bool {
        let ends_before = |range: &KeyRange| matches!(&range.end, Bound::Excluded(end) if end <= row_key);
        let range = self.ranges.get(self.ranges.partition_point(ends_before));
        range.is_some_and(|range| matches!(&range.start, Bound::Included(start) if start <= row_key))
    }

    fn scan(&mut self, rows: &RowReader<'_>) -> Result<()> {
        let mut visited = 0;
        while let Some(range) = self.unscanned.front().cloned() {
            for row in rows.view.range(rows.keyspace, range, Direction::Forward)? {
                let (row_key, _) = row?;
                if visited >= self.limits.scanned_rows
                    && let Some(rest) = self.unscanned.front_mut()
                {
                    rest.start = Bound::Included(Bytes::copy_from_slice(&row_key));
                    return Ok(());
                }
                visited += 1;
                let commit_ts = RowKey::commit_ts_of(&row_key).ok_or_else(|| rows.not_a_key(TOO_SHORT))?;
                if self.resolved() < commit_ts && commit_ts <= self.window_end {
                    // Without a copy, the key would keep a whole block of the store in memory.
                    self.add((commit_ts, Bytes::copy_from_slice(&row_key)));
                }
            }
            self.unscanned.pop_front();
        }
        Ok(())
    }

    /// Adds a row to the window. If the window becomes too large, its newest transactions are left for the
    /// next window.
    fn add(&mut self, row: ChangedRow) {
        let memory = memory_of(&row);
        if row.0 > self.window_end || self.position.has_passed(row.0, &row.1) || !self.window.insert(row) {
            return;
        }
        self.window_bytes += memory;
        while self.window_bytes > self.limits.window_bytes
            && let (Some(&(oldest, _)), Some(&(newest, _))) = (self.window.first(), self.window.last())
            && oldest < newest
        {
            self.window_end = before(newest);
            self.window_bytes -=
                self.window.split_off(&(newest, Bytes::new())).iter().map(memory_of).sum::<usize>();
        }
    }

    fn read_page(&mut self, rows: &RowReader<'_>) -> Result<Vec<ChangedVersion>> {
        let (mut changes, mut bytes) = (Vec::<ChangedVersion>::new(), 0);
        while let Some(row @ (commit_ts, row_key)) = self.window.first() {
            let same_transaction = changes.last().is_some_and(|last| last.version.commit_ts == *commit_ts);
            let limit = if same_transaction { self.limits.max_page_bytes } else { self.limits.page_bytes };
            if bytes >= limit {
                break;
            }
            let stored = rows
                .view
                .get(rows.keyspace, row_key)?
                .ok_or(RowError::MissingRow { commit_ts: *commit_ts })?;
            let version = KeyVersion::of(*commit_ts, rows.cipher.decrypt(row_key, stored)?);
            bytes += memory_of(row) + version.value.len();
            changes.push(ChangedVersion { key: rows.decode(row_key)?.user_key, version });
            self.window_bytes -= memory_of(row);
            self.window.pop_first();
        }
        let reached = match (self.window.first(), changes.last()) {
            (Some((next, _)), Some(last)) if *next == last.version.commit_ts => last.position(),
            (Some((next, _)), _) => FeedPosition::after(next.previous()),
            (None, _) => FeedPosition::after(self.window_end),
        };
        self.position = reached.max(self.position.clone());
        Ok(changes)
    }
}
