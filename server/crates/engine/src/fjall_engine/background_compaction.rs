//! Background compactions, which keep the number of tables low.
//!
//! fjall's own compactions are disabled ([`disabled_strategy`]) for two reasons. First, they run on fjall's only
//! background thread, so they delay flushes and finally block writers. Second, they can move tables into an empty level
//! while another compaction is writing to that level. A read may then return an outdated value. So this module and the
//! `erase` module run all compactions, at most one per keyspace at a time.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use elastickv_sys::task;
use fjall::compaction::Leveled;
use fjall::{AbstractTree, Keyspace, SeqNo};
use lsm_tree::compaction::{CompactionStrategy, PullDown};
use parking_lot::Mutex;

use super::compaction_filter::CompactionControl;
use super::error_context::ErrorContext;
use super::levels::{CompactionStep, LAST_LEVEL, LEVEL0_TRIGGER_RUNS, TABLE_BYTES, compact, max_level_bytes};
use crate::Result;

/// How often to check for a finished flush or compaction.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// A size that no keyspace ever reaches.
const UNREACHABLE_BYTES: u64 = 1 << 40;

/// The compaction strategy for fjall's own thread. The strategy never merges tables. It may only move a table to a
/// level in which the table overlaps no other table.
pub(super) fn disabled_strategy() -> Leveled {
    Leveled::default().with_l0_threshold(u8::MAX).with_table_target_size(UNREACHABLE_BYTES)
}

/// Returns the watermark, a sequence number. Values that were overwritten before the watermark are invisible to all
/// views.
type Watermark = Box<dyn Fn() -> SeqNo + Send + Sync>;

pub(super) struct BackgroundCompaction {
    queue: Mutex<CompactionQueue>,
    context: ErrorContext,
    control: Arc<CompactionControl>,
    watermark: Watermark,
}

#[derive(Default)]
struct CompactionQueue {
    keyspaces: Vec<Keyspace>,
    /// The thread ends when there is no work, so an idle store needs no thread.
    thread: Option<JoinHandle<()>>,
}

impl BackgroundCompaction {
    pub(super) fn new(
        context: &ErrorContext,
        control: &Arc<CompactionControl>,
        watermark: Watermark,
    ) -> Arc<Self> {
        let (context, control) = (context.clone(), Arc::clone(control));
        Arc::new(Self { queue: Mutex::default(), context, control, watermark })
    }

    /// Schedules keyspaces that are being flushed or may need compaction.
    pub(super) fn schedule(self: &Arc<Self>, keyspaces: Vec<Keyspace>) {
        let mut queue = self.queue.lock();
        queue.keyspaces = keyspaces;
        if queue.thread.is_none() {
            let this = Arc::clone(self);
            match task::thread("merges", move || this.run()) {
                Ok(thread) => queue.thread = Some(thread),
                Err(error) => self.control.fail(&error),
            }
        }
    }

    /// Whether a flush or a compaction may be running. The thread runs until all flushes and compactions have ended.
    pub(super) fn is_running(&self) -> bool {
        self.queue.lock().thread.is_some()
    }

    /// Waits for the thread to end. The caller must cancel the compactions first.
    pub(super) fn end(&self) {
        let thread = self.queue.lock().thread.take();
        if let Some(thread) = thread {
            let _ = thread.join();
        }
    }

    fn run(&self) {
        while let Some(keyspaces) = self.next() {
            if let Err(error) = self.compact_while_needed(&keyspaces) {
                self.control.fail(&error);
                return;
            }
        }
    }

    fn next(&self) -> Option<Vec<Keyspace>> {
        let mut queue = self.queue.lock();
        // The task that closes the store waits for this thread.
        if self.control.is_closing() {
            return None;
        }
        if queue.keyspaces.is_empty() {
            queue.thread = None;
            return None;
        }
        Some(std::mem::take(&mut queue.keyspaces))
    }

    /// Compacts until there is no more work and no flush is running. Returns early if `schedule` is called again.
    fn compact_while_needed(&self, keyspaces: &[Keyspace]) -> Result<()> {
        loop {
            let mut compacted = false;
            for keyspace in keyspaces {
                compacted |= self.compact_once(keyspace)?;
            }
            if self.control.is_closing() || !self.queue.lock().keyspaces.is_empty() {
                return Ok(());
            }
            if !compacted {
                if !keyspaces.iter().any(has_pending_work) {
                    return Ok(());
                }
                std::thread::sleep(CHECK_INTERVAL);
            }
        }
    }

    /// Runs the most urgent compaction, and returns whether there was any work. Skips a keyspace that is being erased,
    /// because the erasure itself compacts the newly flushed tables.
    ///
    /// lsm-tree sometimes chooses a deeper level instead of level 0, and then does nothing because that level is too
    /// large. This happens, for example, after an aborted full compaction. Level 0 would stay full and block writers
    /// forever. So in that case this function compacts level 0 explicitly.
    fn compact_once(&self, keyspace: &Keyspace) -> Result<bool> {
        let lock = self.control.keyspace_lock(keyspace.name());
        let Some(_locked) = lock.try_lock() else { return Ok(false) };
        let bytes = bytes_by_level(keyspace);
        if let Some(level) = level_above_gap(&bytes) {
            return self.run_strategy(keyspace, CompactionStep::down(keyspace, level).strategy());
        }
        let leveled =
            Leveled::default().with_l0_threshold(LEVEL0_TRIGGER_RUNS).with_table_target_size(TABLE_BYTES);
        if self.run_strategy(keyspace, Arc::new(leveled))? {
            return Ok(true);
        }
        let level0_is_full = keyspace.tree.l0_run_count() >= usize::from(LEVEL0_TRIGGER_RUNS);
        Ok(level0_is_full && self.run_strategy(keyspace, Arc::new(PullDown(0, target_level(&bytes))))?)
    }

    fn run_strategy(&self, keyspace: &Keyspace, strategy: Arc<dyn CompactionStrategy>) -> Result<bool> {
        let before = keyspace.tree.current_version().id();
        compact(&self.context, keyspace, strategy, (self.watermark)())?;
        Ok(keyspace.tree.current_version().id() != before)
    }
}

/// The size of each level, from level 0 on.
fn bytes_by_level(keyspace: &Keyspace) -> Vec<u64> {
    keyspace.tree.current_version().iter_levels().map(|level| level.size()).collect()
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
    let first = (1..LAST_LEVEL).find(|level| bytes.get(usize::from(*level)).is_some_and(|bytes| *bytes > 0));
    let first = first.unwrap_or(LAST_LEVEL);
    let large = bytes
        .get(usize::from(first))
        .is_some_and(|bytes| *bytes > u64::from(LEVEL0_TRIGGER_RUNS) * max_level_bytes(1));
    if large { (first - 1).max(1) } else { first }
}

fn has_pending_work(keyspace: &Keyspace) -> bool {
    keyspace.tree.sealed_memtable_count() > 0
        || keyspace.tree.l0_run_count() >= usize::from(LEVEL0_TRIGGER_RUNS)
}
