//! Runs a command for the console.

use futures_util::future::LocalBoxFuture;

use std::ffi::OsString;
use std::fmt;
use std::ops::Deref;
use std::rc::Rc;
use std::time::Duration;

use super::Console;
use crate::args::credentials::quoted;
use crate::args::{GlobalArgs, PROGRAM};
use crate::client::contexts::ContextSettings;
use crate::client::{ClusterAccess, Session};
use crate::error::{CliError, Code, ExitStatus};
use crate::output::notation::Notation;
use crate::report::Report;
use crate::ui::{Capture, Ui};

/// Without a leader, a panel shows its error after this time.
const QUERY_DEADLINE: Duration = Duration::from_secs(4);

/// Parses a command line, and replaces its global options. The dispatcher passes this function to the console.
pub type CommandParser = fn(&[OsString], GlobalArgs) -> Result<Box<dyn ParsedCommand>, clap::Error>;

pub trait ParsedCommand {
    fn changes_cluster(&self) -> bool;
    fn session(&self, access: ClusterAccess) -> Session;
    fn run<'a>(
        &'a self,
        settings: &'a ContextSettings,
        session: &'a Session,
        ui: &'a Ui,
    ) -> LocalBoxFuture<'a, ExitStatus>;
}

/// The words of a command. Text from a request is always a value, and can never become an option.
#[derive(Clone)]
pub struct CommandLine {
    command: &'static str,
    options: Vec<(&'static str, String)>,
    arguments: Vec<String>,
}

/// A command that is running or has ended.
pub struct CommandRun {
    pub line: CommandLine,
    /// `None` if the command was refused.
    invocation: Option<(Box<dyn ParsedCommand>, Session)>,
    capture: Rc<Capture>,
}

impl CommandLine {
    pub fn new(command: &'static str) -> Self {
        Self { command, options: Vec::new(), arguments: Vec::new() }
    }

    /// An option without a value is left out.
    pub fn option(mut self, name: &'static str, value: impl ToString) -> Self {
        self.options.extend(Some((name, value.to_string())).filter(|(_, value)| !value.is_empty()));
        self
    }

    pub fn argument(mut self, value: &str) -> Self {
        self.arguments.push(value.to_owned());
        self
    }

    /// Links have keys in the notation `escaped`. Without a backslash, that is the same as the default notation.
    pub fn with_escaped_keys(self) -> Self {
        let mut values = self.options.iter().map(|(_, value)| value).chain(&self.arguments);
        if values.any(|value| value.contains('\\')) { self.option("--keys", "escaped") } else { self }
    }

    fn words(&self) -> Vec<String> {
        let mut words = Vec::from_iter(self.command.split(' ').map(str::to_owned));
        for (name, value) in &self.options {
            if value.starts_with('-') {
                words.push(format!("{name}={value}"));
            } else {
                words.extend([(*name).to_owned(), value.clone()]);
            }
        }
        words.extend(self.arguments.iter().any(|value| value.starts_with('-')).then(|| "--".to_owned()));
        words.extend(self.arguments.iter().cloned());
        words
    }
}

/// The line for a shell, without the name of the program.
impl fmt::Display for CommandLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = self.words().into_iter().map(|word| quoted(&Notation::Text.show(word.as_bytes())));
        f.write_str(&words.collect::<Vec<_>>().join(" "))
    }
}

impl Deref for CommandRun {
    type Target = Capture;

    fn deref(&self) -> &Capture {
        &self.capture
    }
}

impl CommandRun {
    pub fn report<R: Report>(&self) -> Option<&R> {
        self.outcome()?.report()
    }

    pub fn error(&self) -> Option<&CliError> {
        self.outcome()?.error.as_ref()
    }

    pub fn session(&self) -> Option<&Session> {
        self.invocation.as_ref().map(|(_, session)| session)
    }

    /// Repeating the command would only fill the audit log.
    pub fn is_denied(&self) -> bool {
        self.error().is_some_and(|error| matches!(error.code(), Code::NotPermitted | Code::Unauthenticated))
    }
}

impl Console<'_> {
    /// Runs a command that changes nothing.
    pub(super) async fn query(&self, line: CommandLine) -> CommandRun {
        let run = self.prepare(line, self.global.deadline.or(Some(QUERY_DEADLINE)), false);
        self.execute(&run).await;
        run
    }

    /// For a panel that is also useful without this command. `None` if the operator may not run it.
    pub(super) async fn query_if_permitted(&self, command: &'static str) -> Option<CommandRun> {
        if self.denied.borrow().contains(command) {
            return None;
        }
        let run = self.query(CommandLine::new(command)).await;
        self.denied
            .borrow_mut()
            .extend(run.error().is_some_and(|error| error.code() == Code::NotPermitted).then_some(command));
        Some(run).filter(|run| !run.is_denied())
    }

    pub(super) fn prepare(
        &self,
        line: CommandLine,
        deadline: Option<Duration>,
        may_change: bool,
    ) -> CommandRun {
        let words = Vec::from_iter([PROGRAM.to_owned()].into_iter().chain(line.words()).map(OsString::from));
        let capture = Rc::<Capture>::default();
        let command = match (self.parse)(&words, GlobalArgs { deadline, ..self.global.clone() }) {
            Ok(command) if command.changes_cluster() && !may_change => {
                Err("the console is read-only".to_owned())
            }
            Ok(command) => Ok(command),
            Err(error) => Err(error.to_string().lines().next().unwrap_or_default().replace("error: ", "")),
        };
        let command = command.map_err(|reason| capture.refuse(CliError::new(Code::Usage, reason))).ok();
        let invocation = command.map(|command| {
            let session = command.session(self.runner.session.access().clone());
            (command, session)
        });
        CommandRun { line, invocation, capture }
    }

    pub(super) async fn execute(&self, run: &CommandRun) {
        if let Some((command, session)) = &run.invocation {
            let ui = Ui::capturing(self.global, run.capture.clone());
            command.run(self.runner.settings, session, &ui).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_from_a_request_never_becomes_an_option() {
        let line = CommandLine::new("kv show").option("--limit", "--help").option("--from", "");
        let line = line.argument("--key-file=/etc/passwd").argument("it's\n\\x00").with_escaped_keys();
        let shown = r"kv show '--limit=--help' --keys escaped -- '--key-file=/etc/passwd' 'it'\''s\n\x00'";
        assert_eq!(line.to_string(), shown);
    }
}
