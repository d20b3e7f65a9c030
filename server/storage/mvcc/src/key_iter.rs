//! Iterates over the keys of a range. The cost per key is bounded, even if the key has many versions.
//!
//! For each key, the iterator finds the newest version at or below a timestamp. It first reads row by row, which is
//! cheap for a few versions. After [`ROWS_BEFORE_SEEK`] rows of one key, it uses a seek to skip the other versions. The
//! iterator works in both directions and can resume at any key.

use std::ops::Bound;

use bytes::Bytes;
use elastickv_engine::{Direction, KeyRange, KeyValueIter};
use elastickv_types::Timestamp;

use crate::Result;
use crate::row_reader::RowReader;
use crate::rowkey::{self, RowKey};

/// After this many rows of one key, the iterator seeks. One seek costs about as much as reading these rows.
const ROWS_BEFORE_SEEK: usize = 16;

/// A stored row, with its key split into user key and timestamp.
pub(crate) struct RawRow {
    /// The row key without the timestamp. It identifies the user key.
    pub(crate) head: Bytes,
    pub(crate) commit_ts: Timestamp,
    pub(crate) raw_key: Bytes,
    pub(crate) value: Bytes,
}

impl RawRow {
    /// Splits a row key. The user key is only validated when it is decoded.
    pub(crate) fn new(rows: &RowReader<'_>, raw_key: Bytes, value: Bytes) -> Result<Self> {
        let commit_ts = RowKey::commit_ts_of(&raw_key).ok_or_else(|| rows.not_a_key(rowkey::TOO_SHORT))?;
        let head = raw_key.slice(..raw_key.len() - rowkey::TIMESTAMP_BYTES);
        Ok(Self { head, commit_ts, raw_key, value })
    }
}

/// A key, and its newest version at or below the requested timestamp, if any.
pub(crate) struct KeyEntry {
    pub(crate) user_key: Bytes,
    pub(crate) newest: Option<(Bytes, Bytes)>,
    /// The timestamp of the first row that was read. In a forward scan, that is the last version of the key.
    pub(crate) first_ts: Timestamp,
}

pub(crate) struct KeyIter<'v> {
    rows: RowReader<'v>,
    pairs: KeyValueIter<'v>,
    range: KeyRange,
    at: Timestamp,
    direction: Direction,
    /// The current key, encoded and decoded. More rows of it may follow.
    current: Option<(Bytes, Bytes)>,
    /// The first row of the next key, if it was already read.
    next_row: Option<RawRow>,
    visited: usize,
}

impl<'v> KeyIter<'v> {
    pub(crate) fn new(
        rows: &RowReader<'v>,
        start: &[u8],
        end: &[u8],
        at: Timestamp,
        direction: Direction,
    ) -> Result<Self> {
        Self::over(rows, RowKey::range(start, end), at, direction)
    }

    pub(crate) fn over(
        rows: &RowReader<'v>,
        range: KeyRange,
        at: Timestamp,
        direction: Direction,
    ) -> Result<Self> {
        let pairs = rows.view.range(rows.keyspace, range.clone(), direction)?;
        Ok(Self { rows: *rows, pairs, range, at, direction, current: None, next_row: None, visited: 0 })
    }

    /// The number of rows visited so far. A seek counts as one row.
    pub(crate) fn visited(&self) -> usize {
        self.visited
    }

    pub(crate) fn next(&mut self) -> Result<Option<KeyEntry>> {
        let Some(first) = self.first_of_next_key()? else { return Ok(None) };
        let user_key = self.rows.decode(&first.raw_key)?.user_key;
        self.current = Some((first.head.clone(), user_key.clone()));
        let (first_ts, newest) = (first.commit_ts, self.newest(first, &user_key)?);
        Ok(Some(KeyEntry { user_key, newest, first_ts }))
    }

    fn first_of_next_key(&mut self) -> Result<Option<RawRow>> {
        if let Some(row) = self.next_row.take() {
            return Ok(Some(row));
        }
        let Some((head, user_key)) = self.current.take() else { return self.read() };
        for _ in 0..ROWS_BEFORE_SEEK {
            match self.read()? {
                Some(row) if row.head == head => {}
                other => return Ok(other),
            }
        }
        self.seek_past(&user_key)?;
        self.read()
    }

    /// In a forward scan, versions come newest first, and the result is the first version that is old enough.
    /// In a backward scan, versions come oldest first, and the result is the last version that is old enough.
    fn newest(&mut self, first: RawRow, user_key: &[u8]) -> Result<Option<(Bytes, Bytes)>> {
        let head = first.head.clone();
        let (mut row, mut newest) = (first, None);
        for _ in 0..ROWS_BEFORE_SEEK {
            match (self.direction, row.commit_ts <= self.at) {
                (Direction::Forward, true) => return Ok(Some((row.raw_key, row.value))),
                (Direction::Forward, false) => {}
                (Direction::Backward, true) => newest = Some((row.raw_key, row.value)),
                (Direction::Backward, false) => return Ok(newest),
            }
            match self.read()? {
                Some(next) if next.head == head => row = next,
                other => {
                    self.next_row = other;
                    return Ok(newest);
                }
            }
        }
        self.visited += 1;
        self.rows.newest(user_key, self.at)
    }

    /// Continues after all rows of this key, in the direction of the scan.
    fn seek_past(&mut self, user_key: &[u8]) -> Result<()> {
        match self.direction {
            Direction::Forward => {
                self.range.start = Bound::Excluded(RowKey::encode(user_key, Timestamp::ZERO));
            }
            Direction::Backward => {
                self.range.end = Bound::Excluded(RowKey::encode(user_key, Timestamp::MAX));
            }
        }
        self.pairs = self.rows.view.range(self.rows.keyspace, self.range.clone(), self.direction)?;
        Ok(())
    }

    fn read(&mut self) -> Result<Option<RawRow>> {
        let Some(pair) = self.pairs.next() else { return Ok(None) };
        self.visited += 1;
        let (raw_key, value) = pair?;
        RawRow::new(&self.rows, raw_key, value).map(Some)
    }
}
