//! Garbage collection of old versions, independently on every replica.
//!
//! The collector works in small steps. Pauses between the steps throttle the collector to the configured rate
//! and leave the store available for other work. A large store also pauses between rounds ([`threshold`]).

mod threshold;

use std::num::{NonZeroU32, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::{GcStepResult, GroupHandle};
use elastickv_engine::EngineError;
use elastickv_mvcc::gc::GcBudget;
use elastickv_mvcc::{ReadPins, RowError};
use elastickv_sys::periodic;
use elastickv_sys::worker::WorkerError;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::proposer::AdmissionCheck;
use crate::write::{AdmissionError, DiskUse};
use threshold::{RoundThreshold, WriteSample};

/// The size of one step. A step holds the row latch and writes one batch.
const STEP_BUDGET: GcBudget = GcBudget { rows: NonZeroUsize::new(1_000).unwrap(), bytes: 1 << 20 };
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The backoff is short for a full disk, because space may soon be free again. It is long for other failures, such as
/// an unreadable row, because they are usually permanent.
const DISK_FULL_BACKOFF: Duration = Duration::from_secs(1);
const FAILURE_BACKOFF: Duration = Duration::from_mins(1);
/// The shortest pause between two compactions that free disk space.
const MIN_COMPACTION_PAUSE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct GcStats {
    pub visited: u64,
    pub deleted: u64,
    /// The number of rows that could not be decrypted. Each pass counts these rows again.
    pub undecryptable: u64,
    /// The estimated number of written rows that the watermark has reached since the last complete round began. A large
    /// row counts as several rows.
    pub pending: u64,
}

#[derive(Clone, Debug)]
pub struct GarbageCollector {
    stats: Arc<Mutex<GcStats>>,
}

impl GarbageCollector {
    /// If `rate` is `None`, garbage collection is disabled.
    pub fn start(
        group: GroupHandle,
        pins: ReadPins,
        rate: Option<NonZeroU32>,
        admission: AdmissionCheck,
    ) -> Self {
        let stats = Arc::new(Mutex::default());
        if let Some(rate) = rate {
            group
                .supervisor()
                .start("garbage collection", collect(group.clone(), pins, rate, stats.clone(), admission));
        }
        Self { stats }
    }

    pub fn stats(&self) -> GcStats {
        *self.stats.lock()
    }
}

async fn collect(
    group: GroupHandle,
    pins: ReadPins,
    rate: NonZeroU32,
    stats: Arc<Mutex<GcStats>>,
    admission: AdmissionCheck,
) {
    let worker = group.worker("garbage collection");
    let mut last: Option<Compaction> = None;
    let mut threshold = RoundThreshold::new(rate, Instant::now());
    loop {
        let needs_gc = group.replica().needs_gc(&pins);
        let (last_commit_ts, rows) = (group.timestamps().last_commit_ts, group.replica().written_rows());
        threshold.record_writes(WriteSample { last_commit_ts, rows }, pins.oldest());
        stats.lock().pending = threshold.pending_rows();
        let deleted = stats.lock().deleted;
        let is_full = || admission(DiskUse::Grows) == Err(AdmissionError::StorageFull);
        let may_wait = || group.replica().has_counted_all_writes() && !is_full();
        if needs_gc && (threshold.is_reached(Instant::now()) || !may_wait()) {
            let result = step(&group, &pins, &stats).await;
            let lacks_space = result.as_ref().is_err_and(|error| error.is_transient);
            let pause = match &result {
                Ok(step) => {
                    threshold.record_step(step, Instant::now());
                    time_for(step.visited as u64, rate)
                }
                Err(_) if lacks_space => DISK_FULL_BACKOFF,
                Err(_) => FAILURE_BACKOFF,
            };
            worker.record_round(result);
            tokio::time::sleep(pause).await;
            if !lacks_space {
                continue;
            }
        } else if !needs_gc {
            worker.end_round();
        }
        // Compact even if this process has deleted nothing yet: versions that were deleted before a restart may still use
        // disk space.
        if last.as_ref().is_none_or(|last| last.is_outdated(deleted, Instant::now())) && is_full() {
            let succeeded = reclaim(&group).await;
            last = Some(Compaction { deleted, succeeded, ended: Instant::now() });
        }
        periodic::sleep(CHECK_INTERVAL).await;
    }
}

/// An attempt to remove deleted versions from the disk.
struct Compaction {
    deleted: u64,
    succeeded: bool,
    ended: Instant,
}

impl Compaction {
    /// Whether another compaction is worth trying. One that has lacked space continues where it has stopped.
    fn is_outdated(&self, deleted: u64, now: Instant) -> bool {
        let has_work = self.deleted != deleted || !self.succeeded;
        has_work && now >= self.ended + MIN_COMPACTION_PAUSE
    }
}

/// Compacts the store to remove deleted versions from the disk. Returns whether the compaction succeeded. The store
/// normally compacts itself after new writes. On a full disk there are no writes, so this call is needed.
async fn reclaim(group: &GroupHandle) -> bool {
    let id = group.id().get();
    match group.reclaim_store().await {
        Ok(()) => {
            tracing::info!(group = id, "removed deleted versions from disk");
            true
        }
        Err(error) => {
            tracing::warn!(group = id, %error, "cannot remove deleted versions from disk yet");
            false
        }
    }
}

/// Runs one step. The only transient error is a full disk.
async fn step(
    group: &GroupHandle,
    pins: &ReadPins,
    stats: &Mutex<GcStats>,
) -> Result<GcStepResult, WorkerError> {
    let step_group = group.clone();
    let step_pins = pins.clone();
    let step = elastickv_sys::task::blocking(move || step_group.replica().gc_step(&step_pins, STEP_BUDGET))
        .await
        .map_err(|_| WorkerError::permanent("a step has panicked"))?
        .map_err(|error| WorkerError {
            message: error.to_string(),
            is_transient: matches!(error, RowError::Engine(EngineError::Full { .. })),
        })?;
    if step.undecryptable > 0 {
        let group = group.id().get();
        tracing::warn!(group, rows = step.undecryptable, "old versions cannot be decrypted and are kept");
    }
    let mut total = stats.lock();
    total.visited += step.visited as u64;
    total.deleted += step.deleted as u64;
    total.undecryptable += step.undecryptable as u64;
    Ok(step)
}

fn time_for(rows: u64, rate: NonZeroU32) -> Duration {
    Duration::from_secs_f64(rows as f64 / f64::from(rate.get()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_length_of_the_pause_matches_the_rate_limit() {
        let rate = NonZeroU32::new(50_000).unwrap();
        assert_eq!(time_for(1_000, rate), Duration::from_millis(20));
        assert_eq!(time_for(0, rate), Duration::ZERO);
        assert_eq!(time_for(10, NonZeroU32::MIN), Duration::from_secs(10));
    }
}
