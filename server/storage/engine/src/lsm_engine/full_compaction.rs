//! Compacts all tables of a keyspace while writes to the keyspace continue.
//!
//! ```text
//! level 0   newly flushed tables, which may overlap  ─┐
//! level 1                                           ◀─┘─┐
//!   …       each level is sorted, and older than those above it
//! level 6   the oldest                                ◀─┘
//! ```
//!
//! An overwritten value is dropped when it is compacted together with the newer value of its key. Data only moves down.
//! So this module compacts each level into the next level, and finally merges the last two levels. In this way, every
//! old value is compacted together with its newer value at some point.
//!
//! lsm-tree can also compact everything with one call. During that call, however, newly flushed tables pile up in level
//! 0, and writers are eventually blocked. This module therefore works on only two levels at a time. The levels above
//! them stay free for compacting new tables.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use elastickv_sys::task;
use lsm_tree::AbstractTree;
use parking_lot::MutexGuard;

use super::compaction_filter::mark_thread_as_erasing;
use super::levels::{
    CompactionStep, LAST_LEVEL, LEVEL0_BACKLOG_RUNS, LEVEL0_TRIGGER_RUNS, TableIds, max_level_bytes,
};
use super::store::LsmStore;
use super::tree::KeyspaceTree;
use crate::{Cancellation, CancellationCheck, Result};

/// If a step compacts this level or a deeper level, the levels above it are free. Newly flushed tables can then be
/// compacted in parallel.
const MIN_CONCURRENT_LEVEL: u8 = 2;
/// How often to check whether the compaction is still wanted, and how full level 0 is.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct FullCompaction<'a> {
    pub(super) store: &'a LsmStore,
    pub(super) tree: &'a Arc<KeyspaceTree>,
    pub(super) cancellation: CancellationCheck<'a>,
}

impl FullCompaction<'_> {
    /// Returns the ids of the old tables that are still on the disk.
    pub(super) fn run(&self) -> Result<TableIds> {
        for level in 0..LAST_LEVEL - 1 {
            self.replace_tables(|| self.tables_on(level), || CompactionStep::down(&self.tree.lsm, level))?;
        }
        let both = || &self.tables_on(LAST_LEVEL - 1) | &self.tables_on(LAST_LEVEL);
        self.replace_tables(both, || CompactionStep::Merge(LAST_LEVEL - 1))?;
        self.tree.unlisted_tables().map_err(|error| self.store.context.system("listing its tables", &error))
    }

    /// Runs a step on all `tables`. The lock keeps background compactions from moving them meanwhile.
    fn replace_tables(&self, tables: impl Fn() -> TableIds, step: impl Fn() -> CompactionStep) -> Result<()> {
        let _locked = self.lock_keyspace()?;
        if tables().is_empty() {
            return Ok(());
        }
        let result = self.run_step(step());
        if (self.cancellation)() == Cancellation::StoreClosing {
            return result;
        }
        // After an error, this call removes the incomplete output of the step.
        result.and(self.store.record_compactions())
    }

    fn lock_keyspace(&self) -> Result<MutexGuard<'_, ()>> {
        loop {
            self.store.check_cancelled(self.cancellation)?;
            if let Some(guard) = self.tree.compaction_lock.try_lock_for(CHECK_INTERVAL) {
                return Ok(guard);
            }
        }
    }

    fn run_step(&self, step: CompactionStep) -> Result<()> {
        let context = &self.store.context;
        let (tree, watermark, (sender, receiver)) = (self.tree.clone(), self.store.watermark(), channel());
        let work = move || {
            mark_thread_as_erasing();
            drop(sender.send(tree.compact(step.strategy(), watermark)));
        };
        let thread =
            task::thread("erase", work).map_err(|error| context.system("starting a thread", &error))?;
        // The reason why the step was cancelled.
        let mut supervision = Ok(());
        let result = loop {
            match receiver.recv_timeout(CHECK_INTERVAL) {
                Ok(result) => break result.map_err(|error| self.store.table_error(self.tree, &error)),
                Err(RecvTimeoutError::Disconnected) => break Err(context.fault("a compaction has panicked")),
                Err(RecvTimeoutError::Timeout) => {
                    supervision = supervision.and_then(|()| self.supervise(step));
                    self.store.control.set_erasing_cancelled(supervision.is_err());
                }
            }
        };
        let _ = thread.join();
        supervision.and(result)
    }

    /// Runs periodically during a step. An error cancels the step. For example, if the disk becomes full, cancelling
    /// frees the space of the step's output.
    fn supervise(&self, step: CompactionStep) -> Result<()> {
        self.store.check_cancelled(self.cancellation)?;
        self.store.check_fault()?;
        self.store.disk_reserve.require(0)?;
        self.store.context.guard(|| self.compact_new_tables(step))
    }

    /// Compacts newly flushed tables into level 1, and compacts each oversized level into the next level. Uses only the
    /// levels above the running step. If no such level is free, turns off throttling instead, so that the step ends
    /// sooner.
    fn compact_new_tables(&self, step: CompactionStep) -> Result<()> {
        let (CompactionStep::Merge(level) | CompactionStep::Move(level)) = step;
        let runs = self.tree.lsm.l0_run_count();
        self.store.control.disable_throttle(runs >= LEVEL0_BACKLOG_RUNS && level < MIN_CONCURRENT_LEVEL);
        if level < MIN_CONCURRENT_LEVEL || runs < usize::from(LEVEL0_TRIGGER_RUNS) {
            return Ok(());
        }
        let large = |level: &u8| self.bytes_on(*level) > max_level_bytes(*level);
        for step in (1..level - 1).rev().filter(large).chain([0]).map(CompactionStep::Merge) {
            let compacted = self.tree.compact(step.strategy(), self.store.watermark());
            compacted.map_err(|error| self.store.table_error(self.tree, &error))?;
        }
        self.store.record_compactions()
    }

    fn bytes_on(&self, level: u8) -> u64 {
        self.tree.lsm.current_version().level(level.into()).map_or(0, |level| level.size())
    }

    fn tables_on(&self, level: u8) -> TableIds {
        let version = self.tree.lsm.current_version();
        version.level(level.into()).map(|level| level.list_ids().into_iter().collect()).unwrap_or_default()
    }
}
