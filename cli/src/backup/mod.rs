//! `backup …`

pub mod args;
mod drill;
mod job;
mod list;
pub mod reports;
pub(crate) mod restore;
mod verify;

use std::num::NonZeroU64;
use std::time::Duration;

use elastickv_proto::v1;
use elastickv_proto::v1::follow_job_response::Outcome;
use elastickv_types::millis;

pub(crate) use job::{BackupTarget, LeaderJob};
pub(crate) use list::{kek_needs, known};

use self::args::{BackupCommand, CreateArgs, ScheduleArgs};
use self::reports::{BackupReport, BackupView, BackupsReport};
use crate::client::{CallPlan, Session, TimeLimit, backup_rpc};
use crate::error::{CliError, Code, ExitStatus};
use crate::report::CommandOutput;
use crate::runner::leader::{find_leader, leader_target};
use crate::runner::{CommandResult, CommandRunner};

const HOUR_MS: u64 = 3_600_000;
const DEFAULT_SCHEDULE: v1::BackupSchedule = v1::BackupSchedule {
    url: String::new(),
    every_ms: 15_000,
    full_every_ms: 24 * HOUR_MS,
    keep_ms: 7 * 24 * HOUR_MS,
    max_hold_ms: 4 * HOUR_MS,
};

pub(crate) async fn run(runner: CommandRunner<'_>, command: &BackupCommand) -> ExitStatus {
    let CommandRunner { session, ui, .. } = runner;
    match command {
        BackupCommand::Schedule(args) => runner.show(schedule(session, args)).await,
        BackupCommand::Create(args) => runner.show(create(session, args)).await,
        BackupCommand::List(args) => runner.show(list::run(session, args)).await,
        BackupCommand::Restore(args) if args.cancel => runner.show(restore::cancel(session, args)).await,
        BackupCommand::Restore(args) => runner.show(restore::run(session, ui, args)).await,
        BackupCommand::Verify(args) => runner.show(verify::run(session, args)).await,
        BackupCommand::Drill(args) => runner.show(drill::run(session, args)).await,
    }
}

async fn create(session: &Session, args: &CreateArgs) -> CommandResult<BackupReport> {
    let target = BackupTarget::parse(&args.target)?;
    let survey = find_leader(session, args.expect_cluster.as_deref()).await?;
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

async fn schedule(session: &Session, args: &ScheduleArgs) -> CommandResult<BackupsReport> {
    let url = args.target.as_deref().map(BackupTarget::parse).transpose()?.map(|target| target.to_string());
    let survey = find_leader(session, args.expect.expect_cluster.as_deref()).await?;
    // `--off` must also work if the cluster cannot decode its schedule.
    let current = if args.off { None } else { known(session, &survey).await?.schedule };
    let before = current.unwrap_or(DEFAULT_SCHEDULE);
    let or = |given: Option<Duration>, unchanged| given.map_or(unchanged, millis);
    let schedule = v1::BackupSchedule {
        url: url.unwrap_or(before.url),
        every_ms: or(args.every, before.every_ms),
        full_every_ms: or(args.full_every, before.full_every_ms),
        keep_ms: or(args.keep, before.keep_ms),
        max_hold_ms: or(args.max_gc_hold, before.max_hold_ms),
    };
    if schedule.url.is_empty() && !args.off {
        return Err(CliError::new(Code::Usage, "the cluster has no schedule yet, so a URL is required")
            .hint("{cli} backup schedule s3://BUCKET/PREFIX"));
    }
    session.progress().say("the nodes are testing the target");
    session.set_unknown_outcome_hint("run the same command again");
    let request = v1::ScheduleBackupsRequest { schedule: (!args.off).then_some(schedule) };
    let plan = CallPlan { time_limit: TimeLimit::Work, ..CallPlan::idempotent_write(leader_target(&survey)) };
    let response = session.call(plan, &request, backup_rpc::schedule_backups).await?.message;
    let report = list::report(session, &response.backups.unwrap_or_default());
    Ok(CommandOutput::changed(report, response.changed))
}
