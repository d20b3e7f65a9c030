//! Executes the requests of the adapters (ADR 78).
//!
//! A request has a *home*: the partition of its first key. It runs on the leader of the group that serves the home. A
//! read runs on a thread of its own ([`reads`]). A request that may write is a [`Job`], and runs in a [`lane`].
//!
//! A request first uses only its home group. If it needs more, it runs again with these groups ([`attempts`]). It then
//! reads all of them at one timestamp, and gets no answer before the groups have validated its reads.

mod attempts;
mod commit;
mod lane;
mod once;
mod reads;
mod supervision;
mod turns;
mod waiting;

use std::any::Any;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use elastickv_types::{GroupId, Span};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::{Group, Store, StoreError, Transaction};
use attempts::Attempts;
use lane::{JobOutcome, Lane, QueuedJob};
use supervision::Supervision;

pub use lane::Batch;
pub use once::RequestNumber;
pub use reads::ReadPace;
pub(crate) use reads::ReadQueues;
pub use supervision::{WriterFailure, WriterFailures};
pub(crate) use turns::TurnGate;
pub(crate) use waiting::AwaitChange;
pub use waiting::MAX_AWAITED_KEYS;

/// Where a request runs.
#[derive(Clone, Copy, derive_more::Debug)]
#[debug("Home({group:?})")]
pub struct Home<'a> {
    /// A group that this node leads.
    pub group: &'a Arc<Group>,
    /// If the group no longer serves this partition, the request fails, so that it is routed again.
    pub partition: &'a [u8],
}

/// A request that may write.
pub trait Job: Send + 'static {
    type Output: Send + 'static;

    /// Runs any number of times, and must have no effect outside of the transaction. An error undoes its writes.
    fn run(&mut self, rows: &Transaction, batch: &Batch<'_>) -> Result<Progress<Self::Output>, StoreError>;

    /// Each run must end by itself after this time. Otherwise, the node counts as failed (ADR 67).
    fn time_limit(&self) -> Duration;

    /// Whether a waiting job should run again, now that this key has changed.
    fn is_ready(&self, _rows: &Transaction, _key: &Bytes) -> bool {
        true
    }

    /// The last run is committed. The jobs of a lane get this call in the order of their runs.
    fn committed(&mut self) {}

    /// Jobs that write the same row should also have the same groups, so that they share a lane. Such a job names keys
    /// whose groups it gets from the start.
    fn extra_keys(&self) -> Option<Span> {
        None
    }
}

/// A [`Job`] that never waits.
#[derive(Debug)]
pub struct Work<F> {
    pub work: F,
    pub time_limit: Duration,
}

impl<T: Send + 'static, F: Fn(&Transaction) -> Result<T, StoreError> + Send + 'static> Job for Work<F> {
    type Output = T;

    fn run(&mut self, rows: &Transaction, _: &Batch<'_>) -> Result<Progress<T>, StoreError> {
        (self.work)(rows).map(Progress::Done)
    }

    fn time_limit(&self) -> Duration {
        self.time_limit
    }
}

/// The result of one run of a [`Job`]. Only `Done` keeps the writes of the run.
#[derive(derive_more::Debug)]
pub enum Progress<T> {
    /// The caller gets the output after the commit.
    #[debug("Done")]
    Done(T),
    /// The caller gets the output at once, so it must not depend on any row.
    #[debug("Declined")]
    Declined(T),
    Waiting(Wait),
}

/// The job runs again after a change of one of the keys, or at a time. It must have read the keys.
#[derive(derive_more::Debug)]
#[debug("Wait({} keys, until {until:?})", keys.len())]
pub struct Wait {
    pub keys: Vec<Bytes>,
    pub until: Option<Instant>,
}

/// Each adapter has its own executor, so a slow job delays no other protocol.
#[derive(Clone, derive_more::Debug)]
#[debug("Executor({})", _0.supervision.name)]
pub struct Executor(Arc<ExecutorState>);

/// The home group, and the other groups that the jobs of a lane may use.
type LaneId = (GroupId, BTreeSet<GroupId>);

struct ExecutorState {
    store: Store,
    supervision: Supervision,
    /// A queue needs no limit, because each connection has at most one request in flight.
    lanes: Mutex<HashMap<LaneId, mpsc::UnboundedSender<QueuedJob>>>,
    last_job: AtomicU64,
}

/// A [`Job`] that keeps its output, so that a lane can have jobs of different types.
trait AnyJob: Any + Send {
    fn run(&mut self, rows: &Transaction, batch: &Batch<'_>) -> Result<Progress<()>, StoreError>;
    fn time_limit(&self) -> Duration;
    fn is_ready(&self, rows: &Transaction, key: &Bytes) -> bool;
    fn committed(&mut self);
}

struct WithOutput<J: Job>(J, Option<J::Output>);

impl<J: Job> AnyJob for WithOutput<J> {
    fn run(&mut self, rows: &Transaction, batch: &Batch<'_>) -> Result<Progress<()>, StoreError> {
        Ok(self.0.run(rows, batch)?.map(|output| self.1 = Some(output)))
    }

    fn time_limit(&self) -> Duration {
        self.0.time_limit()
    }

    fn is_ready(&self, rows: &Transaction, key: &Bytes) -> bool {
        self.0.is_ready(rows, key)
    }

    fn committed(&mut self) {
        self.0.committed();
    }
}

impl<T> Progress<T> {
    fn map<U>(self, convert: impl FnOnce(T) -> U) -> Progress<U> {
        match self {
            Self::Done(output) => Progress::Done(convert(output)),
            Self::Declined(output) => Progress::Declined(convert(output)),
            Self::Waiting(wait) => Progress::Waiting(wait),
        }
    }
}

pub(crate) fn register(store: &Store) {
    commit::register(store);
    turns::register(store);
    store.register(store.await_change.clone());
}

impl Executor {
    /// `name` appears in the log and in the readiness of the node if a job hangs or panics.
    pub fn new(store: Store, name: &'static str) -> Self {
        let (lanes, last_job) = Default::default();
        Self(Arc::new(ExecutorState {
            supervision: Supervision::new(store.clone(), name),
            store,
            lanes,
            last_job,
        }))
    }

    /// Returns the output of a job after its writes are committed.
    ///
    /// Returns `None` if a job has hung or panicked meanwhile. The outcome is then unknown. The caller must not repeat
    /// the job on the next leader, because the job may have caused the failure.
    pub async fn write<J: Job>(&self, home: Home<'_>, job: J) -> Result<Option<J::Output>, StoreError> {
        let ExecutorState { store, supervision, last_job, .. } = &*self.0;
        let mut failure = supervision.subscribe()?;
        let (number, extra_keys) = (last_job.fetch_add(1, Ordering::Relaxed), job.extra_keys());
        let mut attempts = Attempts::new(store, home, extra_keys.as_ref());
        let mut job: Box<dyn AnyJob> = Box::new(WithOutput(job, None));
        loop {
            let (answer, answered) = oneshot::channel();
            self.submit(home.group, QueuedJob { number, job, attempts, answer });
            let verdict;
            (job, attempts, verdict) = tokio::select! {
                biased;
                // The lane ends without an answer if the replica stops.
                answered = answered => answered.map_err(|_| StoreError::outcome_unknown())?,
                _ = failure.changed() => return Ok(None),
            };
            // The futures for the rare cases are boxed, so that the future of each request stays small.
            match verdict {
                JobOutcome::Done => {
                    return Ok((job as Box<dyn Any>)
                        .downcast::<WithOutput<J>>()
                        .ok()
                        .and_then(|done| done.1));
                }
                JobOutcome::Panicked => return Ok(None),
                JobOutcome::Failed(error) => return Err(error),
                JobOutcome::Obstructed(obstacles) => {
                    Box::pin(attempts.overcome(store, home, obstacles)).await?
                }
                JobOutcome::Waiting(Wait { keys, until }, at) => {
                    store.wait_for_change(&keys, at, until).await;
                    attempts = Attempts::new(store, home, extra_keys.as_ref());
                }
            }
        }
    }

    /// A lane exists only while it has jobs.
    fn submit(&self, group: &Arc<Group>, entry: QueuedJob) {
        let id = (group.id(), entry.attempts.others.clone());
        let mut lanes = self.0.lanes.lock();
        let entry = match lanes.get(&id) {
            Some(lane) => match lane.send(entry) {
                Ok(()) => return,
                Err(mpsc::error::SendError(entry)) => entry,
            },
            None => entry,
        };
        let (sender, incoming) = mpsc::unbounded_channel();
        drop(sender.send(entry));
        let lane = Lane::new(self.0.clone(), group.clone(), id.1.clone());
        lanes.insert(id, sender);
        group.group().supervisor().start(self.0.supervision.name, lane.run(incoming));
    }
}
