//! Reads a range in pages.

use std::num::NonZeroUsize;
use std::ops::Bound;

use bytes::Bytes;
use elastickv_engine::Direction;
use elastickv_types::Timestamp;

use crate::Result;
use crate::key_iter::KeyIter;
use crate::row_reader::RowReader;
use crate::rowkey::RowKey;
use crate::scan_token::{ScanRequest, ScanToken};

/// If a forward scan begins with this many deleted or expired keys, later scans skip them.
const MIN_GAP_KEYS: usize = 32;

/// Limits of one page. Each page advances by at least one key.
#[derive(Clone, Copy, Debug)]
pub struct PageLimit {
    pub pairs: NonZeroUsize,
    /// Total size of keys and values; a single pair may exceed this limit.
    pub bytes: usize,
    /// The maximum number of rows to visit, including deleted rows, expired rows and rows that are too new.
    pub visited: usize,
}

impl PageLimit {
    /// The default for `visited`. It limits how long a scan can delay other work.
    pub const VISITED: usize = 10_000;
}

/// Whether a forward scan skips the deleted keys that an earlier scan has found at its beginning (ADR 83).
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub enum Gaps {
    Skip,
    /// For a range that every replica will check for changes. The limits of the reader then bound that work too.
    Visit,
}

/// One key of a page. The value is empty if only keys were requested.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, serde::Serialize, serde::Deserialize)]
#[debug("ScannedPair({} and {} bytes)", key.len(), value.len())]
pub struct ScannedPair {
    pub key: Bytes,
    pub value: Bytes,
    pub commit_ts: Timestamp,
    /// Unix time in milliseconds; zero means never.
    pub expire_at: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScannedPage {
    pub pairs: Vec<ScannedPair>,
    /// Where to continue, or `None` at the end of the range. More pages may follow even if this page has no
    /// pairs.
    pub next: Option<ScanToken>,
}

impl RowReader<'_> {
    /// Reads one page of a range, in either direction.
    ///
    /// `after` is the token of the previous page. `request` must be the same for all pages.
    pub fn scan(
        &self,
        request: &ScanRequest,
        after: Option<&ScanToken>,
        limit: PageLimit,
    ) -> Result<ScannedPage> {
        self.scan_with(request, after, limit, Gaps::Skip)
    }

    pub fn scan_with(
        &self,
        request: &ScanRequest,
        after: Option<&ScanToken>,
        limit: PageLimit,
        gaps: Gaps,
    ) -> Result<ScannedPage> {
        self.check_retained(request.at)?;
        let rest = after.map_or_else(|| Ok(request.clone()), |token| token.resume(request))?;
        let (mut range, time) = (RowKey::range(&rest.start, &rest.end), rest.at.get());
        let mut gap = LeadingGap::default();
        if let (Bound::Included(start), Direction::Forward, Gaps::Skip) =
            (&mut range.start, rest.direction, gaps)
        {
            *start = self.view.end_of_gap(self.keyspace, start, time).unwrap_or(start.clone());
            gap = LeadingGap { start: start.clone(), is_open: true, ..gap };
        }
        let page =
            self.read_page(request, KeyIter::over(self, range, rest.at, rest.direction)?, limit, &mut gap)?;
        if gap.keys >= MIN_GAP_KEYS {
            self.view.report_gap(self.keyspace, gap.start, RowKey::prefix(&gap.last_key).freeze(), time);
        }
        Ok(page)
    }

    fn read_page(
        &self,
        request: &ScanRequest,
        mut key_iter: KeyIter<'_>,
        limit: PageLimit,
        gap: &mut LeadingGap,
    ) -> Result<ScannedPage> {
        let mut page = PageBuilder { limit, bytes: 0, pairs: Vec::new(), last_key: None };
        while let Some(entry) = key_iter.next()? {
            // All earlier keys are invisible, now and at any later timestamp.
            if gap.is_open {
                (gap.keys, gap.last_key) = (gap.keys + 1, entry.user_key.clone());
            }
            if page.last_key.is_some() && key_iter.visited() > limit.visited {
                return Ok(page.end_before(request, entry.user_key));
            }
            if let Some((raw_key, value)) = entry.newest
                && let Some(row) = self.visible_row(&raw_key, value, request.at)?
            {
                let value = if request.keys_only { Bytes::new() } else { row.body };
                if !page.has_room(&entry.user_key, &value) {
                    return Ok(page.end_before(request, entry.user_key));
                }
                let (key, commit_ts) = (entry.user_key.clone(), self.decode(&raw_key)?.commit_ts);
                page.push(ScannedPair { key, value, commit_ts, expire_at: row.expire_at });
            }
            gap.is_open &= page.pairs.is_empty() && entry.first_ts <= request.at;
            page.last_key = Some(entry.user_key);
        }
        Ok(ScannedPage { pairs: page.pairs, next: None })
    }
}

/// The invisible keys at the beginning of a forward scan. `last_key` is the first key that may be visible.
#[derive(Default)]
struct LeadingGap {
    start: Bytes,
    last_key: Bytes,
    keys: usize,
    is_open: bool,
}

struct PageBuilder {
    limit: PageLimit,
    bytes: usize,
    pairs: Vec<ScannedPair>,
    last_key: Option<Bytes>,
}

impl PageBuilder {
    fn has_room(&self, key: &Bytes, value: &Bytes) -> bool {
        let bytes = self.bytes + key.len() + value.len();
        self.pairs.is_empty() || (self.pairs.len() < self.limit.pairs.get() && bytes <= self.limit.bytes)
    }

    fn push(&mut self, pair: ScannedPair) {
        self.bytes += pair.key.len() + pair.value.len();
        self.pairs.push(pair);
    }

    fn end_before(self, request: &ScanRequest, key: Bytes) -> ScannedPage {
        // The next page of a backward scan excludes the position. So the position is the last processed key.
        let position = match request.direction {
            Direction::Forward => Some(key),
            Direction::Backward => self.last_key,
        };
        ScannedPage { pairs: self.pairs, next: position.map(|position| ScanToken::new(request, position)) }
    }
}
