//! Reports: the results of commands. Their serialized fields are a stable interface.

pub mod envelope;
mod kek;
pub(crate) mod missing_answers;
pub mod service;

pub use kek::KekView;

use schemars::JsonSchema;
use serde::Serialize;

use crate::args::OutputFormat;
use crate::client::CommandFacts;
use crate::error::{CliError, Code, ExitStatus, Warning};
use crate::output::{Cell, Table, Tone, human};

/// The result of a command. It can be serialized for programs, and shown as a table to people.
pub trait Report: Serialize + JsonSchema + 'static {
    /// The value of the field `kind` in machine-readable output.
    const KIND: &'static str;

    fn table(&self) -> Table;

    /// The essential values, as lines for scripts.
    fn short(&self) -> String {
        human::render_short(&self.table())
    }

    /// Whether the text form already shows this warning. If so, the warning is not printed again.
    fn tells(&self, _warning: &Warning) -> bool {
        false
    }

    /// The result as raw bytes, if it is printed without a table.
    fn verbatim(&self, _format: OutputFormat) -> Option<Vec<u8>> {
        None
    }
}

/// The result of `--dry-run`, unless the command has a more detailed report for it.
#[derive(Debug, Serialize, JsonSchema)]
pub struct PreviewReport {
    /// What the command would do.
    pub effects: Vec<String>,
    /// The conditions that only the real change can check.
    pub unchecked: Vec<String>,
}

impl Report for PreviewReport {
    const KIND: &'static str = "Preview";

    fn table(&self) -> Table {
        Table::new()
            .line("Dry run: nothing was changed. Without --dry-run:")
            .lines(self.effects.iter().map(|effect| format!("- {effect}")))
            .lines(
                self.unchecked
                    .iter()
                    .map(|condition| Cell::new(Tone::Dim, format!("Not checked: {condition}."))),
            )
    }

    fn short(&self) -> String {
        self.effects.join("\n") + "\n"
    }
}

/// A placeholder for the report of a command that did not start.
#[derive(Debug, Serialize, JsonSchema)]
pub struct NoReport;

impl Report for NoReport {
    const KIND: &'static str = "Usage";

    fn table(&self) -> Table {
        Table::new()
    }
}

/// The report of a command, and whether the command succeeded.
#[derive(Debug)]
pub struct CommandOutput<R> {
    pub report: R,
    /// Whether anything in the cluster has changed. `None` if unknown.
    pub changed: Option<bool>,
    /// The error of the command. A command can have a report and still fail, for example if one member failed.
    pub problem: Option<CliError>,
}

impl<R> CommandOutput<R> {
    /// A command that changed nothing.
    pub fn read(report: R) -> Self {
        Self { report, changed: Some(false), problem: None }
    }

    pub fn changed(report: R, changed: impl Into<Option<bool>>) -> Self {
        Self { report, changed: changed.into(), problem: None }
    }

    pub fn with_problem(mut self, problem: Option<CliError>) -> Self {
        self.problem = problem;
        self
    }

    /// The report of a dry run would describe changes that have not happened, so its problem replaces it.
    pub fn unless_refused_preview(self, is_dry_run: bool) -> Result<Self, CliError> {
        match self.problem.clone().filter(|_| is_dry_run) {
            Some(problem) => {
                Err(problem
                    .state("nothing was changed; without --dry-run, the command succeeds only in part"))
            }
            None => Ok(self),
        }
    }
}

/// A result, ready to be printed.
#[derive(Debug)]
pub struct FinishedCommand<R> {
    pub command: String,
    pub result: Result<CommandOutput<R>, CliError>,
    pub facts: CommandFacts,
    pub exit: ExitStatus,
}

/// Options that change the exit status of a successful command.
#[derive(Clone, Copy, Debug, Default)]
pub struct Strictness {
    pub fail_on_warnings: bool,
    pub detailed_exit_code: bool,
}

impl<R> FinishedCommand<R> {
    pub fn new(
        command: impl Into<String>,
        result: Result<CommandOutput<R>, CliError>,
        facts: CommandFacts,
        strictness: Strictness,
    ) -> Self {
        let exit = match &result {
            Err(error) | Ok(CommandOutput { problem: Some(error), .. }) => error.exit(),
            Ok(_) if strictness.fail_on_warnings && !facts.warnings.is_empty() => ExitStatus::Warnings,
            Ok(CommandOutput { changed: Some(false), .. }) if strictness.detailed_exit_code => {
                ExitStatus::NothingToDo
            }
            Ok(_) => ExitStatus::Done,
        };
        Self { command: command.into(), result, facts, exit }
    }

    pub fn error(&self) -> Option<&CliError> {
        match &self.result {
            Ok(output) => output.problem.as_ref(),
            Err(error) => Some(error),
        }
    }

    /// Whether anything in the cluster has changed. `None` if this is unknown.
    pub fn changed(&self) -> Option<bool> {
        match &self.result {
            Err(_) if self.facts.is_dry_run => Some(false),
            Ok(output) => output.changed,
            Err(error) => {
                let still_running =
                    matches!(error.code(), Code::OperationGoesOn | Code::JobGoesOn | Code::MovesGoOn);
                // Some steps of the command may have been executed.
                let partial = matches!(error.exit(), ExitStatus::OutcomeUnknown | ExitStatus::Partial);
                (!still_running && !partial).then_some(false)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_takes_precedence_in_the_exit_status() {
        let exit = |result, warnings, strictness| {
            let warnings = vec![Warning::new(Code::MixedBuilds, "two"); warnings];
            let facts = CommandFacts { warnings, ..CommandFacts::default() };
            FinishedCommand::new("x", result, facts, strictness).exit
        };
        let strict = Strictness { fail_on_warnings: true, detailed_exit_code: true };
        let lax = Strictness::default();
        let problem =
            CommandOutput::read(()).with_problem(Some(CliError::new(Code::Partial, "one is silent")));
        assert_eq!(exit(Ok(problem), 1, strict), ExitStatus::Partial);
        assert_eq!(exit(Ok(CommandOutput::read(())), 1, strict), ExitStatus::Warnings);
        assert_eq!(exit(Ok(CommandOutput::read(())), 1, lax), ExitStatus::Done);
        assert_eq!(exit(Ok(CommandOutput::changed((), false)), 0, strict), ExitStatus::NothingToDo);
        assert_eq!(exit(Ok(CommandOutput::changed((), true)), 0, strict), ExitStatus::Done);
        assert_eq!(exit(Err(CliError::new(Code::NoLeader, "none")), 0, lax), ExitStatus::NotConnected);
    }

    #[test]
    fn the_field_named_changed_is_unknown_if_the_outcome_is_not_known_yet() {
        let changed = |result| {
            FinishedCommand::new("x", result, CommandFacts::default(), Strictness::default()).changed()
        };
        let failed = |code| changed(Err::<CommandOutput<()>, _>(CliError::new(code, "")));
        assert_eq!(failed(Code::NoLeader), Some(false));
        for code in [Code::OutcomeUnknown, Code::WrittenInPart, Code::OperationGoesOn, Code::JobGoesOn] {
            assert_eq!(failed(code), None, "{code}");
        }
        assert_eq!(changed(Ok(CommandOutput::changed((), None))), None);
    }
}
