//! Executes requests on the leader.
//!
//! Requests that may write go to the [`writer`]. Requests that only read never do. Plain reads run in parallel, each on
//! its own snapshot. Reads with scripts run on the [`script_threads`], and [`waiting_reads`] executes blocking reads.

mod blocked;
mod execution;
mod request;
mod responses;
mod script_threads;
mod waiting_reads;
mod writer;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use elastickv_store::{Call, CallOrigin, Freshness, Procedure, Store, StoreError, SupervisedWriter};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

pub use request::{Invocation, Outcome, Request, RequestKind, Response, WatchedKey};

use crate::commands::scan::Cursors;
use crate::commands::{Command, Scheduling};
use crate::error::CommandError;
use crate::pubsub::PubSub;
use crate::scripting::ScriptCache;
use crate::storage::collect_orphans;
use execution::Execution;
use script_threads::ScriptThreads;
use waiting_reads::WaitingReads;
use writer::{Job, Writer};

const DEFAULT_SCRIPT_TIME_MS: u64 = 5_000;
/// The time limit for a read that visits a whole database, such as `KEYS`.
const DATABASE_READ_TIME: Duration = Duration::from_secs(60);
const DEFAULT_STREAM_TRIM_STEP: u64 = 100;
/// After this time, a script is interrupted and moves to a thread for slow scripts.
const QUICK_SCRIPT_TIME: Duration = Duration::from_millis(100);
const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

/// The state that commands keep in the memory of a node.
#[derive(Debug)]
pub struct SharedState {
    pub store: Store,
    pub cursors: Cursors,
    pub scripts: ScriptCache,
    pub pubsub: PubSub,
    pub allows_scripts: bool,
    /// The number of commands that wait for a key on the writer.
    blocked_writes: AtomicUsize,
    waiting_reads: WaitingReads,
    /// The time limit for a script, a command or a transaction.
    pub script_time_ms: AtomicU64,
    /// Approximate trimming removes stream entries in steps of this size.
    pub stream_trim_step: AtomicU64,
}

impl SharedState {
    /// The number of commands that wait for a key on this node.
    pub fn blocked_clients(&self) -> usize {
        self.blocked_writes.load(Ordering::Relaxed) + self.waiting_reads.len()
    }

    /// In Redis, `busy-reply-threshold` never aborts a script. So here it can raise the time limit, but cannot lower
    /// it.
    pub fn script_time(&self) -> Duration {
        Duration::from_millis(self.script_time_ms.load(Ordering::Relaxed).max(DEFAULT_SCRIPT_TIME_MS))
    }
}

/// Every node has an executor, because every node can become the leader.
#[derive(Debug)]
pub struct Executor {
    store: Store,
    pub shared: Arc<SharedState>,
    writer: Arc<SupervisedWriter>,
    jobs: mpsc::UnboundedSender<Job>,
    script_threads: ScriptThreads,
}

impl Executor {
    pub fn start(store: Store, pubsub: PubSub, allows_scripts: bool) -> io::Result<Self> {
        let shared = Arc::new(SharedState {
            store: store.clone(),
            cursors: Cursors::default(),
            scripts: ScriptCache::default(),
            pubsub,
            allows_scripts,
            blocked_writes: AtomicUsize::new(0),
            waiting_reads: WaitingReads::default(),
            script_time_ms: AtomicU64::new(DEFAULT_SCRIPT_TIME_MS),
            stream_trim_step: AtomicU64::new(DEFAULT_STREAM_TRIM_STEP),
        });
        // The queue needs no limit, because each connection has at most one request in flight.
        let (jobs, mut incoming) = mpsc::unbounded_channel();
        let (runtime, its_shared) = (Handle::current(), shared.clone());
        let writer = store.start_writer("redis-writer", move || {
            runtime.block_on(Writer::new(its_shared.store.clone(), its_shared.clone()).run(&mut incoming));
        })?;
        let script_threads = ScriptThreads::start(&shared)?;
        let its_store = store.clone();
        store
            .groups()
            .control()
            .group()
            .while_leading("Redis orphans", move || collect_orphans(its_store.clone()));
        Ok(Self { store, shared, writer, jobs, script_threads })
    }

    async fn write(&self, request: Arc<Request>, origin: CallOrigin) -> Result<Response, StoreError> {
        let mut passed_trial = false;
        loop {
            // If the writer has stopped, the job is dropped together with its sender.
            let send = |answer| drop(self.jobs.send(Job::new(request.clone(), origin, passed_trial, answer)));
            let lost = || Ok(Response::new(Outcome::RepliesLost, Vec::new()));
            let response = self.writer.submit(send).await?.unwrap_or_else(lost)?;
            match response.outcome {
                Outcome::ReadOnlyScript => {
                    return Box::pin(self.script_threads.read(request.as_read_only_script().into())).await;
                }
                Outcome::NeedsTrial => match Box::pin(self.script_threads.trial(&request)).await? {
                    Some(error) => return Ok(request.single_reply(&error)),
                    None => passed_trial = true,
                },
                _ => return Ok(response),
            }
        }
    }

    async fn read(&self, request: Arc<Request>) -> Result<Response, StoreError> {
        let is_slow = request.has_command(|command| command.scheduling == Scheduling::Slow);
        let shared = self.shared.clone();
        let read = move |rows: &_| Execution::new(rows, &shared, None, &request).read();
        let time_limit = self.shared.script_time();
        if is_slow {
            self.store.read_local(Freshness::Settled, time_limit.max(DATABASE_READ_TIME), read).await?
        } else {
            self.store.read_local(Freshness::Acknowledged, time_limit, read).await?
        }
    }
}

impl Procedure for Executor {
    const NAME: &'static str = "redis.execute";
    type Request = Arc<Request>;
    type Response = Response;

    async fn execute(
        &self,
        Call { origin, .. }: Call<'_>,
        request: &Arc<Request>,
    ) -> Result<Response, StoreError> {
        let request = request.clone();
        if matches!(request.kind, RequestKind::UnblockWithTimeout | RequestKind::UnblockWithError) {
            if self.shared.waiting_reads.unblock(&request) {
                return Ok(request.single_reply(&1_usize.into()));
            }
            return self.write(request, origin).await;
        }
        match request.only_command() {
            Some((command, _)) if command.kills_script() => {
                let reply = self.shared.scripts.kill(command.name);
                Ok(request.single_reply(&reply.unwrap_or_else(CommandError::into_reply)))
            }
            _ if request.has_command(Command::may_write) => self.write(request, origin).await,
            Some((command, words)) if command.may_wait(words) => {
                Box::pin(waiting_reads::read(&self.shared, request)).await
            }
            _ if request.has_command(Command::runs_code) => Box::pin(self.script_threads.read(request)).await,
            _ => self.read(request).await,
        }
    }
}
