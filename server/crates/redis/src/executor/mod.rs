//! Executes requests on the leader.
//!
//! Requests that only read run in parallel, each on its own snapshot. All other requests go to the [`writer`].

mod blocked;
mod execution;
mod request;
mod responses;
mod trial;
mod writer;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use elastickv_store::{CallOrigin, Freshness, Procedure, Store, StoreError};
use elastickv_sys::task;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

pub use request::{Invocation, Outcome, Request, RequestKind, Response, WatchedKey};

use crate::commands::Scheduling;
use crate::commands::scan::Cursors;
use crate::pubsub::PubSub;
use crate::scripting::ScriptCache;
use crate::storage::collect_orphans;
use execution::Execution;
use writer::{Job, Writer};

const DEFAULT_SCRIPT_TIME_MS: u64 = 5_000;
const DEFAULT_STREAM_TRIM_STEP: u64 = 100;

/// The state that commands keep in the memory of a node.
#[derive(Debug)]
pub struct SharedState {
    pub store: Store,
    pub cursors: Cursors,
    pub scripts: ScriptCache,
    pub pubsub: PubSub,
    /// The number of commands that wait for a key on this node.
    pub blocked_clients: AtomicUsize,
    /// The time limit for a script, and for a command or transaction that writes.
    pub script_time_ms: AtomicU64,
    /// Approximate trimming removes stream entries in steps of this size.
    pub stream_trim_step: AtomicU64,
}

impl SharedState {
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
    writer: mpsc::UnboundedSender<Job>,
}

impl Executor {
    pub fn start(store: Store, pubsub: PubSub) -> io::Result<Self> {
        let shared = Arc::new(SharedState {
            store: store.clone(),
            cursors: Cursors::default(),
            scripts: ScriptCache::default(),
            pubsub,
            blocked_clients: AtomicUsize::new(0),
            script_time_ms: AtomicU64::new(DEFAULT_SCRIPT_TIME_MS),
            stream_trim_step: AtomicU64::new(DEFAULT_STREAM_TRIM_STEP),
        });
        // The queues need no limits, because each connection has at most one request in flight.
        let ((writer, jobs), (trials, slow_jobs)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let parts = || (Handle::current(), store.clone(), shared.clone());
        let (runtime, its_store, its_shared) = parts();
        task::thread("redis-writer", move || {
            runtime.block_on(Writer::new(its_store, its_shared, trials).run(jobs))
        })?;
        let ((runtime, its_store, its_shared), back) = (parts(), writer.downgrade());
        task::thread("redis-trial", move || {
            runtime.block_on(trial::run(its_store, its_shared, slow_jobs, back))
        })?;
        task::spawn(collect_orphans(store.clone()));
        Ok(Self { store, shared, writer })
    }

    async fn read(&self, request: Arc<Request>) -> Result<Response, StoreError> {
        let is_slow = request.has_command(|command| command.scheduling == Scheduling::Slow);
        let shared = self.shared.clone();
        let read = move |rows: &_| Execution::new(rows, &shared, None, &request).read();
        if !is_slow {
            return self.store.read_local(read).await?;
        }
        let pending = self.store.begin_local(Freshness::Settled).await?;
        task::blocking_for_client(move || read(&pending.open()?))
            .await
            .map_err(|_| StoreError::outcome_unknown())?
    }
}

impl Procedure for Executor {
    const NAME: &'static str = "redis.execute";
    type Request = Request;
    type Response = Response;

    async fn execute(&self, request: Arc<Request>, origin: CallOrigin) -> Result<Response, StoreError> {
        if request.is_plain_read() {
            return self.read(request).await;
        }
        let (answer, response) = oneshot::channel();
        // If the writer has stopped, the job is dropped together with its sender.
        drop(self.writer.send(Job::new(request, origin, answer)));
        response.await.unwrap_or_else(|_| Err(StoreError::outcome_unknown()))
    }
}
