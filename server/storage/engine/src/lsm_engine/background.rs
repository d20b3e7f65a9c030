//! Background flushes and compactions, and the backpressure on writers.
//!
//! Flushes and compactions have separate threads, so a long compaction does not delay a flush. Each thread ends when it
//! has no work.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use elastickv_sys::task;
use parking_lot::Mutex;

use super::POLL_INTERVAL;
use super::compaction::Source;
use super::store::{LsmStore, memory_of};
use super::tree::KeyspaceTree;
use crate::{Batch, EngineError, Result};

/// The limit for a write that runs directly on a worker thread of the async runtime.
const QUICK_WRITE_BYTES: u64 = 256 * 1024;
/// The smallest background flush is `max_memtable_bytes` divided by this number.
const MIN_FLUSH_DIVISOR: u64 = 80;
/// A flush starts early if the spare space is less than `max_memtable_bytes` plus this many flushes. So `persist` needs
/// little space when the disk is full.
const SPARE_FLUSHES: u64 = 16;
/// Background flushes wait for compactions when a tree has this many times its normal number of flushed runs.
pub(super) const MAX_BACKLOG_FACTOR: usize = 3;
/// The replaced tables of open views may use the spare space divided by this number, or else that of a few tables.
const KEPT_SPACE_DIVISOR: u64 = 8;
const MIN_KEPT_TABLES: u64 = 4;

#[derive(Default)]
pub(super) struct BackgroundWork {
    pub(super) flusher: OnDemandThread,
    pub(super) compactor: OnDemandThread,
    pub(super) filter_builder: OnDemandThread,
    pub(super) cleaner: OnDemandThread,
    /// Whether a flush or a compaction has failed because the disk was full, or because a file was unreadable.
    has_failed: AtomicBool,
    is_closing: AtomicBool,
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
    /// Whether a write only copies a few bytes, without waiting.
    pub(super) fn is_quick_write(&self, batch: &Batch) -> bool {
        memory_of(batch) <= QUICK_WRITE_BYTES && self.has_memory_for(batch) && !self.pacing.must_wait()
    }

    pub(super) fn is_closing(&self) -> bool {
        self.background.is_closing.load(Ordering::Acquire)
    }

    fn has_memory_for(&self, batch: &Batch) -> bool {
        self.memtable_bytes.load(Ordering::Relaxed) + memory_of(batch) <= self.options.max_memtable_bytes
    }

    pub(super) fn wait_for_pacing(&self) {
        // A simulated write runs on the thread of the runtime, so it cannot wait.
        while self.pacing.must_wait() && !task::is_simulated() {
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until the memtables have room for a batch. Fails if they cannot be flushed.
    pub(super) fn wait_for_memory(self: &Arc<Self>, batch: &Batch) -> Result<()> {
        while !self.has_memory_for(batch) {
            self.check_fault()?;
            self.disk_reserve.require_unused()?;
            // Memtables of less than the normal size are not flushed, so a very large batch must exceed the limit.
            if self.memtable_bytes.load(Ordering::Relaxed) <= self.options.memtable_bytes {
                break;
            } else if self.background.has_failed.load(Ordering::Relaxed) || task::is_simulated() {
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
        self.background.has_failed.store(false, Ordering::Relaxed);
        self.start_compaction();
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
        let has_failed = self.background.has_failed.load(Ordering::Relaxed);
        if !is_due || (has_failed && spare < 2 * bytes) {
            return;
        }
        let max_runs = MAX_BACKLOG_FACTOR * self.options.flushed_runs;
        // A flush must not wait for a compaction that cannot succeed.
        if !has_failed && self.trees().values().any(|version| version.levels.flushed.len() >= max_runs) {
            return self.start_compaction();
        }
        drop(self.change(|| self.run_on("flush", |work| &work.flusher, Self::flush_and_compact)));
    }

    pub(super) fn start_compaction(self: &Arc<Self>) {
        let compact = |store: &Arc<Self>| {
            // This also catches a panic, after which the writers must not wait either.
            let result = store.change(|| store.compact_while_needed());
            store.pacing.end();
            result
        };
        drop(self.change(|| self.run_on("compaction", |work| &work.compactor, compact)));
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
        drop(self.run_on("cleanup", |work| &work.cleaner, |store| store.remove_dead_values()));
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
        if state.is_running || self.is_closing() {
            return Ok(());
        }
        // Join the previous thread, because it may still hold the store. Closing joins only the newest thread.
        state.handle.take().map(JoinHandle::join);
        let store = Arc::downgrade(self);
        let run = move || {
            while let Some(store) = store.upgrade().filter(|store| thread(&store.background).take_request()) {
                if let Err(error) = store.change(|| work(&store)) {
                    store.report_failure(name, &error);
                }
            }
        };
        if task::is_simulated() {
            task::blocking(run);
        } else {
            let handle = task::thread(name, run);
            state.handle = Some(handle.map_err(|error| self.context.system("starting a thread", &error))?);
        }
        state.is_running = true;
        Ok(())
    }

    fn report_failure(&self, work: &str, error: &EngineError) {
        tracing::warn!(%error, "a background {work} failed");
        if matches!(error, EngineError::Full { .. } | EngineError::Unreadable { .. }) {
            self.background.has_failed.store(true, Ordering::Relaxed);
        }
    }

    /// Waits until the threads have ended. A compaction ends after its current step.
    pub(super) fn stop_background_work(&self) {
        self.background.is_closing.store(true, Ordering::Release);
        self.background.flusher.join();
        self.background.compactor.join();
        self.background.filter_builder.join();
        self.background.cleaner.join();
    }

    fn compact_while_needed(&self) -> Result<()> {
        loop {
            let mut has_compacted = false;
            for tree in self.keyspace_trees() {
                has_compacted |= self.compact_once(&tree)?;
            }
            if !has_compacted || self.is_closing() {
                return Ok(());
            }
        }
    }

    fn next_compaction(&self, tree: &KeyspaceTree) -> Result<Option<Source>> {
        if !self.do_views_keep_much_space(tree)? {
            let spare = self.disk_reserve.spare_bytes()?.unwrap_or(0);
            return Ok(self.levels_of(tree).next_compaction(&self.options, spare));
        }
        let mut views = self.views.lock();
        views.delays_compaction = views.oldest();
        drop(views);
        Ok(self.levels_of(tree).urgent_compaction(&self.options))
    }

    /// While a view stays open, such as that of a copy, each compaction uses more space instead of less.
    pub(super) fn do_views_keep_much_space(&self, tree: &KeyspaceTree) -> Result<bool> {
        let listed = self.levels_of(tree).files().map(|file| file.info.bytes).sum();
        let kept = tree.table_bytes.load(Ordering::Relaxed).saturating_sub(listed);
        let limit = (self.disk_reserve.spare_bytes()?.unwrap_or(0) / KEPT_SPACE_DIVISOR)
            .max(MIN_KEPT_TABLES * self.options.table_bytes);
        Ok(kept > limit && self.views.lock().oldest().is_some())
    }

    /// Runs the most urgent compaction of a tree, and returns whether there was one.
    pub(super) fn compact_once(&self, tree: &Arc<KeyspaceTree>) -> Result<bool> {
        let Some(source) = self.next_compaction(tree)? else { return Ok(false) };
        // A new choice of flushed runs would include the latest flush, and begin at the first key again.
        while !self.is_closing()
            && self.background_step(tree, source)?
            && matches!(source, Source::Flushed { .. })
        {}
        Ok(true)
    }

    fn background_step(&self, tree: &Arc<KeyspaceTree>, source: Source) -> Result<bool> {
        let has_source = self.compact_step(tree, &tree.lock_for_compaction(), source, &|_| Ok(false))?;
        let spare = self.disk_reserve.spare_bytes()?.unwrap_or(0);
        self.pacing.record_step(self.trees().values().any(|it| it.levels.is_behind(&self.options, spare)));
        Ok(has_source)
    }
}
