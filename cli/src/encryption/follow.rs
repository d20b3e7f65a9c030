//! Follows the progress of an operation or a rewrite until it ends, even if the leader changes.

use std::time::Duration;

use elastickv_proto::v1;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use super::reports::{JobView, OperationView};
use crate::client::{CallPlan, Session, TimeLimit, encryption_rpc, jobs_rpc};
use crate::error::{Code, Warning};
use crate::runner::leader::leader_target;
use crate::runner::next_message;

/// If a stream sends no message for this long, the sender may be down. A healthy leader can be silent for three seconds
/// while it waits for a member. So this timeout must be longer than three seconds.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for slow members after an operation has succeeded without them.
const STRAGGLER_WAIT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, PartialEq, Eq)]
enum WorkState {
    Running,
    /// The operation has succeeded, but some members may not have applied it yet.
    Fulfilled,
    Over,
}

/// Returns the last known state of the operation.
pub(crate) async fn follow_operation(session: &Session, initial: v1::Operation) -> v1::Operation {
    let request = v1::WatchOperationRequest { operation_id: initial.operation_id.clone() };
    let show = |operation: &v1::Operation| {
        let view = OperationView::from(operation);
        session.progress().say(view.progress());
        match (view.is_over(), view.is_fulfilled()) {
            (true, _) => WorkState::Over,
            (false, true) => WorkState::Fulfilled,
            (false, false) => WorkState::Running,
        }
    };
    follow(session, initial, &request, encryption_rpc::watch_operation, |update| update.operation, show).await
}

/// Returns the last known state of the rewrite.
pub(crate) async fn follow_rewrite(session: &Session, initial: v1::Job) -> v1::Job {
    let request = v1::WatchJobRequest { job_id: initial.job_id.clone() };
    let show = |job: &v1::Job| {
        let view = JobView::from(job);
        session.progress().show(view.title(), view.bars());
        if view.is_over() { WorkState::Over } else { WorkState::Running }
    };
    follow(session, initial, &request, jobs_rpc::watch, |update| update.job, show).await
}

/// Follows the work until it ends or the deadline passes. The servers continue the work even if this function fails.
async fn follow<T, R: Clone, M>(
    session: &Session,
    initial: T,
    request: &R,
    rpc: impl AsyncFn(Channel, Request<R>) -> Result<Response<Streaming<M>>, Status>,
    state: impl Fn(M) -> Option<T>,
    show: impl Fn(&T) -> WorkState,
) -> T {
    let open = async || {
        let survey = session.survey_with_leader().await?;
        let plan = CallPlan { time_limit: TimeLimit::Work, ..CallPlan::read(leader_target(&survey)) };
        session.call(plan, request, &rpc).await
    };
    let mut last = initial;
    while show(&last) != WorkState::Over {
        let mut stream = match open().await {
            Ok(response) => response.message,
            // The history no longer contains this operation, so it ended long ago.
            Err(error) if error.code() == Code::UnknownOperation => break,
            Err(error) => {
                session.warn(Warning::new(error.code(), error.message()));
                break;
            }
        };
        let mut fulfilled_since = None;
        while let Some(update) = next_message(&mut stream, session.remaining().min(STREAM_IDLE_TIMEOUT)).await
        {
            let Some(update) = state(update) else { break };
            last = update;
            // The stream stays open until all members have applied the operation. A rotation succeeds even while a
            // member is down, so wait only for a short time.
            let since = *fulfilled_since.get_or_insert_with(|| session.elapsed());
            match show(&last) {
                WorkState::Running => fulfilled_since = None,
                WorkState::Fulfilled if session.elapsed() < since + STRAGGLER_WAIT => {}
                WorkState::Fulfilled | WorkState::Over => break,
            }
        }
        if show(&last) != WorkState::Running || !session.sleep(RETRY_INTERVAL).await {
            break;
        }
    }
    last
}
