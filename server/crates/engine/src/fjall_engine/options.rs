//! Limits of a store for memory, open files and disk space.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use elastickv_sys::clock::{SharedClock, SystemClock};
use elastickv_sys::files::{SharedFiles, SystemFiles};

const MIB: u64 = 1024 * 1024;

/// A cache for the blocks of tables. All clones share the same memory.
#[derive(Clone, derive_more::Debug)]
#[debug("BlockCache({} bytes)", _0.capacity())]
pub struct BlockCache(pub(super) Arc<lsm_tree::Cache>);

impl BlockCache {
    pub fn new(bytes: u64) -> Self {
        Self(Arc::new(lsm_tree::Cache::with_capacity_bytes(bytes)))
    }
}

/// Counts how often a disk monitor has seen low disk space. The store itself checks the free space only during writes.
/// Without this counter, the store might not know that a full disk caused a failed flush or compaction.
#[derive(Clone, Default, Debug)]
pub struct DiskShortageCounter(Arc<AtomicU64>);

impl DiskShortageCounter {
    pub fn note(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[derive(Clone, Debug)]
pub struct FjallOptions {
    /// How many written bytes are kept in memory before they are flushed to tables. During a flush, writers have to
    /// wait when the new data reaches four times this size.
    pub memtable_bytes: u64,
    /// The first flush starts this many bytes before `memtable_bytes` is reached. Each member should use a different
    /// value. All members receive the same writes, so with equal values they would all flush and slow down at the same
    /// time.
    pub first_flush_early: u64,
    pub cache: BlockCache,
    /// The number of table files kept open.
    pub open_files: usize,
    /// Free disk space kept in reserve for flushes and compactions. All stores on a disk share the reserve. So the
    /// reserve must be large enough for simultaneous flushes of these stores.
    pub reserve_bytes: u64,
    pub shortages: DiskShortageCounter,
    /// How long an erasure may wait for open views or for background work. The limit applies to each wait separately.
    pub erase_deadline: Duration,
    pub files: SharedFiles,
    pub clock: SharedClock,
}

impl Default for FjallOptions {
    fn default() -> Self {
        Self {
            memtable_bytes: 16 * MIB,
            first_flush_early: 0,
            cache: BlockCache::new(32 * MIB),
            open_files: 64,
            reserve_bytes: 128 * MIB,
            shortages: DiskShortageCounter::default(),
            erase_deadline: Duration::from_secs(600),
            files: SystemFiles::shared(),
            clock: SystemClock::shared(),
        }
    }
}
