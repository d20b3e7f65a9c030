//! Encrypts all rows during a compaction of the store, so that each row is read and written only once.
//!
//! An interrupted compaction keeps its work. A new count of the rows then finds out how much is left. Ordinary writes
//! handle the rows that a compaction has skipped.

use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::{CompactionPacer, RewriteProgress};
use elastickv_fsm::{JobPhase, RewriteJob};
use elastickv_mvcc::rewrite::RowAmount;
use elastickv_sys::clock::MonotonicTime;
use elastickv_sys::failpoint;
use elastickv_sys::safety_rules::SafetyRule;
use parking_lot::Mutex;

use super::{LocalRewriter, POLL_INTERVAL, ROWS_PER_STEP, RewriteMemory, Throughput, job_of};

/// A compaction of all rows has finished.
#[derive(Clone, Copy, Debug)]
pub(super) struct Compacted {
    /// The number of rows that the compaction encrypted. `None` if the compaction skipped any rows.
    rows: Option<u64>,
}

impl Compacted {
    /// Whether the compaction encrypted every row. If so, the store contains no old copies of the rows.
    pub(super) fn rewrote_all(self, at: &RewriteProgress) -> bool {
        self.rows == Some(at.done.rows) && at.undecryptable == 0
    }
}

impl LocalRewriter {
    /// Whether to encrypt the rows by compaction instead of in steps.
    pub(super) fn uses_compaction(at: &RewriteProgress) -> bool {
        !SafetyRule::RewriteByCompaction.is_disabled() && at.is_at_start()
    }

    pub(super) async fn compact(
        self: &Arc<Self>,
        job: &RewriteJob,
        at: RewriteProgress,
        memory: &mut RewriteMemory,
    ) -> Duration {
        self.set_activity(job, "rows");
        memory.is_counted = false;
        let turn = self.take_turn().await;
        let (throughput, encrypted) = (turn.clone(), RowAmount::default());
        let throttle = Mutex::new(CompactionThrottle {
            throughput,
            began: self.now(),
            visited: 0,
            encrypted,
            until: None,
        });
        let pacer: CompactionPacer = Box::new({
            let local = Arc::clone(self);
            move |visited, encrypted| throttle.lock().pause(&local, visited, encrypted)
        });
        let (group, control, id) = (self.group.clone(), self.node.control.clone(), job.id());
        // If the job is paused, the compaction only waits.
        let should_continue = move |job: RewriteJob| job.id() == id && job.phase != JobPhase::Cancelled;
        let rewrite =
            move || group.rewrite_by_compaction(at, || job_of(&control).is_some_and(&should_continue), pacer);
        failpoint!(EraseDue);
        let rows = match elastickv_sys::task::blocking(rewrite).await {
            Ok(Ok(rewrite)) => rewrite.complete.then_some(rewrite.progress.done.rows),
            Ok(Err(error)) if error.is_cancelled() || error.has_timed_out() => return POLL_INTERVAL,
            Ok(Err(error)) if error.is_full() => return self.handle_error(job, &error),
            Ok(Err(error)) => {
                tracing::info!(%error, "cannot rewrite rows during compaction; rewriting them step by step");
                None
            }
            Err(error) => return self.wait(job, "Fault", error),
        };
        failpoint!(StoreErased);
        memory.compacted = Some(Compacted { rows });
        Duration::ZERO
    }
}

/// Limits the speed of a compaction. `visited` and `encrypted` are the totals at the last pause.
struct CompactionThrottle {
    throughput: Throughput,
    began: MonotonicTime,
    visited: u64,
    encrypted: RowAmount,
    /// The end of the current pause.
    until: Option<MonotonicTime>,
}

impl CompactionThrottle {
    /// Returns how long to pause. Called for each row, and repeatedly during a pause.
    fn pause(&mut self, local: &LocalRewriter, visited: u64, encrypted: RowAmount) -> Duration {
        if let Some(until) = self.until {
            if let Some(job) = local.job().filter(|job| job.phase == JobPhase::Paused) {
                return self.suspend(local, &job);
            }
            let remaining = until.since(local.now());
            if !remaining.is_zero() {
                return remaining;
            }
            (self.until, self.began) = (None, local.now());
        }
        let bytes = encrypted.bytes - self.encrypted.bytes;
        if bytes < self.throughput.throttle.step_bytes()
            && visited - self.visited < ROWS_PER_STEP.get() as u64
        {
            return Duration::ZERO;
        }
        let Some(job) = local.job() else { return Duration::ZERO };
        if job.phase == JobPhase::Paused {
            return self.suspend(local, &job);
        }
        self.throughput.throttle.set_rate(job.rate);
        (self.visited, self.encrypted) = (visited, encrypted);
        let pause = local.after_step(&job, "rows", &mut self.throughput, (bytes, self.began));
        self.until = Some(local.now().after(pause));
        pause
    }

    /// Called while the job is paused. When the job continues, the speed measurement starts again.
    fn suspend(&mut self, local: &LocalRewriter, job: &RewriteJob) -> Duration {
        self.throughput.begin_measuring(local.now());
        local.set_activity(job, "rows");
        POLL_INTERVAL
    }
}
