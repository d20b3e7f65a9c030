//! The storage engine: one log-structured merge tree (LSM tree) per keyspace. The library lsm-tree provides the
//! memtables, the format of blocks and the block cache (ADR 92).
//!
//! The engine has no write-ahead log, because the Raft log already contains every change. A write only changes the
//! memtables. A *checkpoint* flushes the memtables to tables and makes all trees durable at the same batch.
//!
//! - `store` holds the trees and writes checkpoints. `manifest` is the file that lists their tables.
//! - A `tree` consists of memtables and `levels` of tables. `value_files` keeps its large values.
//! - `background` runs flushes and compactions, and slows down writers if these fall behind.
//! - `strategy` chooses a compaction, and `compaction` runs one step of it.
//! - `erase` removes overwritten values from the files, and can rewrite values on the way.
//! - `scrub` finds damage. `table` and `key_list` limit it to single values.
//! - `prefix_lookup` finds the newest version of a key, and `row_cache` keeps the results of recent lookups.
//! - `gaps` lets scans skip long runs of deleted rows.

mod background;
mod compaction;
mod disk_reserve;
mod entries;
mod erase;
mod error_context;
mod gaps;
mod key_list;
mod labels;
mod levels;
mod manifest;
mod options;
mod prefix_lookup;
mod row_cache;
mod scrub;
mod store;
mod strategy;
mod table;
#[cfg(test)]
mod tests;
mod tree;
mod value_files;
mod view;
mod write_pacing;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use elastickv_sys::file_encryption::FilesByKey;
use elastickv_sys::files::Files;
use elastickv_sys::task;
use parking_lot::{Mutex, MutexGuard};

pub use labels::FileLabels;
pub use options::{LsmOptions, StoreCaches};

use erase::Erasure;
use store::LsmStore;
use tree::KeyspaceTree;
use view::LsmView;

use crate::{
    Batch, BatchOp, CancellationCheck, DamageSummary, Engine, KeyValue, KeyspaceName, Result, ScrubPosition,
    ScrubStep, ValueRewriter, View,
};

/// How often to poll when a wait has no notification.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The usual unit in which a file system allocates and reads.
const PAGE_BYTES: u64 = 4096;

/// For a lock whose holder may sleep. In a simulation, the holder continues only while this thread sleeps too.
fn lock_for_long(lock: &Mutex<()>) -> MutexGuard<'_, ()> {
    while task::is_simulated() && lock.is_locked() {
        task::sleep_blocking(POLL_INTERVAL);
    }
    lock.lock()
}

#[derive(derive_more::Debug)]
#[debug("LsmEngine({})", store.context.0)]
pub struct LsmEngine {
    store: Arc<LsmStore>,
}

impl LsmEngine {
    /// Opens the store in a directory. Creates the directory and the store if necessary.
    pub fn open(dir: &Path, options: LsmOptions) -> Result<Self> {
        Ok(Self { store: Arc::new(LsmStore::open(dir, options)?) })
    }

    /// Whether an engine or one of its views still uses the store in `dir`. They may delete files by name at any time.
    pub fn is_in_use(files: &dyn Files, dir: &Path) -> io::Result<bool> {
        let path = dir.join(store::LOCK_FILE);
        Ok(files.exists(&path)? && files.lock(&path)?.is_none())
    }
}

impl Engine for LsmEngine {
    fn create_keyspace(&self, keyspace: &KeyspaceName) -> Result<()> {
        self.store.create_keyspace(keyspace)
    }

    fn drop_keyspace(&self, keyspace: &KeyspaceName) -> Result<()> {
        self.store.drop_keyspace(keyspace)
    }

    fn keyspaces(&self) -> Result<Vec<KeyspaceName>> {
        Ok(self.store.trees().keys().cloned().collect())
    }

    fn write(&self, batch: Batch) -> Result<()> {
        if batch.is_empty() {
            return Ok(());
        }
        for op in batch.ops() {
            let (BatchOp::Put { key, .. } | BatchOp::Delete { key, .. }) = op;
            crate::check_key(&self.store.context.0, key)?;
        }
        let is_quick = self.store.is_quick_write(&batch);
        let write = || {
            self.store.wait_for_memory(&batch)?;
            self.store.insert(batch)?;
            self.store.flush_if_due();
            Ok(())
        };
        // `in_place` moves the other async tasks to another thread, which takes longer than most writes.
        if is_quick {
            return write();
        }
        task::in_place(|| {
            self.store.wait_for_pacing();
            write()
        })
    }

    fn persist(&self) -> Result<()> {
        self.store.flush_and_compact()
    }

    fn view(&self) -> Result<Arc<dyn View>> {
        Ok(Arc::new(LsmView::open(&self.store)))
    }

    fn erase_cancellable(&self, is_cancelled: CancellationCheck<'_>) -> Result<()> {
        Erasure { store: &self.store, is_cancelled, rewriter: None }.run(|_| true)
    }

    fn erase_keyspace(&self, keyspace: &KeyspaceName, is_cancelled: CancellationCheck<'_>) -> Result<()> {
        Erasure { store: &self.store, is_cancelled, rewriter: None }.run(|name| name == keyspace)
    }

    fn reclaim_space(&self, is_cancelled: CancellationCheck<'_>) -> Result<()> {
        Erasure { store: &self.store, is_cancelled, rewriter: None }.reclaim_space()
    }

    fn rewrite_values(
        &self,
        is_cancelled: CancellationCheck<'_>,
        rewriter: &dyn ValueRewriter,
    ) -> Result<()> {
        self.store
            .context
            .guard(|| Erasure { store: &self.store, is_cancelled, rewriter: Some(rewriter) }.run(|_| true))
    }

    fn scrub(&self, position: &ScrubPosition) -> Result<ScrubStep> {
        self.store.context.guard(|| self.store.scrub(position))
    }

    fn lost_values(&self, keyspace: &KeyspaceName, after: &Bytes, limit: usize) -> Result<Vec<Bytes>> {
        self.store.context.guard(|| self.store.lost_values(keyspace, after, limit))
    }

    fn find_lost_values(&self, keyspace: &KeyspaceName, keys: &[Bytes]) -> Result<Vec<KeyValue>> {
        self.store.context.guard(|| self.store.find_lost_values(keyspace, keys))
    }

    fn review_damage(&self) -> Result<()> {
        self.store.context.guard(|| self.store.review_damage())
    }

    fn check_fault(&self) -> Result<()> {
        self.store.check_fault()
    }

    fn damage(&self) -> DamageSummary {
        self.store.damage.summary()
    }

    fn estimate_size(&self, keyspace: &KeyspaceName) -> Result<(u64, u64)> {
        let trees = self.store.trees();
        let version = trees.get(keyspace).ok_or_else(|| self.store.context.no_keyspace(keyspace))?;
        let in_memory = version.memtables().map(|memtable| (memtable.len() as u64, memtable.size()));
        let in_tables = version.levels.tables().map(|table| (table.file.info.entries, table.file.info.bytes));
        let add = |(entries, bytes), (more_entries, more_bytes)| (entries + more_entries, bytes + more_bytes);
        Ok(in_memory.chain(in_tables).fold((0, version.tree.values.bytes()), add))
    }

    fn count_files(&self) -> Result<FilesByKey> {
        self.store
            .count_files()
            .map_err(|error| self.store.context.unreadable(format!("counting its files: {error}")))
    }

    fn disk_bytes(&self) -> Result<u64> {
        let bytes_of =
            |tree: &Arc<KeyspaceTree>| tree.disk_bytes.load(Ordering::Relaxed) + tree.values.bytes();
        Ok(self.store.keyspace_trees().iter().map(bytes_of).sum())
    }
}

impl Drop for LsmEngine {
    fn drop(&mut self) {
        task::in_place(|| {
            self.store.stop_background_work();
            self.store.update_damage_mark();
            if let Err(error) = self.store.flush() {
                tracing::warn!(%error, "a store was closed without a checkpoint");
            }
        })
    }
}
