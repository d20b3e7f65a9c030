//! Keeps the result and the questions of a command for the console.

use std::any::Any;
use std::cell::{OnceCell, RefCell};
use std::time::Duration;

use tokio::sync::oneshot;

use crate::args::OutputFormat;
use crate::error::{CliError, ExitStatus, Warning};
use crate::output::Table;
use crate::report::{FinishedCommand, Report};

/// A question on a page that was closed must not wait forever.
const ANSWER_TIME: Duration = Duration::from_mins(10);

#[derive(Default, Debug)]
pub struct Capture {
    question: RefCell<Option<(String, oneshot::Sender<String>)>>,
    outcome: OnceCell<CapturedResult>,
}

#[derive(Default, Debug)]
pub struct CapturedResult {
    report: Option<Box<dyn Any>>,
    pub table: Table,
    /// What the command prints instead of the table, if it has such a form.
    pub verbatim: Option<Vec<u8>>,
    pub error: Option<CliError>,
    pub warnings: Vec<Warning>,
}

impl CapturedResult {
    /// `None` if the command has failed without a report.
    pub fn report<R: Report>(&self) -> Option<&R> {
        self.report.as_ref()?.downcast_ref()
    }
}

impl Capture {
    /// `None` while the command runs.
    pub fn outcome(&self) -> Option<&CapturedResult> {
        self.outcome.get()
    }

    pub fn question(&self) -> Option<String> {
        self.question.borrow().as_ref().map(|(text, _)| text.clone())
    }

    /// Does nothing unless the command is waiting for an answer.
    pub fn answer(&self, text: &str) {
        if let Some((_, sender)) = self.question.take() {
            sender.send(text.trim().to_owned()).ok();
        }
    }

    pub fn refuse(&self, error: CliError) {
        self.outcome.get_or_init(|| CapturedResult { error: Some(error), ..CapturedResult::default() });
    }

    pub(super) async fn ask(&self, question: &str) -> Option<String> {
        let (sender, receiver) = oneshot::channel();
        self.question.replace(Some((question.to_owned(), sender)));
        let answer = tokio::time::timeout(ANSWER_TIME, receiver).await;
        self.question.take();
        answer.ok()?.ok()
    }

    pub(super) fn finish<R: Report>(&self, finished: FinishedCommand<R>) -> ExitStatus {
        let mut outcome = CapturedResult {
            error: finished.error().cloned(),
            warnings: finished.facts.warnings,
            ..CapturedResult::default()
        };
        if let Ok(output) = finished.result {
            outcome.warnings.retain(|warning| !output.report.tells(warning));
            outcome.table = output.report.table();
            outcome.verbatim = output.report.verbatim(OutputFormat::Table);
            outcome.report = Some(Box::new(output.report));
        }
        self.outcome.get_or_init(|| outcome);
        finished.exit
    }
}
