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
pub(super) fn leveled_strategy() -> Arc<dyn CompactionStrategy> {
    Arc::new(Leveled::default().with_l0_threshold(LEVEL0_TRIGGER_RUNS).with_table_target_size(TABLE_BYTES))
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
