//! What all commands share: the runner, confirmations, the search for the leader, and access to local files.

pub mod confirm;
pub mod leader;
pub mod offline;
mod offline_errors;
pub mod protection;
pub mod resume;
pub mod signals;
pub mod watch;

use std::fmt::Display;
use std::io;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use tonic::Streaming;

use self::protection::ProtectionCheck;
use self::signals::run_interruptibly;
use crate::args::sizes::RateLimit;
use crate::client::Session;
use crate::client::contexts::ContextSettings;
use crate::error::{CliError, Code, ExitStatus, Warning};
use crate::output::Query;
use crate::report::{CommandOutput, FinishedCommand, PreviewReport, Report, Strictness};
use crate::ui::Ui;

pub type CommandResult<R> = Result<CommandOutput<R>, CliError>;

/// Runs a command and prints its result.
#[derive(Debug, Clone, Copy)]
pub struct CommandRunner<'a> {
    pub session: &'a Session,
    pub ui: &'a Ui,
    pub settings: &'a ContextSettings,
    pub guard: Option<ProtectionCheck<'a>>,
    pub path: &'a str,
    pub strictness: Strictness,
    /// Returns the first path of a query that documents of the given kind do not have.
    pub unknown_path: fn(&str, &Query) -> Option<String>,
}

impl<'a> CommandRunner<'a> {
    /// Does the work and prints its result. In a protected context, this method asks for confirmation first.
    ///
    /// The futures are boxed. Otherwise, each caller would contain the state and the drop code of all its commands.
    pub fn show<R: Report>(
        self,
        work: impl Future<Output = CommandResult<R>> + 'a,
    ) -> LocalBoxFuture<'a, ExitStatus> {
        let work = work.boxed_local();
        Box::pin(async move { self.print(self.finished(self.perform(R::KIND, work).await)) })
    }

    /// Prints the result, or the preview if a dry run has ended the command.
    pub fn print<R: Report>(self, mut finished: FinishedCommand<R>) -> ExitStatus {
        let unchecked = self.session.unchecked();
        if let Some(effects) = self.session.previewed_effects(finished.error().is_some()) {
            return self
                .ui
                .finish(self.finished(Ok(CommandOutput::read(PreviewReport { effects, unchecked }))));
        }
        if finished.result.is_ok() {
            let warning = |condition| Warning::new(Code::NotLookedAt, format!("not checked: {condition}"));
            finished.facts.warnings.extend(unchecked.into_iter().map(warning));
        }
        self.ui.finish(finished)
    }

    /// Runs `work` until it ends or a signal interrupts it. `kind` is the `Report::KIND` of the command.
    pub(crate) async fn perform<T>(
        self,
        kind: &str,
        work: impl Future<Output = Result<T, CliError>>,
    ) -> Result<T, CliError> {
        let guarded = async {
            if !self.session.is_dry_run() || self.check_query(PreviewReport::KIND).is_err() {
                self.check_query(kind)?;
            }
            if let Some(guard) = &self.guard {
                guard.enforce(self.session, self.ui).boxed_local().await?;
            }
            work.await
        };
        run_interruptibly(self.session, self.ui, guarded).await
    }

    pub fn finished<R>(self, result: CommandResult<R>) -> FinishedCommand<R> {
        FinishedCommand::new(self.path, result, self.session.facts(), self.strictness)
    }

    /// Rejects a `--query` for a field that the report does not have. This check runs before any request is sent.
    fn check_query(&self, kind: &str) -> Result<(), CliError> {
        let unknown = self.ui.query().and_then(|query| (self.unknown_path)(kind, query));
        let Some(path) = unknown else { return Ok(()) };
        let text = format!("--query: {kind} documents have no {path}");
        Err(CliError::new(Code::Usage, text).hint(format!("{{cli}} schema {kind}   # shows all fields")))
    }

    /// Rejects an option if the output format is machine-readable. Clap cannot check this combination.
    pub fn refuse_for_machines(&self, flag: &str) -> Result<(), CliError> {
        if self.ui.format().is_for_machines() {
            let text = format!("{flag} cannot be used with the output formats json, yaml and ndjson");
            return Err(CliError::new(Code::Usage, text).hint("use -o table instead"));
        }
        Ok(())
    }

    pub fn default_rate(&self) -> RateLimit {
        self.settings.rewrite_rate.value.unwrap_or(RateLimit(None))
    }
}

/// The next message. `None` at the end of the stream, after an error, or after the time limit.
pub(crate) async fn next_message<M>(stream: &mut Streaming<M>, time_limit: Duration) -> Option<M> {
    tokio::time::timeout(time_limit, stream.message()).await.ok()?.ok()?
}

pub fn warn_all(session: &Session, warnings: impl IntoIterator<Item = Warning>) {
    warnings.into_iter().for_each(|warning| session.warn(warning));
}

/// Converts an I/O error on a local file. `what` is its path.
pub fn file_error(what: impl Display) -> impl Fn(io::Error) -> CliError {
    move |error| CliError::new(Code::LocalFile, format!("{what}: {error}"))
}
