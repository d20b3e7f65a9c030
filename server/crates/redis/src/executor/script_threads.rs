//! The threads that run scripts outside of the writer (ADR 67). They never commit.
//!
//! A read-only script starts on the thread for quick reads. If it needs more time, it starts again on the thread for
//! slow reads. So a few endless scripts do not delay the others for long, and no script takes a thread of plain reads.
//!
//! The third thread makes *trial runs* of the slow scripts that the writer has interrupted. If such a script ends
//! within the time limit, the writer runs it again, with the full time limit.
//!
//! Lua cannot be interrupted inside of one instruction. So a client never depends on the thread for its answer.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use elastickv_store::{Freshness, StoreError};
use elastickv_sys::task;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout};

use super::execution::Execution;
use super::request::{Outcome, Request, Response};
use super::{QUICK_SCRIPT_TIME, SharedState};
use crate::error::CommandError;
use crate::reply::Reply;
use crate::scripting::{ScriptEngine, ScriptRunner};

/// The client gets an error this long after the time limit, even if the thread is still busy.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

type Work = Box<dyn FnOnce(&ScriptEngine) + Send>;

#[derive(Debug)]
pub struct ScriptThreads {
    quick_reads: ScriptThread,
    slow_reads: ScriptThread,
    trials: ScriptThread,
}

#[derive(Debug)]
struct ScriptThread {
    shared: Arc<SharedState>,
    /// Has one permit. Requests wait here, so `work` contains at most one entry.
    idle: Arc<Semaphore>,
    work: mpsc::Sender<Work>,
}

enum Run {
    Finished { response: Response, needs_settled_snapshot: bool },
    TimedOut,
    Killed(&'static str),
}

impl ScriptThreads {
    pub fn start(shared: &Arc<SharedState>) -> io::Result<Self> {
        Ok(Self {
            quick_reads: ScriptThread::start("redis-script", shared)?,
            slow_reads: ScriptThread::start("redis-slow", shared)?,
            trials: ScriptThread::start("redis-trial", shared)?,
        })
    }

    /// Executes a request that only reads.
    pub async fn read(&self, request: Arc<Request>) -> Result<Response, StoreError> {
        let quick = |freshness| self.quick_reads.run(request.clone(), freshness, Some(QUICK_SCRIPT_TIME));
        let mut run = quick(Freshness::Acknowledged).await?;
        if matches!(run, Run::Finished { needs_settled_snapshot: true, .. }) {
            run = quick(Freshness::Settled).await?;
        }
        if matches!(run, Run::TimedOut) {
            run = self.slow_reads.run(request.first_step().into(), Freshness::Settled, None).await?;
        }
        Ok(run.into_result().unwrap_or_else(|error| request.single_reply(&error)))
    }

    /// Makes a trial run of the first step. Returns the error reply if the step does not end in time.
    pub async fn trial(&self, request: &Request) -> Result<Option<Reply>, StoreError> {
        Ok(self.trials.run(request.first_step().into(), Freshness::Stale, None).await?.into_result().err())
    }
}

impl Run {
    fn into_result(self) -> Result<Response, Reply> {
        match self {
            Self::Finished { response, .. } => Ok(response),
            Self::TimedOut => Err(CommandError::TimedOut.into_reply()),
            Self::Killed(error) => Err(Reply::error(error)),
        }
    }
}

impl ScriptThread {
    fn start(name: &str, shared: &Arc<SharedState>) -> io::Result<Self> {
        let (work, incoming) = mpsc::channel::<Work>();
        let runtime = Handle::current();
        task::thread(name, move || {
            let _runtime = runtime.enter();
            let engine = ScriptEngine::default();
            incoming.into_iter().for_each(|work| drop(catch_unwind(AssertUnwindSafe(|| work(&engine)))));
        })?;
        Ok(Self { shared: shared.clone(), idle: Arc::new(Semaphore::new(1)), work })
    }

    /// Without a `short_limit`, the scripts get the full time limit and can be killed. If the future is dropped, the
    /// scripts are aborted.
    async fn run(
        &self,
        request: Arc<Request>,
        freshness: Freshness,
        short_limit: Option<Duration>,
    ) -> Result<Run, StoreError> {
        let (shared, full_limit) = (self.shared.clone(), self.shared.script_time());
        let pending = shared.store.begin_local(freshness).await?;
        let wait_limit = full_limit.saturating_add(shared.store.request_timeout());
        let permit = timeout(wait_limit, self.idle.clone().acquire_owned()).await;
        let permit = permit.or(Err(StoreError::TooManyCalls))?;

        let (sender, result) = oneshot::channel();
        let is_wanted = Arc::new(());
        let caller = Arc::downgrade(&is_wanted);
        let execute = move |engine: &ScriptEngine| {
            let _permit = permit;
            let rows = pending.open()?;
            let runner = ScriptRunner::new(engine, short_limit.unwrap_or(full_limit)).for_caller(&caller);
            let (mut execution, began) =
                (Execution::new(&rows, &shared, Some(runner), &request), Instant::now());
            // The rest of a long pipeline comes as a new request, after the requests of other clients.
            while execution.step().is_ok() && execution.has_next_step() && began.elapsed() < QUICK_SCRIPT_TIME
            {
            }
            let response = execution.response;
            if response.replies.is_empty() && response.outcome == Outcome::Executed {
                return Ok(Run::TimedOut);
            }
            Ok(Run::Finished { response, needs_settled_snapshot: rows.needs_settled_snapshot() })
        };
        drop(self.work.send(Box::new(move |engine| drop(sender.send(execute(engine))))));
        tokio::select! {
            result = timeout(full_limit.saturating_add(GRACE_PERIOD), result) => match result {
                Ok(result) => result.unwrap_or(Err(StoreError::ReadInterrupted("a script thread has panicked".into()))),
                Err(_) => Ok(Run::TimedOut),
            },
            error = self.shared.scripts.killed(), if short_limit.is_none() => Ok(Run::Killed(error)),
        }
    }
}
