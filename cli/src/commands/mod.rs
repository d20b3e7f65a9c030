//! Commands take arguments and return a report. Each command has its own file, but small related commands share a file.

pub mod backup;
pub mod certs;
pub mod cluster;
mod confirm;
mod console;
pub mod context;
pub mod demo;
pub mod dispatch;
pub mod doctor;
mod dynamodb;
pub mod encryption;
mod entries;
mod hot_keys;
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

use tonic::Streaming;

use crate::args::Cli;
use crate::args::rewrite::RateLimit;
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

impl<'a> CommandRunner<'a> {
    pub fn new(cli: &'a Cli, settings: &'a ContextSettings, session: &'a Session, ui: &'a Ui) -> Self {
        let safety = cli.command.safety();
        let strictness = Strictness {
            detailed_exit_code: safety.is_some_and(|safety| safety.expect.detailed_exit_code),
            fail_on_warnings: cli.global.fail_on.is_some(),
        };
        let guard = ProtectionCheck::of(settings, safety);
        Self { session, ui, settings, guard, path: &cli.path, strictness }
    }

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
