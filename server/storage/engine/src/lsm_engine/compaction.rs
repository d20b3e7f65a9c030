//! Compacts in steps that need little space (ADR 92).
//!
//! A step moves the first entries of a source into the next level, and replaces about one table there. It ends with a
//! new manifest. So a compaction can stop after any step, and loses no work.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use elastickv_sys::safety_rules::SafetyRule;
use itertools::Itertools;
use parking_lot::MutexGuard;

use super::entries::{self, Entry};
use super::levels::{LAST_LEVEL, Levels, Run, Table, bytes_of};
use super::options::LsmOptions;
use super::store::LsmStore;
use super::strategy::first_level_bytes;
use super::table::TableFile;
use super::tree::KeyspaceTree;
use crate::{Direction, KeyRange, LOST_VALUE, Result};

/// A step takes at most this many tables' worth of entries from its source.
const SOURCE_TABLES_PER_STEP: u64 = 2;
/// A table is merged with its neighbour if it is smaller than the limit divided by this number.
const SMALL_TABLE_DIVISOR: u64 = 4;

#[derive(Clone, Copy)]
pub(super) enum Source {
    /// The flushed runs up to a table.
    Flushed { last_id: u64 },
    /// A table of the last level stays there, and is only rewritten.
    Table { level: usize, id: u64 },
}

/// May change the entries that a step writes. Returns whether it has changed any.
pub(super) type EntryEditor<'a> = &'a dyn Fn(&mut [Entry]) -> Result<bool>;

struct CompactionStep<'a> {
    levels: &'a Levels,
    options: &'a LsmOptions,
    source: Vec<Run>,
    first_key: Bytes,
    target: usize,
}

/// The effect of a step.
struct TableChanges {
    /// The new first key of each input table, or `None` if nothing of it is left.
    inputs: BTreeMap<u64, Option<Bytes>>,
    outputs: Run,
    /// The inputs whose values are not all in the outputs.
    kept: Vec<Arc<TableFile>>,
}

impl LsmStore {
    /// Returns `false` if nothing of the source was left.
    pub(super) fn compact_step(
        &self,
        tree: &Arc<KeyspaceTree>,
        _compacting: &MutexGuard<'_, ()>,
        source: Source,
        edit: EntryEditor<'_>,
    ) -> Result<bool> {
        let levels = self.levels_of(tree);
        let spare = self.disk_reserve.spare_bytes()?.unwrap_or(0);
        let Some(step) = CompactionStep::plan(&levels, source, &self.options, spare) else {
            return Ok(false);
        };
        self.change(|| {
            let changes = match step.movable_table() {
                Some(table) => TableChanges {
                    inputs: [(table.id(), None)].into(),
                    outputs: Run(vec![table.clone()]),
                    kept: Vec::new(),
                },
                None => match self.merge(tree, &step, edit)? {
                    Some(changes) => changes,
                    None => return Ok(true),
                },
            };
            self.commit(|trees| {
                for version in trees.values_mut().filter(|version| version.tree.id == tree.id) {
                    changes.apply(Arc::make_mut(&mut version.levels), step.target);
                }
            })?;
            Ok(true)
        })
    }

    /// Returns `None` if the output would equal the input.
    fn merge(
        &self,
        tree: &Arc<KeyspaceTree>,
        step: &CompactionStep<'_>,
        edit: EntryEditor<'_>,
    ) -> Result<Option<TableChanges>> {
        let positions = step.replaced_positions();
        let target = &step.levels.level(step.target).0;
        let end = target.get(positions.end).map(|next| &next.start);
        let replaced = target.get(positions).unwrap_or_default();
        let input_files = || step.source_tables().chain(replaced).map(|table| &table.file);
        input_files().for_each(|file| file.forget_salvaged());
        // Small steps are slow, but they still fit. Tombstones, which make the output smaller, must always pass.
        let room = self.disk_reserve.room_for_compaction()?.saturating_sub(bytes_of(replaced));
        let room = room.max(self.options.table_bytes / SMALL_TABLE_DIVISOR);
        let (moved, next_key) = step.read_source(end, room)?;
        let mut older = Vec::new();
        for table in replaced {
            older.extend(table.file.load()?.into_iter().filter(|entry| entry.key >= table.start));
        }
        let is_first = |new: &Entry, old: &Entry| {
            if SafetyRule::CompactionOrder.is_disabled() { new.key < old.key } else { new.key <= old.key }
        };
        let mut entries = step.without_garbage(moved.into_iter().merge_by(older, is_first));
        if !edit(&mut entries)?
            && step.source.is_empty()
            && !replaced.iter().any(|table| table.file.is_damaged() || table.file.is_outdated())
        {
            return Ok(None);
        }
        self.disk_reserve.require_for_compaction(entries.iter().map(Entry::bytes).sum())?;
        let mut inputs = BTreeMap::from_iter(replaced.iter().map(|table| (table.id(), None)));
        for table in step.source_tables() {
            inputs.insert(table.id(), next_key.as_ref().map_or(Ok(None), |key| first_key_from(table, key))?);
        }
        let must_keep = entries.iter().any(|entry| entry.value.as_deref() == Some(LOST_VALUE))
            && !SafetyRule::KeptTables.is_disabled();
        let kept = input_files().filter(|file| must_keep && file.has_failed_values.load(Ordering::Acquire));
        Ok(Some(TableChanges { inputs, kept: kept.cloned().collect(), outputs: tree.write_run(&entries)? }))
    }
}

impl<'a> CompactionStep<'a> {
    fn plan(levels: &'a Levels, source: Source, options: &'a LsmOptions, spare_bytes: u64) -> Option<Self> {
        match source {
            Source::Flushed { last_id } => {
                let source = Vec::from_iter(
                    levels
                        .flushed
                        .iter()
                        .filter(|run| run.0.iter().all(|table| table.id() <= last_id))
                        .cloned(),
                );
                let first_key = source.iter().filter_map(|run| Some(run.0.first()?.start.clone())).min()?;
                let target = levels.first_level(first_level_bytes(options, spare_bytes));
                Some(Self { levels, options, source, first_key, target })
            }
            Source::Table { level, id } => {
                let table = levels.level(level).0.iter().find(|table| table.id() == id)?;
                let source = Vec::from_iter((level < LAST_LEVEL).then(|| Run(vec![table.clone()])));
                Some(Self {
                    levels,
                    options,
                    source,
                    first_key: table.start.clone(),
                    target: LAST_LEVEL.min(level + 1),
                })
            }
        }
    }

    fn source_tables(&self) -> impl Iterator<Item = &Table> {
        self.source.iter().flat_map(|run| &run.0)
    }

    fn is_small(&self, table: &Table) -> bool {
        table.file.info.bytes < self.options.table_bytes / SMALL_TABLE_DIVISOR
    }

    /// The first table of the source, if a copy of it would gain nothing.
    fn movable_table(&self) -> Option<&Table> {
        let table = self.source_tables().find(|table| table.start == self.first_key)?;
        let runs = self.source.iter().chain([self.levels.level(self.target)]);
        let is_alone = runs.flat_map(|run| run.overlapping(&table.keys())).count() == 1;
        let needs_copy = self.is_small(table)
            || table.is_partly_moved()
            || table.file.is_damaged()
            || table.file.info.garbage_bytes > 0;
        (is_alone && !needs_copy && !table.file.is_outdated()).then_some(table)
    }

    /// The table of the target level that covers the first key, and its neighbours if they are small.
    fn replaced_positions(&self) -> Range<usize> {
        let target = &self.levels.level(self.target).0;
        let start = target.partition_point(|table| *table.last() < self.first_key);
        let end = target.partition_point(|table| table.start <= self.first_key);
        let is_small = |position: &usize| target.get(*position).is_some_and(|table| self.is_small(table));
        start.checked_sub(1).filter(is_small).unwrap_or(start)..end + usize::from(is_small(&end))
    }

    /// Returns the entries for this step, and the first key that stays in the source.
    fn read_source(&self, end: Option<&Bytes>, room: u64) -> Result<(Vec<Entry>, Option<Bytes>)> {
        let mut moved = Vec::<Entry>::new();
        let mut bytes = 0;
        for entry in entries::merge(
            self.source.iter().map(|run| run.range(KeyRange::ALL, Direction::Forward)),
            Direction::Forward,
        ) {
            let entry = entry?;
            let is_full =
                bytes >= SOURCE_TABLES_PER_STEP * self.options.table_bytes || bytes + entry.bytes() > room;
            if end.is_some_and(|end| entry.key >= *end)
                || (is_full && moved.last().is_some_and(|last| last.key != entry.key))
            {
                return Ok((moved, Some(entry.key)));
            }
            bytes += entry.bytes();
            moved.push(entry);
        }
        Ok((moved, None))
    }

    /// Removes the hidden entries, and the tombstones that can hide nothing.
    fn without_garbage(&self, merged: impl Iterator<Item = Entry>) -> Vec<Entry> {
        #[expect(clippy::result_large_err, reason = "`coalesce` returns two distinct entries as an error")]
        let newest = merged.coalesce(|new, old| {
            if new.key == old.key {
                Ok(Entry { hidden_bytes: old.hidden_bytes, ..new })
            } else {
                Err((new, old))
            }
        });
        let may_hide = |entry: &Entry| {
            self.levels.levels.iter().skip(self.target + 1).any(|run| run.table_of(&entry.key).is_some())
        };
        let needed = newest.filter_map(|entry| {
            if entry.garbage_bytes() == 0 || may_hide(&entry) {
                return Some(entry);
            }
            entry.value.is_some().then_some(Entry { hidden_bytes: 0, ..entry })
        });
        needed.collect()
    }
}

fn first_key_from(table: &Table, key: &Bytes) -> Result<Option<Bytes>> {
    if table.start >= *key {
        return Ok(Some(table.start.clone()));
    }
    let rest = KeyRange { start: Bound::Included(key.clone()), end: Bound::Unbounded };
    Ok(table
        .range(rest, Direction::Forward)
        .next()
        .transpose()?
        .map(|entry| Bytes::copy_from_slice(&entry.key)))
}

impl TableChanges {
    fn apply(&self, levels: &mut Levels, target: usize) {
        for run in levels.flushed.iter_mut().chain(&mut levels.levels) {
            run.0.retain_mut(|table| match self.inputs.get(&table.id()) {
                Some(Some(start)) => {
                    table.start = start.clone();
                    true
                }
                Some(None) => false,
                None => true,
            });
        }
        levels.flushed.retain(|run| !run.0.is_empty());
        levels.kept.retain(|file| self.kept.iter().all(|again| again.info.id != file.info.id));
        levels.kept.extend_from_slice(&self.kept);
        if let Some(Run(tables)) = levels.levels.get_mut(target) {
            tables.extend_from_slice(&self.outputs.0);
            tables.sort_by(|left, right| left.start.cmp(&right.start));
        }
    }
}
