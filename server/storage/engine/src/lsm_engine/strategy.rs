//! Chooses the next background compaction of a tree (ADR 92).

use super::compaction::Source;
use super::levels::{LAST_LEVEL, Levels, Table, bytes_of};
use super::options::LsmOptions;

const MIN_FIRST_LEVEL_TABLES: u64 = 4;
/// The size ratio of consecutive levels.
const GROWTH: u64 = 10;
/// Writers are slowed down while a level has this many times its size limit.
const MAX_FILL_FACTOR: f64 = 4.0;
/// A compaction starts early if it frees this share of the bytes that it reads.
const MIN_GARBAGE_SHARE: f64 = 0.2;
/// It must also free a table divided by this number.
const MIN_GARBAGE_DIVISOR: u64 = 8;
/// The first level may use the spare space divided by this number.
const SPARE_PER_FIRST_LEVEL: u64 = 4;

/// Flushed runs must be compacted even while a view keeps the old tables, so the disk must hold this level twice.
pub(super) fn first_level_bytes(options: &LsmOptions, spare_bytes: u64) -> u64 {
    (options.flushed_runs as u64 * options.memtable_bytes)
        .min(spare_bytes / SPARE_PER_FIRST_LEVEL)
        .max(MIN_FIRST_LEVEL_TABLES * options.table_bytes)
}

fn highest(scored: impl Iterator<Item = (f64, Source)>, minimum: f64) -> Option<Source> {
    scored
        .filter(|(score, _)| *score >= minimum)
        .max_by(|left, right| left.0.total_cmp(&right.0))
        .map(|(_, source)| source)
}

impl Levels {
    /// The last level determines the sizes of the others, so it has most of the data.
    fn ideal_bytes(&self, level: usize) -> u64 {
        bytes_of(&self.level(LAST_LEVEL).0) / GROWTH.pow((LAST_LEVEL - level) as u32)
    }

    /// The level that receives the flushed runs. All levels above it are empty.
    pub(super) fn first_level(&self, first_level_bytes: u64) -> usize {
        let is_needed = |level: &usize| {
            !self.level(*level).0.is_empty() || self.ideal_bytes(level + 1) > 2 * first_level_bytes
        };
        (0..LAST_LEVEL).find(is_needed).unwrap_or(LAST_LEVEL)
    }

    fn flushed_tables(&self) -> impl Iterator<Item = &Table> {
        self.flushed.iter().flat_map(|run| &run.0)
    }

    pub(super) fn all_flushed(&self) -> Option<Source> {
        self.flushed_tables().map(Table::id).max().map(|last_id| Source::Flushed { last_id })
    }

    fn leveled_tables(&self) -> impl Iterator<Item = (usize, &Table)> {
        self.levels.iter().enumerate().flat_map(|(level, run)| run.0.iter().map(move |table| (level, table)))
    }

    pub(super) fn bytes(&self) -> u64 {
        self.runs().map(|run| bytes_of(&run.0)).sum()
    }

    /// The size of a level in relation to its limit.
    fn fill_factor(&self, level: usize, first_level_bytes: u64) -> f64 {
        bytes_of(&self.level(level).0) as f64 / self.ideal_bytes(level).max(first_level_bytes) as f64
    }

    /// Whether the compactions do not keep up with the writers.
    pub(super) fn is_behind(&self, options: &LsmOptions, spare_bytes: u64) -> bool {
        let first_level_bytes = first_level_bytes(options, spare_bytes);
        (0..LAST_LEVEL).any(|level| self.fill_factor(level, first_level_bytes) >= MAX_FILL_FACTOR)
    }

    /// Only the work without which writers would have to wait.
    pub(super) fn urgent_compaction(&self, options: &LsmOptions) -> Option<Source> {
        self.all_flushed().filter(|_| self.flushed.len() >= 2 * options.flushed_runs)
    }

    pub(super) fn next_compaction(&self, options: &LsmOptions, spare_bytes: u64) -> Option<Source> {
        self.source_with(|table| table.file.is_damaged())
            .or_else(|| self.urgent_compaction(options))
            .or_else(|| self.fullest(options.flushed_runs, first_level_bytes(options, spare_bytes)))
            // Its file keeps the space of the moved entries.
            .or_else(|| self.source_with(Table::is_partly_moved))
            .or_else(|| self.most_garbage(options))
    }

    fn source_with(&self, condition: fn(&Table) -> bool) -> Option<Source> {
        if self.flushed_tables().any(condition) {
            return self.all_flushed();
        }
        self.leveled_tables()
            .find(|(_, table)| condition(table))
            .map(|(level, table)| Source::Table { level, id: table.id() })
    }

    /// Relieves the level that is furthest above its limit.
    fn fullest(&self, flushed_runs: usize, first_level_bytes: u64) -> Option<Source> {
        let flushed =
            self.all_flushed().map(|source| (self.flushed.len() as f64 / flushed_runs as f64, source));
        let levels = (0..LAST_LEVEL).filter_map(|level| {
            Some((self.fill_factor(level, first_level_bytes), self.cheapest_to_move(level)?))
        });
        highest(levels.chain(flushed), 1.0)
    }

    fn cheapest_to_move(&self, level: usize) -> Option<Source> {
        let benefit = |table: &Table| {
            let moved = table.file.info.bytes + table.file.info.garbage_bytes;
            let copied = bytes_of(self.level(level + 1).overlapping(&table.keys()));
            if table.is_partly_moved() { f64::MAX } else { moved as f64 / (copied + 1) as f64 }
        };
        highest(
            self.level(level).0.iter().map(|table| (benefit(table), Source::Table { level, id: table.id() })),
            0.0,
        )
    }

    fn most_garbage(&self, options: &LsmOptions) -> Option<Source> {
        let share = |garbage: u64, read: u64| {
            if garbage < options.table_bytes / MIN_GARBAGE_DIVISOR {
                0.0
            } else {
                garbage as f64 / read as f64
            }
        };
        let read_for = |table: &Table, first_level: usize| -> u64 {
            self.levels.iter().skip(first_level).map(|run| bytes_of(run.overlapping(&table.keys()))).sum()
        };
        let flushed = self.all_flushed().map(|source| {
            let garbage = self.flushed_tables().map(|table| table.file.info.garbage_bytes).sum();
            let read: u64 =
                self.flushed_tables().map(|table| table.file.info.bytes + read_for(table, 0)).sum();
            (share(garbage, read.min(self.bytes())), source)
        });
        let tables = self.leveled_tables().filter(|(_, table)| table.file.info.garbage_bytes > 0).map(
            |(level, table)| {
                (
                    share(table.file.info.garbage_bytes, read_for(table, level)),
                    Source::Table { level, id: table.id() },
                )
            },
        );
        highest(tables.chain(flushed), MIN_GARBAGE_SHARE)
    }
}
