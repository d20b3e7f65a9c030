//! The storage engine based on fjall: one log-structured merge tree (LSM tree) per keyspace, and one shared journal.
//!
//! fjall is fast and survives a killed process. This module adds the following parts:
//!
//! - `check` verifies the files before fjall opens them, because fjall does not detect all damage.
//! - `disk_reserve` keeps disk space in reserve, because fjall stops working when a write finds the disk
//!   full. If this happens nevertheless, `disk_full_recovery` reopens the database.
//! - `erase` removes overwritten values from the files, and can rewrite values at the same time. `full_compaction` runs
//!   the necessary compaction without blocking writers.
//! - `compaction_filter` cancels and throttles compactions, so that closing the store does not wait for them.
//! - `background_compaction` replaces fjall's own compactions, which delay flushes and conflict with other
//!   compactions. `levels` has the steps that full and background compactions share.
//! - `store` ensures that no write waits for fjall's background thread. If that thread died, the wait would never end.

mod background_compaction;
mod batch_seal;
mod check;
mod compaction_filter;
mod disk_full_recovery;
mod disk_reserve;
mod disk_usage;
mod erase;
mod error_context;
mod full_compaction;
mod levels;
mod options;
mod reopen;
mod store;
mod table_checksums;
#[cfg(test)]
mod tests;
mod view;
mod wait_closed;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use elastickv_sys::task;
use parking_lot::{Mutex, RwLock};

pub use options::{BlockCache, DiskShortageCounter, FjallOptions};

use disk_reserve::DiskReserve;
use erase::SpacePolicy;
use error_context::ErrorContext;
use reopen::StoreSlot;
use store::{CommitError, FjallStore};
use view::FjallView;

use crate::{Batch, BatchOp, CancellationCheck, Engine, KeyspaceName, Result, SharedValueRewriter, View};

/// Journal bytes per batch, in addition to keys and values.
const BATCH_BYTES: u64 = 128;
const OP_BYTES: u64 = 32;
/// Bytes written when a keyspace is created or removed.
const KEYSPACE_BYTES: u64 = 64 * 1024;
/// The limit for a write that runs directly on a worker thread of the async runtime.
const QUICK_WRITE_BYTES: u64 = 256 * 1024;
/// How often to poll when a wait has no notification.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How long to wait for a flush when the store is closed. After a timeout, the data is recovered from the journal when
/// the store is opened again.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(derive_more::Debug)]
#[debug("FjallEngine({})", context.0)]
pub struct FjallEngine {
    dir: PathBuf,
    context: ErrorContext,
    options: FjallOptions,
    disk_reserve: DiskReserve,
    /// The number of unflushed bytes that triggers the next flush.
    flush_at: AtomicU64,
    /// Ensures that only one task erases at a time.
    erasing: Mutex<()>,
    /// The current writer holds this lock, even while it waits for a flush or for views to close.
    writer_lock: Mutex<()>,
    /// A writer holds the write lock while it commits a batch, so no view can be opened during the commit. Without the
    /// lock, a new view could see half of the batch. The reason is that fjall's background thread may advance the
    /// visible sequence number at any time.
    slot: RwLock<StoreSlot>,
    /// Each open view holds a clone, so the reference count shows how many views are open.
    views: Arc<()>,
}

impl FjallEngine {
    /// Opens the store in a directory. Creates the directory and the store if necessary.
    pub fn open(dir: &Path, options: FjallOptions) -> Result<Self> {
        let context = ErrorContext(dir.display().to_string().into());
        let store = context.guard_opening(|| FjallStore::open(dir, &context, &options, u64::MAX))?;
        Ok(Self {
            dir: dir.to_owned(),
            disk_reserve: DiskReserve::new(dir.to_owned(), context.clone(), &options),
            flush_at: AtomicU64::new(options.memtable_bytes.saturating_sub(options.first_flush_early)),
            context,
            options,
            erasing: Mutex::new(()),
            writer_lock: Mutex::new(()),
            slot: RwLock::new(StoreSlot::Open(store)),
            views: Arc::new(()),
        })
    }

    fn with_store<T>(&self, read: impl FnOnce(&FjallStore) -> Result<T>) -> Result<T> {
        let slot = self.slot.read();
        self.context.guard(|| read(slot.store(&self.context)?))
    }

    /// Whether a write will finish at once, without waiting for a sync, a flush or a recovery. Reading the size of the
    /// trees could block, because flushes and compactions lock the trees. So this function first checks that no
    /// background work is running.
    fn is_quick_write(&self, bytes: u64) -> bool {
        let is_calm = |store: &FjallStore| {
            !store.has_background_work()
                && store.unflushed_bytes() + bytes < self.flush_at.load(Ordering::Relaxed)
        };
        bytes <= QUICK_WRITE_BYTES
            && !self.disk_reserve.had_shortage()
            && !self.erasing.is_locked()
            && !self.slot.is_locked()
            && self.try_with_store(is_calm) == Some(true)
    }

    /// Like `with_store`, but never waits. Returns `None` if the store is being changed or is closed.
    fn try_with_store<T>(&self, read: impl FnOnce(&FjallStore) -> T) -> Option<T> {
        let slot = self.slot.try_read()?;
        slot.store(&self.context).ok().map(read)
    }
}

impl Engine for FjallEngine {
    fn create_keyspace(&self, keyspace: &KeyspaceName) -> Result<()> {
        let _writer = self.writer_lock.lock();
        if self.with_store(|store| Ok(store.named.contains_key(keyspace)))? {
            return Ok(());
        }
        self.reserve_space(KEYSPACE_BYTES)?;
        self.apply_change(|store| store.create_keyspace(keyspace))
    }

    fn drop_keyspace(&self, keyspace: &KeyspaceName) -> Result<()> {
        let _writer = self.writer_lock.lock();
        self.apply_change(|store| store.drop_keyspace(keyspace))
    }

    fn keyspaces(&self) -> Result<Vec<KeyspaceName>> {
        self.with_store(|store| Ok(store.named.keys().cloned().collect()))
    }

    fn write(&self, batch: Batch) -> Result<()> {
        if batch.is_empty() {
            return Ok(());
        }
        for op in batch.ops() {
            let (BatchOp::Put { key, .. } | BatchOp::Delete { key, .. }) = op;
            crate::check_key(&self.context.0, key)?;
        }
        let bytes = batch.bytes() as u64 + batch.len() as u64 * OP_BYTES + BATCH_BYTES;
        let write = |_writer| {
            self.reserve_space(bytes)?;
            self.apply_change(|store| store.commit(&batch))
        };
        // `in_place` moves the other async tasks to another thread. That takes longer than most writes, so a quick
        // write does not use `in_place`.
        match self.writer_lock.try_lock() {
            Some(writer) if self.is_quick_write(bytes) => write(writer),
            writer => task::in_place(|| write(writer.unwrap_or_else(|| self.writer_lock.lock()))),
        }
    }

    fn persist(&self) -> Result<()> {
        match self.with_store(|store| Ok(store.persist()))? {
            Ok(()) => Ok(()),
            Err(CommitError::Failed(error)) => Err(self.disk_reserve.note(error)),
            Err(CommitError::Poisoned) => {
                let _writer = self.writer_lock.lock();
                self.apply_change(|store| store.persist())
            }
        }
    }

    fn view(&self) -> Result<Arc<dyn View>> {
        self.with_store(|store| {
            Ok(Arc::new(FjallView {
                context: self.context.clone(),
                files: self.options.files.clone(),
                snapshot: store.snapshot(),
                named: Arc::clone(&store.named),
                _open: Arc::clone(&self.views),
            }) as Arc<dyn View>)
        })
    }

    fn erase_cancellable(&self, cancellation: CancellationCheck<'_>) -> Result<()> {
        self.erase_everything(cancellation, None, SpacePolicy::RequireFullCopy)
    }

    fn reclaim_space(&self, cancellation: CancellationCheck<'_>) -> Result<()> {
        self.erase_everything(cancellation, None, SpacePolicy::BestEffort)
    }

    fn rewrite_values(
        &self,
        cancellation: CancellationCheck<'_>,
        rewriter: SharedValueRewriter,
    ) -> Result<()> {
        self.erase_everything(cancellation, Some(rewriter), SpacePolicy::RequireFullCopy)
    }

    fn disk_bytes(&self) -> Result<u64> {
        let counted = disk_usage::bytes_below(&*self.options.files, &self.dir);
        counted.map_err(|error| self.context.system("counting its bytes", &error))
    }
}

impl Drop for FjallEngine {
    fn drop(&mut self) {
        let deadline = self.options.clock.now().after(CLOSE_TIMEOUT);
        if let Err(error) = self.close(deadline) {
            tracing::warn!(%error, "a store was not closed cleanly");
        }
    }
}
