//! `elastickv.v1.Jobs`: rewrite jobs, and counts of rows.

use std::num::NonZeroU64;
use std::time::Duration;

use elastickv_access::CallEffect;
use elastickv_fsm::{CommandOrigin, JobChange, JobCommand, check_job_command};
use elastickv_proto::v1;
use elastickv_proto::v1::change_job_request::Change;
use elastickv_proto::v1::jobs_server::Jobs;
use elastickv_types::{ByteRate, ErrorReason, OperationId};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use tokio::sync::watch;
use tonic::{Code, Request, Response, Status};

use super::RpcResult;
use super::changes::changes;
use super::operations::{OperationRunner, operation_id};
use super::wire;
use crate::convert::encryption;
use crate::error_response::ErrorResponse;
use crate::lifecycle::count_rows;
use crate::listener::{Caller, previewed};

/// How often to query the members while a client watches a job.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

fn change_text(change: &JobChange) -> String {
    let limit = |rate: &Option<ByteRate>| rate.map_or("no limit".to_owned(), |rate| rate.to_string());
    match change {
        JobChange::StartRewrite { rate } => format!("StartRewrite {}", limit(rate)),
        JobChange::SetRate { rate } => format!("SetRate {}", limit(rate)),
        other => format!("{other:?}"),
    }
}

impl OperationRunner {
    /// Returns the job, and whether it has changed. A preview returns `None`.
    async fn change_job(
        &self,
        job: OperationId,
        caller: &Caller,
        reason: String,
        change: JobChange,
    ) -> Result<Option<(v1::Job, bool)>, ErrorResponse> {
        let origin = (caller.for_history(), wire::reason(reason)?);
        caller.announce(&self.node.store, CallEffect::Repairs, change_text(&change)).await?;
        if caller.is_preview {
            self.cluster_view().await?;
            let (actor, reason) = origin;
            let origin = CommandOrigin { operation: job, actor, reason, at: self.node.wall_time() };
            let state = self.node.control_group().applied().state;
            let checked = check_job_command(&state, &JobCommand { origin, change });
            return checked.map(|()| None).map_err(|rejection| ErrorResponse::rejected(&rejection));
        }
        let result = self.operations.change_job(job, origin, change).await;
        let changed = result.map_err(|error| self.request_failed(error))?.changed;
        Ok(Some((self.current_job().await?.ok_or_else(|| unknown(job))?, changed)))
    }

    /// The current job with the progress of all members.
    pub(super) async fn current_job(&self) -> Result<Option<v1::Job>, ErrorResponse> {
        let (view, reports) =
            self.operations.ask_all_members().await.map_err(|error| self.not_proposed(error))?;
        Ok(view.control.job.as_ref().map(|job| encryption::job(job, &reports)))
    }
}

fn unknown(job: OperationId) -> ErrorResponse {
    ErrorResponse::new(Code::NotFound, ErrorReason::UnknownJob, format!("unknown job {job}"))
}

impl Jobs for OperationRunner {
    async fn start_rewrite(
        &self,
        request: Request<v1::StartRewriteRequest>,
    ) -> RpcResult<v1::StartRewriteResponse> {
        let (caller, request) = Caller::with_message(request);
        self.check_cluster(&request.expected_cluster_id)?;
        let job = self.given_or_new_id(&request.job_id)?;
        let change = JobChange::StartRewrite { rate: ByteRate::from_u64(request.rate) };
        let Some((job, changed)) = self.change_job(job, &caller, request.reason, change).await? else {
            return Ok(previewed(&[]));
        };
        Ok(Response::new(v1::StartRewriteResponse { job: Some(job), was_running: !changed }))
    }

    async fn get(&self, _request: Request<v1::GetJobRequest>) -> RpcResult<v1::GetJobResponse> {
        Ok(Response::new(v1::GetJobResponse { job: self.current_job().await? }))
    }

    type WatchStream = BoxStream<'static, Result<v1::WatchJobResponse, Status>>;

    async fn watch(&self, request: Request<v1::WatchJobRequest>) -> RpcResult<Self::WatchStream> {
        let job = operation_id(&request.into_inner().job_id)?;
        let is_requested = move |found: &v1::Job| found.job_id[..] == job.as_bytes()[..];
        let first = self.current_job().await?.filter(is_requested).ok_or_else(|| unknown(job))?;
        let is_last = move |current: &v1::Job| {
            !is_requested(current)
                || matches!(current.state(), v1::JobState::Finished | v1::JobState::Cancelled)
        };
        let runner = self.clone();
        let poll = move |current| {
            let runner = runner.clone();
            async move {
                tokio::time::sleep(POLL_INTERVAL).await;
                Ok(runner.current_job().await?.unwrap_or(current))
            }
        };
        let response = |job| v1::WatchJobResponse { job: Some(job) };
        Ok(Response::new(changes(first, is_last, poll).map(move |job| job.map(response)).boxed()))
    }

    async fn change(&self, request: Request<v1::ChangeJobRequest>) -> RpcResult<v1::ChangeJobResponse> {
        let (caller, request) = Caller::with_message(request);
        let job = operation_id(&request.job_id)?;
        let missing = || ErrorResponse::malformed("the request contains no change");
        let change = match request.change.ok_or_else(missing)? {
            Change::Pause(_) => JobChange::Pause,
            Change::Resume(_) => JobChange::Resume,
            Change::SetRate(set) => JobChange::SetRate { rate: ByteRate::from_u64(set.rate) },
            Change::Cancel(_) => JobChange::Cancel,
        };
        let Some((job, changed)) = self.change_job(job, &caller, request.reason, change).await? else {
            return Ok(previewed(&[]));
        };
        Ok(Response::new(v1::ChangeJobResponse { job: Some(job), changed }))
    }

    type VerifyStream = BoxStream<'static, Result<v1::VerifyResponse, Status>>;

    async fn verify(&self, request: Request<v1::VerifyRequest>) -> RpcResult<Self::VerifyStream> {
        let rate = NonZeroU64::new(request.into_inner().rate);
        let (sender, receiver) = watch::channel(0);
        let node = self.node.clone();
        let counting = async move {
            let count = count_rows(&node, rate, |rows| sender.send_modify(|current| *current = rows)).await;
            count.map_err(|error| {
                Status::from(ErrorResponse::new(Code::Aborted, ErrorReason::CountBroken, error))
            })
        };
        let response = |counted_rows, count| v1::VerifyResponse { counted_rows, count };
        let last = stream::once(counting)
            .map(move |count| count.map(|count| response(count.rows, Some(encryption::count(&count)))));
        let progress = stream::unfold(receiver, move |mut receiver| async move {
            tokio::time::sleep(POLL_INTERVAL).await;
            receiver.changed().await.ok()?;
            let rows = *receiver.borrow_and_update();
            Some((Ok(response(rows, None)), receiver))
        });
        // The progress stream ends when the counting task drops its end of the channel.
        Ok(Response::new(stream::select(progress, last).boxed()))
    }
}
