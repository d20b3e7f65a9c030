//! The levels of an LSM tree, and the steps that move data down one level.

use std::collections::BTreeSet;
use std::sync::Arc;

use lsm_tree::compaction::{CompactionStrategy, Leveled, MoveDown, PullDown};
use lsm_tree::{AbstractTree, AnyTree};

/// The target size of a table. With this size, level 1 holds at most as much data as a full level 0. With lsm-tree's
/// default of 64 MiB, level 1 would be much larger. Each compaction of level 0 rewrites all of level 1, so a large
/// level 1 is expensive. Tests use small tables to reach every level.
pub(super) const TABLE_BYTES: u64 = if cfg!(test) { 128 * 1024 } else { 16 * 1024 * 1024 };
/// Level 0 is compacted into the next level when it has this many sorted runs.
pub(super) const LEVEL0_TRIGGER_RUNS: u8 = 4;
/// With this many sorted runs, level 0 has a backlog, and an erasure runs at full speed. At twelve runs, flushes wait.
pub(super) const LEVEL0_BACKLOG_RUNS: usize = 8;
/// The size ratio of consecutive levels.
const GROWTH: u64 = 10;

pub(super) const LAST_LEVEL: u8 = 6;

/// The maximum size of a level. Above this size, parts of the level are compacted into the next level.
pub(super) fn max_level_bytes(level: u8) -> u64 {
    TABLE_BYTES * u64::from(LEVEL0_TRIGGER_RUNS) * GROWTH.pow(u32::from(level.saturating_sub(1)))
}

/// The first non-empty level below level 0, or the last level. `bytes` has the size of each level.
pub(super) fn first_used_level(bytes: &[u64]) -> u8 {
    (1..LAST_LEVEL).find(|level| bytes_on(bytes, *level) > 0).unwrap_or(LAST_LEVEL)
}

pub(super) fn bytes_on(bytes: &[u64], level: u8) -> u64 {
    bytes.get(usize::from(level)).copied().unwrap_or_default()
}

/// The strategy of background compactions.
pub(super) fn leveled_strategy(bytes: &[u64]) -> Arc<dyn CompactionStrategy> {
    let targets: Vec<_> =
        (first_used_level(bytes)..=LAST_LEVEL).map(|level| target_bytes(bytes, level)).collect();
    let ratios =
        targets.iter().zip(targets.iter().skip(1)).map(|(above, below)| *below as f32 / *above as f32);
    let leveled =
        Leveled::default().with_l0_threshold(LEVEL0_TRIGGER_RUNS).with_table_target_size(TABLE_BYTES);
    Arc::new(leveled.with_level_ratio_policy(ratios.collect()))
}

/// Above this size, a level is compacted into the next level. If the last level is above it, lsm-tree adds a level.
///
/// The target follows the real size of the last level, like `level_compaction_dynamic_level_bytes` in RocksDB. With
/// fixed targets, the upper levels could hold half of the data. Their old values would use disk space for longer, and a
/// full compaction would copy that half twice.
fn target_bytes(bytes: &[u64], level: u8) -> u64 {
    let max = max_level_bytes(level - first_used_level(bytes) + 1);
    if level == LAST_LEVEL {
        return max;
    }
    let share = bytes_on(bytes, LAST_LEVEL) / GROWTH.pow(u32::from(LAST_LEVEL - level));
    // lsm-tree compacts the level that exceeds its target by the largest factor. So an oversized level gets a target
    // just below its size. Otherwise it would delay the compaction of level 0, and writers would wait.
    share.max(bytes_on(bytes, level) / 10 * 9).clamp(max_level_bytes(1), max)
}

pub(super) type TableIds = BTreeSet<u64>;

/// Moves the data of one level to the next level.
#[derive(Clone, Copy)]
pub(super) enum CompactionStep {
    Merge(u8),
    /// Only changes the level of the tables, without rewriting them.
    Move(u8),
}

impl CompactionStep {
    /// Chooses `Move` if the next level is empty and the tables do not overlap each other. Overlapping tables must be
    /// merged, because only level 0 may contain overlapping tables.
    pub(super) fn down(tree: &AnyTree, level: u8) -> Self {
        let version = tree.current_version();
        let runs = |level: u8| version.level(level.into()).map_or(0, |level| level.run_count());
        match level > 0 && runs(level) == 1 && runs(level + 1) == 0 {
            true => CompactionStep::Move(level),
            false => CompactionStep::Merge(level),
        }
    }

    pub(super) fn strategy(self) -> Arc<dyn CompactionStrategy> {
        match self {
            CompactionStep::Merge(level) => Arc::new(PullDown(level, level + 1)),
            CompactionStep::Move(level) => Arc::new(MoveDown(level, level + 1)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All sizes are multiples of the size of the first level.
    fn targets(sizes: [u64; 3]) -> [u64; 3] {
        let unit = max_level_bytes(1);
        let bytes = [[0; 4].as_slice(), &sizes.map(|size| size * unit)].concat();
        [4, 5, 6].map(|level| (target_bytes(&bytes, level) + unit / 2) / unit)
    }

    #[test]
    fn the_target_of_a_level_is_a_tenth_of_the_last_level() {
        assert_eq!(targets([1, 1, 11]), [1, 1, 100]);
        assert_eq!(targets([1, 3, 50]), [1, 5, 100]);
        assert_eq!(targets([1, 3, 500]), [1, 10, 100]);
    }

    #[test]
    fn an_oversized_level_shrinks_in_small_steps() {
        assert_eq!(targets([1, 10, 20]), [1, 9, 100]);
        assert_eq!(targets([5, 40, 20]), [1, 10, 100]);
    }
}
