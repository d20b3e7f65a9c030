//! `encryption rewrite …`: the job that re-encrypts old rows.
//!
//! This program generates the job id, so it is safe to retry a request that got no response. The members do the work on
//! their own. This program only shows the progress.

use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_proto::v1::change_job_request::Change;
use elastickv_types::RequestId;

use super::args::rewrite::{JobStatusArgs, StartArgs};
use super::follow::follow_rewrite;
use super::operation::query_stage;
use super::reports::{JobReport, JobView};
use crate::args::ExpectArgs;
use crate::args::sizes::RateLimit;
use crate::client::{CallPlan, Session, Survey, TimeLimit, jobs_rpc};
use crate::error::{CliError, Code};
use crate::output::amounts::bytes_text;
use crate::report::CommandOutput;
use crate::runner::leader::{begin_change, expected_cluster_id, find_leader, leader_target};
use crate::runner::resume::ResumeNote;
use crate::runner::{CommandResult, warn_all};

const WATCH_COMMAND: &str = "{cli} encryption rewrite status --watch";

pub(crate) async fn start(
    session: &Session,
    args: &StartArgs,
    default_rate: RateLimit,
) -> CommandResult<JobReport> {
    let survey = begin_change(session, &args.change).await?;
    let (reason, rate) = (args.change.expect.reason.clone(), args.rate.unwrap_or(default_rate));
    session.describe_effects([format!(
        "all members encrypt their older data with the active DEK; rate: {}",
        rate_text(rate.to_wire())
    )]);
    // A rewrite from before the encryption of the log does not do the work of a later one.
    let note = ResumeNote::of(
        session,
        &format!("rewrite {} {:?}", rate.to_wire(), query_stage(session, &survey).await?.raft_index),
    );
    let (job, changed) = match begin(session, &survey, session.change_id(), reason, rate).await {
        // A repeated command follows its rewrite again.
        Err(error) if error.code() == Code::JobRunning && args.change.op_id.is_none() => {
            let is_same =
                |job: &v1::Job| job.state() == v1::JobState::Running && note.recognize(&job.job_id).is_some();
            let job = get(session, &survey).await?.filter(is_same).ok_or(error)?;
            session.preview(["the running rewrite continues"])?;
            (job, false)
        }
        begun => begun.inspect(|_| note.record(session.change_id()))?,
    };
    let resume_command = format!("{WATCH_COMMAND}   # follows the rewrite again");
    session.continue_in_background(Code::JobGoesOn, &resume_command);
    let last = if args.no_wait { job } else { follow_rewrite(session, job).await };
    if has_ended(&last) {
        note.clear();
    }
    Ok(report(session, &survey, Some(&last), changed, Some(&resume_command)))
}

fn has_ended(job: &v1::Job) -> bool {
    matches!(job.state(), v1::JobState::Finished | v1::JobState::Cancelled)
}

pub(super) fn rate_text(rate: u64) -> String {
    if rate == 0 { "unlimited".to_owned() } else { format!("{}/s", bytes_text(rate)) }
}

/// Starts a rewrite. The returned flag is false if an earlier request with this id has already started the rewrite.
pub(crate) async fn begin(
    session: &Session,
    survey: &Survey,
    id: RequestId,
    reason: String,
    rate: RateLimit,
) -> Result<(v1::Job, bool), CliError> {
    let request = v1::StartRewriteRequest {
        job_id: Bytes::copy_from_slice(id.as_bytes()),
        reason,
        expected_cluster_id: expected_cluster_id(survey),
        rate: rate.to_wire(),
    };
    let plan = CallPlan::idempotent_write(leader_target(survey));
    let response = session.call(plan, &request, jobs_rpc::start_rewrite).await?.message;
    let job = response.job.ok_or_else(|| CliError::new(Code::Unexpected, "the leader returned no job"))?;
    Ok((job, !response.was_running))
}

pub(crate) async fn status(session: &Session, args: &JobStatusArgs) -> CommandResult<JobReport> {
    let survey = find_leader(session, None).await?;
    match get(session, &survey).await? {
        Some(job) if args.watch => {
            session.continue_in_background(Code::JobGoesOn, WATCH_COMMAND);
            let last = follow_rewrite(session, job).await;
            Ok(report(session, &survey, Some(&last), false, Some(WATCH_COMMAND)))
        }
        found => Ok(report(session, &survey, found.as_ref(), false, None)),
    }
}

pub(crate) async fn change(
    session: &Session,
    expect: &ExpectArgs,
    change: Change,
) -> CommandResult<JobReport> {
    let survey = find_leader(session, expect.expect_cluster.as_deref()).await?;
    let job = get(session, &survey).await?.ok_or_else(|| {
        let none = CliError::new(Code::NoSuchJob, "no rewrite was ever started");
        none.hint("{cli} encryption rewrite   # starts one")
    })?;
    session.describe_effects([match &change {
        _ if has_ended(&job) => "nothing changes, because the rewrite has ended".to_owned(),
        Change::Pause(_) => "the rewrite pauses".to_owned(),
        Change::Resume(_) => "the rewrite continues".to_owned(),
        Change::Cancel(_) => "the rewrite ends; the next one starts from the beginning".to_owned(),
        Change::SetRate(new) => format!("the rate of the rewrite becomes {}", rate_text(new.rate)),
    }]);
    let reason = session.reason().to_owned();
    let request = v1::ChangeJobRequest { job_id: job.job_id, reason, change: Some(change) };
    let plan = CallPlan::idempotent_write(leader_target(&survey));
    let response = session.call(plan, &request, jobs_rpc::change).await?.message;
    Ok(report(session, &survey, response.job.as_ref(), response.changed, None))
}

/// The current job. If no job is running, the most recent job.
pub(crate) async fn get(session: &Session, survey: &Survey) -> Result<Option<v1::Job>, CliError> {
    let plan = CallPlan { time_limit: TimeLimit::Write, ..CallPlan::read(leader_target(survey)) };
    Ok(session.call(plan, &v1::GetJobRequest {}, jobs_rpc::get).await?.message.job)
}

fn report(
    session: &Session,
    survey: &Survey,
    job: Option<&v1::Job>,
    changed: bool,
    resume_command: Option<&str>,
) -> CommandOutput<JobReport> {
    let job = job.map(JobView::from);
    warn_all(session, job.iter().flat_map(JobView::warnings));
    // An unfinished job is an error only for commands that wait for the job.
    let problem = resume_command.and_then(|resume_command| job.as_ref()?.problem(resume_command));
    let report = JobReport { cluster_name: survey.cluster_name.clone(), job };
    CommandOutput::changed(report, changed).with_problem(problem)
}
