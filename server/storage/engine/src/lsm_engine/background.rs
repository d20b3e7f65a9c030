//! Background flushes and compactions, and the backpressure on writers.
//!
//! Flushes and compactions have separate threads, so a long compaction does not delay a flush. Each thread ends when it
//! has no work.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use elastickv_sys::task;
use lsm_tree::AbstractTree;
use lsm_tree::compaction::{CompactionStrategy, PullDown};
use parking_lot::Mutex;

use super::POLL_INTERVAL;
use super::levels::{
    CompactionStep, LAST_LEVEL, LEVEL0_TRIGGER_RUNS, bytes_on, first_used_level, leveled_strategy,
    max_level_bytes,
};
use super::store::{LsmStore, memory_of};
use super::tree::KeyspaceTree;
use crate::{Batch, EngineError, Result};

/// The limit for a write that runs directly on a worker thread of the async runtime.
const QUICK_WRITE_BYTES: u64 = 256 * 1024;
/// The smallest background flush is `max_memtable_bytes` divided by this number.
const MIN_FLUSH_DIVISOR: u64 = 80;
/// A flush starts early if the spare space is less than `max_memtable_bytes` plus this many flushes. So `persist` needs
/// little space when the disk is full, and level 0 has room for its compaction.
const SPARE_FLUSHES: u64 = 16;
/// Background flushes wait for compactions when level 0 has this many sorted runs.
const MAX_LEVEL0_RUNS: usize = 12;
/// How often to check whether an erasure has released a keyspace that needs compaction.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(super) struct BackgroundWork {
    pub(super) flusher: OnDemandThread,
    pub(super) compactor: OnDemandThread,
    pub(super) filter_builder: OnDemandThread,
    pub(super) cleaner: OnDemandThread,
    /// Whether a flush or a compaction has failed because the disk was full.
    found_disk_full: AtomicBool,
}

#[derive(Default)]
pub(super) struct OnDemandThread(Mutex<ThreadState>);

#[derive(Default)]
struct ThreadState {
    is_requested: bool,
    is_running: bool,
    handle: Option<JoinHandle<()>>,
}

impl OnDemandThread {
    pub(super) fn is_running(&self) -> bool {
        self.0.lock().is_running
    }

    /// Takes the request for another run. If there is none, the thread must end.
    fn take_request(&self) -> bool {
        let mut state = self.0.lock();
        state.is_running = std::mem::take(&mut state.is_requested);
        state.is_running
    }

    fn join(&self) {
        let handle = self.0.lock().handle.take();
        handle.map(JoinHandle::join);
    }
}

impl LsmStore {
    /// Whether a write only copies a few bytes, without waiting for a sync. Flushes and compactions lock the trees
    /// while they sync.
    pub(super) fn is_quick_write(&self, batch: &Batch) -> bool {
        memory_of(batch) <= QUICK_WRITE_BYTES
            && self.has_memory_for(batch)
            && !self.background.flusher.is_running()
            && !self.background.compactor.is_running()
            && !self.checkpoint.is_locked()
            && !self.erasing.is_locked()
    }

    fn has_memory_for(&self, batch: &Batch) -> bool {
        self.memtable_bytes.load(Ordering::Relaxed) + memory_of(batch) <= self.options.max_memtable_bytes
    }

    /// Waits until the memtables have room for a batch. Fails if they cannot be flushed.
    pub(super) fn wait_for_memory(self: &Arc<Self>, batch: &Batch) -> Result<()> {
        while !self.has_memory_for(batch) {
            self.check_fault()?;
            if self.disk_reserve.require(0).is_err() {
                // Views that have closed by now may have kept old tables on the disk.
                self.record_compactions()?;
                self.disk_reserve.require(0)?;
            }
            // Memtables of less than the normal size are not flushed, so a very large batch must exceed the limit.
            if self.memtable_bytes.load(Ordering::Relaxed) <= self.options.memtable_bytes {
                break;
            } else if self.background.found_disk_full.load(Ordering::Relaxed) {
                self.flush_and_compact()?;
            } else {
                self.flush_if_due();
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    /// Flushes on the current thread, and then compacts in the background.
    pub(super) fn flush_and_compact(self: &Arc<Self>) -> Result<()> {
        self.flush()?;
        self.background.found_disk_full.store(false, Ordering::Relaxed);
        // A compaction would use the space that is reserved for deletes. So it waits until level 0 delays flushes.
        if self.disk_reserve.spare_bytes()?.is_some_and(|spare| spare >= self.options.max_memtable_bytes) {
            self.start_compaction();
        }
        Ok(())
    }

    pub(super) fn flush_if_due(self: &Arc<Self>) {
        let (bytes, normal) = (self.memtable_bytes.load(Ordering::Relaxed), self.options.memtable_bytes);
        if bytes < self.options.max_memtable_bytes / MIN_FLUSH_DIVISOR || self.background.flusher.is_running()
        {
            return;
        }
        // If the disk is full, the reserve is kept for `persist`.
        let Ok(Some(spare)) = self.disk_reserve.spare_bytes() else { return };
        let max_flush = spare.saturating_sub(self.options.max_memtable_bytes) / SPARE_FLUSHES;
        let is_due = bytes >= normal.min(max_flush);
        let found_disk_full = self.background.found_disk_full.load(Ordering::Relaxed);
        if !is_due || (found_disk_full && spare < 2 * bytes) {
            return;
        }
        // A flush must not wait for a compaction that lacks disk space.
        if !found_disk_full && self.trees().values().any(|tree| tree.lsm.l0_run_count() >= MAX_LEVEL0_RUNS) {
            return self.start_compaction();
        }
        drop(self.change(|| self.run_on("flush", |work| &work.flusher, Self::flush_and_compact)));
    }

    pub(super) fn start_compaction(self: &Arc<Self>) {
        drop(self.change(|| {
            self.run_on("compaction", |work| &work.compactor, |store| store.compact_while_needed())
        }));
    }

    /// The store works without filters, so a failure to start the thread is no fault.
    pub(super) fn start_filtering(self: &Arc<Self>) {
        let build = |store: &Arc<Self>| {
            store.build_wanted_filters();
            Ok(())
        };
        drop(self.run_on("filters", |work| &work.filter_builder, build));
    }

    /// Removes the files that a view has kept. An idle store has no later flush that would do this.
    pub(super) fn start_cleanup(self: &Arc<Self>) {
        drop(self.run_on("cleanup", |work| &work.cleaner, |store| store.record_compactions()));
    }

    /// Runs `work` on a thread. If the thread is already running, it repeats its work once more.
    fn run_on(
        self: &Arc<Self>,
        name: &'static str,
        thread: fn(&BackgroundWork) -> &OnDemandThread,
        work: fn(&Arc<Self>) -> Result<()>,
    ) -> Result<()> {
        let mut state = thread(&self.background).0.lock();
        state.is_requested = true;
        if state.is_running || self.control.is_closing() {
            return Ok(());
        }
        // Join the previous thread, because it may still hold the store. Closing joins only the newest thread.
        state.handle.take().map(JoinHandle::join);
        let store = self.clone();
        let run = move || {
            while thread(&store.background).take_request() {
                if let Err(error) = store.change(|| work(&store)) {
                    store.report_failure(name, &error);
                }
            }
        };
        let handle =
            task::thread(name, run).map_err(|error| self.context.system("starting a thread", &error))?;
        (state.is_running, state.handle) = (true, Some(handle));
        Ok(())
    }

    fn report_failure(&self, work: &str, error: &EngineError) {
        tracing::warn!(%error, "a background {work} failed");
        if matches!(error, EngineError::Full { .. }) {
            self.background.found_disk_full.store(true, Ordering::Relaxed);
        }
    }

    /// Cancels the compactions, and waits until the threads have ended.
    pub(super) fn stop_background_work(&self) {
        self.control.close();
        self.background.flusher.join();
        self.background.compactor.join();
        self.background.filter_builder.join();
        self.background.cleaner.join();
    }

    fn compact_while_needed(&self) -> Result<()> {
        while !self.control.is_closing() {
            let (trees, mut has_compacted) = (self.trees(), false);
            for tree in trees.values() {
                match self.compact_once(tree) {
                    Ok(false) => {}
                    // The compaction filter has cancelled the compaction.
                    Err(_) if self.control.is_closing() || tree.is_dropped() => {}
                    result => {
                        let recorded = self.record_compactions();
                        has_compacted |= result.map_err(|error| self.table_error(tree, &error))?;
                        recorded?;
                    }
                }
            }
            if !has_compacted {
                if !trees.values().any(|tree| is_level0_full(tree)) {
                    break;
                }
                std::thread::sleep(CHECK_INTERVAL);
            }
        }
        Ok(())
    }

    /// Runs the most urgent compaction, and returns whether there was any work. Skips a keyspace that is being erased,
    /// because the erasure itself compacts the newly flushed tables.
    ///
    /// lsm-tree sometimes prefers a deeper level to level 0, but then finds no part of that level that is small enough
    /// to compact. This happens, for example, after an aborted full compaction. Level 0 would stay full and block
    /// writers forever. So in that case this function compacts level 0 explicitly.
    fn compact_once(&self, tree: &KeyspaceTree) -> lsm_tree::Result<bool> {
        let Some(_locked) = tree.compaction_lock.try_lock() else { return Ok(false) };
        let run = |strategy: Arc<dyn CompactionStrategy>| {
            let before = tree.lsm.current_version().id();
            tree.compact(strategy, self.watermark()).map(|()| tree.lsm.current_version().id() != before)
        };
        let bytes: Vec<u64> = tree.lsm.current_version().iter_levels().map(|level| level.size()).collect();
        if let Some(level) = level_above_gap(&bytes) {
            return run(CompactionStep::down(&tree.lsm, level).strategy());
        }
        Ok(run(leveled_strategy())?
            || (is_level0_full(tree) && run(Arc::new(PullDown(0, target_level(&bytes))))?))
    }
}

fn is_level0_full(tree: &KeyspaceTree) -> bool {
    tree.lsm.l0_run_count() >= usize::from(LEVEL0_TRIGGER_RUNS)
}

/// The deepest non-empty level that is directly above an empty level. Such a gap must be closed, because lsm-tree
/// expects the levels to be filled from the bottom up.
fn level_above_gap(bytes: &[u64]) -> Option<u8> {
    let gap = |level: &u8| matches!(bytes.get(usize::from(*level)..), Some([size, 0, ..]) if *size > 0);
    (1..LAST_LEVEL).rev().find(gap)
}

/// The target level for newly flushed tables: the first non-empty level. If that level is large, the target is the
/// level above it.
fn target_level(bytes: &[u64]) -> u8 {
    let first = first_used_level(bytes);
    let large = bytes_on(bytes, first) > u64::from(LEVEL0_TRIGGER_RUNS) * max_level_bytes(1);
    if large { (first - 1).max(1) } else { first }
}
