//! `cluster recover`: continues with the remaining members after Raft groups have lost their majority.

pub mod args;
pub mod reports;

use elastickv_proto::v1;
use elastickv_proto::v1::restore_request::{LostRanges, Moment, Scope};
use elastickv_types::{Span, SpanSet, Timestamp};

use self::args::RecoverArgs;
use self::reports::{RangeSource, RecoverReport};
use crate::args::PointInTime;
use crate::backup::reports::RestoreReport;
use crate::backup::{BackupTarget, LeaderJob, restore};
use crate::client::outage::causes;
use crate::client::{CallPlan, CallTarget, Session, Survey, TimeLimit, rpc};
use crate::error::{CliError, Code, Warning};
use crate::report::CommandOutput;
use crate::runner::confirm::{IrreversibleStep, confirm};
use crate::runner::leader::query_members;
use crate::runner::{CommandResult, warn_all};
use crate::ui::Ui;

const UNFINISHED: &str = "the recovery may be partly done; no further data is lost";
const AGAIN: &str = "correct the cause, and run the same command again";

pub(crate) async fn run(session: &Session, ui: &Ui, args: &RecoverArgs) -> CommandResult<RecoverReport> {
    let backup = args.backup.as_deref().map(BackupTarget::parse).transpose()?;
    let survey = query_members(session).await?;
    let expected = args.expect.expect_cluster.as_deref();
    session.expect_cluster(&survey, expected)?;
    let at = args.at.map(|at| match at {
        PointInTime::Timestamp(at) => at,
        time => Timestamp::from_unix_ms(time.unix_ms(session.cluster_unix_ms())),
    });
    let local = backup.as_ref().filter(|target| target.is_local());
    let url = backup.as_ref().map_or_default(BackupTarget::to_string);
    let request = v1::RecoverRequest {
        lost_nodes: args.lost.iter().map(ToString::to_string).collect(),
        dry_run: true,
        declare_empty: args.empty,
        backup_url: (!args.no_backup && local.is_none()).then_some(url),
        backup_until: at.map_or(0, Timestamp::get),
        backup_id: args.backup_id.clone().unwrap_or_default(),
    };
    session.progress().say("comparing the remaining replicas and the newest backup");
    let mut plan = call(session, &survey, &request).await?;
    if let Some(target) = local {
        plan.newest_backup = Some(newest_in_directory(&survey, target, args.backup_id.as_deref(), at).await?);
        // The names are encrypted, and only the nodes have the KEK.
        plan.backup_names_unknown = true;
    }
    let mut report = RecoverReport::planned(&survey, &request, &plan);
    if !plan.backup_problem.is_empty() {
        let error = CliError::new(
            Code::RecoveryRefused,
            format!("cannot compare with the newest backup: {}", plan.backup_problem),
        )
        .hint("correct the cause, or choose an intact state with --at, --backup-id or --backup; else use --no-backup");
        return Ok(CommandOutput::read(report).with_problem(Some(error)));
    }
    if plan.groups.is_empty() {
        warn_all(session, other_outage(&survey));
    }
    if report.ranges_from(RangeSource::Nothing) > 0 && !args.empty && !args.no_backup {
        return Ok(CommandOutput::read(report).with_problem(Some(needs_choice())));
    }
    if session.is_dry_run() {
        return Ok(CommandOutput::read(report));
    }
    session.progress().clear();
    ui.preview(&report);
    let consequences = report.consequences(args.empty);
    let cluster_name = &survey.cluster_name;
    confirm(session, ui, &IrreversibleStep { consequences, cluster_name, expected, command: None }).await?;
    let interrupted = CliError::new(Code::OutcomeUnknown, "interrupted during the recovery");
    session.set_interruption_error(interrupted.state(UNFINISHED).hint("run the same command again"));
    // Afterwards, the cluster no longer knows the losses. The report must therefore be printed even after an error.
    Ok(match recover(session, &survey, request, &plan).await {
        Ok(restored) => {
            report.recovered = true;
            report.restored = restored;
            CommandOutput::changed(report, true)
        }
        Err(error) => CommandOutput::changed(report, None).with_problem(Some(error)),
    })
}

/// A group can have its majority, and still be unable to commit.
fn other_outage(survey: &Survey) -> Option<Warning> {
    let health = survey.health();
    let (id, group) = health.used_groups().find(|(_, group)| group.has_failed())?;
    let text = format!(
        "group {id} cannot commit{}, and a recovery does not change that; see `doctor`",
        causes(group)
    );
    Some(Warning::new(Code::NoCommit, text))
}

fn needs_choice() -> CliError {
    CliError::new(Code::Usage, "some ranges have no replica left")
        .hint("add --backup TARGET to restore them, or --empty to give up their data")
}

fn ranges_without_data(response: &v1::RecoverResponse) -> SpanSet {
    let ranges = response.ranges.iter().filter(|range| range.complete_up_to.is_none());
    ranges.map(|range| Span { start: range.start.clone(), end: range.end.clone() }).collect()
}

async fn newest_in_directory(
    survey: &Survey,
    target: &BackupTarget,
    id: Option<&str>,
    at: Option<Timestamp>,
) -> Result<v1::KnownBackup, CliError> {
    use elastickv_repository::Moment;
    let newest = target.open()?.choose(id, at.map_or(Moment::Newest, Moment::Timestamp)).await?;
    if newest.header.cluster_id.to_string() != survey.cluster_id {
        return Err(CliError::new(
            Code::BackupOfAnother,
            format!("{target} has the backups of another cluster"),
        ));
    }
    let until = at.unwrap_or(newest.summary().unwrap_or_default().until).get();
    Ok(v1::KnownBackup { target: target.to_string(), id: newest.header.id, until, ..Default::default() })
}

async fn recover(
    session: &Session,
    survey: &Survey,
    request: v1::RecoverRequest,
    plan: &v1::RecoverResponse,
) -> Result<Option<RestoreReport>, CliError> {
    session.progress().say("recovering");
    let unfinished = |error: CliError| error.state(UNFINISHED).hint(AGAIN);
    let backup_until = plan.newest_backup.as_ref().map_or(0, |backup| backup.until);
    let request = v1::RecoverRequest { dry_run: false, backup_until, ..request };
    let keeping = v1::RecoverRequest { declare_empty: false, ..request.clone() };
    let mut response = call(session, survey, &keeping).await.map_err(unfinished)?;
    if !ranges_without_data(&response).without(&ranges_without_data(plan)).is_empty() {
        return Err(unfinished(CliError::new(
            Code::RecoveryRefused,
            "more ranges have no replica than you have confirmed",
        )));
    }
    if request.declare_empty && !response.ranges.is_empty() {
        response = call(session, survey, &request).await.map_err(unfinished)?;
    }
    if !response.needs_restore {
        return Ok(None);
    }
    let state = "the ranges that need a backup are still unavailable; all others are recovered";
    let backup = plan.newest_backup.as_ref().ok_or_else(|| needs_choice().state(state))?;
    let restored = restore_ranges(session, backup).await.map_err(|error| {
        error
            .state(state)
            .hint("correct the cause and run this again; if the backup is damaged, add an earlier --at, or --no-backup")
    })?;
    // This resumes the schedule.
    call(session, survey, &keeping).await.map_err(unfinished)?;
    Ok(Some(restored))
}

async fn restore_ranges(session: &Session, backup: &v1::KnownBackup) -> Result<RestoreReport, CliError> {
    let survey = session.survey_with_leader().await?;
    let target = BackupTarget::parse(&backup.target)?;
    let request = v1::RestoreRequest {
        target: Some(target.to_wire()),
        backup_id: backup.id.clone(),
        moment: Some(Moment::Timestamp(backup.until)),
        scope: Some(Scope::LostRanges(LostRanges {})),
        ..v1::RestoreRequest::default()
    };
    let what = restore::describe(request.scope.as_ref());
    let restored = restore::perform(&LeaderJob::reading(session, &survey, Some(&target))?, request).await?;
    Ok(RestoreReport::of(&backup.target, &what, &restored))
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
