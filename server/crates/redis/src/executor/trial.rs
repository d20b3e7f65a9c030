//! Trial runs for slow scripts, so that an endless script does not delay other clients.
//!
//! The writer interrupts a slow script and passes it to this thread. This thread runs the script and discards its
//! writes. If the script ends within the time limit, the writer runs it again, with the full time limit.
//! If the request only reads, this thread answers it instead.

use std::sync::Arc;

use elastickv_store::{Freshness, Store};
use tokio::sync::mpsc;

use super::SharedState;
use super::execution::{Execution, Interruption};
use super::writer::Job;
use crate::commands::DataAccess;
use crate::error::CommandError;
use crate::scripting::{ScriptEngine, ScriptRunner};

pub async fn run(
    store: Store,
    shared: Arc<SharedState>,
    mut jobs: mpsc::UnboundedReceiver<Job>,
    writer: mpsc::WeakUnboundedSender<Job>,
) {
    let engine = ScriptEngine::default();
    while let Some(mut job) = jobs.recv().await {
        if job.answer.is_closed() {
            continue;
        }
        let only_reads = !job.request.has_command(|command| command.access != DataAccess::Read);
        let freshness = if only_reads { Freshness::Settled } else { Freshness::Stale };
        let rows = match store.begin_local(freshness).await.and_then(|pending| pending.open()) {
            Ok(rows) => rows,
            Err(error) => {
                job.finish(Err(error));
                continue;
            }
        };
        let runner = ScriptRunner::new(&engine, shared.script_time());
        let mut execution = Execution::new(&rows, &shared, Some(runner.killable()), &job.request);
        let (result, was_killed) = shared.scripts.killable(|| execution.step());
        let response = execution.response;
        match (was_killed, result) {
            (Some(error), _) => job.finish_with(&error),
            (None, Err(Interruption::ScriptTimedOut)) => {
                job.finish_with(&CommandError::TimedOut.into_reply())
            }
            (None, Ok(_)) if only_reads => job.finish(Ok(response)),
            (None, _) => {
                job.passed_trial = true;
                drop(writer.upgrade().map(|writer| writer.send(job)));
            }
        }
    }
}
