//! `backup restore`

use std::num::NonZeroU64;
use std::time::Duration;

use elastickv_proto::v1;
use elastickv_proto::v1::follow_job_response::Outcome;
use elastickv_proto::v1::restore_request::{Moment, RedisDatabases, Scope};
use elastickv_repository::{Moment as BackupMoment, RecoverySecret};
use elastickv_types::{RequestId, Timestamp};
use futures_util::future::OptionFuture;

use super::args::{RestoreArgs, SourceArgs};
use super::job::other_outcome;
use super::recovery_key::{NO_PROOF_OF_ORIGIN, keys_for_restore};
use super::reports::{RestoreCancelReport, RestoreReport};
use super::{BackupTarget, LeaderJob, known, settings};
use crate::args::PointInTime;
use crate::audit;
use crate::audit::reports::AuditEntry;
use crate::client::{CallPlan, Session, Survey, backup_rpc};
use crate::error::{CliError, Code, ExitStatus, Warning};
use crate::output::amounts::counted;
use crate::output::notation::{Notation, RedactedBytes, typed_bytes};
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::confirm::{IrreversibleStep, confirm};
use crate::runner::leader::{begin_change, find_leader, leader_target};
use crate::runner::resume::ResumeNote;
use crate::ui::Ui;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) async fn run(session: &Session, ui: &Ui, args: &RestoreArgs) -> CommandResult<RestoreReport> {
    let given = args.source.target.as_deref().map(BackupTarget::parse).transpose()?;
    let mut scope = scope(args)?;
    let secret = args.recovery.read()?;
    if scope.is_some() && args.source.at.is_none() && args.before.is_none() {
        return Err(CliError::new(
            Code::Usage,
            "a partial restore needs --at, because the newest backup may already have the mistake",
        )
        .hint("add --at '10m ago' or another time from `backup list`, or --at newest"));
    }
    let new_name = args.new_name.as_ref().map(|name| typed_bytes(name, args.keys, "new name")).transpose()?;
    if let (Some(databases), Some(name)) = (&args.redis_db, &new_name) {
        let new = super::args::databases(&String::from_utf8_lossy(name));
        if databases.0.len() != 1 || !new.is_ok_and(|new| new.0.len() == 1) {
            return Err(CliError::new(Code::Usage, "--redis-db and --as each need one number from 0 to 15"));
        }
    }
    let expected = args.change.expect.expect_cluster.as_deref();
    let survey = find_leader(session, expected).await?;
    let target = match given {
        Some(target) => target,
        None => scheduled_target(session, &survey).await?,
    };
    let mut moment = args.source.moment(session);
    if let Some(number) = args.before {
        let call = audit::find_call(session, &survey, number).await?;
        moment = BackupMoment::Timestamp(restore_point(&call)?);
        if scope.is_none() {
            scope = destroyed_scope(&call)?;
        }
    }
    let what = describe(scope.as_ref());
    let report = |restored: &v1::Restored| RestoreReport {
        new_name: new_name.as_ref().map(|name| Notation::Escaped.show(name)),
        ..RestoreReport::of(&target.to_string(), &what, restored)
    };
    let job = LeaderJob::reading(session, &survey, Some(&target))?;
    let options = (&args.redis_db, &new_name, args.source.at, args.before, &args.source.id);
    let note = ResumeNote::of(session, &format!("restore {what} from {target} {options:?}"));
    if session.is_dry_run() && note.earlier.is_some() && known(session, &survey).await?.restoring {
        session.preview([format!("the interrupted restore of {what} continues")])?;
    }
    if !session.is_dry_run()
        && let Some(earlier) = follow_earlier(session, &survey, &target, args.change.op_id, &note).await?
    {
        return Ok(CommandOutput::changed(report(&restored(earlier)?), true));
    }
    let mut request = v1::RestoreRequest {
        rate: args.rate.map_or(0, NonZeroU64::get),
        scope,
        new_name: new_name.clone().map(Into::into),
        allow_unencrypted: args.allow_unencrypted,
        ..request(&target, &args.source, moment)
    };
    if let Some(secret) = &secret {
        add_recovered_keys(&mut request, &target, moment, secret).await?;
    }
    let planned = perform(&job, v1::RestoreRequest { dry_run: true, ..request.clone() }).await;
    let planned = planned.map_err(|error| match error.code() {
        Code::OutsideWindow if args.before.is_some() => error.hint(
            "if the entry is newer than the backups, wait for their next increment, and run this again",
        ),
        _ => error,
    })?;
    // The restore does not depend on the offer, so a failure only makes the offer less exact.
    let offer = planned.of_other_cluster.then(|| settings::of_plan(&job));
    let offer = OptionFuture::from(offer).await.map(Result::ok);
    let with_offer = async |report: RestoreReport| match &offer {
        Some(stored) => {
            let other_settings = settings::differences(session, stored.as_ref()).await;
            RestoreReport { other_settings, cli: ui.cli().to_owned(), ..report }
        }
        None => report,
    };
    if session.is_dry_run() {
        return Ok(CommandOutput::read(with_offer(report(&planned)).await));
    }
    let mut consequences = report(&planned).consequences();
    consequences.extend(secret.map(|_| NO_PROOF_OF_ORIGIN.to_owned()));
    let cluster_name = &survey.cluster_name;
    confirm(session, ui, &IrreversibleStep { consequences, cluster_name, expected, command: None }).await?;
    // The operator has confirmed this time, even if a newer increment exists by now.
    let request = v1::RestoreRequest {
        plan_id: job.id(),
        backup_id: planned.backup_id,
        moment: Some(Moment::Timestamp(planned.at)),
        ..request
    };
    let job = job.with_id(session.change_id());
    note.record(session.change_id());
    let mut restored = while_restoring(session, &target, &note, perform(&job, request)).await?;
    // A new leader does not know the effects.
    if restored.effects.is_empty() {
        restored.effects = planned.effects;
    }
    let report = with_offer(report(&restored)).await;
    let has_changed = !report.changes_nothing();
    Ok(CommandOutput::changed(report, has_changed))
}

/// Waits for the restore of an earlier run. Returns `None` if this run must start a restore.
async fn follow_earlier(
    session: &Session,
    survey: &Survey,
    target: &BackupTarget,
    given: Option<RequestId>,
    note: &ResumeNote,
) -> Result<Option<Outcome>, CliError> {
    let Some(id) = given.or(note.earlier) else { return Ok(None) };
    let has_ended = given.is_none() && !known(session, survey).await?.restoring;
    session.continue_change(id);
    let earlier = LeaderJob::reading(session, survey, Some(target))?.with_id(id);
    match while_restoring(session, target, note, earlier.follow("restoring")).await {
        // The cluster has undone it.
        Err(error) if has_ended && error.code() != Code::RestoreGoesOn => {
            session.continue_change(session.new_request_id());
            Ok(None)
        }
        Ok(Some(outcome)) if given.is_none() => {
            let text = "this is the result of the interrupted restore; for a new one, run the command again";
            session.warn(Warning::new(Code::RestoreGoesOn, text));
            Ok(Some(outcome))
        }
        result => result,
    }
}

pub(crate) async fn scheduled_target(session: &Session, survey: &Survey) -> Result<BackupTarget, CliError> {
    let Some(schedule) = known(session, survey).await?.schedule else {
        return Err(CliError::new(Code::Usage, "the cluster has no schedule, so a target is required")
            .hint("{cli} backup list   # shows the targets that the cluster has used"));
    };
    BackupTarget::parse(&schedule.url)
}

impl SourceArgs {
    pub(super) fn moment(&self, session: &Session) -> BackupMoment {
        self.at.and_then(|at| at.0).map_or(BackupMoment::Newest, |at| match at {
            PointInTime::Timestamp(at) => BackupMoment::Timestamp(at),
            time => BackupMoment::Time(time.unix_ms(session.cluster_unix_ms())),
        })
    }
}

pub(super) async fn add_recovered_keys(
    request: &mut v1::RestoreRequest,
    target: &BackupTarget,
    moment: BackupMoment,
    secret: &RecoverySecret,
) -> Result<(), CliError> {
    let repository = target.open()?;
    let id = Some(request.backup_id.as_str()).filter(|id| !id.is_empty());
    let chosen = repository.choose(id, moment).await?;
    request.recovered_keys = keys_for_restore(&repository, &chosen, secret).await?;
    request.backup_id = chosen.header.id;
    Ok(())
}

pub(super) fn request(
    target: &BackupTarget,
    source: &SourceArgs,
    moment: BackupMoment,
) -> v1::RestoreRequest {
    v1::RestoreRequest {
        target: Some(target.to_wire()),
        backup_id: source.id.clone().unwrap_or_default(),
        moment: match moment {
            BackupMoment::Newest => None,
            BackupMoment::Timestamp(at) => Some(Moment::Timestamp(at.get())),
            BackupMoment::Time(unix_ms) => Some(Moment::UnixMs(unix_ms)),
        },
        ..v1::RestoreRequest::default()
    }
}

pub(crate) async fn perform(
    job: &LeaderJob<'_>,
    request: v1::RestoreRequest,
) -> Result<v1::Restored, CliError> {
    let activity = if request.dry_run { "reading the manifests" } else { "restoring" };
    // Each new leader begins a plan again. With frequent elections, a plan that counts the changes would never end.
    let request = |losses| v1::RestoreRequest {
        job_id: job.id(),
        skip_counts: request.skip_counts || losses >= 2,
        ..request.clone()
    };
    restored(job.run_each(activity, request, backup_rpc::restore).await.map_err(with_kek_hint)?)
}

fn with_kek_hint(error: CliError) -> CliError {
    match error.code() {
        Code::KekMismatch => error.hint(
            "give the nodes that KEK as kek-previous, and run this again; if it is lost, use --recovery-key",
        ),
        _ => error,
    }
}

fn restored(outcome: Outcome) -> Result<v1::Restored, CliError> {
    match outcome {
        Outcome::Restored(restored) => Ok(restored),
        Outcome::Created(_) => Err(other_outcome()),
    }
}

/// An error of this machine or of the connection does not end the restore, so it must not say that nothing has changed.
async fn while_restoring<T>(
    session: &Session,
    target: &BackupTarget,
    note: &ResumeNote,
    work: impl Future<Output = Result<T, CliError>>,
) -> Result<T, CliError> {
    let id = session.change_id();
    let unfinished = |cause: &str| {
        let error = CliError::new(Code::RestoreGoesOn, cause)
            .hint(format!("run the same command again; on another machine, add --op-id {id}"));
        if target.is_local() {
            return error.state("the cluster undoes the restore, unless you continue it within 30 seconds");
        }
        error
    };
    session.set_interruption_error(unfinished("interrupted during the restore"));
    let result = work.await;
    session.clear_interruption_error();
    match result {
        Err(error)
            if error.exit() == ExitStatus::NotConnected
                && !matches!(error.code(), Code::TargetUnavailable | Code::RangesUnavailable) =>
        {
            Err(unfinished(error.message()))
        }
        ended => {
            note.clear();
            ended
        }
    }
}

fn scope(args: &RestoreArgs) -> Result<Option<Scope>, CliError> {
    let prefix = args.prefix.as_ref().map(|prefix| typed_bytes(prefix, args.keys, "prefix")).transpose()?;
    let databases = args.redis_db.clone().map(|all| Scope::RedisDatabases(RedisDatabases { numbers: all.0 }));
    Ok(prefix
        .map(|prefix| Scope::Prefix(prefix.into()))
        .or(databases)
        .or(args.table.clone().map(Scope::Table))
        .or(args.queue.clone().map(Scope::Queue))
        .or(args.bucket.clone().map(Scope::Bucket)))
}

fn restore_point(call: &AuditEntry) -> Result<Timestamp, CliError> {
    if let Some(result) = call.refusal().filter(|_| call.restore_point.is_some()) {
        let text = format!(
            "entry {} has deleted nothing, because its result was {}",
            call.entry,
            result.escape_debug()
        );
        return Err(CliError::new(Code::Usage, text).hint("{cli} audit list --changes"));
    }
    call.restore_point.map(|at| Timestamp::from_u64(at.0)).ok_or_else(|| {
        CliError::new(
            Code::Usage,
            format!("entry {} is not the deletion of a whole resource or range", call.entry),
        )
        .hint(format!("choose what to restore, such as --table NAME, and use --at {}", call.time))
    })
}

/// What a call has destroyed. `None` means all data.
fn destroyed_scope(call: &AuditEntry) -> Result<Option<Scope>, CliError> {
    let unknown = || {
        CliError::new(
            Code::Usage,
            format!("entry {} names no resource that can be restored by itself", call.entry),
        )
        .hint("add --prefix PREFIX; if a client has deleted the range in several calls, use the entry of the first")
    };
    let first = call.resources.first().ok_or_else(unknown)?;
    if first == "*" {
        return Ok(None);
    }
    if first.starts_with("redis/") {
        let numbers = call.resources.join(",").replace("redis/", "").replace('*', "all");
        let numbers = super::args::databases(&numbers).map_err(|_| unknown())?.0;
        return Ok(Some(Scope::RedisDatabases(RedisDatabases { numbers })));
    }
    Ok(Some(match first.split_once(':').ok_or_else(unknown)? {
        ("table", name) => Scope::Table(name.to_owned()),
        ("queue", name) => Scope::Queue(name.to_owned()),
        ("bucket", name) => Scope::Bucket(name.to_owned()),
        (_, keys) => {
            let prefix = RedactedBytes(keys.strip_suffix('*').ok_or_else(unknown)?.into());
            Scope::Prefix(typed_bytes(&prefix, Notation::Escaped, "prefix")?.into())
        }
    }))
}

pub fn describe(scope: Option<&Scope>) -> String {
    match scope {
        None | Some(Scope::Verbatim(_)) => "all data".to_owned(),
        Some(Scope::Prefix(prefix)) => {
            format!("the keys with the prefix \"{}\"", Notation::Escaped.show(prefix))
        }
        Some(Scope::RedisDatabases(RedisDatabases { numbers })) => match numbers.as_slice() {
            [number] => format!("Redis database {number}"),
            all => counted(all.len() as u64, "Redis database"),
        },
        Some(Scope::Table(name)) => format!("table {name}"),
        Some(Scope::Queue(name)) => format!("queue {name}"),
        Some(Scope::Bucket(name)) => format!("bucket {name}"),
        Some(Scope::LostRanges(_)) => "the damaged ranges".to_owned(),
    }
}

pub(crate) async fn cancel(session: &Session, args: &RestoreArgs) -> CommandResult<RestoreCancelReport> {
    let survey = begin_change(session, &args.change).await?;
    session.set_unknown_outcome_hint("run the same command again");
    let was_restoring = known(session, &survey).await?.restoring;
    session.describe_effects([if was_restoring {
        "the running restore is undone"
    } else {
        "nothing changes, because no restore is running"
    }]);
    let plan = CallPlan::idempotent_write(leader_target(&survey));
    let response =
        session.call(plan, &v1::CancelRestoreRequest {}, backup_rpc::cancel_restore).await?.message;
    let undone = !response.job_id.is_empty();
    if was_restoring && !undone {
        return Err(CliError::new(Code::RestoreRefused, "it is too late to cancel the restore")
            .state("the restore has already written all data, or has ended")
            .hint("to get the previous data back, restore a time just before the restore"));
    }
    session.continue_in_background(Code::RestoreGoesOn, "{cli} backup restore --cancel   # waits again");
    session.progress().say("waiting for the end of the restore");
    while known(session, &survey).await?.restoring {
        session.begin_step();
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(CommandOutput::changed(RestoreCancelReport { undone }, undone))
}
