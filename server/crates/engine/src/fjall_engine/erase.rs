//! Erases overwritten and deleted values from the files.
//!
//! fjall keeps an overwritten value in the journal until the journal is full and flushed. A table keeps the value until
//! the table is compacted and no view refers to the table. fjall has no call to remove a journal. So this module first
//! flushes all data to tables, and then empties the journals while the store is closed.
//!
//! Erasing therefore has these steps:
//!
//! 1. Flush everything.
//! 2. Compact all tables of each keyspace into new ones without the overwritten values
//!    ([`super::full_compaction`]).
//! 3. Close the store, empty its journals and reopen the store. fjall then removes the old tables.
//! 4. Repeat the last step until the old tables are gone.
//!
//! Compaction takes long in a large store, and other tasks keep reading and writing meanwhile. The erasure does not
//! cover values that are overwritten during the compaction. Writers are blocked only briefly, before and after the
//! compaction. Readers are blocked only while the store is reopened. If views stay open too long, readers and writers
//! are unblocked, and the step is retried later.
//!
//! The same compaction can also rewrite values, so that each value is read and written only once.
//!
//! A power loss at any point leaves the store intact, because journals are emptied only after their content
//! was synced to tables.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use elastickv_sys::clock::MonotonicTime;
use elastickv_sys::files::OpenMode;
use fjall::Keyspace;

use super::compaction_filter::CompactionControl;
use super::full_compaction::FullCompaction;
use super::levels::CompactedTables;
use super::{CancellationCheck, FjallEngine, KEYSPACE_BYTES, POLL_INTERVAL, check};
use crate::{Batch, Cancellation, EngineError, Result, SharedValueRewriter};

/// A compaction drops an overwritten value only after this many further batches have been written.
const BATCHES_BEHIND: usize = 2;

/// The maximum time for which one attempt blocks writers. This is also the first pause between two attempts. The pause
/// doubles up to `MAX_BACKOFF`.
const MAX_BLOCKING: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(4);
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// How much free space a compaction requires. It writes the new tables before it deletes the old tables.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SpacePolicy {
    /// Start only if there is space for a second copy of the largest keyspace.
    RequireFullCopy,
    /// Start even if space is low, and stop when the space runs out.
    BestEffort,
}

impl FjallEngine {
    /// Runs all steps of an erasure. The compaction has no time limit. Waits for open views or for a flush can time
    /// out.
    pub(super) fn erase_everything(
        &self,
        cancellation: CancellationCheck<'_>,
        rewriter: Option<SharedValueRewriter>,
        space_policy: SpacePolicy,
    ) -> Result<()> {
        let _erasing = self.erasing.lock();
        // An earlier attempt may have left its output on disk because views were open. Try to free that space first.
        if space_policy == SpacePolicy::BestEffort
            && cancellation() == Cancellation::Requested
            && self.disk_reserve.take(0).is_ok()
        {
            self.remove_aborted_output();
        }
        self.while_writers_blocked(self.deadline(), cancellation, |until| {
            self.reserve_space(KEYSPACE_BYTES)?;
            self.write_later_batches(until)?;
            self.flush_all(until)
        })?;
        let compacted = match rewriter {
            None => self.compact_all(cancellation, None, space_policy),
            Some(rewriter) => self.compact_rewriting(cancellation, rewriter, space_policy),
        }?;
        // The caller may cancel because disk space is low. Ignore that request here, because the remaining steps free
        // space.
        let finishing = || match cancellation() {
            Cancellation::Requested if space_policy == SpacePolicy::BestEffort => Cancellation::NotRequested,
            other => other,
        };
        let deadline = self.deadline();
        loop {
            let remaining = self.while_writers_blocked(deadline, &finishing, |until| {
                self.flush_all(until)?;
                self.empty_journals(until)?;
                self.with_store(|store| store.remaining_tables(&compacted, &*self.options.files))
            })?;
            let Some(remaining) = remaining else { return Ok(()) };
            self.pause(POLL_INTERVAL, deadline, || format!("{remaining} to be removed"))?;
        }
    }

    pub(super) fn deadline(&self) -> MonotonicTime {
        self.options.clock.now().after(self.options.erase_deadline)
    }

    pub(super) fn check_cancelled(&self, cancellation: CancellationCheck<'_>) -> Result<()> {
        match cancellation() {
            Cancellation::NotRequested => Ok(()),
            Cancellation::Requested | Cancellation::StoreClosing => {
                Err(EngineError::Cancelled { dir: self.context.0.to_string() })
            }
        }
    }

    /// Blocks writers for a short time and runs `work`. If open views make `work` time out, retries later. Before each
    /// attempt, the store is flushed while writers still run. This keeps the blocking time short.
    fn while_writers_blocked<T>(
        &self,
        deadline: MonotonicTime,
        cancellation: CancellationCheck<'_>,
        work: impl Fn(MonotonicTime) -> Result<T>,
    ) -> Result<T> {
        let mut backoff = MAX_BLOCKING;
        loop {
            self.check_cancelled(cancellation)?;
            self.flush_without_blocking(deadline)?;
            let writer = self.writer_lock.lock();
            let done = work(self.options.clock.now().after(MAX_BLOCKING).min(deadline));
            drop(writer);
            match done {
                Err(EngineError::TimedOut { .. }) if self.options.clock.now() < deadline => {
                    std::thread::sleep(backoff);
                    backoff = (backoff * 2).min(MAX_BACKOFF);
                }
                done => return done,
            }
        }
    }

    fn flush_without_blocking(&self, deadline: MonotonicTime) -> Result<()> {
        {
            let _writer = self.writer_lock.lock();
            self.with_store(|store| match store.is_flushing() {
                true => Ok(()),
                false => store.start_flush(),
            })?;
        }
        while self.with_store(|store| Ok(store.is_flushing() && !store.is_poisoned()))? {
            self.pause(POLL_INTERVAL, deadline, || "its memtables to be flushed".to_owned())?;
        }
        Ok(())
    }

    /// Writes empty batches, so that fjall allows a compaction to drop all values that were overwritten earlier.
    fn write_later_batches(&self, deadline: MonotonicTime) -> Result<()> {
        drop(self.without_views(deadline)?);
        for _ in 0..BATCHES_BEHIND {
            self.apply_change(|store| store.commit(&Batch::default()))?;
        }
        // Start a flush, because fjall advances its garbage collection watermark only when a flush starts.
        let slot = self.without_views(deadline)?;
        self.context.guard(|| slot.store(&self.context)?.start_flush())
    }

    fn flush_all(&self, deadline: MonotonicTime) -> Result<()> {
        loop {
            self.with_store(|store| match store.is_poisoned() {
                true => Err(self.failure_error()),
                false => store.start_flush(),
            })?;
            if self.with_store(|store| Ok(!store.is_flushing() && store.unflushed_bytes() == 0))? {
                return Ok(());
            }
            self.pause(POLL_INTERVAL, deadline, || "its memtables to be flushed".to_owned())?;
        }
    }

    /// Compacts all keyspaces and rewrites their values. Rewriting is turned off again before this function returns.
    fn compact_rewriting(
        &self,
        cancellation: CancellationCheck<'_>,
        rewriter: SharedValueRewriter,
        space_policy: SpacePolicy,
    ) -> Result<CompactedTables> {
        let compacted = self.compact_all(cancellation, Some(rewriter), space_policy);
        // If the store was reopened meanwhile, all earlier compactions have already ended.
        let control = self.with_store(|store| Ok(Arc::clone(&store.control)))?;
        match cancellation() {
            Cancellation::StoreClosing => control.remove_rewriter_without_waiting(),
            Cancellation::NotRequested | Cancellation::Requested => control.set_rewriter(None),
        }
        compacted
    }

    fn compact_all(
        &self,
        cancellation: CancellationCheck<'_>,
        rewriter: Option<SharedValueRewriter>,
        space_policy: SpacePolicy,
    ) -> Result<CompactedTables> {
        // The store treats this guard like an open view, so it cannot be reopened during the compaction.
        let view_guard = Arc::clone(&self.views);
        let (keyspaces, control) = self.with_store(|store| {
            let keyspaces: Vec<Keyspace> = store.all().cloned().collect();
            Ok((keyspaces, Arc::clone(&store.control)))
        })?;
        control.set_erasing_cancelled(false);
        if space_policy == SpacePolicy::RequireFullCopy {
            let largest = keyspaces.iter().map(Keyspace::disk_space).max().unwrap_or_default();
            self.disk_reserve.take(largest)?;
        }
        if rewriter.is_some() {
            control.set_rewriter(rewriter);
        }
        let compacted = self.compact_each(keyspaces, &control, cancellation);
        drop(view_guard);
        if compacted.is_err() && cancellation() != Cancellation::StoreClosing {
            self.remove_aborted_output();
        }
        compacted
    }

    fn compact_each(
        &self,
        keyspaces: Vec<Keyspace>,
        control: &Arc<CompactionControl>,
        cancellation: CancellationCheck<'_>,
    ) -> Result<CompactedTables> {
        let mut compacted = CompactedTables::new();
        for keyspace in keyspaces {
            let name = keyspace.name().to_string();
            match (FullCompaction { engine: self, keyspace, control, cancellation }).run() {
                Ok(tables) => drop(compacted.insert(name, tables)),
                // The keyspace was dropped meanwhile. All its files are removed anyway, so the error does not matter.
                Err(_)
                    if !self.with_store(|store| Ok(store.all().any(|other| **other.name() == *name)))? => {}
                Err(error) => return Err(error),
            }
        }
        Ok(compacted)
    }

    /// Reopens the store, which removes the output of an aborted compaction.
    fn remove_aborted_output(&self) {
        let deadline = self.options.clock.now().after(CLEANUP_TIMEOUT);
        let opened = self.while_writers_blocked(deadline, &|| Cancellation::NotRequested, |until| {
            let mut slot = self.without_views(until)?;
            match slot.store(&self.context)?.is_poisoned() {
                // A failed store needs no action here, because the next write reopens it.
                true => Ok(()),
                false => self.reopen(&mut slot, || Ok(())),
            }
        });
        if let Err(error) = opened {
            tracing::warn!(%error, "the output of an aborted compaction remains until the store is reopened");
        }
    }

    fn empty_journals(&self, deadline: MonotonicTime) -> Result<()> {
        let mut slot = self.without_views(deadline)?;
        let last = slot.store(&self.context)?.last();
        self.reopen(&mut slot, || {
            let found = check::inspect(&self.dir, &self.context, &self.options, last)?;
            if found.flushed != last {
                let reason = format!("only {} of {last} batches are in tables", found.flushed);
                return Err(self.context.fault(reason));
            }
            self.truncate_journal_files()
                .map_err(|error| self.context.system("emptying its journals", &error))
        })
    }

    /// Keeps the last journal as an empty file. Without any journal, fjall would lose its sequence number.
    fn truncate_journal_files(&self) -> io::Result<()> {
        let files = &*self.options.files;
        let mut journals = check::journals(files, &self.dir)?;
        let last = journals.pop();
        for journal in journals {
            files.remove(&journal)?;
        }
        if let Some(last) = last {
            let file = files.open(&last, OpenMode::Write)?;
            file.set_len(0)?;
            file.sync_data()?;
        }
        files.sync_dir(&self.dir)
    }
}
