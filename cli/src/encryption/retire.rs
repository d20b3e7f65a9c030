//! `encryption retire-dek`: removes a replaced key from all members.
//!
//! First, the servers *close* the key: they stop encrypting new data with it. Then they check whether any data still
//! needs the key. With `--prepare`, this command re-encrypts that data and erases the old ciphertext from disk. It then
//! makes the members count their values by key, and tries again to retire the key.

use elastickv_proto::v1;

use super::args::RetireArgs;
use super::follow::follow_rewrite;
use super::operation::{EncryptionStep, OperationRun, run_preflight_checks, with_backups};
use super::reports::{JobView, JudgementView, OperationReport, OperationView, SimulationReport};
use super::{keys, rewrite, verify};
use crate::args::ExpectArgs;
use crate::args::sizes::RateLimit;
use crate::backup::kek_needs;
use crate::client::{Session, Survey};
use crate::cluster;
use crate::cluster::args::{GroupArgs, SnapshotArgs};
use crate::error::{CliError, Code};
use crate::report::CommandOutput;
use crate::runner::confirm::{IrreversibleStep, confirm};
use crate::runner::leader::find_leader;
use crate::runner::{CommandResult, warn_all};
use crate::ui::Ui;

pub(crate) async fn find_key(
    session: &Session,
    typed: &str,
    expected_cluster: Option<&str>,
) -> Result<(Survey, u32), CliError> {
    let survey = find_leader(session, expected_cluster).await?;
    let keys = keys::table(session, &survey, true).await?.keys;
    let key = keys::resolve(typed, &keys)?.key_id;
    Ok((survey, key))
}

pub(crate) async fn run(
    session: &Session,
    ui: &Ui,
    args: &RetireArgs,
    default_rate: RateLimit,
) -> CommandResult<OperationReport> {
    session.begin_change();
    let expected = args.step.change.expect.expect_cluster.as_deref();
    let (survey, key) = find_key(session, args.key(), expected).await?;
    let attempt = |id| OperationRun::new(session, EncryptionStep::Retire(key), &args.step, id);
    let prepare_flag = if args.prepare { " --prepare" } else { "" };
    let command = format!("{}{prepare_flag}", EncryptionStep::Retire(key).command());
    let first = attempt(session.change_id());
    if !first.is_known(&survey).await? {
        let consequences = vec![
            format!("DEK {key} is closed, and removed from all members when nothing needs it any more"),
            "backups have their own keys, and do not need this DEK".to_owned(),
            "this cannot be undone".to_owned(),
        ];
        let step = IrreversibleStep::of_operation(&survey, &args.step, consequences, command.clone());
        confirm(session, ui, &step).await?;
    }
    let ended = first.perform(&survey).await?;
    if !args.prepare || !is_resolved_by_prepare(&ended) {
        return Ok(first.report(&survey, with_backups(session, &survey, OperationView::from(&ended)).await));
    }
    prepare(session, &survey, &command, default_rate).await?;
    let second = attempt(session.new_request_id());
    let ended = second.perform(&survey).await?;
    Ok(second.report(&survey, with_backups(session, &survey, OperationView::from(&ended)).await))
}

/// Whether the operation failed only for reasons that `--prepare` resolves.
pub fn is_resolved_by_prepare(ended: &v1::Operation) -> bool {
    let judgement = ended.judgement.as_ref().filter(|_| ended.state() == v1::OperationState::Refused);
    judgement.is_some_and(|judgement| JudgementView::from(judgement).is_resolved_by_prepare())
}

/// Re-encrypts the values that use closed keys, erases the old ciphertext, and counts all values. If this work is
/// interrupted, the operator can resume it with `command`.
pub(crate) async fn prepare(
    session: &Session,
    survey: &Survey,
    command: &str,
    rate: RateLimit,
) -> Result<(), CliError> {
    let interrupted = CliError::new(Code::JobGoesOn, "interrupted before the retirement of a closed DEK")
        .state("the members continue the rewrite; the DEK stays closed until it is retired");
    let resume_command = format!("{{cli}} {command}   # continues");
    session.set_unknown_outcome_hint(&resume_command);
    session.set_interruption_error(interrupted.hint(resume_command));
    let (job, is_new) = match start_or_find_rewrite(session, survey, rate, "retirement of a DEK").await {
        // The cluster does not encrypt values yet. So only log entries can need the key. Purge these entries.
        Err(error) if error.code() == Code::RowsNotEncrypted => return purge_logs(session).await,
        job => job?,
    };
    let ended = JobView::from(&follow_rewrite(session, job).await);
    if let Some(problem) = ended.problem("{cli} encryption rewrite status --watch   # then run this again") {
        return Err(problem);
    }
    match is_new {
        true => count(session, survey).await,
        // The job was already running. A member may have finished its part before the key was closed. The snapshot and
        // the log of that member may still need the key.
        false => purge_logs(session).await,
    }
}

pub(super) async fn purge(session: &Session, group: GroupArgs) -> Result<(), CliError> {
    let all_members =
        SnapshotArgs { purge: true, member: Vec::new(), all: true, group, expect: ExpectArgs::default() };
    cluster::snapshot::run(session, &all_members).await?.problem.map_or(Ok(()), Err)
}

async fn purge_logs(session: &Session) -> Result<(), CliError> {
    purge(session, GroupArgs { group: None }).await?;
    count(session, &session.survey_with_leader().await?).await
}

async fn count(session: &Session, survey: &Survey) -> Result<(), CliError> {
    let counts = verify::count(session, survey, 0).await;
    let failed = counts.iter().find_map(|(member, count)| Some((member, count.as_ref().err()?)));
    let Some((member, error)) = failed else { return Ok(()) };
    Err(CliError::new(Code::Partial, format!("{member} did not count its values: {error}")))
}

/// Starts a rewrite, or finds the running rewrite. The returned flag is true if the rewrite is new.
pub(crate) async fn start_or_find_rewrite(
    session: &Session,
    survey: &Survey,
    rate: RateLimit,
    default_reason: &str,
) -> Result<(v1::Job, bool), CliError> {
    let reason = match session.reason() {
        "" => default_reason.to_owned(),
        given => given.to_owned(),
    };
    match rewrite::begin(session, survey, session.new_request_id(), reason, rate).await {
        Err(error) if error.code() == Code::JobRunning => {
            Ok((rewrite::get(session, survey).await?.ok_or(error)?, false))
        }
        begun => begun.map(|(job, _)| (job, true)),
    }
}

pub(crate) async fn simulate(session: &Session, args: &RetireArgs) -> CommandResult<SimulationReport> {
    let expected = args.step.change.expect.expect_cluster.as_deref();
    let (survey, key) = find_key(session, args.key(), expected).await?;
    let backups = kek_needs(session, &survey).await;
    let judgement = run_preflight_checks(session, &survey, EncryptionStep::Retire(key)).await?;
    let problem = judgement.refusal();
    let report = SimulationReport::new(survey.cluster_name, key, judgement, backups);
    warn_all(session, report.judgement.warnings());
    Ok(CommandOutput::read(report).with_problem(problem))
}
