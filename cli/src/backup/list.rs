//! `backup list`, and what other commands need to know about the backups of a cluster.

use elastickv_proto::v1;

use super::BackupTarget;
use super::args::ListArgs;
use super::reports::{BackupView, BackupsReport, KekNeed};
use crate::client::{CallPlan, Session, Survey, backup_rpc};
use crate::error::{CliError, Code, Warning};
use crate::report::CommandOutput;
use crate::runner::leader::{find_leader, leader_target};
use crate::runner::{CommandResult, warn_all};

pub(crate) async fn run(session: &Session, args: &ListArgs) -> CommandResult<BackupsReport> {
    let Some(target) = &args.target else {
        let survey = find_leader(session, None).await?;
        return Ok(CommandOutput::read(report(session, &known(session, &survey).await?)));
    };
    let target = BackupTarget::parse(target)?;
    session.progress().say(format!("reading {target}"));
    let listed = target.open()?.list().await?;
    let damage = listed
        .iter()
        .filter(|backup| !backup.is_fragment)
        .find_map(|backup| backup.description.clone().err());
    let views = listed.iter().map(|backup| BackupView::listed(&target.to_string(), backup));
    Ok(CommandOutput::read(BackupsReport::of_target(views.collect()))
        .with_problem(damage.map(CliError::from)))
}

pub(super) fn report(session: &Session, known: &v1::KnownBackups) -> BackupsReport {
    let report = BackupsReport::of_cluster(known, session.cluster_unix_ms());
    warn_all(session, report.warnings());
    report
}

pub(crate) async fn known(session: &Session, survey: &Survey) -> Result<v1::KnownBackups, CliError> {
    let plan = CallPlan::read(leader_target(survey));
    Ok(session.call(plan, &v1::ListBackupsRequest {}, backup_rpc::list_backups).await?.message)
}

/// The KEKs that the backups of the cluster need. If the leader does not answer, this only warns.
pub(crate) async fn kek_needs(session: &Session, survey: &Survey) -> Option<Vec<KekNeed>> {
    let known = session.with_call_time_limit(known(session, survey)).await.inspect_err(|error| {
        let text = format!("could not check which KEKs the backups need: {}", error.message());
        session.warn(Warning::new(Code::NotLookedAt, text));
    });
    Some(BackupsReport::of_cluster(&known.ok()?, session.cluster_unix_ms()).keks)
}
