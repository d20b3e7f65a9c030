//! The storage engine based on lsm-tree: one log-structured merge tree (LSM tree) per keyspace.
//!
//! The engine has no write-ahead log, because the Raft log already contains every change. A write only changes the
//! memtables. A *checkpoint* flushes the memtables to tables and makes all trees durable at the same batch.
//!
//! - `store` holds the trees and writes checkpoints. `manifest` is the file that defines the last checkpoint.
//! - `tree` opens and verifies one tree.
//! - `value_files` keeps large values outside of the trees.
//! - `background` runs flushes and compactions, and slows down writers if these fall behind.
//! - `erase` removes overwritten values from the files, and can rewrite values on the way. `full_compaction`
//!   does the main part without blocking writers.
//! - `prefix_lookup` finds the newest version of a key, and `row_cache` keeps the results of recent lookups.
//! - `gaps` lets scans skip long runs of deleted rows.
//! - `compaction_filter` cancels and throttles compactions, so that closing the store does not wait for them.
//! - `incremental_sync` syncs new tables in small steps, so that they do not delay the Raft log.

mod background;
mod compaction_filter;
mod disk_reserve;
mod disk_usage;
mod erase;
mod error_context;
mod full_compaction;
mod gaps;
mod incremental_sync;
mod levels;
mod manifest;
mod options;
mod prefix_lookup;
mod row_cache;
mod store;
mod table_checksums;
#[cfg(test)]
mod tests;
mod tree;
mod value_files;
mod view;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use elastickv_sys::files::Files;
use elastickv_sys::task;

pub use options::{LsmOptions, StoreCaches};

use erase::SpacePolicy;
use store::LsmStore;
use view::LsmView;

use crate::{Batch, BatchOp, CancellationCheck, Engine, KeyspaceName, Result, SharedValueRewriter, View};

/// How often to poll when a wait has no notification.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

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
        if is_quick { write() } else { task::in_place(write) }
    }

    fn persist(&self) -> Result<()> {
        self.store.flush_and_compact()
    }

    fn view(&self) -> Result<Arc<dyn View>> {
        Ok(Arc::new(LsmView::open(&self.store)))
    }

    fn erase_cancellable(&self, cancellation: CancellationCheck<'_>) -> Result<()> {
        self.store.erase(cancellation, None, SpacePolicy::RequireFullCopy)
    }

    fn reclaim_space(&self, cancellation: CancellationCheck<'_>) -> Result<()> {
        self.store.erase(cancellation, None, SpacePolicy::BestEffort)
    }

    fn rewrite_values(
        &self,
        cancellation: CancellationCheck<'_>,
        rewriter: SharedValueRewriter,
    ) -> Result<()> {
        self.store.erase(cancellation, Some(rewriter), SpacePolicy::RequireFullCopy)
    }

    fn disk_bytes(&self) -> Result<u64> {
        let counted = disk_usage::bytes_below(&*self.store.options.files, &self.store.dir);
        let values: u64 = self.store.trees().values().map(|tree| tree.values.bytes()).sum();
        Ok(values + counted.map_err(|error| self.store.context.system("counting its bytes", &error))?)
    }
}

impl Drop for LsmEngine {
    fn drop(&mut self) {
        task::in_place(|| {
            self.store.stop_background_work();
            if let Err(error) = self.store.flush() {
                tracing::warn!(%error, "a store was closed without a checkpoint");
            }
        })
    }
}
