//! Run `elastickv-admin` commands with a separate configuration directory, and record the output.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::golden::{self, Sections};
use super::{RecordedCommand, Terminal, schemas};
use crate::certificates::{CertificateFiles, TestCa};
use crate::cluster::Cluster;
use crate::workspace;

/// Placeholders for paths and build ids.
const HOME: &str = "/home/operator";
const CLUSTER: &str = "/var/lib/elastickv";
const BUILD: &str = "9f2c1e04b7aa";
/// The length of a build id in tables.
const SHORT_BUILD: usize = 7;

/// Commands whose output may be wider than 80 columns.
const UNLIMITED_WIDTH: [&str; 4] = ["completions", "schema", "kv get", "report"];

#[derive(Debug)]
pub struct Operator {
    pub program: PathBuf,
    home: PathBuf,
    /// Texts that change between runs, and their placeholders.
    placeholders: Vec<(String, String)>,
    environment: Vec<(String, String)>,
    recorded: Vec<RecordedCommand>,
    /// The command line and the document of each recorded run with JSON output, without placeholders.
    reports: Vec<(String, Value)>,
    /// Terminal screens.
    captures: Sections,
    /// Failed expectations. They are reported together at the end of the test.
    failures: Vec<String>,
}

impl Operator {
    /// Create an operator without a configured cluster.
    pub fn at(home: &Path) -> Result<Self> {
        std::fs::create_dir_all(home)?;
        let mut operator = Self {
            program: workspace::admin()?,
            home: home.to_owned(),
            placeholders: vec![(home.display().to_string(), HOME.to_owned())],
            environment: Vec::new(),
            recorded: Vec::new(),
            reports: Vec::new(),
            captures: Sections::new(),
            failures: Vec::new(),
        };
        let version = operator.run_json("version")?;
        operator.rename_build(&version["data"]["build_sha"]);
        Ok(operator)
    }

    /// Create an operator with a context for this cluster. The operator uses the identity of the cluster's owner.
    pub fn of(cluster: &Cluster) -> Result<Self> {
        let mut operator = Self::at(&cluster.scratch().join("operator"))?;
        operator.add_placeholder(cluster.scratch().display(), CLUSTER);
        for node in cluster.nodes() {
            operator.add_node_placeholders(node.index.0, node.address, node.http_address);
        }
        let endpoints: Vec<String> = cluster.nodes().iter().map(|node| node.address.to_string()).collect();
        let tls_options = cluster.authority().map_or_default(|ca| tls_flags(ca, ca.owner()));
        let line = format!("context add test --endpoint {} {tls_options} --pin --use", endpoints.join(","));
        operator.run_successfully(&line)?;
        let status = operator.run_json("cluster status")?;
        for member in status["data"]["members"].as_array().into_iter().flatten() {
            operator.rename_build(&member["build"]["sha"]);
        }
        Ok(operator)
    }

    pub fn home(&self) -> &Path {
        &self.home
    }

    pub fn recorded(&self) -> &[RecordedCommand] {
        &self.recorded
    }

    /// The last recorded run with JSON output that was expected to have this code.
    pub(super) fn last_report(&self, code: &str) -> Option<(String, Value)> {
        let runs = self.recorded.iter().filter(|run| run.document.is_some()).zip(&self.reports);
        runs.filter(|(run, _)| run.code.as_deref() == Some(code)).last().map(|(_, report)| report.clone())
    }

    /// The expectations that have failed so far.
    pub fn failures(&self) -> &[String] {
        &self.failures
    }

    pub(super) fn add_failure(&mut self, failure: String) {
        self.failures.push(failure);
    }

    /// Replace a text with a placeholder in everything that is recorded.
    pub fn add_placeholder(&mut self, text: impl ToString, name: &str) {
        self.placeholders.push((text.to_string(), name.to_owned()));
    }

    /// Replace a node's addresses with placeholders of the same length, so that tables stay aligned.
    pub fn add_node_placeholders(&mut self, at: usize, address: impl ToString, http: impl ToString) {
        self.add_placeholder(address, &format!("10.0.0.1{}:50051", at + 1));
        self.add_placeholder(http, &format!("10.0.0.1{}:50080", at + 1));
    }

    /// Set an environment variable for all following commands.
    pub fn set_environment_variable(&mut self, name: &str, value: &str) {
        self.environment.push((name.to_owned(), value.to_owned()));
    }

    fn rename_build(&mut self, sha: &Value) {
        let Some(sha) = sha.as_str().filter(|sha| sha.len() == BUILD.len()) else { return };
        if !self.placeholders.iter().any(|(text, _)| text == sha) {
            self.add_placeholder(sha, BUILD);
            self.add_placeholder(&sha[..SHORT_BUILD], &BUILD[..SHORT_BUILD]);
        }
    }

    /// Check the expectations, validate the JSON documents, and compare screens and errors with the stored
    /// transcripts.
    pub fn compare_with_golden(&self) -> Result<()> {
        let (count, failures) = (self.failures.len(), self.failures.join("\n\n"));
        ensure!(self.failures.is_empty(), "{count} commands had unexpected results\n\n{failures}");
        schemas::validate(self)?;
        golden::compare(golden::SCREENS, &self.captures)?;
        golden::compare_errors(&self.recorded)
    }

    /// Run a command with text and with JSON output, and expect this exit status and this error code.
    pub fn expect_error(&mut self, code: &str, line: &str, status: i32) -> Result<Value> {
        self.expect_error_with_input(code, line, "", status)
    }

    pub fn expect_error_with_input(
        &mut self,
        code: &str,
        line: &str,
        input: &str,
        status: i32,
    ) -> Result<Value> {
        let begin = self.recorded.len();
        self.record_text_with_input(line, input, status)?;
        let document = self.record_json_with_input(line, input, status)?;
        self.expect_code_since(code, begin);
        Ok(document)
    }

    /// Like [`Self::expect_error`], but with two command lines: `text_line` for text output and `json_line` for JSON
    /// output. Use this method if repeating a command would cause a different error.
    pub fn expect_error_of_each(
        &mut self,
        code: &str,
        text_line: &str,
        json_line: &str,
        status: i32,
    ) -> Result<Value> {
        let begin = self.recorded.len();
        self.record_text(text_line, status)?;
        let document = self.record_json(json_line, status)?;
        self.expect_code_since(code, begin);
        Ok(document)
    }

    /// Like [`Self::expect_error`], but runs the text command and the JSON command at the same time. Use it for
    /// commands that wait before they fail.
    pub fn expect_error_concurrently(&mut self, code: &str, line: &str, status: i32) -> Result<Value> {
        let begin = self.recorded.len();
        let text_child = self.command(line, &[]).spawn()?;
        let json_child = self.command(line, &["-o", "json"]).spawn()?;
        self.record_text_output(line, &text_child.wait_with_output()?, status);
        let document = self.record_json_output(line, &json_child.wait_with_output()?, status);
        self.expect_code_since(code, begin);
        Ok(document)
    }

    /// Check that all commands since `begin` show this error code.
    pub fn expect_code_since(&mut self, code: &str, begin: usize) {
        for run in &mut self.recorded[begin..] {
            if !run.shows(code) {
                self.failures.push(format!("{} does not show {code}\n{}", run.line, run.text));
            }
            run.code = Some(code.to_owned());
        }
    }

    /// Run a command with text and with JSON output, and expect this exit status.
    pub fn record(&mut self, line: &str, status: i32) -> Result<Value> {
        self.record_text(line, status)?;
        self.record_json(line, status)
    }

    pub fn record_text(&mut self, line: &str, status: i32) -> Result<()> {
        self.record_text_with_input(line, "", status)
    }

    pub fn record_text_with_input(&mut self, line: &str, input: &str, status: i32) -> Result<()> {
        let output = self.run(line, input, &[])?;
        self.record_text_output(line, &output, status);
        Ok(())
    }

    /// Record text output and check its width.
    pub fn record_text_output(&mut self, line: &str, output: &Output, status: i32) {
        let out = String::from_utf8_lossy(&output.stdout);
        let err = String::from_utf8_lossy(&output.stderr);
        if output.status.code() != Some(status) {
            self.failures.push(format!("{line}: {}, expected {status}\n{out}{err}", output.status));
        }
        // Suggested commands are not wrapped, so that users can copy them.
        let others = out.lines().filter(|line| !line.starts_with("elastickv"));
        let widest = others.map(|line| line.chars().count()).max().unwrap_or_default();
        let is_unlimited = UNLIMITED_WIDTH.iter().any(|command| line.contains(command));
        if widest > 80 && !is_unlimited {
            self.failures.push(format!("{line} is {widest} columns wide:\n{out}"));
        }
        let text = self.with_placeholders(&format!("{out}{err}"));
        let line = self.with_placeholders(line);
        self.recorded.push(RecordedCommand { line, status, text, document: None, code: None });
    }

    pub fn record_json(&mut self, line: &str, status: i32) -> Result<Value> {
        self.record_json_with_input(line, "", status)
    }

    pub fn record_json_with_input(&mut self, line: &str, input: &str, status: i32) -> Result<Value> {
        let output = self.run(line, input, &["-o", "json"])?;
        Ok(self.record_json_output(line, &output, status))
    }

    pub fn record_json_output(&mut self, line: &str, output: &Output, status: i32) -> Value {
        let out = String::from_utf8_lossy(&output.stdout);
        let err = String::from_utf8_lossy(&output.stderr);
        let Ok(document) = serde_json::from_str::<Value>(&out) else {
            self.failures.push(format!("{line}: {}, without a JSON document\n{out}{err}", output.status));
            return Value::Null;
        };
        if output.status.code() != Some(status) || document["exit_code"] != status {
            self.failures
                .push(format!("{line}: {}, expected {status}\n{}\n{err}", output.status, document["error"]));
        }
        self.reports.push((line.to_owned(), document.clone()));
        let text = self.with_placeholders(&out);
        let line = format!("{} -o json", self.with_placeholders(line));
        let recorded = RecordedCommand { line, status, text, document: Some(document.clone()), code: None };
        self.recorded.push(recorded);
        document
    }

    /// Run a command on a terminal, with text and with JSON output, and type `typed` at its prompt. Expect
    /// this exit status and this error code.
    pub fn expect_error_on_terminal(
        &mut self,
        code: &str,
        line: &str,
        typed: &str,
        status: i32,
    ) -> Result<()> {
        let begin = self.recorded.len();
        let file = self.home.join("standard-output");
        for extra_args in ["", " -o json"] {
            let shell_line = format!("{} {line}{extra_args} > {}", self.program.display(), file.display());
            let mut command = Command::new("script");
            command.args(["-qefc", &shell_line, "/dev/null"]);
            let output = self.run_with_input(command, &format!("{typed}\n"))?;
            let screen = String::from_utf8_lossy(&output.stdout).replace('\r', "");
            let redirected = std::fs::read(&file)?;
            if extra_args.is_empty() {
                let output = Output { stdout: redirected, stderr: screen.into_bytes(), ..output };
                self.record_text_output(line, &output, status);
            } else {
                self.record_json_output(line, &Output { stdout: redirected, ..output }, status);
            }
        }
        self.expect_code_since(code, begin);
        Ok(())
    }

    pub fn terminal(&self, line: &str) -> Result<Terminal> {
        self.terminal_in(line, &[])
    }

    /// Like [`Self::terminal`], with environment variables.
    pub fn terminal_in(&self, line: &str, variables: &[(&str, &str)]) -> Result<Terminal> {
        let words = std::iter::once(self.program.display().to_string());
        let words: Vec<String> = words.chain(line.split_whitespace().map(str::to_owned)).collect();
        Terminal::run(&words, |command| {
            self.set_environment(command);
            command.envs(variables.iter().copied());
        })
    }

    /// Run a shell script in which `$admin` is the program. Nothing is recorded.
    pub fn script(&self, text: &str) -> Result<Output> {
        let mut shell = Command::new("bash");
        shell.args(["-c", text]).env("admin", &self.program);
        self.run_with_input(shell, "")
    }

    /// Record one or more screens of a command.
    pub fn capture(&mut self, name: &str, line: &str, screens: &[&str]) {
        self.capture_program(name, &format!("elastickv-admin {line}"), &screens.concat());
    }

    /// Record the screen of any program.
    pub fn capture_program(&mut self, name: &str, line: &str, screen: &str) {
        let text = self.with_placeholders(&format!("$ {line}\n{screen}"));
        let captured = self.captures.entry(name.to_owned()).or_default();
        let gap = if captured.is_empty() { "" } else { "\n" };
        *captured += &format!("{gap}{text}");
    }

    /// Run a command on a terminal until it ends, and record the screen.
    pub async fn capture_until_exit(&mut self, name: &str, line: &str, status: i32) -> Result<()> {
        let ended = self.terminal(line)?.wait_for_exit(status).await.with_context(|| line.to_owned())?;
        self.capture(name, line, &[&ended.screen]);
        Ok(())
    }

    /// Run a command and return its JSON document. Nothing is recorded.
    pub fn run_json(&self, line: &str) -> Result<Value> {
        let output = self.run(line, "", &["-o", "json"])?;
        let read = serde_json::from_slice(&output.stdout);
        read.with_context(|| format!("{line}: no JSON document\n{}", String::from_utf8_lossy(&output.stderr)))
    }

    /// Run a command that must succeed. Nothing is recorded.
    pub fn run_successfully(&self, line: &str) -> Result<()> {
        let output = self.run(line, "", &[])?;
        ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// Run a command. Nothing is recorded.
    pub fn run(&self, line: &str, input: &str, extra_args: &[&str]) -> Result<Output> {
        self.run_with_input(self.command(line, extra_args), input)
    }

    /// Prepare a command with the environment that all commands have.
    pub fn command(&self, line: &str, extra_args: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        // Turn progress messages off, because whether they appear depends on the speed of the machine.
        let (own, rest) = line.split_at(line.find(" -- ").unwrap_or(line.len()));
        command.args(own.split_whitespace()).args(["--progress", "off"]).args(extra_args);
        command.args(rest.split_whitespace());
        self.set_environment(&mut command);
        command
    }

    fn set_environment(&self, command: &mut Command) {
        command.current_dir(&self.home);
        for variable in ["ELASTICKV_ENDPOINT", "ELASTICKV_CONTEXT", "NO_COLOR", "CLICOLOR_FORCE", "CI"] {
            command.env_remove(variable);
        }
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command.env("XDG_CONFIG_HOME", &self.home).env("COLUMNS", "80").env("HOME", &self.home);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    }

    fn run_with_input(&self, mut command: Command, input: &str) -> Result<Output> {
        self.set_environment(&mut command);
        let mut child = command.spawn().with_context(|| format!("cannot run {command:?}"))?;
        // The write fails if the command does not read its input.
        let _ = child.stdin.take().context("a pipe")?.write_all(input.as_bytes());
        Ok(child.wait_with_output()?)
    }

    pub fn with_placeholders(&self, text: &str) -> String {
        self.placeholders.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to))
    }
}

/// The flags for a client certificate.
pub fn tls_flags(authority: &TestCa, pair: &CertificateFiles) -> String {
    let (ca, CertificateFiles { certificate, key }) = (authority.certificate(), pair);
    format!("--tls-ca {} --tls-cert {} --tls-key {}", ca.display(), certificate.display(), key.display())
}
