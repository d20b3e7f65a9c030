//! Follow the advice of an error or a finding, and check that it helps.
//!
//! A test takes the advice as it was printed, and runs its command in a shell. A command that changes something must
//! remove the problem ([`Advice::resolves`]). A command that only reads must show what the operator needs
//! ([`Advice::shows`]). Failures are reported at the end of the test, by [`Operator::compare_with_golden`].

use std::collections::BTreeSet;
use std::process::Output;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::{Operator, golden};
use crate::wait::{self, TIMEOUT};
use crate::workspace;

const PROGRAM: &str = "elastickv-admin ";
const CONFIRMATION_NEEDED: &str = "error EK-0006";
/// Each of these ends a command inside a sentence.
const COMMAND_ENDS: [&str; 3] = ["   #", "; ", ", "];

#[derive(Debug)]
#[must_use = "the advice is followed only by a check"]
pub struct Advice<'a> {
    operator: &'a mut Operator,
    code: String,
    /// The command line that has reported the problem, and its JSON document.
    report: Result<(String, Value)>,
    is_from_explain: bool,
    /// The advised command must contain this text.
    choice: String,
    values: Vec<(String, String)>,
    is_recorded: bool,
}

impl Operator {
    /// The advice of the last command that [`Self::expect_error`] has run for this code.
    pub fn advice(&mut self, code: &str) -> Advice<'_> {
        Advice {
            report: self.last_report(code).context("no command has reported this code"),
            code: code.to_owned(),
            is_from_explain: false,
            choice: String::new(),
            values: Vec::new(),
            is_recorded: false,
            operator: self,
        }
    }
}

impl Advice<'_> {
    /// Run this command now, and take its advice instead. It is not recorded.
    pub fn printed_by(self, line: &str) -> Self {
        Self { report: self.operator.run_json(line).map(|document| (line.to_owned(), document)), ..self }
    }

    /// Take the advice that `explain` prints. This is the default for a warning, which only refers to `explain`.
    pub fn explained(self) -> Self {
        Self { is_from_explain: true, ..self }
    }

    /// Take the first command that contains this text.
    pub fn choosing(self, text: &str) -> Self {
        Self { choice: text.to_owned(), ..self }
    }

    /// Replace a placeholder with a value that only the operator knows.
    pub fn with(mut self, placeholder: &str, value: impl ToString) -> Self {
        self.values.push((placeholder.to_owned(), value.to_string()));
        self
    }

    /// Record the text output of the advised command for its transcript.
    pub fn recorded(self) -> Self {
        Self { is_recorded: true, ..self }
    }

    /// The command must print a report that contains this text.
    pub fn shows(mut self, text: &str) {
        let result = self.run().and_then(|(command, output)| {
            let is_shown = String::from_utf8_lossy(&output.stdout).contains(text);
            ensure!(is_shown, "`{command}` does not show {text:?}\n{}", printed(&output));
            Ok(())
        });
        self.finish(result);
    }

    /// The command must succeed. Afterwards, the original command must no longer report the problem.
    pub fn resolves(mut self) {
        let result = self.run_successfully().and_then(|()| self.check_resolved(None));
        self.finish(result);
    }

    /// Like [`Self::resolves`], if the cluster finishes the work in the background.
    pub async fn resolves_soon(mut self) {
        let mut result = self.run_successfully();
        if result.is_ok() {
            result = wait::until("the problem to end", TIMEOUT, async || self.check_resolved(None)).await;
        }
        self.finish(result);
    }

    /// Like [`Self::resolves`], if the original command then gets as far as another error.
    pub fn leads_to(mut self, code: &str) {
        let result = self.run_successfully().and_then(|()| self.check_resolved(Some(code)));
        self.finish(result);
    }

    fn finish(self, result: Result<()>) {
        if let Err(error) = result {
            self.operator.add_failure(format!("the advice of {} does not help: {error:#}", self.code));
        }
    }

    fn report(&self) -> Result<&(String, Value)> {
        self.report.as_ref().map_err(|error| anyhow::anyhow!("{error:#}"))
    }

    fn text(&self) -> Result<String> {
        let (line, document) = self.report()?;
        let problem = problem(document, &self.code);
        let problem = problem.with_context(|| format!("`{line}` does not report it: {document}"))?;
        if let Some(text) = problem["try"].as_str().filter(|_| !self.is_from_explain) {
            return Ok(text.to_owned());
        }
        let explained = self.operator.run_json(&format!("explain {}", self.code))?;
        Ok(explained["data"]["codes"][0]["try"].as_str().context("no explanation")?.to_owned())
    }

    /// Runs the advised command. If it needs a confirmation, this also follows the advice of that error.
    fn run(&mut self) -> Result<(String, Output)> {
        let text = self.text()?;
        let chosen = commands(&text).find(|command| command.contains(&self.choice));
        let mut command = chosen.with_context(|| format!("{text:?} has no such command"))?.to_owned();
        for (placeholder, value) in &self.values {
            command = command.replace(placeholder, value);
        }
        if let Some(word) = command.split([' ', '=', ':']).find(|word| is_placeholder(word)) {
            bail!("`{command}` has the placeholder {word}");
        }
        let mut output = self.run_in_shell(&command)?;
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        if errors.contains(CONFIRMATION_NEEDED) {
            let hint = errors.lines().find_map(|line| line.strip_prefix("  try   ")).context("no hint")?;
            command = match (commands(hint).next(), hint.find("--yes")) {
                (Some(confirmed), _) => confirmed.to_owned(),
                (None, Some(start)) => format!("{command} {}", &hint[start..]),
                (None, None) => bail!("`{command}` does not say how to confirm it: {hint}"),
            };
            output = self.run_in_shell(&command)?;
        }
        if self.is_recorded {
            self.operator.record_text_output(&command, &output, 0);
        }
        Ok((command, output))
    }

    fn run_in_shell(&self, command: &str) -> Result<Output> {
        self.operator.script(&format!("timeout {} \"$admin\" {command} --progress off", TIMEOUT.as_secs()))
    }

    fn run_successfully(&mut self) -> Result<()> {
        let (command, output) = self.run()?;
        ensure!(output.status.success(), "`{command}` has failed: {}\n{}", output.status, printed(&output));
        Ok(())
    }

    fn check_resolved(&self, next_error: Option<&str>) -> Result<()> {
        let (line, before) = self.report()?;
        let after = self.operator.run_json(line)?;
        if let Some(problem) = problem(&after, &self.code) {
            bail!("`{line}` still reports {problem}");
        }
        // An error without a report hides all findings. `doctor` may report other faults.
        let must_succeed = before["error"]["code"] == self.code.as_str() || after["data"].is_null();
        let error = &after["error"];
        ensure!(!must_succeed || error["code"].as_str() == next_error, "`{line}` now ends with {error}");
        Ok(())
    }
}

/// The error, the finding or the warning with this code.
fn problem<'a>(document: &'a Value, code: &str) -> Option<&'a Value> {
    let lists = [&document["data"]["findings"], &document["warnings"]];
    let listed = lists.into_iter().filter_map(Value::as_array).flatten();
    std::iter::once(&document["error"]).chain(listed).find(|problem| problem["code"] == code)
}

/// The arguments of each command in a piece of advice.
fn commands(advice: &str) -> impl Iterator<Item = &str> {
    advice.split(PROGRAM).skip(1).map(|rest| {
        let end = COMMAND_ENDS.iter().filter_map(|end| rest.find(end)).min();
        rest[..end.unwrap_or(rest.len())].trim()
    })
}

fn is_placeholder(word: &str) -> bool {
    word.len() > 1 && word.chars().all(|letter| letter.is_ascii_uppercase())
}

fn printed(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

/// Check that a test follows each piece of advice that contains a command, in the catalogue or in its transcript.
/// `exceptions` must be exactly the other codes with such advice.
pub fn check_advice_is_followed(operator: &Operator, exceptions: &[&str]) -> Result<()> {
    let sources = golden::sources(&workspace::root().join("tests/suites"))?;
    let transcripts = golden::read(golden::ERRORS)?;
    let catalogue = operator.run_json("explain")?;
    let mut unfollowed = BTreeSet::new();
    for entry in catalogue["data"]["codes"].as_array().context("no codes")? {
        let code = entry["code"].as_str().context("no code")?;
        let recorded = transcripts.get(code).map_or("", |transcript| paragraph(transcript, code));
        let has_command = entry["try"].to_string().contains(PROGRAM) || recorded.contains(PROGRAM.trim_end());
        if has_command && !sources.contains(&format!(".advice(\"{code}\")")) {
            unfollowed.insert(code);
        }
    }
    let listed = BTreeSet::from_iter(exceptions.iter().copied());
    let missing = Vec::from_iter(unfollowed.difference(&listed));
    ensure!(missing.is_empty(), "no test follows the advice of {missing:?}");
    let needless = Vec::from_iter(listed.difference(&unfollowed));
    ensure!(needless.is_empty(), "{needless:?} need no exception");
    Ok(())
}

/// The lines of one error or finding, without its reference to `explain`.
fn paragraph<'a>(transcript: &'a str, code: &str) -> &'a str {
    let rest = transcript.split_once(&format!("{code}:")).map_or("", |(_, rest)| rest);
    let end = ["elastickv-admin explain", "EK-"].iter().filter_map(|end| rest.find(end)).min();
    &rest[..end.unwrap_or(rest.len())]
}
