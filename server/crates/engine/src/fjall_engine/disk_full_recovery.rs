//! Applies changes to the store, and recovers the store after the disk was full.
//!
//! If fjall's background thread or a write to the journal finds the disk full, fjall refuses further writes until the
//! store is reopened. Reads still work. No visible data is lost, because all of it is in the tables or in the journal.
//!
//! The next write reopens the store if there is free space and no view is open. The store must then hold exactly the
//! same batches as before. However, a refused batch can still reach the journal, because fjall writes its buffer when
//! it closes. The engine removes that batch from the journal. Reopening also deletes incomplete tables, which frees
//! space. So the engine sometimes reopens the store even while space is low.
//!
//! fjall does not report why its background thread failed, so the engine has to guess. If disk space was low recently,
//! the engine assumes a full disk. Otherwise it assumes another cause, such as a failed sync, and reports a permanent
//! fault.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::reopen::StoreSlot;
use super::store::{CommitError, CommitResult, FjallStore};
use super::{FjallEngine, POLL_INTERVAL};
use crate::{EngineError, Result};

/// How long a writer waits for views to close before reopening the store.
const VIEW_WAIT_TIMEOUT: Duration = Duration::from_millis(100);
/// Limit for unflushed data, as a multiple of `memtable_bytes`. At this limit, writers wait for background work.
const MAX_UNFLUSHED_MEMTABLES: u64 = 4;

impl FjallEngine {
    /// Applies a change, and recovers the store first if necessary. The caller holds the writer lock.
    pub(super) fn apply_change<T>(&self, change: impl Fn(&mut FjallStore) -> CommitResult<T>) -> Result<T> {
        self.wait_for_flush();
        let changed = match self.attempt(&change)? {
            Some(changed) => changed,
            None => {
                self.recover_from_full_disk()?;
                self.attempt(&change)?.ok_or_else(|| self.failure_error())?
            }
        };
        self.disk_reserve.resolve_shortage();
        self.flush_when_due();
        Ok(changed)
    }

    /// Tries a change once. Returns `None` if fjall refuses writes because of an earlier failure.
    fn attempt<T>(&self, change: &impl Fn(&mut FjallStore) -> CommitResult<T>) -> Result<Option<T>> {
        let mut slot = self.slot.write();
        let StoreSlot::Open(store) = &mut *slot else { return Ok(None) };
        match self.context.guard(|| Ok((!store.is_poisoned()).then(|| change(store))))? {
            None | Some(Err(CommitError::Poisoned)) => Ok(None),
            Some(Err(CommitError::Failed(error))) => Err(self.disk_reserve.note(error)),
            Some(Ok(changed)) => Ok(Some(changed)),
        }
    }

    /// The error to return after fjall has failed.
    pub(super) fn failure_error(&self) -> EngineError {
        match self.disk_reserve.take(0) {
            Err(full) => full,
            Ok(()) if self.disk_reserve.had_shortage() => {
                self.context.full("the disk was full during a flush or compaction")
            }
            Ok(()) => self.context.fault("its background work failed"),
        }
    }

    pub(super) fn reserve_space(&self, bytes: u64) -> Result<()> {
        let Err(full) = self.disk_reserve.take(bytes) else { return Ok(()) };
        if self.with_store(|store| Ok(!store.is_poisoned())).unwrap_or(false) {
            return Err(full);
        }
        self.recover_from_full_disk()?;
        self.disk_reserve.take(bytes)
    }

    fn recover_from_full_disk(&self) -> Result<()> {
        let has_space = self.disk_reserve.take(0);
        if !self.disk_reserve.had_shortage() {
            return Err(self.failure_error());
        }
        if !self.disk_reserve.may_reopen() {
            has_space?;
        }
        let deadline = self.options.clock.now().after(VIEW_WAIT_TIMEOUT);
        let waiting = |error| {
            let waited_for = match error {
                EngineError::TimedOut { waits_for, .. } => waits_for,
                other => other.to_string(),
            };
            self.context.full(format!("the disk was full; writing resumes after waiting for {waited_for}"))
        };
        let mut slot = self.without_views(deadline).map_err(waiting)?;
        tracing::info!(dir = %self.context.0, "reopening a store after its disk was full");
        self.reopen(&mut slot, || Ok(())).map_err(|error| self.disk_reserve.note(error))?;
        // Forget the shortage of disk space, so that a later failure of fjall is not mistaken for a full disk.
        self.disk_reserve.resolve_shortage();
        Ok(())
    }

    fn wait_for_flush(&self) {
        let limit = self.options.memtable_bytes * MAX_UNFLUSHED_MEMTABLES;
        let must_wait = |store: &FjallStore| {
            let behind = store.is_flushing() || store.is_compaction_behind();
            Ok(behind && store.unflushed_bytes() >= limit && !store.is_poisoned())
        };
        while self.with_store(must_wait).unwrap_or(false) {
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn flush_when_due(&self) {
        let is_due = |store: &FjallStore| {
            let due = store.unflushed_bytes() >= self.flush_at.load(Ordering::Relaxed);
            Ok(due && !store.is_flushing() && !store.is_compaction_behind())
        };
        if !self.with_store(is_due).unwrap_or(false) {
            return;
        }
        self.flush_at.store(self.options.memtable_bytes, Ordering::Relaxed);
        if let Err(error) = self.free_journals() {
            tracing::warn!(%error, "cannot remove journals that are no longer needed");
        }
        if let Err(error) = self.with_store(|store| store.start_flush()) {
            tracing::warn!(%error, "cannot start a flush");
        }
    }

    fn free_journals(&self) -> Result<()> {
        if self.with_store(|store| Ok(store.has_unneeded_journals()))? {
            self.attempt(&|store: &mut FjallStore| store.write_tombstones())?;
        }
        Ok(())
    }
}
