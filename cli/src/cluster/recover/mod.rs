//! `recover`: continues with the remaining members after Raft groups have lost their majority.

pub mod args;
pub mod reports;

use elastickv_proto::v1;
use elastickv_proto::v1::restore_request::{LostRanges, Scope};
use elastickv_types::{Span, SpanSet};

use self::args::RecoverArgs;
use self::reports::RecoverReport;
use crate::backup::reports::RestoreReport;
use crate::backup::{BackupTarget, LeaderJob, restore};
use crate::client::{CallPlan, CallTarget, Session, Survey, TimeLimit, rpc};
use crate::error::{CliError, Code};
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::confirm::{IrreversibleStep, confirm};
use crate::runner::leader::query_members;
use crate::ui::Ui;

const UNFINISHED: &str = "the recovery may be partly done; no further data is lost";
const AGAIN: &str = "correct the cause, and run the same command again";

pub(crate) async fn run(session: &Session, ui: &Ui, args: &RecoverArgs) -> CommandResult<RecoverReport> {
    let backup = args.backup.as_deref().map(BackupTarget::parse).transpose()?;
    let survey = query_members(session).await?;
    let expected = args.expect.expect_cluster.as_deref();
    session.expect_cluster(&survey, expected)?;
    let request = v1::RecoverRequest {
        lost_nodes: args.lost.iter().map(ToString::to_string).collect(),
        dry_run: true,
        declare_empty: false,
    };
    session.progress().say("comparing the remaining replicas");
    let plan = call(session, &survey, &request).await?;
    let mut report = RecoverReport::planned(&survey, &request, &plan);
    if args.dry_run {
        return Ok(CommandOutput::read(report));
    }
    if report.has_ranges_without_replica() && backup.is_none() && !args.empty {
        return Ok(CommandOutput::read(report).with_problem(Some(needs_choice())));
    }
    session.progress().clear();
    ui.preview(&report);
    let consequences = report.consequences(backup.as_ref().map(BackupTarget::to_string));
    let cluster_name = &survey.cluster_name;
    confirm(
        session,
        ui,
        &IrreversibleStep { consequences, cluster_name, yes: args.yes, expected, command: None },
    )
    .await?;
    let interrupted = CliError::new(Code::OutcomeUnknown, "interrupted during the recovery");
    session.set_interruption_error(interrupted.state(UNFINISHED).hint("run the same command again"));
    // Afterwards, the cluster no longer knows the losses. The report must therefore be printed even after an error.
    Ok(
        match recover(session, &survey, v1::RecoverRequest { dry_run: false, ..request }, &plan, backup).await
        {
            Ok(restored) => {
                report.recovered = true;
                report.restored = restored;
                CommandOutput::changed(report, true)
            }
            Err(error) => CommandOutput::changed(report, None).with_problem(Some(error)),
        },
    )
}

fn needs_choice() -> CliError {
    CliError::new(Code::Usage, "some ranges have no replica left")
        .hint("add --backup TARGET to restore them, or --empty to give up their data")
}

fn ranges_without_data(response: &v1::RecoverResponse) -> SpanSet {
    let ranges = response.ranges.iter().filter(|range| range.complete_up_to.is_none());
    ranges.map(|range| Span { start: range.start.clone(), end: range.end.clone() }).collect()
}

/// Without `backup`, the ranges that have no replica in `plan` become empty.
async fn recover(
    session: &Session,
    survey: &Survey,
    request: v1::RecoverRequest,
    plan: &v1::RecoverResponse,
    backup: Option<BackupTarget>,
) -> Result<Option<RestoreReport>, CliError> {
    session.progress().say("recovering");
    let unfinished = |error: CliError| error.state(UNFINISHED).hint(AGAIN);
    let empty = ranges_without_data(&call(session, survey, &request).await.map_err(unfinished)?);
    if empty.is_empty() {
        return Ok(None);
    }
    if !empty.without(&ranges_without_data(plan)).is_empty() {
        return Err(unfinished(CliError::new(
            Code::RecoveryRefused,
            "more ranges have no replica than you have confirmed",
        )));
    }
    let Some(target) = backup else {
        let request = v1::RecoverRequest { declare_empty: true, ..request };
        return call(session, survey, &request).await.map(|_| None).map_err(unfinished);
    };
    let restored = async {
        let survey = session.survey_with_leader().await?;
        let scope = Some(Scope::LostRanges(LostRanges {}));
        let what = restore::describe(scope.as_ref());
        let restore =
            v1::RestoreRequest { target: Some(target.to_wire()), scope, ..v1::RestoreRequest::default() };
        let restored =
            restore::perform(&LeaderJob::reading(session, &survey, Some(&target))?, restore).await?;
        // The restored ranges may contain the secret for names, and the schedule needs a new full copy.
        call(session, &survey, &request).await?;
        Ok(Some(RestoreReport::of(&target.to_string(), &what, &restored)))
    };
    let state = "the other ranges are recovered; the ranges without a replica are still unavailable";
    restored.await.map_err(|error: CliError| error.state(state))
}

/// The request is idempotent. Any member that answers can begin, and then names the leader.
async fn call(
    session: &Session,
    survey: &Survey,
    request: &v1::RecoverRequest,
) -> Result<v1::RecoverResponse, CliError> {
    session.begin_step();
    let answering = survey.members.iter().filter(|member| member.facts().is_some());
    let newest = answering.max_by_key(|member| member.control().map(|replica| replica.applied));
    let target = newest.and_then(|member| member.address()).map_or(CallTarget::Anyone, CallTarget::Leader);
    let plan = CallPlan { time_limit: TimeLimit::Work, ..CallPlan::read(target) };
    Ok(session.call(plan, request, rpc::recover).await?.message)
}
