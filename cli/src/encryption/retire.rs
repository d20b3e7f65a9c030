//! `encryption retire-dek`: removes a replaced key from all members.
//!
//! First, the servers *close* the key: they stop encrypting new data with it. Then they check whether any data still
//! needs the key. That check accepts only counts and snapshots from after the closing, so this command makes the members
//! take them, and tries again. With `--prepare`, it first re-encrypts the data that needs the key.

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

const STAYS_CLOSED: &str = "the DEK stays closed until it is retired";

async fn find_key(
    session: &Session,
    typed: &str,
    expected_cluster: Option<&str>,
) -> Result<(Survey, v1::EncryptionKey), CliError> {
    let survey = find_leader(session, expected_cluster).await?;
    let keys = keys::table(session, &survey, true).await?.keys;
    Ok((survey, keys::resolve(typed, &keys)?.clone()))
}

pub(crate) async fn run(
    session: &Session,
    ui: &Ui,
    args: &RetireArgs,
    default_rate: RateLimit,
) -> CommandResult<OperationReport> {
    session.begin_change();
    let expected = args.step.change.expect.expect_cluster.as_deref();
    let (survey, before) = find_key(session, args.key(), expected).await?;
    let key = before.key_id;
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
    let rate = args.prepare.then_some(default_rate);
    let mut run = first;
    let mut ended = run.perform(&survey).await?;
    if !args.step.no_wait && may_pass_after_preparing(&ended, rate) {
        prepare(session, &survey, &command, rate).await?;
        run = attempt(session.new_request_id());
        ended = run.perform(&survey).await?;
    }
    let view = with_backups(session, &survey, OperationView::from(&ended)).await;
    let has_closed = before.state() == v1::KeyState::Retiring
        && view.judgement.as_ref().is_some_and(JudgementView::is_key_closed);
    let mut output = run.report(&survey, view);
    output.changed = output.changed.map(|has_retired| has_retired || has_closed);
    Ok(output)
}

/// Whether the operation failed only for reasons that [`prepare`] may resolve.
pub(super) fn may_pass_after_preparing(ended: &v1::Operation, rewrite: Option<RateLimit>) -> bool {
    let judgement = ended.judgement.as_ref().filter(|_| ended.state() == v1::OperationState::Refused);
    judgement.map(JudgementView::from).is_some_and(|judgement| {
        judgement.is_resolved_by_prepare() && (rewrite.is_some() || !judgement.waits_for_rewrite())
    })
}

/// Purges the logs, and counts all values. With `rewrite`, it first re-encrypts the values that use closed keys. If this
/// work is interrupted, the operator can resume it with `command`.
pub(super) async fn prepare(
    session: &Session,
    survey: &Survey,
    command: &str,
    rewrite: Option<RateLimit>,
) -> Result<(), CliError> {
    let interrupted = CliError::new(Code::JobGoesOn, "interrupted before the retirement of a closed DEK");
    let resume_command = format!("{{cli}} {command}   # continues");
    session.set_unknown_outcome_hint(&resume_command);
    let interrupted = interrupted.hint(resume_command);
    let Some(rate) = rewrite else {
        session.set_interruption_error(interrupted.state(STAYS_CLOSED));
        return purge_logs(session).await.map_err(|error| error.state(STAYS_CLOSED));
    };
    let state = format!("the members continue the rewrite; {STAYS_CLOSED}");
    session.set_interruption_error(interrupted.state(state));
    let (job, is_new) = match start_or_find_rewrite(session, survey, rate).await {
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

async fn purge_logs(session: &Session) -> Result<(), CliError> {
    let group = GroupArgs { group: None };
    let all_members =
        SnapshotArgs { purge: true, member: Vec::new(), all: true, group, expect: ExpectArgs::default() };
    cluster::snapshot::run(session, &all_members).await?.problem.map_or(Ok(()), Err)?;
    count(session, &session.survey_with_leader().await?).await
}

async fn count(session: &Session, survey: &Survey) -> Result<(), CliError> {
    let counts = verify::count(session, survey, 0).await;
    let failed = counts.iter().find_map(|(member, count)| Some((member, count.as_ref().err()?)));
    let Some((member, error)) = failed else { return Ok(()) };
    Err(CliError::new(Code::Partial, format!("{member} did not count its values: {error}")))
}

/// Starts a rewrite, or finds the running rewrite. The returned flag is true if the rewrite is new.
async fn start_or_find_rewrite(
    session: &Session,
    survey: &Survey,
    rate: RateLimit,
) -> Result<(v1::Job, bool), CliError> {
    let reason = match session.reason() {
        "" => "retirement of a DEK".to_owned(),
        given => given.to_owned(),
    };
    match rewrite::begin(session, survey, session.new_request_id(), reason, rate).await {
        Err(error) if error.code() == Code::JobRunning => {
            Ok((rewrite::get(session, survey).await?.ok_or(error)?, false))
        }
        begun => begun.map(|(job, _)| (job, true)),
    }
}

/// The preview of a retirement. It is not refused for findings that the command resolves itself.
pub(super) async fn check(
    session: &Session,
    survey: &Survey,
    args: &RetireArgs,
    key: u32,
) -> Result<(JudgementView, Option<CliError>), CliError> {
    let step = EncryptionStep::Retire(key);
    let judgement = run_preflight_checks(session, survey, step).await?;
    let checked = OperationRun::new(session, step, &args.step, session.change_id()).check(survey).await;
    let may_pass = judgement.is_resolved_by_prepare()
        && !args.step.no_wait
        && (args.prepare || !(judgement.waits_for_rewrite() || judgement.needs_rewrite()));
    if may_pass && !judgement.has_passed() {
        session.note_unchecked(format!(
            "the checks with FAIL, which the command repeats after it has closed DEK {key} and counted its values"
        ));
    }
    let problem = judgement.refusal().filter(|_| !may_pass).or(checked.err());
    Ok((judgement, problem))
}

pub(crate) async fn simulate(session: &Session, args: &RetireArgs) -> CommandResult<SimulationReport> {
    let expected = args.step.change.expect.expect_cluster.as_deref();
    let (survey, v1::EncryptionKey { key_id: key, .. }) = find_key(session, args.key(), expected).await?;
    let backups = kek_needs(session, &survey).await;
    let (judgement, problem) = check(session, &survey, args, key).await?;
    let report = SimulationReport::new(survey.cluster_name, key, judgement, backups);
    warn_all(session, report.judgement.warnings());
    Ok(CommandOutput::read(report).with_problem(problem))
}
