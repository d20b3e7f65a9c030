//! `--dry-run` of the commands that run one operation.

use futures_util::future::join_all;

use super::args::OperationArgs;
use super::operation::{EncryptionStep, OperationRun, query_stage, run_preflight_checks};
use super::reports::{CheckReport, JudgementView, MemberKek};
use super::status;
use crate::client::Session;
use crate::report::CommandOutput;
use crate::runner::leader::find_leader;
use crate::runner::{CommandResult, warn_all};

pub(super) async fn preview(
    session: &Session,
    step: EncryptionStep,
    args: &OperationArgs,
) -> CommandResult<CheckReport> {
    let expected = args.change.expect.expect_cluster.as_deref();
    let output = run(session, step, expected).await?;
    let survey = find_leader(session, expected).await?;
    // The real command skips the preflight checks of a step that the cluster has completed.
    let is_reached = step.is_reached(&query_stage(session, &survey).await?);
    let refusal = output.problem.clone().filter(|_| !is_reached);
    let checked = OperationRun::new(session, step, args, session.change_id()).check(&survey).await;
    Ok(output.with_problem(refusal.or(checked.err())))
}

/// Only runs the preflight checks.
pub(crate) async fn run(
    session: &Session,
    step: EncryptionStep,
    expected: Option<&str>,
) -> CommandResult<CheckReport> {
    let survey = find_leader(session, expected).await?;
    let judgement = run_preflight_checks(session, &survey, step).await?;
    warn_all(session, judgement.warnings());
    let problem = judgement.refusal();
    let keks = member_keks(session, &judgement).await;
    let report = CheckReport { cluster_name: survey.cluster_name, judgement, keks };
    Ok(CommandOutput::read(report).with_problem(problem))
}

/// Asks each member which KEK it uses. Skips members that did not answer the leader, to avoid a second timeout.
async fn member_keks(session: &Session, judgement: &JudgementView) -> Vec<MemberKek> {
    let queries = judgement.members.iter().filter(|member| member.answered).map(|member| async move {
        let response = status::query(session, member.address.parse().ok()?).await.ok()?;
        MemberKek::of_facts(&response.facts?)
    });
    join_all(queries).await.into_iter().flatten().collect()
}
