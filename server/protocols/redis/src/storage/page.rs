//! A page of a B+ tree.
//!
//! ```text
//! page    level u8 ‖ count u32 ‖ count × (key_end u32 ‖ value_end u32) ‖ data
//! data    the key and the value of each entry
//! ```
//!
//! The ends are offsets in `data`. A page is used in its encoded form, so loading a page allocates nothing.

use std::ops::Range;

use bytes::{BufMut, Bytes};

const HEADER_BYTES: usize = 5;
pub const ENDS_BYTES: usize = 8;

/// A key and its value.
pub type EntrySlices<'a> = (&'a [u8], &'a [u8]);

#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Page(level {level}, {len} entries)")]
pub struct Page {
    level: u8,
    len: usize,
    bytes: Bytes,
}

impl Page {
    pub const EMPTY: Page = Page { level: 0, len: 0, bytes: Bytes::from_static(&[0; HEADER_BYTES]) };

    pub fn new(level: u8, entries: &[EntrySlices<'_>]) -> Self {
        Self { level, ..Self::EMPTY }.splice(0..0, entries)
    }

    /// Returns `None` if the bytes are not a valid page.
    pub fn parse(bytes: Bytes) -> Option<Self> {
        let [level, count @ ..] = *bytes.first_chunk::<HEADER_BYTES>()?;
        let page = Self { level, len: u32::from_be_bytes(count) as usize, bytes };
        let data_bytes = page.bytes.len().checked_sub(page.data_start())?;
        let ends = page.ends();
        // Big-endian numbers sort like their bytes.
        (ends.is_sorted() && page.offset(ends.len()) == data_bytes).then_some(page)
    }

    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Leaves have level zero.
    pub fn level(&self) -> u8 {
        self.level
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn key(&self, index: usize) -> &[u8] {
        self.data(2 * index..2 * index + 1)
    }

    pub fn value(&self, index: usize) -> &[u8] {
        self.data(2 * index + 1..2 * index + 2)
    }

    pub fn entries(&self, indexes: Range<usize>) -> Vec<EntrySlices<'_>> {
        indexes.map(|index| (self.key(index), self.value(index))).collect()
    }

    /// The first index in `indexes` whose key does not match `is_before`. The matching keys must come first.
    pub fn partition_point(&self, mut indexes: Range<usize>, is_before: impl Fn(&[u8]) -> bool) -> usize {
        while !indexes.is_empty() {
            let middle = indexes.start.midpoint(indexes.end);
            if is_before(self.key(middle)) {
                indexes.start = middle + 1;
            } else {
                indexes.end = middle;
            }
        }
        indexes.start
    }

    /// Returns a copy in which `entries` replace the entries at `indexes`.
    pub fn splice(&self, indexes: Range<usize>, entries: &[EntrySlices<'_>]) -> Self {
        let start = 2 * indexes.start;
        let end = 2 * indexes.end;
        let len = self.len - indexes.len() + entries.len();
        let parts = entries.iter().flat_map(|&(key, value)| [key, value]);
        let added: usize = parts.clone().map(|part| part.len() + ENDS_BYTES / 2).sum();
        let mut out = Vec::with_capacity(self.bytes.len() + added);
        out.put_u8(self.level);
        out.put_u32(len as u32);
        out.put_slice(self.ends().get(..start).unwrap_or_default().as_flattened());
        let mut offset = self.offset(start);
        for part in parts.clone() {
            offset += part.len();
            out.put_u32(offset as u32);
        }
        let shift = (offset as u32).wrapping_sub(self.offset(end) as u32);
        for old in self.ends().get(end..).unwrap_or_default() {
            out.extend_from_slice(&u32::from_be_bytes(*old).wrapping_add(shift).to_be_bytes());
        }
        out.put_slice(self.data(0..start));
        parts.for_each(|part| out.put_slice(part));
        out.put_slice(self.data(end..2 * self.len));
        Self { level: self.level, len, bytes: out.into() }
    }

    /// The smallest index such that the entries before it use at least half of the page.
    pub fn middle(&self) -> usize {
        let bytes_before = |index: usize| self.offset(2 * index) + index * ENDS_BYTES;
        let half = bytes_before(self.len) / 2;
        (0..self.len).find(|index| bytes_before(*index) >= half).unwrap_or(self.len)
    }

    fn data_start(&self) -> usize {
        HEADER_BYTES + self.len * ENDS_BYTES
    }

    fn ends(&self) -> &[[u8; 4]] {
        self.bytes.get(HEADER_BYTES..self.data_start()).unwrap_or_default().as_chunks().0
    }

    /// The offset of a *part* in the data. Keys have even part numbers, and values have odd part numbers.
    fn offset(&self, part: usize) -> usize {
        let end = part.checked_sub(1).and_then(|previous| self.ends().get(previous));
        end.map_or(0, |end| u32::from_be_bytes(*end) as usize)
    }

    fn data(&self, parts: Range<usize>) -> &[u8] {
        let start = self.data_start();
        self.bytes.get(start + self.offset(parts.start)..start + self.offset(parts.end)).unwrap_or_default()
    }
}
