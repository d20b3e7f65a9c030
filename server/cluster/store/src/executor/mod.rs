//! Executes the requests of the adapters (ADR 78).
//!
//! A request has a *home*: the partition of its first key. It runs on the leader of the group that serves the home. A
//! read runs on a thread of its own ([`reads`]). A request that may write is a [`Job`], and runs in a [`lane`].
//!
//! A request first uses only its home group. If it needs more, it runs again with these groups ([`attempts`]). It then
//! reads all of them at one timestamp, and gets no answer before the groups have validated its reads.

mod attempts;
mod commit;
mod job;
mod key_watcher;
mod lane;
mod once;
mod outages;
mod queued_job;
mod reads;
mod referrals;
mod supervision;
mod transaction;
mod turns;
mod waiting;

use std::any::Any;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use elastickv_access::{Quotas, wait_for_budget};
use elastickv_types::GroupId;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};

use crate::calls::{Router, Venue};
use crate::error::StoreError;
use crate::groups::Group;
use crate::kv::{CrossGroupCommitter, KeyValues};
use crate::names::NameSecret;
use attempts::Attempts;
use key_watcher::AwaitChange;
use lane::{Lane, Reach};
use outages::Outages;
use queued_job::{AnyJob, JobOutcome, QueuedJob, WithOutput};
use reads::ReadQueues;
use referrals::Referrals;
use supervision::Supervision;

pub use job::{Batch, Home, Job, RunOutcome, Wait, Work};
pub use key_watcher::MAX_AWAITED_KEYS;
pub use once::RequestNumber;
pub use reads::ReadPace;
pub use supervision::{WriterFailure, WriterFailures};
pub use transaction::{Freshness, Meter, Row, RowPage, Transaction, WriteSize};

/// What all executors of a node share.
#[derive(derive_more::Debug)]
#[debug("Executors")]
pub struct Executors {
    router: Router,
    committer: CrossGroupCommitter,
    names: Arc<NameSecret>,
    quotas: Arc<Quotas>,
    read_queues: ReadQueues,
    writer_failures: watch::Sender<WriterFailures>,
    /// Runs the jobs of [`Self::wait_for_change`].
    key_watcher: OnceLock<Executor>,
}

impl Executors {
    pub(crate) fn start(kv: &KeyValues, names: Arc<NameSecret>) -> Arc<Self> {
        let router = kv.router();
        let executors = Arc::new(Self {
            router: router.clone(),
            committer: kv.committer().clone(),
            names,
            quotas: kv.quotas().clone(),
            read_queues: ReadQueues::default(),
            writer_failures: watch::Sender::default(),
            key_watcher: OnceLock::new(),
        });
        transaction::register(router);
        commit::register(router);
        outages::register(router);
        turns::register(router);
        router.register(Arc::new(AwaitChange(executors.clone())));
        executors
    }

    /// The executors in which a job hangs or has panicked. While there is one, the node should not lead any group.
    pub fn writer_failures(&self) -> watch::Receiver<WriterFailures> {
        self.writer_failures.subscribe()
    }
}

/// Each adapter has its own executor, so a slow job delays no other protocol.
#[derive(Clone, derive_more::Debug)]
#[debug("Executor({})", _0.supervision.name)]
pub struct Executor(Arc<ExecutorState>);

type LaneId = (GroupId, Reach);

struct ExecutorState {
    shared: Arc<Executors>,
    supervision: Supervision,
    /// A queue needs no limit, because each connection has at most one request in flight.
    lanes: Mutex<HashMap<LaneId, mpsc::UnboundedSender<QueuedJob>>>,
    last_job: AtomicU64,
    outages: Outages,
    referrals: Referrals,
}

impl Executor {
    /// `name` appears in the log and in `doctor` if a job hangs or panics.
    pub fn new(shared: &Arc<Executors>, name: &'static str) -> Self {
        let supervision =
            Supervision::new(name, shared.router.supervisor().clone(), shared.writer_failures.clone());
        Self(Arc::new(ExecutorState {
            shared: shared.clone(),
            supervision,
            lanes: Mutex::default(),
            last_job: AtomicU64::new(0),
            outages: Outages::default(),
            referrals: Referrals::default(),
        }))
    }

    /// Returns the output of a job after its writes are committed.
    ///
    /// Returns `None` if a job has hung or panicked meanwhile. The outcome is then unknown. The caller must not repeat
    /// the job on the next leader, because the job may have caused the failure.
    pub async fn write<J: Job>(&self, home: Home<'_>, job: J) -> Result<Option<J::Output>, StoreError> {
        let ExecutorState { shared, supervision, last_job, .. } = &*self.0;
        let mut failure = supervision.subscribe()?;
        let number = last_job.fetch_add(1, Ordering::Relaxed);
        let extra_keys = job.extra_keys();
        let mut attempts = Attempts::new(&shared.router, home, extra_keys.as_ref());
        let mut job: Box<dyn AnyJob> = Box::new(WithOutput { job, output: None });
        loop {
            let (answer, answered) = oneshot::channel();
            self.submit(home.group, QueuedJob { number, job, attempts, answer });
            let outcome;
            (job, attempts, outcome) = tokio::select! {
                biased;
                // The lane ends without an answer if the replica stops.
                answered = answered => answered.map_err(|_| StoreError::outcome_unknown())?,
                _ = failure.changed() => return Ok(None),
            };
            // The futures for the rare cases are boxed, so that the future of each request stays small.
            match outcome {
                JobOutcome::Done(pause) => {
                    wait_for_budget(pause).await;
                    let done = (job as Box<dyn Any>).downcast::<WithOutput<J>>();
                    let output = done.expect("a lane returns the job that it was given").output;
                    assert!(output.is_some(), "a job must not succeed without a complete run");
                    return Ok(output);
                }
                JobOutcome::Panicked => return Ok(None),
                JobOutcome::Failed(error) => return Err(error),
                JobOutcome::Obstructed(obstacles) => {
                    Box::pin(attempts.overcome(shared, home, obstacles)).await?
                }
                JobOutcome::Waiting(Wait { keys, until }, at) => {
                    shared.wait_for_change(&keys, at, until).await;
                    attempts = Attempts::new(&shared.router, home, extra_keys.as_ref());
                }
            }
        }
    }

    fn reach_for(&self, attempts: &Attempts) -> Reach {
        if attempts.others.is_empty()
            || attempts.is_separate
            || attempts.is_contended
            || self.0.outages.is_recent(&self.0.shared.router)
        {
            Reach::Only(attempts.others.clone())
        } else {
            Reach::Any
        }
    }

    /// A lane exists only while it has jobs.
    fn submit(&self, group: &Arc<Group>, queued: QueuedJob) {
        let id = (group.id(), self.reach_for(&queued.attempts));
        if !queued.attempts.others.is_empty()
            && queued.attempts.venue == Venue::HomeOrReferral
            && let Some(host) = self.0.referrals.target_for(&self.0.shared.router, group.id())
        {
            return queued.finish(JobOutcome::Failed(StoreError::Referred(host)));
        }
        let mut lanes = self.0.lanes.lock();
        let queued = match lanes.get(&id) {
            Some(lane) => match lane.send(queued) {
                Ok(()) => return,
                Err(mpsc::error::SendError(queued)) => queued,
            },
            None => queued,
        };
        // There is no lane, or it has stopped with its replica.
        let (sender, incoming) = mpsc::unbounded_channel();
        drop(sender.send(queued));
        let lane = Lane::new(self.0.clone(), group.clone(), id.1.clone());
        lanes.insert(id, sender);
        group.handle().supervisor().start(self.0.supervision.name, lane.run(incoming));
    }
}
