//! Prints results to standard output and everything else to standard error. No other module prints.
//!
//! If the reader closes the pipe early (`| head -1`), printing stops. This is not an error, and the exit status
//! does not change.

mod capture;

use std::cell::Cell;
use std::io::{self, IsTerminal, Write};
use std::rc::Rc;
use std::time::Duration;

use anstream::stream::RawStream;
use anstream::{AutoStream, ColorChoice};
use elastickv_sys::task;
use serde::Serialize;
use unicode_width::UnicodeWidthStr;

use crate::args::{Colour, GlobalArgs, OutputFormat, PROGRAM, ProgressStyle};
use crate::error::{CliError, Code, ExitStatus};
use crate::output::amounts::{duration_text, utc};
use crate::output::layout::ColumnSelection;
use crate::output::{Query, Theme, Tone, failure, human};
use crate::report::{FinishedCommand, Report, envelope};

pub use capture::{Capture, CapturedResult};

const MIN_WIDTH: usize = 20;

/// The output streams and their capabilities.
#[derive(Debug)]
pub struct Ui {
    format: OutputFormat,
    query: Option<Query>,
    progress: ProgressStyle,
    /// Standard output is a terminal that can be redrawn.
    redraws: bool,
    theme: Theme,
    stderr_theme: Theme,
    cli: String,
    /// The reader of standard output has closed the pipe.
    closed: Cell<bool>,
    /// The cursor is at the end of a prompt.
    at_prompt: Cell<bool>,
    /// If set, it gets the result and the questions instead of the terminal.
    capture: Option<Rc<Capture>>,
}

impl Ui {
    pub fn new(global: &GlobalArgs) -> Self {
        Self {
            // A query selects parts of the JSON document.
            format: if global.query.is_some() { OutputFormat::Json } else { global.output },
            query: global.query.clone(),
            progress: global.progress,
            redraws: io::stdout().is_terminal() && !terminal_is_dumb(),
            theme: theme(&io::stdout(), global),
            stderr_theme: Theme { width: None, ..theme(&io::stderr(), global) },
            cli: global.pasteable(),
            closed: Cell::new(false),
            at_prompt: Cell::new(false),
            capture: None,
        }
    }

    /// For a command that the console runs.
    pub fn capturing(global: &GlobalArgs, capture: Rc<Capture>) -> Self {
        Self { progress: ProgressStyle::Off, capture: Some(capture), ..Self::new(global) }
    }

    /// The program name with its connection options. Error hints use this text to suggest a command.
    pub fn cli(&self) -> &str {
        &self.cli
    }

    pub fn format(&self) -> OutputFormat {
        self.format
    }

    pub fn query(&self) -> Option<&Query> {
        self.query.as_ref()
    }

    /// How to show progress. `Auto` is an animated line, which needs a terminal.
    pub fn progress_style(&self) -> ProgressStyle {
        match self.progress {
            ProgressStyle::Auto if !io::stderr().is_terminal() || terminal_is_dumb() => ProgressStyle::Plain,
            style => style,
        }
    }

    pub fn ascii(&self) -> bool {
        self.stderr_theme.ascii
    }

    /// Whether the operator can answer a prompt.
    pub fn can_ask(&self) -> bool {
        self.capture.is_some() || (io::stdin().is_terminal() && io::stderr().is_terminal())
    }

    /// Prints the result of a command and returns the exit status.
    pub fn finish<R: Report>(&self, finished: FinishedCommand<R>) -> ExitStatus {
        if let Some(capture) = &self.capture {
            return capture.finish(finished);
        }
        let finished = &finished;
        let shown = match (self.format, &self.query) {
            (_, Some(query)) => self.print_document(envelope::parts(finished, &self.cli, query)),
            (OutputFormat::Json, None) => self.print_document(envelope::json(finished, &self.cli)),
            (OutputFormat::Ndjson, None) => self.print_document(envelope::ndjson(finished, &self.cli)),
            (OutputFormat::Yaml, None) => self.print_document(envelope::yaml(finished, &self.cli)),
            (OutputFormat::Table | OutputFormat::Wide | OutputFormat::Short, None) => {
                self.print_text_report(finished)
            }
        };
        if let Some(error) = finished.error() {
            self.error(error);
        }
        match shown {
            Ok(()) => finished.exit,
            Err(error) => {
                let state =
                    "the command has finished, and its changes remain; only its result could not be printed";
                self.error(&output_error(&error).state(state));
                Code::LocalFile.exit()
            }
        }
    }

    /// Shows a plan on standard error, so that it is not lost if the command is interrupted later.
    pub fn preview(&self, report: &impl Report) {
        let theme = Theme { width: self.theme.width, ..self.stderr_theme };
        self.aside(&human::render(&report.table(), &theme, ColumnSelection::Everything).text);
    }

    /// Prints one result of `--watch`. Returns false if the output is closed.
    pub fn frame<R: Report>(
        &self,
        finished: &FinishedCommand<R>,
        now_ms: u64,
        every: Duration,
    ) -> Result<bool, CliError> {
        let text = match self.format {
            OutputFormat::Ndjson => envelope::ndjson(finished, &self.cli).map_err(io::Error::other),
            _ if self.redraws && self.format != OutputFormat::Short => Ok(self.redrawn(finished, every)),
            _ => Ok(watch_line(finished, now_ms)),
        };
        self.print_part(text)
    }

    /// Returns text that overwrites the previous result on the screen. Lines that do not fit are left out.
    fn redrawn<R: Report>(&self, finished: &FinishedCommand<R>, every: Duration) -> String {
        // The terminal may have been resized.
        let theme = Theme { width: width(true), ..self.theme };
        let mut text = match &finished.result {
            Ok(output) => self.render(&output.report, &theme).text,
            Err(error) => failure::four_lines(error, &self.cli, PROGRAM, &theme),
        };
        for warning in &finished.facts.warnings {
            text.push_str(&failure::warning_line(warning, &theme));
        }
        let footer = format!("every {}; Ctrl-C to stop", duration_text(every));
        let room = terminal_size::terminal_size().map_or(usize::MAX, |(_, height)| usize::from(height.0));
        let lines = fitting(&text, theme.width.unwrap_or(usize::MAX), room.saturating_sub(2));
        let rest = text.lines().count() - lines.len();
        let footer = if rest > 0 { format!("{rest} more lines   {footer}") } else { footer };
        let footer = self.theme.paint(Tone::Dim, &footer);
        // Start in the top left corner, and clear the rest of each line and of the screen.
        let body: String =
            lines.into_iter().chain([footer.as_str()]).map(|line| format!("{line}\x1b[K\n")).collect();
        format!("\x1b[H{body}\x1b[J")
    }

    /// Prints one item of a long result. Returns false if the output is closed.
    pub fn item<T: Serialize>(&self, kind: &'static str, item: &T) -> Result<bool, CliError> {
        self.print_part(envelope::item(kind, item).map_err(io::Error::other))
    }

    /// Prints raw bytes of a result. Returns false if the output is closed.
    pub fn bytes(&self, bytes: &[u8]) -> Result<bool, CliError> {
        self.print_part(Ok(bytes))
    }

    fn print_part(&self, text: io::Result<impl AsRef<[u8]>>) -> Result<bool, CliError> {
        text.and_then(|text| self.print(text.as_ref())).map_err(|error| output_error(&error))?;
        Ok(!self.closed.get())
    }

    pub fn text(&self, text: &str) -> ExitStatus {
        match self.print(text.as_bytes()) {
            Ok(()) => ExitStatus::Done,
            Err(_) => Code::LocalFile.exit(),
        }
    }

    /// Prints text to standard error.
    pub fn aside(&self, text: &str) {
        let mut err = io::stderr().lock();
        // If standard error cannot be written, the failure cannot be reported.
        let _ = err.write_all(text.as_bytes()).and_then(|()| err.flush());
    }

    /// Starts a new line after the terminal has echoed Ctrl-C. During a prompt, this method does nothing, because
    /// [`Ui::error`] prints the newline.
    pub fn behind_interrupt(&self) {
        if self.capture.is_none() && io::stderr().is_terminal() && !self.at_prompt.get() {
            self.aside("\n");
        }
    }

    pub fn error(&self, error: &CliError) {
        if self.at_prompt.replace(false) {
            self.aside("\n");
        }
        self.aside(&failure::four_lines(error, &self.cli, PROGRAM, &self.stderr_theme));
    }

    /// Asks a question on the terminal. Returns `None` at the end of the input.
    pub(crate) async fn ask(&self, question: &str) -> Option<String> {
        if let Some(capture) = &self.capture {
            return capture.ask(question).await;
        }
        self.aside(&self.stderr_theme.transliterate(question));
        self.at_prompt.set(true);
        let line = task::blocking(|| {
            let mut line = String::new();
            let read = io::stdin().read_line(&mut line);
            (read.ok()? > 0).then(|| line.trim().to_owned())
        });
        let line = line.await.ok().flatten();
        // After Ctrl-D, the cursor stays at the prompt. After Enter, it is on a new line.
        self.at_prompt.set(line.is_none());
        line
    }

    fn print_document(&self, text: Result<String, envelope::EnvelopeError>) -> io::Result<()> {
        self.print(text.map_err(io::Error::other)?.as_bytes())
    }

    fn print_text_report<R: Report>(&self, finished: &FinishedCommand<R>) -> io::Result<()> {
        let report = finished.result.as_ref().ok().map(|output| &output.report);
        let mut printed = Ok(());
        if let Some(bytes) = report.and_then(|report| report.verbatim(self.format)) {
            printed = self.print(&bytes);
        } else if let Some(report) = report {
            let human::Rendered { text, hidden } = self.render(report, &self.theme);
            printed = self.print(text.as_bytes());
            if !hidden.is_empty() {
                let note = format!("(not shown: {}; use -o wide)", hidden.join(", "));
                self.aside(&(self.stderr_theme.paint(Tone::Dim, &note) + "\n"));
            }
        }
        for warning in &finished.facts.warnings {
            if !report.is_some_and(|report| report.tells(warning)) {
                self.aside(&failure::warning_line(warning, &self.stderr_theme));
            }
        }
        printed
    }

    fn render<R: Report>(&self, report: &R, theme: &Theme) -> human::Rendered {
        match self.format {
            OutputFormat::Short => human::Rendered { text: report.short(), hidden: Vec::new() },
            OutputFormat::Wide => human::render(&report.table(), theme, ColumnSelection::Everything),
            _ => human::render(&report.table(), theme, ColumnSelection::Fitting),
        }
    }

    fn print(&self, bytes: &[u8]) -> io::Result<()> {
        if self.closed.get() {
            return Ok(());
        }
        let mut out = io::stdout().lock();
        match out.write_all(bytes).and_then(|()| out.flush()) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                self.closed.set(true);
                Ok(())
            }
            result => result,
        }
    }
}

fn output_error(error: &io::Error) -> CliError {
    CliError::new(Code::LocalFile, format!("standard output: {error}"))
}

/// The first lines that fit into this number of rows. A line that is wider than the terminal takes several rows.
fn fitting(text: &str, columns: usize, rows: usize) -> Vec<&str> {
    let mut left = rows;
    let fits = |line: &&str| {
        let wide = anstream::adapter::strip_str(line).to_string().width();
        let taken = wide.div_ceil(columns.max(1)).max(1);
        let fits = taken <= left;
        left = left.saturating_sub(taken);
        fits
    };
    text.lines().take_while(fits).collect()
}

/// One line for each result of `--watch`: time, summary and number of warnings.
fn watch_line<R: Report>(finished: &FinishedCommand<R>, now_ms: u64) -> String {
    let summary = match &finished.result {
        Ok(output) => output.report.short().lines().collect::<Vec<_>>().join("; "),
        Err(error) => format!("{} {}", error.code(), error.message()),
    };
    format!("{} {summary} warnings={}\n", utc(now_ms), finished.facts.warnings.len())
}

fn theme<S: IsTerminal + RawStream>(stream: &S, global: &GlobalArgs) -> Theme {
    let is_terminal = IsTerminal::is_terminal(stream);
    let colour = match global.color {
        Colour::Always => true,
        Colour::Never => false,
        // `AutoStream::choice` ignores `TERM=dumb` if the variable `CI` is set, so check `TERM` first.
        Colour::Auto if is_terminal && terminal_is_dumb() => false,
        Colour::Auto => AutoStream::choice(stream) != ColorChoice::Never,
    };
    Theme { colour, ascii: global.ascii, width: width(is_terminal) }
}

/// `COLUMNS` overrides the width of the terminal. Pipes and files have no width.
fn width(is_terminal: bool) -> Option<usize> {
    let configured = std::env::var("COLUMNS").ok().and_then(|text| text.parse::<usize>().ok());
    let measured = || terminal_size::terminal_size().map_or(80, |(width, _)| usize::from(width.0));
    let columns = configured.filter(|columns| *columns > 0).or_else(|| is_terminal.then(measured));
    columns.map(|columns| columns.max(MIN_WIDTH))
}

fn terminal_is_dumb() -> bool {
    std::env::var_os("TERM").is_none_or(|term| term == "dumb")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lines_take_several_rows() {
        let text = "head\n\x1b[31m0123456789\x1b[0m\n0123456789a\nlast\n";
        assert_eq!(fitting(text, 10, 5).len(), 4, "one, one, two and one");
        assert_eq!(fitting(text, 10, 4).len(), 3);
        assert_eq!(fitting(text, 10, 3).len(), 2, "the third line needs two rows");
        assert_eq!(fitting(text, usize::MAX, 4).len(), 4);
        assert_eq!(fitting("\n\n", 10, 1).len(), 1);
    }
}
