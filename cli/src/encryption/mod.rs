//! `encryption …`

pub mod args;
pub(crate) mod check;
mod enable;
mod epochs;
mod erase;
mod evidence;
mod follow;
mod goal;
pub(crate) mod history;
pub(crate) mod keys;
pub(crate) mod operation;
mod policy;
mod replace;
mod replace_kek;
pub mod reports;
mod resync_sidecar;
mod retire;
mod retire_all;
pub(crate) mod rewrite;
pub mod scan;
pub(crate) mod status;
mod verify;
mod writers;

use elastickv_proto::v1::change_job_request::Change;
use elastickv_proto::v1::{CancelJob, PauseJob, ResumeJob, SetJobRate};

use self::args::keys::KeysCommand;
use self::args::rewrite::{RewriteArgs, RewriteCommand};
use self::args::{EncryptionCommand, OperationArgs, RetireArgs};
use self::operation::EncryptionStep;
use self::reports::DisableReport;
use crate::client::{Session, Survey};
use crate::cluster::reports::silent_members;
use crate::error::{CliError, ExitStatus};
use crate::report::CommandOutput;
use crate::runner::watch::watch;
use crate::runner::{CommandRunner, leader, warn_all};

pub(crate) async fn run(runner: CommandRunner<'_>, command: &EncryptionCommand) -> ExitStatus {
    let CommandRunner { session, .. } = runner;
    match command {
        EncryptionCommand::Status(args) => watch(runner, &args.watching, || status::run(session, args)).await,
        EncryptionCommand::Enable(args) => {
            runner.show(enable::run(session, runner.ui, args, runner.default_rate())).await
        }
        EncryptionCommand::Bootstrap(args) => step(runner, EncryptionStep::Bootstrap, args).await,
        EncryptionCommand::EnableStorageEnvelope(args) => {
            step(runner, EncryptionStep::EnableStorage, args).await
        }
        EncryptionCommand::EnableRaftEnvelope(args) => step(runner, EncryptionStep::EnableRaft, args).await,
        EncryptionCommand::RotateDek(args) => {
            step(runner, EncryptionStep::Rotate(args.purpose), &args.step).await
        }
        EncryptionCommand::ReplaceDeks(args) => {
            runner.show(replace::run(session, runner.ui, args, runner.default_rate())).await
        }
        EncryptionCommand::ReplaceKek(args) => {
            runner.show(replace_kek::run(session, runner.ui, args, runner.default_rate())).await
        }
        EncryptionCommand::Erase(args) => {
            runner.show(erase::run(session, runner.ui, args, runner.default_rate())).await
        }
        EncryptionCommand::Goal(command) => runner.show(goal::run(session, command)).await,
        EncryptionCommand::Policy(args) => runner.show(policy::run(session, args)).await,
        EncryptionCommand::RewrapDeks(args) => step(runner, EncryptionStep::Rewrap, args).await,
        EncryptionCommand::Rewrite(args) => run_rewrite(runner, args).await,
        EncryptionCommand::RetireDek(args) => run_retire(runner, args).await,
        EncryptionCommand::RegisterWriter(args) => runner.show(writers::register(session, args)).await,
        EncryptionCommand::Scan(args) => runner.show(scan::run(session, args)).await,
        EncryptionCommand::Keys(KeysCommand::List(args)) => runner.show(keys::list(session, args)).await,
        EncryptionCommand::Keys(KeysCommand::Show(args)) => runner.show(keys::show(session, args)).await,
        EncryptionCommand::History(args) => match &args.id {
            Some(id) => runner.show(history::show(session, *id)).await,
            None => runner.show(history::run(session, args.limit)).await,
        },
        EncryptionCommand::Report(args) => runner.show(evidence::run(session, args)).await,
        EncryptionCommand::ResyncSidecar(args) => {
            runner.show(resync_sidecar::run(session, args, runner.settings.is_named())).await
        }
        EncryptionCommand::Disable => {
            let report = DisableReport::default();
            let problem = report.problem();
            runner.show(async { Ok(CommandOutput::read(report).with_problem(Some(problem))) }).await
        }
        EncryptionCommand::ProbeNodeId(args) => runner.show(writers::probe_node_id(session, args)).await,
    }
}

async fn run_rewrite(runner: CommandRunner<'_>, args: &RewriteArgs) -> ExitStatus {
    let session = runner.session;
    let (expect, change) = match &args.command {
        None => return runner.show(rewrite::start(session, &args.start, runner.default_rate())).await,
        Some(RewriteCommand::Status(args)) => return runner.show(rewrite::status(session, args)).await,
        Some(RewriteCommand::Pause(args)) => (&args.expect, Change::Pause(PauseJob {})),
        Some(RewriteCommand::Resume(args)) => (&args.expect, Change::Resume(ResumeJob {})),
        Some(RewriteCommand::Cancel(args)) => (&args.expect, Change::Cancel(CancelJob {})),
        Some(RewriteCommand::SetRate(args)) => {
            (&args.expect, Change::SetRate(SetJobRate { rate: args.rate.to_wire() }))
        }
    };
    runner.show(rewrite::change(session, expect, change)).await
}

async fn run_retire(runner: CommandRunner<'_>, args: &RetireArgs) -> ExitStatus {
    let CommandRunner { session, ui, .. } = runner;
    if session.is_dry_run() && !args.all {
        runner.show(retire::simulate(session, args)).await
    } else if args.all {
        runner.show(retire_all::run(session, ui, args, runner.default_rate())).await
    } else {
        runner.show(retire::run(session, ui, args, runner.default_rate())).await
    }
}

/// Starts an operation. With `--dry-run`, only its checks run.
async fn step(runner: CommandRunner<'_>, step: EncryptionStep, args: &OperationArgs) -> ExitStatus {
    let CommandRunner { session, ui, .. } = runner;
    if session.is_dry_run() {
        return runner.show(check::preview(session, step, args)).await;
    }
    runner.show(operation::run(session, ui, step, args)).await
}

/// Queries all members, and warns about each member that does not answer.
async fn query_members(session: &Session) -> Result<Survey, CliError> {
    let survey = leader::query_members(session).await?;
    warn_all(session, silent_members(&survey));
    Ok(survey)
}
