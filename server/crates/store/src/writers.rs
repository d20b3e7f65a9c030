//! Supervises the writer threads of the adapters (ADR 67).
//!
//! Each adapter executes all its writes on one thread of the leader. If that thread hangs or panics, Raft still works,
//! so the other members would keep this leader. Therefore, the store reports a failed writer to the server. The node
//! then transfers its leaderships, and is not ready.
//!
//! Only the execution of a job has a time limit. A writer that waits for a commit or for another group is not stuck.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::GroupError;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::{misbehavior, periodic, task};
use elastickv_txn::ReadFailure;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use crate::{Store, StoreError};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A writer is stuck if a job exceeds its own time limit by this much.
const GRACE_PERIOD: Duration = Duration::from_secs(5);
/// After a panic, the writer counts as failed for this time. It then starts again.
const RESTART_DELAY: Duration = Duration::from_secs(10);

thread_local! {
    static THIS_WRITER: OnceCell<Arc<SupervisedWriter>> = const { OnceCell::new() };
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WriterFailure {
    #[error("the thread {0} makes no progress; restart this node if it does not recover")]
    Stuck(&'static str),
    #[error("the thread {0} has panicked, and will start again; see the log")]
    Panicked(&'static str),
}

/// The failed writers of a node, by the names of their threads.
pub type WriterFailures = BTreeMap<&'static str, WriterFailure>;

#[derive(Debug)]
pub struct SupervisedWriter {
    name: &'static str,
    progress: Mutex<Progress>,
    failure: watch::Sender<Option<WriterFailure>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct Progress {
    changes: u64,
    /// `None` while the writer is idle or waits for other nodes.
    time_limit: Option<Duration>,
}

impl Store {
    /// Starts a writer thread. `run` must execute each job inside of [`supervise`]. It is called again after a panic.
    pub fn start_writer(
        &self,
        name: &'static str,
        mut run: impl FnMut() + Send + 'static,
    ) -> io::Result<Arc<SupervisedWriter>> {
        let failure = watch::Sender::new(None);
        let writer = Arc::new(SupervisedWriter { name, progress: Mutex::default(), failure });
        let is_supervised = !SafetyRule::WriterWatchdog.is_disabled();
        let (store, this) = (self.clone(), writer.clone());
        task::thread(name, move || {
            THIS_WRITER.with(|cell| drop(cell.set(this.clone())));
            while catch_unwind(AssertUnwindSafe(&mut run)).is_err() && is_supervised && !store.is_stopping() {
                this.report_progress(None);
                this.failure.send_replace(Some(WriterFailure::Panicked(name)));
                std::thread::sleep(RESTART_DELAY);
                this.failure.send_replace(None);
            }
        })?;
        if is_supervised {
            self.supervisor().start(name, self.clone().watch_writer(writer.clone()));
        }
        Ok(writer)
    }

    pub fn writer_failures(&self) -> watch::Receiver<WriterFailures> {
        self.writer_failures.subscribe()
    }

    async fn watch_writer(self, writer: Arc<SupervisedWriter>) {
        let (mut last_progress, mut unchanged_for) = (Progress::default(), Duration::ZERO);
        let mut last_failure = None;
        loop {
            periodic::sleep(CHECK_INTERVAL).await;
            let progress = *writer.progress.lock();
            // This counts checks instead of time, so a pause of the whole process does not look like a stuck writer.
            let is_unchanged = std::mem::replace(&mut last_progress, progress) == progress;
            unchanged_for = if is_unchanged { unchanged_for + CHECK_INTERVAL } else { Duration::ZERO };
            let overrun = progress.time_limit.and_then(|limit| unchanged_for.checked_sub(limit));
            writer.set_stuck(overrun.is_some_and(|overrun| overrun >= GRACE_PERIOD));

            let failure = *writer.failure.borrow();
            if std::mem::replace(&mut last_failure, failure) == failure {
                continue;
            }
            self.writer_failures.send_modify(|all| match failure {
                Some(failure) => {
                    tracing::error!(%failure, "a writer has failed");
                    all.insert(writer.name, failure);
                }
                None => {
                    tracing::info!(thread = writer.name, "the writer works again");
                    all.remove(writer.name);
                }
            });
        }
    }
}

impl SupervisedWriter {
    /// Calls `send` to queue a job, and waits for its answer. Returns `None` if the writer fails meanwhile.
    ///
    /// The outcome of the job is then unknown. The caller must not repeat the job on the next leader, because the job
    /// may have caused the failure.
    pub async fn submit<T>(&self, send: impl FnOnce(oneshot::Sender<T>)) -> Result<Option<T>, StoreError> {
        let mut failure = self.failure.subscribe();
        if failure.borrow().is_some() {
            // The caller retries until another node leads.
            return Err(ReadFailure::from(GroupError::NotLeader { leader: None }).into());
        }
        let (sender, answer) = oneshot::channel();
        send(sender);
        tokio::select! {
            biased;
            answer = answer => Ok(answer.ok()),
            _ = failure.changed() => Ok(None),
        }
    }

    /// Returns the previous time limit.
    fn report_progress(&self, time_limit: Option<Duration>) -> Option<Duration> {
        let mut progress = self.progress.lock();
        progress.changes += 1;
        std::mem::replace(&mut progress.time_limit, time_limit)
    }

    fn set_stuck(&self, is_stuck: bool) {
        let stuck = is_stuck.then_some(WriterFailure::Stuck(self.name));
        self.failure.send_if_modified(|failure| {
            !matches!(failure, Some(WriterFailure::Panicked(_))) && std::mem::replace(failure, stuck) != stuck
        });
    }
}

/// Executes one job of a writer. The job must end by itself after `time_limit`.
pub fn supervise<T>(time_limit: Duration, job: impl FnOnce() -> T) -> T {
    if misbehavior!(WriterPanic, if true) {
        panic!("a test has requested this panic");
    }
    with_time_limit(Some(time_limit), job)
}

/// If the current thread is a writer, it is not considered stuck during `wait`.
pub(crate) fn wait_for_other_nodes<T>(wait: impl FnOnce() -> T) -> T {
    with_time_limit(None, wait)
}

fn with_time_limit<T>(time_limit: Option<Duration>, work: impl FnOnce() -> T) -> T {
    let report = |limit| THIS_WRITER.with(|writer| writer.get()?.report_progress(limit));
    let previous = report(time_limit);
    let output = work();
    report(previous);
    output
}
