//! `cluster export` and `cluster apply` (ADR 124).
//!
//! `apply` turns the file into steps, and lets the leader preview all of them. The plan is the difference between the
//! settings before and after that preview. The real run sends the steps that change something, one by one.

pub mod args;
mod difference;
pub mod reports;
mod secrets;
mod steps;

use std::cell::Cell;

use elastickv_proto::v1::settings_change::Request;
use elastickv_proto::{CHANGE_HEADER, v1};

use self::args::{ApplyArgs, ExportArgs};
use self::difference::Difference;
use self::reports::{ApplyReport, SettingsReport};
use self::secrets::Secrets;
use self::steps::{ApplyStep, PlannedSteps, Planner};
use super::placement::confirm_change;
use super::rebalance;
use crate::backup::args::{RecoveryKeyArgs, SourceArgs};
use crate::client::{
    CallKind, CallPlan, Session, Survey, TimeLimit, backup_rpc, encryption_rpc, ranges_rpc, rpc,
};
use crate::error::{CliError, Code, ExitStatus};
use crate::output::amounts::counted;
use crate::report::CommandOutput;
use crate::runner::leader::{find_leader, leader_target};
use crate::runner::{CommandResult, file_error};
use crate::settings_file::{KeyPath, SettingsFile, SourceText, Time};
use crate::ui::Ui;
use crate::users::{warn_if_unprotected, warn_of_unconfirmed};
use crate::{backup, local_files};

const MAX_FILE_BYTES: u64 = 16 << 20;
const AGAIN: &str = "run the same command again; it makes the remaining changes";

pub(crate) async fn export(session: &Session, args: &ExportArgs) -> CommandResult<SettingsReport> {
    let survey = find_leader(session, None).await?;
    let settings = if args.from_backup.is_some() {
        let source = SourceArgs { target: args.from_backup.clone(), at: args.at, id: None };
        let recovery = RecoveryKeyArgs { recovery_key: args.recovery_key.clone() };
        backup::settings::read(session, &survey, &source, &recovery, args.allow_unencrypted).await?
    } else {
        current(session, &survey).await?
    };
    Ok(CommandOutput::read(SettingsReport {
        cluster_name: survey.cluster_name,
        from_backup: args.from_backup.is_some(),
        settings: SettingsFile::from(&settings),
    }))
}

pub(crate) async fn apply(session: &Session, ui: &Ui, args: &ApplyArgs) -> CommandResult<ApplyReport> {
    let source = read_source(args)?;
    let wanted = source.parse()?;
    let survey = find_leader(session, args.expect.expect_cluster.as_deref()).await?;
    let before = current(session, &survey).await?;
    let mut secrets = Secrets::new(&source, args.secrets_dir.as_deref());
    let planner = Planner { source: &source, args, wanted: &wanted, current: &SettingsFile::from(&before) };
    let PlannedSteps { steps, kept } = planner.plan(&mut secrets)?;
    let preview = preview(session, &survey, &planner, &steps).await?;

    let after = preview.settings.unwrap_or_default();
    let mut difference = Difference::between(planner.current, &SettingsFile::from(&after));
    let mut needed = Vec::new();
    for (step, outcome) in steps.into_iter().zip(&preview.outcomes).filter(|(_, outcome)| outcome.changes) {
        let keep_old = args.keep_old.map(elastickv_types::millis).map(Time);
        difference.add_outcome(&step.at, outcome, keep_old);
        if (outcome.replaces_token || outcome.replaces_access_key)
            && let Request::User(request) = &step.request
            && let [Some(old), Some(new)] =
                [&before, &after].map(|settings| settings.users.iter().find(|user| user.name == request.name))
        {
            difference.add_replacement(&step.at, old, new);
        }
        mark_consequences(session, &survey, &step, &mut difference).await?;
        needed.push(step);
    }
    for quota in &preview.tighter_quotas {
        difference.mark(&KeyPath::of("quotas").join(quota), ["a resource above this size refuses new data"]);
    }
    for (user, line) in &secrets.notes {
        difference.note(user, line.clone());
    }
    let plan = ApplyReport {
        cluster_name: survey.cluster_name.clone(),
        applied: false,
        changes: difference.into_changes(),
        kept: kept.iter().map(KeyPath::to_string).collect(),
        unchecked: preview.unchecked,
    };
    if session.is_dry_run() || needed.is_empty() {
        let text = format!("{} differs from {}", survey.cluster_name, source.path.display());
        let drift = (!needed.is_empty()).then(|| CliError::new(Code::SettingsDiffer, text));
        return Ok(CommandOutput::read(plan).with_problem(drift));
    }

    confirm(session, ui, &survey, args, &plan).await?;
    if !has_same_settings(&before, &current(session, &survey).await?) {
        return Err(CliError::new(
            Code::SettingsChanged,
            "the settings have changed since the plan was made",
        ));
    }
    secrets.write_new()?;
    execute(session, &survey, &source, &needed).await?;
    Ok(CommandOutput::changed(ApplyReport { applied: true, unchecked: Vec::new(), ..plan }, true))
}

fn read_source(args: &ApplyArgs) -> Result<SourceText, CliError> {
    let path = args.file.clone();
    let bytes = local_files::read_at_most(&path, MAX_FILE_BYTES).map_err(file_error(path.display()))?;
    match String::from_utf8(bytes) {
        // Some editors write a byte order mark.
        Ok(text) => Ok(SourceText { path, text: text.trim_start_matches('\u{feff}').to_owned() }),
        Err(_) => Err(CliError::new(Code::BadSettingsFile, "it is not text in UTF-8").at(path.display())),
    }
}

async fn current(session: &Session, survey: &Survey) -> Result<v1::ClusterSettings, CliError> {
    session.progress().say("reading the settings");
    let plan = CallPlan { time_limit: TimeLimit::Write, ..CallPlan::read(leader_target(survey)) };
    Ok(session.call(plan, &v1::GetSettingsRequest {}, rpc::get_settings).await?.message)
}

/// A rotation counts as a change. New keys of an issuer do not.
fn has_same_settings(one: &v1::ClusterSettings, other: &v1::ClusterSettings) -> bool {
    let secrets = |user: &v1::User| (user.secrets_created_ms, user.access_key_id.clone());
    SettingsFile::from(one) == SettingsFile::from(other)
        && one.users.iter().map(secrets).eq(other.users.iter().map(secrets))
}

async fn preview(
    session: &Session,
    survey: &Survey,
    planner: &Planner<'_>,
    steps: &[ApplyStep],
) -> Result<v1::PreviewChangesResponse, CliError> {
    session.progress().say("the leader is checking the file");
    let changes =
        steps.iter().map(|step| v1::SettingsChange { request: Some(step.request.clone()) }).collect();
    let refused = Cell::new(None);
    let call = async |channel, request| {
        let result = rpc::preview_changes(channel, request).await;
        let position = result.as_ref().err().and_then(|status| status.metadata().get(CHANGE_HEADER));
        refused.set(position.and_then(|text| steps.get(text.to_str().ok()?.parse::<usize>().ok()?)));
        result
    };
    let plan = CallPlan { time_limit: TimeLimit::Work, ..CallPlan::read(leader_target(survey)) };
    match (session.call(plan, &v1::PreviewChangesRequest { changes }, call).await, refused.get()) {
        (Ok(response), _) => Ok(response.message),
        (Err(error), Some(step)) => Err(explain(planner, step, error)),
        (Err(error), None) => Err(error),
    }
}

/// Adds the place in the file. The usual hints are for the single commands.
fn explain(planner: &Planner<'_>, step: &ApplyStep, error: CliError) -> CliError {
    let mut at = step.at.clone();
    // The message quotes the grant, or one of its two parts.
    let is_quoted = |grant: &String| {
        grant.split('=').chain([&**grant]).any(|part| error.message().contains(&format!("{part:?} is")))
    };
    let hint = match (&step.request, error.code()) {
        (Request::Backups(_), Code::BackupOfAnother) => {
            at = at.join("target");
            "give this cluster a target of its own; the backups of the other cluster stay where they are"
        }
        (Request::User(request), Code::BadGrant) => {
            let user = planner.wanted.users.as_ref().and_then(|users| users.get(&request.name));
            if let Some(position) = user.and_then(|user| user.grants.iter().position(is_quoted)) {
                at = at.join("grants").join(position);
            }
            "correct the file; `elastickv-admin user --help` explains the grants"
        }
        (Request::Issuer(_), Code::BadIssuer)
            if !planner.args.prune && error.message().contains(": the issuer ") =>
        {
            "correct the file; to replace an issuer, add --prune"
        }
        (
            _,
            Code::BadIssuer
            | Code::BadTarget
            | Code::BadResource
            | Code::UnknownUser
            | Code::UserExists
            | Code::InvalidPlacement
            | Code::Usage,
        ) => "correct the file, and run this again",
        _ => return planner.source.locate(&at, error),
    };
    planner.source.locate(&at, error.hint(hint))
}

/// Adds what the single commands ask about, because it depends on more than the settings.
async fn mark_consequences(
    session: &Session,
    survey: &Survey,
    step: &ApplyStep,
    difference: &mut Difference,
) -> Result<(), CliError> {
    match &step.request {
        Request::Backups(v1::ScheduleBackupsRequest { schedule: Some(schedule), .. }) => {
            let known = backup::known(session, survey).await?;
            difference
                .mark(&step.at, backup::schedule::deletions(&known, schedule, session.cluster_unix_ms()));
        }
        Request::Placement(request) => {
            let request = v1::ConfigurePlacementRequest { dry_run: true, ..*request };
            let plan = CallPlan::read(leader_target(survey));
            let preview = session.call(plan, &request, ranges_rpc::configure_placement).await?.message;
            difference.mark(
                &step.at,
                rebalance::consequences(survey, preview.before, &preview.status.unwrap_or_default()),
            );
        }
        _ => {}
    }
    Ok(())
}

async fn confirm(
    session: &Session,
    ui: &Ui,
    survey: &Survey,
    args: &ApplyArgs,
    plan: &ApplyReport,
) -> Result<(), CliError> {
    let consequences = plan.consequences();
    if !consequences.is_empty() && ui.can_ask() && !session.is_confirmed() {
        session.progress().hush(true);
        ui.preview(plan);
    }
    confirm_change(session, ui, survey, &args.expect, consequences).await
}

async fn execute(
    session: &Session,
    survey: &Survey,
    source: &SourceText,
    steps: &[ApplyStep],
) -> Result<(), CliError> {
    session.set_unknown_outcome_hint(AGAIN);
    for (done, step) in steps.iter().enumerate() {
        let so_far = format!("{done} of {} made", counted(steps.len() as u64, "change"));
        let partial = |cause: &str| {
            CliError::new(Code::WrittenInPart, format!("{so_far}, then {cause}"))
                .state("the earlier changes stay in effect")
                .hint(AGAIN)
        };
        if done > 0 {
            session.set_interruption_error(partial("interrupted"));
        }
        session.begin_step();
        session.progress().say(format!("{so_far}; now {}", step.at));
        match send(session, survey, &step.request).await.map_err(|error| source.locate(&step.at, error)) {
            Ok(()) => {}
            Err(error) if done == 0 || error.exit() == ExitStatus::OutcomeUnknown => return Err(error),
            Err(error) => return Err(partial(error.message()).caused_by(error.code())),
        }
    }
    Ok(())
}

async fn send(session: &Session, survey: &Survey, request: &Request) -> Result<(), CliError> {
    use v1::change_issuer_request::Change as IssuerChange;
    use v1::change_user_request::Change as UserChange;
    // The repetition of these removals would be refused.
    let can_repeat = !matches!(
        request,
        Request::User(v1::ChangeUserRequest { change: Some(UserChange::Remove(_)), .. })
            | Request::Issuer(v1::ChangeIssuerRequest {
                change: Some(IssuerChange::Remove(_) | IssuerChange::Unmap(_)),
                ..
            })
    );
    let kind = if can_repeat { CallKind::IdempotentWrite } else { CallKind::Write };
    let plan = CallPlan { kind, ..CallPlan::write(leader_target(survey)) };
    let unconfirmed = match request {
        Request::User(request) => {
            let done = session.call(plan, request, rpc::change_user).await?.message;
            let has_key = done.user.is_some_and(|user| !user.access_key_id.is_empty());
            warn_if_unprotected(
                session,
                done.authenticates,
                (has_key && !done.encrypted).then_some("the secret access keys"),
            );
            done.unconfirmed_members
        }
        Request::Issuer(request) => {
            session.call(plan, request, rpc::change_issuer).await?.message.unconfirmed_members
        }
        Request::Sharing(request) => {
            session.call(plan, request, rpc::change_sharing).await?.message.unconfirmed_members
        }
        Request::Journal(request) => {
            session.call(plan, request, rpc::configure_journal).await?.message.unconfirmed_members
        }
        Request::KeyPolicy(request) => {
            return session.call(plan, request, encryption_rpc::set_policy).await.map(drop);
        }
        Request::Placement(request) => {
            return session.call(plan, request, ranges_rpc::configure_placement).await.map(drop);
        }
        Request::Backups(request) => {
            let plan = CallPlan { time_limit: TimeLimit::Work, ..plan };
            return session.call(plan, request, backup_rpc::schedule_backups).await.map(drop);
        }
    };
    warn_of_unconfirmed(session, &unconfirmed);
    Ok(())
}
