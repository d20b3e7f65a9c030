//! Reads a range in pages.

use std::num::NonZeroUsize;

use bytes::Bytes;
use elastickv_engine::Direction;
use elastickv_types::Timestamp;

use crate::Result;
use crate::key_iter::KeyIter;
use crate::row_reader::RowReader;
use crate::scan_token::{ScanRequest, ScanToken};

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
        self.check_retained(request.at)?;
        let rest = after.map_or_else(|| Ok(request.clone()), |token| token.resume(request))?;
        let mut key_iter = KeyIter::new(self, &rest.start, &rest.end, rest.at, rest.direction)?;
        let mut page = PageBuilder { limit, bytes: 0, pairs: Vec::new(), last_key: None };
        while let Some(entry) = key_iter.next()? {
            if page.last_key.is_some() && key_iter.visited() > limit.visited {
                return Ok(page.end_before(request, entry.user_key));
            }
            if let Some((raw_key, value)) = entry.newest
                && let Some(row) = self.visible_row(&raw_key, value, rest.at)?
            {
                let value = if rest.keys_only { Bytes::new() } else { row.body };
                if !page.has_room(&entry.user_key, &value) {
                    return Ok(page.end_before(request, entry.user_key));
                }
                let (key, commit_ts) = (entry.user_key.clone(), self.decode(&raw_key)?.commit_ts);
                page.push(ScannedPair { key, value, commit_ts, expire_at: row.expire_at });
            }
            page.last_key = Some(entry.user_key);
        }
        Ok(ScannedPage { pairs: page.pairs, next: None })
    }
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
