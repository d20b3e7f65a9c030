//! The tables of a tree, arranged in *runs*. The tables of a run are sorted and do not overlap.
//!
//! Each flush adds a run. Compactions move its entries down through the *levels*, each of which is one run. An entry
//! hides all entries with the same key in the runs below it.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::entries::{Entries, Entry, directed};
use super::table::TableFile;
use crate::{Direction, KeyRange, Result};

pub(super) const LEVELS: usize = 6;
pub(super) const LAST_LEVEL: usize = LEVELS - 1;

#[derive(Clone)]
pub(super) struct Table {
    pub(super) file: Arc<TableFile>,
    /// The first key that still counts. A compaction has moved the earlier entries down.
    pub(super) start: Bytes,
}

impl Table {
    pub(super) fn id(&self) -> u64 {
        self.file.info.id
    }

    pub(super) fn last(&self) -> &Bytes {
        &self.file.info.last
    }

    pub(super) fn keys(&self) -> KeyRange {
        KeyRange { start: Bound::Included(self.start.clone()), end: Bound::Included(self.last().clone()) }
    }

    pub(super) fn is_partly_moved(&self) -> bool {
        self.start != self.file.info.first
    }

    pub(super) fn range(&self, mut range: KeyRange, direction: Direction) -> Entries<'_> {
        if !range.starts_after(&self.start) {
            range.start = Bound::Included(self.start.clone());
        }
        self.file.range(range, direction)
    }
}

#[derive(Clone, Default)]
pub(super) struct Run(pub(super) Vec<Table>);

pub(super) fn bytes_of(tables: &[Table]) -> u64 {
    tables.iter().map(|table| table.file.info.bytes).sum()
}

impl Run {
    pub(super) fn overlapping(&self, range: &KeyRange) -> &[Table] {
        let first = self.0.partition_point(|table| range.starts_after(table.last()));
        let end = self.0.partition_point(|table| !range.ends_before(&table.start));
        self.0.get(first..end).unwrap_or_default()
    }

    pub(super) fn table_of(&self, key: &[u8]) -> Option<&Table> {
        self.0.get(self.0.partition_point(|table| **table.last() < *key)).filter(|table| *table.start <= *key)
    }

    pub(super) fn range(&self, range: KeyRange, direction: Direction) -> Entries<'_> {
        let tables = directed(self.overlapping(&range).iter(), direction);
        Box::new(tables.flat_map(move |table| table.range(range.clone(), direction)))
    }
}

#[derive(Clone, Default)]
pub(super) struct Levels {
    /// The newest run comes first.
    pub(super) flushed: Vec<Run>,
    pub(super) levels: [Run; LEVELS],
    /// The tables that a compaction has replaced without some of their values. No read uses them. They stay until those
    /// values are repaired, because they may become readable again.
    pub(super) kept: Vec<Arc<TableFile>>,
}

impl Levels {
    /// From the newest to the oldest.
    pub(super) fn runs(&self) -> impl Iterator<Item = &Run> {
        self.flushed.iter().chain(&self.levels)
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = &Table> {
        self.runs().flat_map(|run| &run.0)
    }

    /// The files that the manifest lists.
    pub(super) fn files(&self) -> impl Iterator<Item = &Arc<TableFile>> {
        self.tables().map(|table| &table.file).chain(&self.kept)
    }

    pub(super) fn level(&self, level: usize) -> &Run {
        static EMPTY: Run = Run(Vec::new());
        self.levels.get(level).unwrap_or(&EMPTY)
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Entry>> {
        self.runs().find_map(|run| run.table_of(key)?.file.get(key).transpose()).transpose()
    }

    pub(super) fn sources(
        &self,
        range: &KeyRange,
        direction: Direction,
    ) -> impl Iterator<Item = Entries<'_>> {
        self.runs().filter(|run| !run.0.is_empty()).map(move |run| run.range(range.clone(), direction))
    }
}
