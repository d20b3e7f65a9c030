//! Executes requests on the leader of their home, with an [`Executor`].
//!
//! A request that may write is a [`job`]. Plain reads run in parallel, each on its own snapshot. Reads with scripts run
//! on the [`script_threads`].

mod execution;
mod expiries;
mod job;
mod request;
mod script_threads;
mod waits;

use std::sync::Arc;
use std::time::Duration;

use elastickv_store::{Call, CallOrigin, Executor, Freshness, Home, Procedure, ReadPace, Store, StoreError};

pub use request::{BlockedRead, Invocation, Outcome, Request, RequestKind, Response, WatchedKey};
pub use waits::{Unblock, Waits};

use crate::context::{Command, CommandTable, Scheduling, SharedState};
use crate::storage::collect_orphans;
use execution::Execution;
use expiries::report_expiries;
use job::{CountedReceivers, RequestJob, Trial};
use script_threads::ScriptThreads;

/// The time limit for a read that visits a whole database, such as `KEYS`.
pub const DATABASE_READ_TIME: Duration = Duration::from_mins(1);
/// After this time, a script is interrupted and moves to a thread for slow scripts.
const QUICK_SCRIPT_TIME: Duration = Duration::from_millis(100);

/// Every node has this procedure, because every node can become a leader.
#[derive(Debug)]
pub struct RunRequest {
    pub executor: Executor,
    pub shared: Arc<SharedState>,
    pub waits: Arc<Waits>,
    script_threads: ScriptThreads,
}

impl RunRequest {
    pub fn start(store: &Store, commands: &'static CommandTable, allows_scripts: bool) -> Arc<Self> {
        let shared = SharedState::start(store, commands, allows_scripts);
        let waits = Arc::<Waits>::default();
        store.register(waits.clone());
        let executor = Executor::new(store.executors(), "redis-writer");
        let its_executor = executor.clone();
        store.while_leading("Redis orphans", move |group| collect_orphans(its_executor.clone(), group));
        let its_executor = executor.clone();
        let its_state = shared.clone();
        store.while_leading("Redis expiries", move |group| {
            report_expiries(its_executor.clone(), its_state.clone(), group)
        });
        let script_threads = ScriptThreads::new(executor.clone(), shared.clone());
        let procedure = Arc::new(Self { executor, shared, waits, script_threads });
        store.register(procedure.clone());
        procedure
    }

    async fn write(
        &self,
        home: Home<'_>,
        origin: CallOrigin,
        request: &Arc<Request>,
    ) -> Result<Response, StoreError> {
        let mut trial = Trial::NotMade;
        let mut receivers = CountedReceivers::default();
        loop {
            let job = RequestJob::new(
                self.shared.clone(),
                self.waits.clone(),
                request.clone(),
                trial.clone(),
                receivers.clone(),
            );
            let response = self.executor.write_once(home, origin, request.number, job).await?;
            let response = response.unwrap_or_else(|| Response::new(Outcome::RepliesLost, Vec::new()));
            match response.outcome {
                Outcome::ReadOnlyScript => {
                    return Box::pin(
                        self.script_threads
                            .read(home, request.as_read_only_script(self.shared.commands).into()),
                    )
                    .await;
                }
                Outcome::NeedsTrial => trial = Box::pin(self.script_threads.trial(home, request)).await?,
                Outcome::NeedsReceivers => {
                    let counting = self.shared.pubsub.count_remote_receivers(response.uncounted_topics);
                    receivers.counts.extend(Box::pin(counting).await);
                    receivers.rounds += 1;
                }
                _ => return Ok(response),
            }
        }
    }

    async fn read(&self, home: Home<'_>, request: Arc<Request>) -> Result<Response, StoreError> {
        let commands = self.shared.commands;
        let is_slow = request.has_command(commands, |command| command.scheduling == Scheduling::Slow);
        let (freshness, time_limit) = if is_slow {
            (Freshness::Settled, self.shared.script_time().max(DATABASE_READ_TIME))
        } else if self.shared.store.is_distributed() && request.names_all_keys(commands) {
            (Freshness::Validated, self.shared.script_time())
        } else {
            (Freshness::Acknowledged, self.shared.script_time())
        };
        let shared = self.shared.clone();
        let read = move |rows: &_| Execution::new(rows, &shared, None, &request).read();
        self.executor.read(home, freshness, ReadPace::Sliced(time_limit), read).await?
    }
}

impl Procedure for RunRequest {
    const NAME: &'static str = "redis.execute";
    type Request = Arc<Request>;
    type Response = Response;

    async fn execute(&self, call: Call<'_>, request: &Arc<Request>) -> Result<Response, StoreError> {
        let home = Home::of_call(call, &request.home);
        let response = if request.may_write(self.shared.commands) {
            self.write(home, call.origin, request).await
        } else if request.has_command(self.shared.commands, Command::runs_code) {
            Box::pin(self.script_threads.read(home, request.clone())).await
        } else {
            self.read(home, request.clone()).await
        };
        if self.shared.scripts.has_unshared_changes() {
            Box::pin(self.shared.scripts.share_changes(call.router)).await;
        }
        response
    }
}
