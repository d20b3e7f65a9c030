//! The threads that run scripts outside of the lanes (ADR 67). They never commit.
//!
//! A read-only script starts on the thread for quick reads. If it needs more time, it starts again on the thread for
//! slow reads. So a few endless scripts do not delay the others for long, and no script takes a thread of plain reads.
//!
//! The third thread makes *trial runs* of the slow scripts that a lane has interrupted. If such a script ends within
//! the time limit, the lane runs it again, with the full time limit.
//!
//! Lua cannot be interrupted inside of one instruction. So a client never depends on the thread for its answer.

use std::sync::Arc;
use std::time::Duration;

use elastickv_store::{Executor, Freshness, Home, ReadPace, StoreError, Transaction};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::QUICK_SCRIPT_TIME;
use super::execution::Execution;
use super::job::Trial;
use super::request::{Outcome, Request, Response};
use crate::context::{ScriptPermit, SharedState};
use crate::error::CommandError;
use crate::reply::Reply;

/// The client gets an error this long after the time limit, even if the thread is still busy.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Each semaphore has one permit.
#[derive(Debug)]
pub struct ScriptThreads {
    executor: Executor,
    shared: Arc<SharedState>,
    quick_reads: Arc<Semaphore>,
    slow_reads: Arc<Semaphore>,
    trials: Arc<Semaphore>,
}

impl ScriptThreads {
    pub fn new(executor: Executor, shared: Arc<SharedState>) -> Self {
        let [quick_reads, slow_reads, trials] = [(); 3].map(|()| Arc::new(Semaphore::new(1)));
        Self { executor, shared, quick_reads, slow_reads, trials }
    }

    /// Executes a request that only reads.
    pub async fn read(&self, home: Home<'_>, request: Arc<Request>) -> Result<Response, StoreError> {
        let quick =
            self.run(home, &self.quick_reads, request.clone(), Freshness::Acknowledged, QUICK_SCRIPT_TIME);
        if let Some(response) = quick.await? {
            return Ok(response);
        }
        let result = self.run_slowly(home, &self.slow_reads, &request, Freshness::Settled).await?;
        Ok(result.unwrap_or_else(|error| request.single_reply(&error)))
    }

    /// Makes a trial run of the first step.
    pub async fn trial(&self, home: Home<'_>, request: &Request) -> Result<Trial, StoreError> {
        let result = self.run_slowly(home, &self.trials, request, Freshness::Stale).await?;
        Ok(result.map_or_else(Trial::Failed, |_| Trial::Passed))
    }

    /// Runs the first step with the full time limit. Returns an error reply if it takes longer or is killed.
    async fn run_slowly(
        &self,
        home: Home<'_>,
        permits: &Arc<Semaphore>,
        request: &Request,
        freshness: Freshness,
    ) -> Result<Result<Response, Reply>, StoreError> {
        tokio::select! {
            response = self.run(home, permits, request.first_step().into(), freshness, self.shared.script_time()) => {
                Ok(response?.ok_or_else(|| CommandError::TimedOut.into_reply()))
            }
            error = self.shared.scripts.killed() => Ok(Err(Reply::error(error))),
        }
    }

    /// Returns `None` if the first step exceeds the time limit. If the future is dropped, the scripts are aborted.
    async fn run(
        &self,
        home: Home<'_>,
        permits: &Arc<Semaphore>,
        request: Arc<Request>,
        freshness: Freshness,
        time_limit: Duration,
    ) -> Result<Option<Response>, StoreError> {
        let shared = self.shared.clone();
        let is_wanted = Arc::new(());
        let caller = Arc::downgrade(&is_wanted);
        let read = move |rows: &Transaction| {
            let script_permit = ScriptPermit::new(time_limit).for_caller(&caller);
            let mut execution = Execution::new(rows, &shared, Some(script_permit), &request);
            let began = Instant::now();
            // The rest of a long pipeline comes as a new request, after the requests of other clients.
            while execution.step().is_ok() && execution.has_next_step() && began.elapsed() < QUICK_SCRIPT_TIME
            {
            }
            Some(execution.response)
                .filter(|response| !response.replies.is_empty() || response.outcome != Outcome::Executed)
        };
        let time_limit = self.shared.script_time().saturating_add(GRACE_PERIOD);
        match self
            .executor
            .read(home, freshness, ReadPace::Queued { permits: permits.clone(), time_limit }, read)
            .await
        {
            Err(StoreError::ReadTimedOut(_)) => Ok(None),
            result => result,
        }
    }
}
