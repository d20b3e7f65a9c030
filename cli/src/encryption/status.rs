//! `encryption status`

use elastickv_proto::v1;
use elastickv_types::PeerAddress;
use futures_util::future::join_all;

use super::args::EncryptionStatusArgs;
use super::reports::{EncryptionStatusReport, GoalView, PreviousKekView, Verification};
use super::{epochs, rewrite, verify};
use crate::client::{RpcFailure, Session, Survey, TimeLimit, encryption_rpc};
use crate::error::{Code, Warning};
use crate::report::CommandOutput;
use crate::runner::leader::query_members;
use crate::runner::{CommandResult, warn_all};

pub(crate) async fn run(
    session: &Session,
    args: &EncryptionStatusArgs,
) -> CommandResult<EncryptionStatusReport> {
    let survey = query_members(session).await?;
    let mut report = of(session, &survey).await;
    if args.verify {
        let job = rewrite::get(session, &survey).await?;
        let finished = job.filter(|job| job.state() == v1::JobState::Finished);
        let counts = verify::count(session, &survey, args.verify_rate.unwrap_or(0)).await;
        let verification = Verification::of(&report, &counts, finished.map(|job| job.under_key_id));
        warn_all(session, verification.warnings());
        report.verification = Some(verification);
    }
    warn_all(session, report.warnings());
    if report.previous_kek.as_ref().is_some_and(PreviousKekView::is_needed) {
        session.warn(Warning::new(Code::PreviousKekNeeded, "the previous KEK is still needed"));
    }
    let problem = report.problem();
    Ok(CommandOutput::read(report).with_problem(problem))
}

/// Queries all reachable members concurrently, and combines their responses.
pub(crate) async fn of(session: &Session, survey: &Survey) -> EncryptionStatusReport {
    let reachable = survey.members.iter().filter(|member| member.facts().is_some());
    let queries = reachable.filter_map(|member| {
        let address = member.address()?;
        Some(async move { (member.entry.name.clone(), query(session, address).await) })
    });
    let (replies, upkeep) = tokio::join!(join_all(queries), query_upkeep(session, survey));
    let upkeep = upkeep.unwrap_or_default();
    EncryptionStatusReport {
        exposure: upkeep.exposure.map_or_default(Into::into),
        policy: upkeep.policy.map(Into::into),
        goal: upkeep.goal.as_ref().map(GoalView::from).filter(|goal| !goal.is_over()),
        ..EncryptionStatusReport::of(survey, &replies.into_iter().collect(), session.cluster_unix_ms())
    }
}

/// Without a leader, the state of a member may be outdated.
async fn query_upkeep(session: &Session, survey: &Survey) -> Option<v1::KeyReport> {
    let leader = survey.working_leader()?.address()?;
    Some(
        session
            .ask(&leader, TimeLimit::Probe, &v1::KeyReportRequest {}, encryption_rpc::report)
            .await
            .ok()?
            .message,
    )
}

pub(crate) async fn query(
    session: &Session,
    address: PeerAddress,
) -> Result<v1::EncryptionStatusResponse, RpcFailure> {
    let request = v1::EncryptionStatusRequest {};
    let response = session.ask(&address, TimeLimit::Probe, &request, encryption_rpc::status).await?.message;
    epochs::of_status(&response).map_err(|error| {
        let message = error.message().to_owned();
        RpcFailure::Unnamed { address, status: tonic::Code::OutOfRange, message }
    })?;
    Ok(response)
}
