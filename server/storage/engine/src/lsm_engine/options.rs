//! Limits of a store for memory, open files and disk space.

use std::sync::Arc;
use std::time::Duration;

use elastickv_sys::clock::{SharedClock, SystemClock};
use elastickv_sys::files::{SharedFiles, SystemFiles};

use super::prefix_lookup::{self, SharedFilters};
use super::row_cache::{self, SharedPairs};
use crate::KeyspaceName;

const MIB: u64 = 1024 * 1024;
/// The prefix filters get the memory for rows divided by this number.
const FILTER_DIVISOR: u64 = 8;

/// The caches for blocks, prefix filters and the results of recent lookups. All clones share the same memory.
#[derive(Clone, derive_more::Debug)]
#[debug("StoreCaches({} bytes of blocks, {} bytes of rows)", blocks.capacity(), rows.capacity())]
pub struct StoreCaches {
    pub(super) blocks: Arc<lsm_tree::Cache>,
    pub(super) rows: SharedPairs,
    pub(super) filters: SharedFilters,
}

impl StoreCaches {
    pub fn new(block_bytes: u64, row_bytes: u64) -> Self {
        let blocks = Arc::new(lsm_tree::Cache::with_capacity_bytes(block_bytes));
        let filters = prefix_lookup::shared_filters(row_bytes / FILTER_DIVISOR);
        Self { blocks, rows: row_cache::shared_pairs(row_bytes - row_bytes / FILTER_DIVISOR), filters }
    }
}

#[derive(Clone, Debug)]
pub struct LsmOptions {
    /// How many written bytes are kept in memory before they are flushed to tables.
    pub memtable_bytes: u64,
    /// Writers wait if this many bytes are not flushed yet. Below this limit, writes succeed even on a full disk. So
    /// after a crash, a node can always apply the lost writes again.
    pub max_memtable_bytes: u64,
    /// The flushed runs are compacted when there are this many. With more, a row is copied less often, but scans are slower.
    pub flushed_runs: usize,
    /// The size limit of a table. A step of a compaction writes up to four tables.
    pub table_bytes: u64,
    /// A mirrored keyspace stores each value twice, and never returns [`LOST_VALUE`](crate::LOST_VALUE) by itself.
    pub is_mirrored: fn(&KeyspaceName) -> bool,
    /// A value of at least this size gets a file of its own.
    pub value_file_bytes: usize,
    pub caches: StoreCaches,
    /// The number of table files that each keyspace keeps open.
    pub open_files: usize,
    /// Background flushes stop if less disk space is free. The remaining space is for compactions and for `persist`.
    /// All stores on a disk share this reserve.
    pub reserve_bytes: u64,
    /// How long an erasure may wait for open views or for background work. The limit applies to each wait separately.
    pub erase_deadline: Duration,
    pub files: SharedFiles,
    pub clock: SharedClock,
}

impl Default for LsmOptions {
    fn default() -> Self {
        Self {
            memtable_bytes: 16 * MIB,
            max_memtable_bytes: 80 * MIB,
            flushed_runs: 4,
            table_bytes: 8 * MIB,
            is_mirrored: |_| false,
            value_file_bytes: 256 * 1024,
            caches: StoreCaches::new(32 * MIB, 32 * MIB),
            open_files: 256,
            reserve_bytes: 128 * MIB,
            erase_deadline: Duration::from_mins(10),
            files: SystemFiles::shared(),
            clock: SystemClock::shared(),
        }
    }
}
