//! Detects jobs that hang or panic (ADR 67).
//!
//! Such a job stops its lane, but Raft still works, so the other members would keep this leader. Therefore, the executor
//! reports the failure to the server. The node then transfers its leaderships.
//!
//! Only the execution of a job has a time limit. A lane that waits for a commit is not stuck.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::GroupError;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::supervisor::Supervisor;
use elastickv_txn::ReadFailure;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::error::StoreError;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A lane is stuck if a job exceeds its own time limit by this much.
const GRACE_PERIOD: Duration = Duration::from_secs(5);
/// After a panic, the executor counts as failed for this time.
const RESTART_DELAY: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WriterFailure {
    #[error("the {0} makes no progress; restart this node if it does not recover")]
    Stuck(&'static str),
    #[error("the {0} has panicked, and will start again; see the log")]
    Panicked(&'static str),
}

/// The failed executors of a node, by their names.
pub type WriterFailures = BTreeMap<&'static str, WriterFailure>;

#[derive(Clone, Debug)]
pub(super) struct Supervision {
    supervisor: Supervisor,
    node_failures: watch::Sender<WriterFailures>,
    pub name: &'static str,
    /// The number of current failures.
    failures: Arc<watch::Sender<usize>>,
}

/// A failure lasts until this value is dropped.
struct ReportedFailure(Supervision);

/// Shows whether the thread of a batch still advances.
#[derive(Debug)]
pub(super) struct BatchProgress {
    state: Mutex<ProgressMark>,
    /// Added to the time limit of each job.
    extra_time: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct ProgressMark {
    /// Increases when a job begins or ends.
    step: u64,
    /// `None` between two jobs.
    time_limit: Option<Duration>,
}

impl BatchProgress {
    pub fn new(extra_time: Duration) -> Self {
        Self { state: Mutex::default(), extra_time }
    }

    pub fn supervise<T>(&self, time_limit: Duration, job: impl FnOnce() -> T) -> T {
        let report = |time_limit| {
            let mut state = self.state.lock();
            *state = ProgressMark { step: state.step + 1, time_limit };
        };
        report(Some(time_limit.saturating_add(self.extra_time)));
        let output = job();
        report(None);
        output
    }
}

impl Supervision {
    pub fn new(
        name: &'static str,
        supervisor: Supervisor,
        node_failures: watch::Sender<WriterFailures>,
    ) -> Self {
        Self { supervisor, node_failures, name, failures: Arc::default() }
    }

    /// The receiver signals the next failure. During a failure, the caller retries until another node leads.
    pub fn subscribe(&self) -> Result<watch::Receiver<usize>, StoreError> {
        let failures = self.failures.subscribe();
        let has_failed = *failures.borrow() > 0;
        if has_failed {
            Err(ReadFailure::from(GroupError::NotLeader { leader: None }).into())
        } else {
            Ok(failures)
        }
    }

    /// Waits for the execution of a batch.
    pub async fn watch<T>(&self, progress: &BatchProgress, execution: impl Future<Output = T>) -> T {
        let mut execution = pin!(execution);
        let mut last = ProgressMark::default();
        let mut unchanged_for = Duration::ZERO;
        let mut stuck = None;
        loop {
            if let Ok(output) = timeout(CHECK_INTERVAL, &mut execution).await {
                return output;
            }
            // This counts checks instead of time, so a pause of the whole process does not look like a stuck job.
            let current = *progress.state.lock();
            unchanged_for = if current == last { unchanged_for + CHECK_INTERVAL } else { Duration::ZERO };
            last = current;
            let is_stuck =
                current.time_limit.is_some_and(|limit| unchanged_for >= limit.saturating_add(GRACE_PERIOD));
            if !is_stuck {
                stuck = None;
            } else if stuck.is_none() {
                stuck = self.report(WriterFailure::Stuck(self.name));
            }
        }
    }

    pub fn report_panic(&self) {
        let failure = self.report(WriterFailure::Panicked(self.name));
        self.supervisor.start(self.name, async move {
            sleep(RESTART_DELAY).await;
            drop(failure);
        });
    }

    fn report(&self, failure: WriterFailure) -> Option<ReportedFailure> {
        if SafetyRule::WriterWatchdog.is_disabled() {
            return None;
        }
        tracing::error!(%failure, "a writer has failed");
        self.failures.send_modify(|count| {
            *count += 1;
            self.node_failures.send_modify(|all| _ = all.insert(self.name, failure));
        });
        Some(ReportedFailure(self.clone()))
    }
}

impl Drop for ReportedFailure {
    fn drop(&mut self) {
        let Supervision { node_failures, name, failures, .. } = &self.0;
        failures.send_if_modified(|count| {
            *count -= 1;
            if *count == 0 {
                tracing::info!(writer = name, "the writer works again");
                node_failures.send_modify(|all| _ = all.remove(name));
            }
            // A signal would tell the waiting callers that another failure has begun.
            false
        });
    }
}
