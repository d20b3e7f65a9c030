//! Slows down compactions and long scans while the store receives writes.
//!
//! At full speed, such work uses a whole core and most of the disk, and delays the clients. With pauses, it does the
//! same work over a longer time. It runs at full speed in these cases:
//!
//! - The store receives no writes.
//! - The work falls behind the writes.
//! - Disk space is low. Slow work would keep old tables and log entries on the disk for longer.
//! - Another task waits for the work.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use elastickv_sys::clock::{MonotonicTime, SharedClock};

use super::levels::LEVEL0_BACKLOG_RUNS;
use crate::UrgencyCheck;

/// A pause is at most this many times as long as the step before it.
const MAX_PAUSE_FACTOR: usize = 3;
/// The work cannot be cancelled during a pause.
const MAX_PAUSE: Duration = Duration::from_millis(100);
const STEP_BYTES: u64 = if cfg!(test) { 4 * 1024 } else { 256 * 1024 };

/// The measurements of a store that determine the pauses.
#[derive(Debug)]
pub(crate) struct StoreLoad {
    clock: SharedClock,
    written_bytes: AtomicU64,
    /// The most sorted runs in level 0 of any keyspace. All keyspaces share the compaction thread.
    level0_runs: AtomicUsize,
    is_space_low: AtomicBool,
    is_erasure_waiting: AtomicBool,
}

impl StoreLoad {
    pub(super) fn new(clock: SharedClock) -> Arc<Self> {
        let (written_bytes, level0_runs, is_space_low, is_erasure_waiting) = Default::default();
        Arc::new(Self { clock, written_bytes, level0_runs, is_space_low, is_erasure_waiting })
    }

    pub(crate) fn record_write(&self, bytes: u64) {
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// `spare_bytes` is the free disk space minus the reserve.
    pub(super) fn record_checkpoint(&self, level0_runs: usize, table_bytes: u64, spare_bytes: u64) {
        self.level0_runs.store(level0_runs, Ordering::Relaxed);
        self.is_space_low.store(spare_bytes / 2 < table_bytes, Ordering::Relaxed);
    }

    /// Only the erasing task calls this function. No work pauses during `wait`.
    pub(super) fn urgently<T>(&self, wait: impl FnOnce() -> T) -> T {
        self.is_erasure_waiting.store(true, Ordering::Relaxed);
        let result = wait();
        self.is_erasure_waiting.store(false, Ordering::Relaxed);
        result
    }

    pub(crate) fn is_urgent(&self) -> bool {
        self.is_erasure_waiting.load(Ordering::Relaxed) || self.is_space_low.load(Ordering::Relaxed)
    }
}

#[derive(Clone, Copy)]
pub(super) enum PacedWork<'a> {
    /// Its pauses become shorter while level 0 approaches a backlog.
    Compaction,
    /// It pauses only if it has read more than twice the bytes that were written since its start.
    Scan { is_urgent: UrgencyCheck<'a> },
}

pub(super) struct Pacer<'a> {
    work: PacedWork<'a>,
    load: Arc<StoreLoad>,
    processed_bytes: u64,
    first_step: StepStart,
    step: StepStart,
}

#[derive(Clone, Copy)]
struct StepStart {
    time: MonotonicTime,
    written_bytes: u64,
    processed_bytes: u64,
}

impl<'a> Pacer<'a> {
    pub(super) fn new(work: PacedWork<'a>, load: Arc<StoreLoad>) -> Self {
        let written_bytes = load.written_bytes.load(Ordering::Relaxed);
        let step = StepStart { time: load.clock.now(), written_bytes, processed_bytes: 0 };
        Self { work, load, processed_bytes: 0, first_step: step, step }
    }

    /// Counts a pair, and may pause if the pair completes a step.
    pub(super) fn count(&mut self, key: &[u8], value: &[u8]) {
        self.processed_bytes += (key.len() + value.len()) as u64;
        if self.processed_bytes < self.step.processed_bytes + STEP_BYTES {
            return;
        }
        let (clock, written_bytes) = (&self.load.clock, self.load.written_bytes.load(Ordering::Relaxed));
        if written_bytes > self.step.written_bytes && !self.load.is_urgent() {
            let pause = clock.now().since(self.step.time) * self.pause_factor(written_bytes) as u32;
            clock.sleep(pause.min(MAX_PAUSE));
        }
        self.step = StepStart { time: clock.now(), written_bytes, processed_bytes: self.processed_bytes };
    }

    fn pause_factor(&self, written_bytes: u64) -> usize {
        match self.work {
            PacedWork::Compaction => {
                let runs = self.load.level0_runs.load(Ordering::Relaxed);
                LEVEL0_BACKLOG_RUNS.saturating_sub(runs).min(MAX_PAUSE_FACTOR)
            }
            PacedWork::Scan { is_urgent } => {
                let is_ahead = self.processed_bytes / 2 > written_bytes - self.first_step.written_bytes;
                if is_ahead && !is_urgent() { MAX_PAUSE_FACTOR } else { 0 }
            }
        }
    }
}
