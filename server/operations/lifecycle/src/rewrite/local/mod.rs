//! The part of a rewrite job that one replica does.

mod compaction;
mod erasing;

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::{GroupHandle, KeyScan, RewriteError, RewritePhase, RewriteProgress};
use elastickv_fsm::{JobPhase, RewriteJob};
use elastickv_mvcc::rewrite::RewriteBudget;
use elastickv_sys::clock::{MonotonicTime, SharedClock};
use elastickv_sys::{periodic, task};
use elastickv_types::OperationId;
use parking_lot::Mutex;

use super::throttle::{ClientLatencySource, Throttle};
use crate::member_report::JobPart;
use crate::operations::WaitReason;
use compaction::Compacted;
use erasing::Erasing;

/// The maximum number of rows per step, both when rewriting and when counting.
const ROWS_PER_STEP: NonZeroUsize = NonZeroUsize::new(2_000).unwrap();
const ROWS_PER_COUNT_STEP: NonZeroUsize = NonZeroUsize::new(20_000).unwrap();
/// How often to look for work.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Delay before a retry after an error.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The wait reason to report while the rewrite is throttled because of slow client calls.
const THROTTLED: &str = "Foreground";
const NO_ENCRYPTING_KEY: &str = "this node does not encrypt under the cluster's active storage key yet";
/// The minimum time over which the speed is averaged.
const SPEED_INTERVAL: Duration = Duration::from_secs(5);

/// The current activity of the rewrite on this node. Unlike `RewriteProgress`, it is not stored.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RewriteStatus {
    pub job: Option<OperationId>,
    /// The current activity, such as "counting", "rows", "locks", "erasing the store", "done" or "paused".
    pub activity: &'static str,
    /// Rows counted so far.
    pub counted: u64,
    /// The current speed in bytes per second.
    pub speed: u64,
    pub waiting: Option<WaitReason>,
}

impl JobPart {
    /// If the job is paused or cancelled, the activity is "paused" or "cancelled".
    fn of(job: &RewriteJob, at: Option<RewriteProgress>, status: RewriteStatus) -> Self {
        let status = match job.phase {
            JobPhase::Running | JobPhase::Finished { .. } => status,
            JobPhase::Paused => RewriteStatus { activity: "paused", speed: 0, waiting: None, ..status },
            JobPhase::Cancelled => RewriteStatus { activity: "cancelled", speed: 0, waiting: None, ..status },
        };
        let phase = at.as_ref().map(|at| &at.phase);
        let log_encrypted = matches!(phase, Some(RewritePhase::Done { log_encrypted: true }));
        let done = matches!(phase, Some(RewritePhase::Done { .. }));
        let under = at.as_ref().map(|at| at.under);
        let (total, finished, undecryptable) = at.map_or_default(|at| (at.total, at.done, at.undecryptable));
        Self {
            job: job.id(),
            activity: status.activity.to_owned(),
            done,
            log_encrypted,
            under,
            total,
            finished,
            undecryptable,
            counted: status.counted,
            speed: status.speed,
            waiting: status.waiting.map(|waiting| (waiting.name.to_owned(), waiting.text, waiting.since_ms)),
        }
    }
}

/// What the rewriters of one node share.
#[derive(Debug)]
pub struct NodeRewrite {
    control: GroupHandle,
    clock: SharedClock,
    client_latency: Arc<dyn ClientLatencySource>,
    /// Locked during each step, so that the replicas take turns.
    throughput: tokio::sync::Mutex<Throughput>,
}

impl NodeRewrite {
    pub fn new(
        control: GroupHandle,
        clock: SharedClock,
        client_latency: Arc<dyn ClientLatencySource>,
    ) -> Arc<Self> {
        let now = clock.now();
        let throughput = Throughput { throttle: Throttle::new(now), measured: (now, 0) }.into();
        Arc::new(Self { control, clock, client_latency, throughput })
    }
}

#[derive(Debug)]
pub struct LocalRewriter {
    group: GroupHandle,
    node: Arc<NodeRewrite>,
    status: Mutex<RewriteStatus>,
}

/// State that is kept between steps, but not across restarts.
#[derive(Default)]
struct RewriteMemory {
    counting: Option<(OperationId, KeyScan)>,
    /// The result of the compaction. A new row count resets it to `None`.
    compacted: Option<Compacted>,
    erasing: Erasing,
    /// No compaction has run since the last count.
    is_counted: bool,
}

/// Limits and measures the speed of the work.
#[derive(Clone, Debug)]
struct Throughput {
    throttle: Throttle,
    measured: (MonotonicTime, u64),
}

impl LocalRewriter {
    pub fn new(group: GroupHandle, node: Arc<NodeRewrite>) -> Self {
        Self { group, node, status: Mutex::default() }
    }

    /// Works on jobs until the node stops.
    pub async fn run(self: Arc<Self>) {
        let mut memory = RewriteMemory::default();
        loop {
            let job = self.job();
            let pause = self.run_step(&mut memory).await;
            self.pause(pause, job).await;
        }
    }

    /// Waits, but returns early if the job has changed.
    async fn pause(&self, pause: Duration, job: Option<RewriteJob>) {
        let end = self.now().after(pause);
        loop {
            let remaining = end.since(self.now());
            let sleep = if pause < POLL_INTERVAL { tokio::time::sleep } else { periodic::sleep };
            sleep(remaining.min(POLL_INTERVAL)).await;
            if remaining <= POLL_INTERVAL || self.job() != job {
                return;
            }
        }
    }

    fn now(&self) -> MonotonicTime {
        self.node.clock.now()
    }

    fn job(&self) -> Option<RewriteJob> {
        job_of(&self.node.control)
    }

    /// The progress of this replica.
    pub fn part(&self) -> Option<JobPart> {
        let job = self.job()?;
        let mut at = self.rewrite_progress(&job);
        if let Some(at) = &mut at {
            at.done.add(self.group.replica().compaction_progress());
        }
        let status = self.status.lock().clone();
        let status = Some(status).filter(|status| status.job == Some(job.id()));
        let mut part = JobPart::of(&job, at, status.unwrap_or_default());
        part.done &= job.phase != JobPhase::Running || !self.lacks_file_counts();
        Some(part)
    }

    /// Returns the recorded progress, or `None` if the work must start again. The work starts again after a key
    /// rotation, because some rows may still use the previous key. A job that has ended does not start again.
    fn rewrite_progress(&self, job: &RewriteJob) -> Option<RewriteProgress> {
        let at = self.group.replica().rewrite_progress(job.id())?;
        let may_restart = match at.phase {
            RewritePhase::Rows => at.is_at_start(),
            RewritePhase::Locks => false,
            RewritePhase::Erasing => true,
            RewritePhase::Done { .. } => !job.phase.is_over(),
        };
        Some(at).filter(|at| !(may_restart && self.group.replica().active_key_changed(at)))
    }

    async fn run_step(self: &Arc<Self>, memory: &mut RewriteMemory) -> Duration {
        self.count_files_once().await;
        let Some(job) = self.job().filter(has_work) else { return POLL_INTERVAL };
        if let Some((name, text)) = self.obstacle() {
            self.set_waiting(&job, name, text);
            return POLL_INTERVAL;
        }
        let Some(at) = self.rewrite_progress(&job) else { return self.count(&job, memory).await };
        match at.phase {
            RewritePhase::Rows if memory.compacted.is_none() && Self::uses_compaction(&at) => {
                if memory.is_counted {
                    self.compact(&job, at, memory).await
                } else {
                    self.count(&job, memory).await
                }
            }
            RewritePhase::Rows => self.encrypt(&job, at, "rows").await,
            RewritePhase::Locks => self.encrypt(&job, at, "locks").await,
            RewritePhase::Erasing => {
                if memory.compacted.is_some_and(|compacted| compacted.rewrote_all(&at)) {
                    memory.erasing.store_is_erased((&at).into());
                }
                self.erase(&job, at, &mut memory.erasing).await
            }
            // The count is lost after a restart. Files may also have been plaintext until the cluster version was raised.
            RewritePhase::Done { .. } if job.phase == JobPhase::Running && self.lacks_file_counts() => {
                self.erase(&job, at, &mut memory.erasing).await
            }
            RewritePhase::Done { .. } => {
                self.set_activity(&job, "done");
                POLL_INTERVAL
            }
        }
    }

    /// A new replica has files before it has rows. It must not block a retirement or the end of a rewrite until someone
    /// asks it to count them. A running job counts the files of the other replicas, after it has replaced them.
    async fn count_files_once(&self) {
        let is_left_to_job =
            || self.job().is_some_and(|job| !job.phase.is_over()) && self.group.applied().last.is_some();
        if self.lacks_file_counts()
            && !is_left_to_job()
            && let Err(error) = self.group.count_files().await
        {
            tracing::debug!(%error, "cannot count the files");
        }
    }

    fn encrypts_files(&self) -> bool {
        self.node.control.applied().state.control.is_some_and(|control| control.encrypts_files())
    }

    fn lacks_file_counts(&self) -> bool {
        self.encrypts_files() && self.group.last_file_counts().is_none()
    }

    /// Why a replica cannot work on the job yet.
    fn obstacle(&self) -> Option<(&'static str, &'static str)> {
        let (own, control) = (self.group.applied(), self.node.control.applied());
        if self.group.replica().lacks_rows() {
            Some(("NoData", "the replica has not received its data yet"))
        } else if self.encrypts_files() && self.group.file_key() != self.group.replica().rewrite_key() {
            Some(("NoEncryptingKey", NO_ENCRYPTING_KEY))
        } else if own.state.control.is_some() {
            None
        } else if own.last.is_none() {
            Some(("NoData", "the replica has not received its data yet"))
        } else if own.state.raft.cutover.is_none() && control.state.raft.cutover.is_some() {
            Some(("NoCutover", "its log is not encrypted yet"))
        } else {
            (!self.group.replica().follows_node_keys()).then_some(("NoEncryptingKey", NO_ENCRYPTING_KEY))
        }
    }

    /// Waits until no other replica of this node runs a step.
    async fn take_turn(&self) -> tokio::sync::MutexGuard<'_, Throughput> {
        let mut throughput = self.node.throughput.lock().await;
        throughput.throttle.set_rate(self.job().and_then(|job| job.rate));
        throughput
    }

    /// Counts the rows, to know the total amount of work.
    async fn count(&self, job: &RewriteJob, memory: &mut RewriteMemory) -> Duration {
        if self.group.replica().rewrite_key().is_none() {
            return self.wait(job, "NoEncryptingKey", NO_ENCRYPTING_KEY);
        }
        match task::in_place(|| self.group.replica().begin_rewrite_with_estimate(job.id())) {
            Ok(true) => {
                *memory = RewriteMemory { is_counted: true, ..RewriteMemory::default() };
                return Duration::ZERO;
            }
            Ok(false) => {}
            Err(error) => return self.handle_error(job, &error),
        }
        let mut throughput = self.take_turn().await;
        let counting = memory.counting.take().filter(|(of, _)| *of == job.id());
        let (group, began) = (self.group.clone(), self.now());
        let counted = task::blocking(move || {
            let mut scan = counting.map_or_else(|| group.replica().begin_key_scan(), |(_, scan)| scan);
            let result = group.replica().scan_step(&mut scan, ROWS_PER_COUNT_STEP);
            (scan, result)
        });
        let (scan, result) = match counted.await {
            Ok(counted) => counted,
            Err(error) => return self.wait(job, "Fault", error),
        };
        let counted = scan.visited;
        self.update_status(job, |status| (status.activity, status.counted) = ("counting", counted));
        let result = result.and_then(|()| match scan.is_over() {
            true => task::in_place(|| self.group.replica().begin_rewrite(job.id(), &scan)).map(|()| None),
            false => Ok(Some((job.id(), scan))),
        });
        match result {
            Ok(counting) => {
                if counting.is_none() {
                    (memory.compacted, memory.erasing) = (None, Erasing::default());
                }
                memory.is_counted = counting.is_none();
                memory.counting = counting;
                self.after_step(job, "counting", &mut throughput, (0, began))
            }
            Err(error) => self.handle_error(job, &error),
        }
    }

    async fn encrypt(&self, job: &RewriteJob, at: RewriteProgress, activity: &'static str) -> Duration {
        if self.group.replica().rewrite_key().is_none() {
            return self.wait(job, "NoEncryptingKey", NO_ENCRYPTING_KEY);
        }
        let mut throughput = self.take_turn().await;
        let budget = RewriteBudget { rows: ROWS_PER_STEP, bytes: throughput.throttle.step_bytes() };
        let (group, began) = (self.group.clone(), self.now());
        let done = task::blocking(move || group.replica().rewrite_step(at, budget));
        match done.await {
            Err(error) => self.wait(job, "Fault", error),
            Ok(Err(error)) => self.handle_error(job, &error),
            Ok(Ok(step)) => self.after_step(job, activity, &mut throughput, (step.done.bytes, began)),
        }
    }

    /// Updates the status after a step. Returns how long to pause, based on the rate limit and the client latency.
    fn after_step(
        &self,
        job: &RewriteJob,
        activity: &'static str,
        throughput: &mut Throughput,
        (bytes, began): (u64, MonotonicTime),
    ) -> Duration {
        let now = self.now();
        let speed = throughput.measure(bytes, now);
        self.update_status(job, |status| {
            status.activity = activity;
            status.speed = speed.unwrap_or(status.speed);
        });
        match (
            throughput.throttle.adjust(&*self.node.client_latency, now),
            throughput.throttle.is_throttled(),
        ) {
            (Some(p99), true) => {
                let text = format!("throttled: clients wait up to {} ms", p99.as_millis());
                self.set_waiting(job, THROTTLED, text);
            }
            (None, true) => self.update_status(job, |status| {
                status.waiting.take_if(|before| before.name != THROTTLED);
            }),
            (_, false) => self.update_status(job, |status| status.waiting = None),
        }
        throughput.throttle.pause_after(bytes, began, now)
    }

    fn handle_error(&self, job: &RewriteJob, error: &RewriteError) -> Duration {
        match error {
            // The rows or the active key have changed. The next step starts again with the new state.
            RewriteError::GenerationChanged | RewriteError::KeyChanged => Duration::ZERO,
            error if error.is_full() => self.wait(job, "StorageFull", "no free disk space"),
            error if error.waits_for().is_some() => self.wait(job, "KeyNotUnwrapped", error),
            error => {
                tracing::warn!(%error, "cannot rewrite rows yet");
                self.wait(job, "Fault", error)
            }
        }
    }

    fn wait(&self, job: &RewriteJob, name: &'static str, text: impl ToString) -> Duration {
        self.set_waiting(job, name, text);
        RETRY_DELAY
    }

    fn set_waiting(&self, job: &RewriteJob, name: &'static str, text: impl ToString) {
        let now = self.node.clock.unix_ms();
        self.update_status(job, |status| {
            let since = status.waiting.as_ref().filter(|before| before.name == name);
            let since = since.map_or(now, |before| before.since_ms);
            status.waiting = Some(WaitReason::new(name, text, since));
        });
    }

    fn set_activity(&self, job: &RewriteJob, activity: &'static str) {
        self.update_status(job, |status| {
            (status.activity, status.waiting, status.speed) = (activity, None, 0)
        });
    }

    fn update_status(&self, job: &RewriteJob, change: impl FnOnce(&mut RewriteStatus)) {
        let mut status = self.status.lock();
        if status.job != Some(job.id()) {
            *status = RewriteStatus { job: Some(job.id()), ..RewriteStatus::default() };
        }
        change(&mut status);
    }
}

fn job_of(control: &GroupHandle) -> Option<RewriteJob> {
    control.applied().state.control?.job.clone()
}

/// A finished job may still have work: a member may join later, or receive a snapshot with old rows.
fn has_work(job: &RewriteJob) -> bool {
    matches!(job.phase, JobPhase::Running | JobPhase::Finished { .. })
}

fn should_continue(control: &GroupHandle, job: OperationId) -> bool {
    job_of(control).is_some_and(|found| found.id() == job && has_work(&found))
}

impl Throughput {
    fn begin_measuring(&mut self, now: MonotonicTime) {
        self.measured = (now, 0);
    }

    /// Adds `bytes` to the measurement. Returns the speed if `SPEED_INTERVAL` has passed.
    fn measure(&mut self, bytes: u64, now: MonotonicTime) -> Option<u64> {
        self.measured.1 += bytes;
        let (since, bytes) = self.measured;
        let took = now.since(since);
        if took < SPEED_INTERVAL {
            return None;
        }
        self.begin_measuring(now);
        Some((bytes as f64 / took.as_secs_f64()) as u64)
    }
}
