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
use fjall::{AbstractTree, Keyspace};
use parking_lot::MutexGuard;

use super::compaction_filter::{CompactionControl, KeyspaceLock, mark_thread_as_erasing};
use super::levels::{CompactionStep, LAST_LEVEL, TableIds, compact, max_level_bytes};
use super::store::FjallStore;
use super::{CancellationCheck, FjallEngine};
use crate::{Cancellation, Result};

/// If a step compacts this level or a deeper level, the levels above it are free. Newly flushed tables can then be
/// compacted in parallel.
const MIN_CONCURRENT_LEVEL: u8 = 2;
/// While a step runs, level 0 is compacted when it has this many sorted runs. At twelve runs, writers are blocked.
const MAX_RUNS_DURING_STEP: usize = 8;
/// How often to check whether the compaction is still wanted, and how full level 0 is.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The longest pause before a step is retried.
const MAX_BACKOFF: Duration = Duration::from_secs(1);

pub(super) struct FullCompaction<'a> {
    pub(super) engine: &'a FjallEngine,
    pub(super) keyspace: Keyspace,
    pub(super) control: &'a Arc<CompactionControl>,
    pub(super) cancellation: CancellationCheck<'a>,
}

impl FullCompaction<'_> {
    /// Returns the ids of the compacted tables.
    pub(super) fn run(&self) -> Result<TableIds> {
        let mut compacted = TableIds::new();
        for level in 0..LAST_LEVEL - 1 {
            let old = self.tables_on(level);
            self.repeat_until(
                || old.is_disjoint(&self.tables_on(level)),
                || CompactionStep::down(&self.keyspace, level),
            )?;
            compacted.extend(old);
        }
        let both = || &self.tables_on(LAST_LEVEL - 1) | &self.tables_on(LAST_LEVEL);
        let old = both();
        self.repeat_until(|| old.is_disjoint(&both()), || CompactionStep::Merge(LAST_LEVEL - 1))?;
        compacted.extend(old);
        Ok(compacted)
    }

    fn repeat_until(&self, is_done: impl Fn() -> bool, step: impl Fn() -> CompactionStep) -> Result<()> {
        let (deadline, mut pause) = (self.engine.deadline(), CHECK_INTERVAL);
        while !is_done() {
            self.step(&step)?;
            if !is_done() {
                if self.is_poisoned() {
                    return Err(self.engine.failure_error());
                }
                let waits_for = || format!("the compaction of {}", &**self.keyspace.name());
                self.engine.pause(pause, deadline, waits_for)?;
                pause = MAX_BACKOFF.min(pause * 2);
            }
        }
        Ok(())
    }

    fn lock_keyspace<'t>(&self, lock: &'t KeyspaceLock) -> Result<MutexGuard<'t, ()>> {
        loop {
            if let Some(guard) = lock.try_lock_for(CHECK_INTERVAL) {
                return Ok(guard);
            }
            self.engine.check_cancelled(self.cancellation)?;
        }
    }

    fn step(&self, step: &impl Fn() -> CompactionStep) -> Result<()> {
        self.engine.check_cancelled(self.cancellation)?;
        let lock = self.control.keyspace_lock(self.keyspace.name());
        let _locked = self.lock_keyspace(&lock)?;
        // Choose the step after taking the lock, because the previous holder of the lock may have filled an empty
        // level.
        let step = step();
        let watermark = self.engine.with_store(|store| Ok(store.watermark()))?;
        let (context, keyspace) = (self.engine.context.clone(), self.keyspace.clone());
        let (result_sender, result_receiver) = channel();
        let work = move || {
            mark_thread_as_erasing();
            let result = compact(&context, &keyspace, step.strategy(), watermark);
            // Release the keyspace before sending the result, because the receiver continues at once.
            drop(keyspace);
            let _ = result_sender.send(result);
        };
        let thread = task::thread("erase", work)
            .map_err(|error| self.engine.context.system("starting a thread", &error))?;
        let result = loop {
            match result_receiver.recv_timeout(CHECK_INTERVAL) {
                Ok(result) => break result,
                Err(RecvTimeoutError::Timeout) => self.do_periodic_work(step),
                Err(RecvTimeoutError::Disconnected) => {
                    break Err(self.engine.context.fault("a compaction thread ended unexpectedly"));
                }
            }
        };
        let _ = thread.join();
        if !self.control.is_erasing_cancelled() {
            return result;
        }
        if self.is_poisoned() {
            return Err(self.engine.failure_error());
        }
        self.engine.disk_reserve.take(0)?;
        self.engine.check_cancelled(&|| Cancellation::Requested)
    }

    /// Whether the store has failed, possibly because the disk was full. A failed store cannot be reopened until this
    /// compaction has ended.
    fn is_poisoned(&self) -> bool {
        self.engine.with_store(|store| Ok(store.is_poisoned())).unwrap_or(true)
    }

    /// Does periodic work while a step runs.
    ///
    /// This function must not wait for writers, because writers may be waiting for this compaction. If the disk becomes
    /// full, this function cancels the compaction to free the space of its output.
    fn do_periodic_work(&self, step: CompactionStep) {
        let failed = self.engine.try_with_store(|store| store.is_poisoned()).unwrap_or(false);
        if failed
            || (self.cancellation)() != Cancellation::NotRequested
            || self.engine.disk_reserve.take(0).is_err()
        {
            self.control.set_erasing_cancelled(true);
        }
        if let Err(error) = self.compact_new_tables(step) {
            self.control.fail(&error);
            self.control.set_erasing_cancelled(true);
        }
    }

    /// Compacts newly flushed tables into level 1, and compacts each oversized level into the next level. Uses only the
    /// levels above the level that `step` is compacting. If there are too few such levels, this function only turns off
    /// throttling, so that `step` ends sooner.
    fn compact_new_tables(&self, step: CompactionStep) -> Result<()> {
        let (CompactionStep::Merge(level) | CompactionStep::Move(level)) = step;
        let level0_is_full = self.keyspace.tree.l0_run_count() >= MAX_RUNS_DURING_STEP;
        self.control.disable_throttle(level0_is_full && level < MIN_CONCURRENT_LEVEL);
        if level < MIN_CONCURRENT_LEVEL || !level0_is_full {
            return Ok(());
        }
        // Read the watermark again, because the step may have started hours ago. With an old watermark, the compaction
        // would keep all values that were overwritten in these hours.
        let Some(watermark) = self.engine.try_with_store(FjallStore::watermark) else { return Ok(()) };
        let large = |level: &u8| self.bytes_on(*level) > max_level_bytes(*level);
        let mut steps = (1..level - 1).rev().filter(large).chain([0]).map(CompactionStep::Merge);
        steps.try_for_each(|step| compact(&self.engine.context, &self.keyspace, step.strategy(), watermark))
    }

    fn bytes_on(&self, level: u8) -> u64 {
        self.keyspace.tree.current_version().level(level.into()).map_or(0, |level| level.size())
    }

    fn tables_on(&self, level: u8) -> TableIds {
        let version = self.keyspace.tree.current_version();
        version.level(level.into()).map(|level| level.list_ids().into_iter().collect()).unwrap_or_default()
    }
}
