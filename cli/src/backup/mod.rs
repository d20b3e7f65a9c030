//! `backup …`

pub mod args;
mod delete;
mod drill;
mod job;
mod list;
mod recovery_key;
pub mod reports;
pub(crate) mod restore;
pub(crate) mod schedule;
pub(crate) mod settings;
mod verify;

use std::num::NonZeroU64;

use elastickv_proto::v1;
use elastickv_proto::v1::follow_job_response::Outcome;
use futures_util::TryFutureExt;

pub(crate) use job::{BackupTarget, LeaderJob};
pub(crate) use list::{kek_needs, known};

use self::args::{BackupCommand, CreateArgs, SourceArgs};
use self::reports::{BackupReport, BackupView};
use crate::args::credentials::quoted;
use crate::client::{CallPlan, Session, Survey, TimeLimit, backup_rpc};
use crate::error::{CliError, Code, ExitStatus};
use crate::report::CommandOutput;
use crate::runner::leader::{find_leader, leader_target};
use crate::runner::{CommandResult, CommandRunner};

pub(crate) async fn run(runner: CommandRunner<'_>, command: &BackupCommand) -> ExitStatus {
    let CommandRunner { session, ui, .. } = runner;
    match command {
        BackupCommand::Schedule(args) => runner.show(schedule::run(session, ui, args)).await,
        BackupCommand::Delete(args) => runner.show(delete::run(session, ui, args)).await,
        BackupCommand::Create(args) => runner.show(create(session, args)).await,
        BackupCommand::List(args) => runner.show(list::run(session, args)).await,
        BackupCommand::Restore(args) if args.cancel => runner.show(restore::cancel(session, args)).await,
        BackupCommand::Restore(args) => {
            runner.show(restore::run(session, ui, args).map_err(naming_target(&args.source))).await
        }
        BackupCommand::Verify(args) => runner.show(verify::run(session, args)).await,
        BackupCommand::Drill(args) => {
            runner.show(drill::run(session, args).map_err(naming_target(&args.source))).await
        }
    }
}

async fn create(session: &Session, args: &CreateArgs) -> CommandResult<BackupReport> {
    let target = BackupTarget::parse(&args.target)?;
    let survey = find_leader(session, args.expect_cluster.as_deref()).await?;
    if session.is_dry_run() {
        check_creation(session, &survey, &target).await?;
    }
    session.preview([format!("a full backup of {} is written to {target}", survey.cluster_name)])?;
    session.set_resume_hint("run the same command again to continue the backup");
    let job = LeaderJob::writing(session, &survey, &target)?;
    let request = v1::CreateBackupRequest {
        job_id: job.id(),
        target: Some(target.to_wire()),
        rate: args.rate.map_or(0, NonZeroU64::get),
    };
    match job.run("backing up", &request, backup_rpc::create_backup).await? {
        Outcome::Created(backup) => Ok(CommandOutput::read(BackupReport(BackupView::from(&backup)))),
        Outcome::Restored(_) => Err(job::other_outcome()),
    }
}

async fn check_creation(session: &Session, survey: &Survey, target: &BackupTarget) -> Result<(), CliError> {
    if target.is_local()
        && target.0.check_writable()?
        && let Ok(cluster) = survey.cluster_id.parse()
    {
        let repository = target.open()?;
        repository.check_cluster(&repository.list().await?, cluster)?;
    }
    let job_id = session.new_request_id().as_bytes().to_vec().into();
    let request = v1::CreateBackupRequest { job_id, target: Some(target.to_wire()), rate: 0 };
    let plan = CallPlan { time_limit: TimeLimit::Work, ..CallPlan::write(leader_target(survey)) };
    session.note_unchecked("whether all groups deliver their data, and whether the target has room for it");
    session.check(plan, &request, backup_rpc::create_backup).await
}

/// Inserts the target into the hint of an error. Without a target, `backup list` shows that of the schedule.
fn naming_target(source: &SourceArgs) -> impl FnOnce(CliError) -> CliError + use<> {
    // An invalid URL may contain a secret.
    let target = source.target.as_deref().and_then(|target| BackupTarget::parse(target).ok());
    move |error| match error.code() {
        Code::BackupIncomplete | Code::BackupCutShort => {
            error.fill("TARGET", target.map_or_default(|target| quoted(&target.to_string())))
        }
        _ => error,
    }
}
