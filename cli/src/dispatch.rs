//! Passes a command to the module of its group.

use std::ffi::OsString;

use futures_util::future::LocalBoxFuture;

use crate::args::GlobalArgs;
use crate::client::contexts::ContextSettings;
use crate::client::{ClusterAccess, Session};
use crate::cluster::{self, range};
use crate::command_list::{AdminCommand, Cli};
use crate::console::{self, ParsedCommand};
use crate::data::{dynamodb, kv, redis, s3, sqs};
use crate::error::ExitStatus;
use crate::report::Strictness;
use crate::runner::CommandRunner;
use crate::runner::protection::ProtectionCheck;
use crate::schema::{self, DocumentKind};
use crate::ui::Ui;
use crate::{
    audit, backup, certs, completion, context, demo, doctor, encryption, invocation, kms, man_pages, sharing,
    support_bundle, tools, users,
};

pub(crate) async fn run(cli: &Cli, settings: &ContextSettings, session: &Session, ui: &Ui) -> ExitStatus {
    let safety = cli.command.safety();
    let runner = CommandRunner {
        session,
        ui,
        settings,
        guard: ProtectionCheck::of(settings, safety),
        path: &cli.path,
        strictness: Strictness {
            detailed_exit_code: safety.is_some_and(|safety| safety.expect.detailed_exit_code),
            fail_on_warnings: cli.global.fail_on.is_some(),
        },
        unknown_path: |kind, query| DocumentKind::find(kind)?.unknown_path(query),
    };
    match &cli.command {
        AdminCommand::Cluster(command) => cluster::run(runner, command).await,
        AdminCommand::User(command) => users::run(runner, command).await,
        AdminCommand::Quota(command) => sharing::run_quota(runner, command).await,
        AdminCommand::Audit(command) => audit::run(runner, command).await,
        AdminCommand::Range(command) => range::run(runner, command).await,
        AdminCommand::Kv(command) => kv::run(runner, command).await,
        AdminCommand::Redis(command) => redis::run(runner, command).await,
        AdminCommand::Dynamodb(command) => dynamodb::run(runner, command).await,
        AdminCommand::Sqs(command) => sqs::run(runner, command).await,
        AdminCommand::S3(command) => s3::run(runner, command).await,
        AdminCommand::Encryption(command) => encryption::run(runner, command).await,
        AdminCommand::Kms(command) => kms::run(runner, command).await,
        AdminCommand::Certs(command) => certs::run(runner, command).await,
        AdminCommand::Backup(command) => backup::run(runner, command).await,
        AdminCommand::Context(command) => context::run(runner, &cli.global, command).await,
        AdminCommand::Doctor(args) => doctor::run(runner, args).await,
        AdminCommand::Ui(args) => console::run(runner, &cli.global, args, parse_for_console).await,
        AdminCommand::SupportBundle(args) => runner.show(support_bundle::run(session, args, ui.cli())).await,
        AdminCommand::Demo(args) => demo::run(runner, args).await,
        AdminCommand::Version => runner.show(async { Ok(tools::version()) }).await,
        AdminCommand::Explain(args) => runner.show(async { tools::explain(args, ui.cli()) }).await,
        AdminCommand::Schema(args) => match args.kind.as_deref().filter(|_| !args.list) {
            Some(kind) => runner.show(async { schema::show(kind) }).await,
            None => runner.show(async { Ok(schema::list()) }).await,
        },
        AdminCommand::Completions(args) => runner.show(async { Ok(completion::run(args)) }).await,
        AdminCommand::Man(args) => runner.show(async { man_pages::run(args) }).await,
    }
}

fn parse_for_console(line: &[OsString], global: GlobalArgs) -> Result<Box<dyn ParsedCommand>, clap::Error> {
    Ok(Box::new(Cli { global, ..Cli::of_line(line)? }))
}

impl ParsedCommand for Cli {
    fn changes_cluster(&self) -> bool {
        self.command.safety().is_some()
    }

    fn session(&self, access: ClusterAccess) -> Session {
        invocation::session(self, access)
    }

    fn run<'a>(
        &'a self,
        settings: &'a ContextSettings,
        session: &'a Session,
        ui: &'a Ui,
    ) -> LocalBoxFuture<'a, ExitStatus> {
        Box::pin(run(self, settings, session, ui))
    }
}
