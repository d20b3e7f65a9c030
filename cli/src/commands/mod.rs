//! Commands take arguments and return a report. Each command has its own file, but small related commands share a file.

pub mod backup;
pub mod certs;
pub mod cluster;
mod confirm;
mod console;
pub mod context;
pub mod demo;
pub mod doctor;
mod dynamodb;
pub mod encryption;
mod entries;
pub mod kms;
pub mod kv;
mod leader;
mod offline;
mod offline_errors;
mod placement;
mod protection;
mod range;
mod recover;
mod redis;
mod s3;
mod scan_leak;
mod sqs;
mod support_bundle;
mod tools;
mod user;
mod watch;

use std::fmt::Display;
use std::io;
use std::time::Duration;

use elastickv_proto::v1::Protocol;
use tonic::Streaming;

use crate::args::rewrite::RateLimit;
use crate::args::{AdminCommand, Cli, DynamodbCommand, RedisCommand, S3Command, ScanCommand};
use crate::client::Session;
use crate::contexts::ContextSettings;
use crate::error::{CliError, Code, ExitStatus, Warning};
use crate::model::{CommandOutput, FinishedCommand, Report, Strictness};
use crate::run::run_interruptibly;
use crate::schema::DocumentKind;
use crate::ui::Ui;
use protection::ProtectionCheck;

type CommandResult<R> = Result<CommandOutput<R>, CliError>;

/// Runs a command and prints its result.
#[derive(Debug, Clone, Copy)]
pub struct CommandRunner<'a> {
    pub session: &'a Session,
    pub ui: &'a Ui,
    settings: &'a ContextSettings,
    guard: Option<ProtectionCheck<'a>>,
    path: &'a str,
    strictness: Strictness,
}

impl CommandRunner<'_> {
    /// Does the work and prints its result. In a protected context, this method asks for confirmation first.
    pub async fn show<R: Report>(self, work: impl Future<Output = CommandResult<R>>) -> ExitStatus {
        self.ui.finish(self.finished(self.perform(R::KIND, work).await))
    }

    /// Runs `work` until it ends or a signal interrupts it. `kind` is the `Report::KIND` of the command.
    async fn perform<T>(
        self,
        kind: &str,
        work: impl Future<Output = Result<T, CliError>>,
    ) -> Result<T, CliError> {
        let guarded = async {
            self.check_query(kind)?;
            if let Some(guard) = &self.guard {
                guard.enforce(self.session, self.ui).await?;
            }
            work.await
        };
        run_interruptibly(self.session, self.ui, guarded).await
    }

    fn finished<R>(self, result: CommandResult<R>) -> FinishedCommand<R> {
        FinishedCommand::new(self.path, result, self.session.facts(), self.strictness)
    }

    /// Rejects a `--query` for a field that the report does not have. This check runs before any request is sent.
    fn check_query(&self, kind: &str) -> Result<(), CliError> {
        let unknown = self.ui.query().and_then(|query| DocumentKind::find(kind)?.unknown_path(query));
        let Some(path) = unknown else { return Ok(()) };
        let text = format!("--query: {kind} documents have no {path}");
        Err(CliError::new(Code::Usage, text).hint(format!("{{cli}} schema {kind}   # shows all fields")))
    }

    /// Rejects an option if the output format is machine-readable. Clap cannot check this combination.
    fn refuse_for_machines(&self, flag: &str) -> Result<(), CliError> {
        if self.ui.format().is_for_machines() {
            let text = format!("{flag} cannot be used with the output formats json, yaml and ndjson");
            return Err(CliError::new(Code::Usage, text).hint("use -o table instead"));
        }
        Ok(())
    }

    fn default_rate(&self) -> RateLimit {
        self.settings.rewrite_rate.value.unwrap_or(RateLimit(None))
    }
}

pub async fn run(cli: &Cli, settings: &ContextSettings, session: &Session, ui: &Ui) -> ExitStatus {
    let safety = cli.command.safety();
    let strictness = Strictness {
        detailed_exit_code: safety.is_some_and(|safety| safety.expect.detailed_exit_code),
        fail_on_warnings: cli.global.fail_on.is_some(),
    };
    let guard = ProtectionCheck::of(settings, safety);
    let runner = CommandRunner { session, ui, settings, guard, path: &cli.path, strictness };
    match &cli.command {
        AdminCommand::Cluster(command) => cluster::run(runner, command).await,
        AdminCommand::User(command) => user::run(runner, command).await,
        AdminCommand::Range(command) => range::run(runner, command).await,
        AdminCommand::HotKeys(args) => {
            watch::watch(runner, &args.watching, || entries::hot_keys(session, args)).await
        }
        AdminCommand::Kv(command) => kv::run(runner, command).await,
        AdminCommand::Redis(RedisCommand::Keys { db, pattern, page }) => {
            runner.show(entries::list(session, Protocol::Redis, db, pattern, page)).await
        }
        AdminCommand::Redis(RedisCommand::Show { db, entry }) => {
            runner.show(entries::show(session, Protocol::Redis, db, entry)).await
        }
        AdminCommand::Redis(RedisCommand::Import(args)) => redis::import(runner, args).await,
        AdminCommand::Dynamodb(DynamodbCommand::Tables) => runner.show(dynamodb::tables(session)).await,
        AdminCommand::Dynamodb(DynamodbCommand::Items { table, page }) => {
            runner.show(entries::list(session, Protocol::Dynamodb, table, &None, page)).await
        }
        AdminCommand::Dynamodb(DynamodbCommand::Show { table, entry }) => {
            runner.show(entries::show(session, Protocol::Dynamodb, table, entry)).await
        }
        AdminCommand::Sqs(command) => sqs::run(runner, command).await,
        AdminCommand::S3(S3Command::Buckets(args)) => runner.show(s3::buckets(session, args)).await,
        AdminCommand::S3(S3Command::Objects { bucket, prefix, page }) => {
            runner.show(entries::list(session, Protocol::S3, bucket, prefix, page)).await
        }
        AdminCommand::S3(S3Command::Show { bucket, entry }) => {
            runner.show(entries::show(session, Protocol::S3, bucket, entry)).await
        }
        AdminCommand::Encryption(command) => encryption::run(runner, command).await,
        AdminCommand::Kms(command) => kms::run(runner, command).await,
        AdminCommand::Certs(command) => certs::run(runner, command).await,
        AdminCommand::Backup(command) => backup::run(runner, command).await,
        AdminCommand::Recover(args) => runner.show(recover::run(session, ui, args)).await,
        AdminCommand::Scan(ScanCommand::Leak(args)) => runner.show(scan_leak::run(session, args)).await,
        AdminCommand::Context(command) => context::run(runner, &cli.global, command).await,
        AdminCommand::Doctor(args) => doctor::run(runner, args).await,
        AdminCommand::Ui(args) => console::run(runner, &cli.global, args).await,
        AdminCommand::SupportBundle(args) => runner.show(support_bundle::run(session, args, ui.cli())).await,
        AdminCommand::Demo(command) => demo::run(runner, command).await,
        AdminCommand::Version => runner.show(async { Ok(tools::version()) }).await,
        AdminCommand::Explain(args) => runner.show(async { tools::explain(args, ui.cli()) }).await,
        AdminCommand::Schema(args) => match args.kind.as_deref().filter(|_| !args.list) {
            Some(kind) => runner.show(async { tools::schema(kind) }).await,
            None => runner.show(async { Ok(tools::schemas()) }).await,
        },
        AdminCommand::Completions(args) => runner.show(async { Ok(tools::completions(args)) }).await,
        AdminCommand::Man(args) => runner.show(async { tools::man(args) }).await,
    }
}

/// The next message. `None` at the end of the stream, after an error, or after the time limit.
async fn next_message<M>(stream: &mut Streaming<M>, time_limit: Duration) -> Option<M> {
    tokio::time::timeout(time_limit, stream.message()).await.ok()?.ok()?
}

fn warn_all(session: &Session, warnings: impl IntoIterator<Item = Warning>) {
    warnings.into_iter().for_each(|warning| session.warn(warning));
}

/// Converts an I/O error on a local file. `what` is its path.
fn file_error(what: impl Display) -> impl Fn(io::Error) -> CliError {
    move |error| CliError::new(Code::LocalFile, format!("{what}: {error}"))
}
