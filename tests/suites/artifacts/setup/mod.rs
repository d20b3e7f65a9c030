//! From an empty directory to a cluster with TLS, encryption and users, without editing a file.

mod clients;
mod prometheus;
mod users;

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use elastickv_tests::process::{Process, ProcessConfig};
use elastickv_tests::scratch::Scratch;
use elastickv_tests::transcripts::{self, Operator};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{ports, test_slots, workspace};
use serde_json::Value;

/// The cluster `trial`. Each node has its own loopback address, so all nodes use the same ports.
pub struct Trial {
    pub nodes: Vec<Process>,
    pub operator: Operator,
    pub port: u16,
    pub redis_port: u16,
    pub dynamodb_port: u16,
    pub sqs_port: u16,
    pub s3_port: u16,
    pub http_port: u16,
    scratch: Scratch,
}

impl Trial {
    pub fn new(label: &str) -> Result<Self> {
        let scratch = Scratch::new(label)?;
        let mut operator = Operator::at(&scratch.path().join("operator"))?;
        let mut free_port = |shown: u16| {
            let port = ports::free()?.port();
            operator.add_placeholder(format!(":{port}"), &format!(":{shown}"));
            operator.add_placeholder(format!("-port {port}"), &format!("-port {shown}"));
            anyhow::Ok(port)
        };
        let (port, redis_port, dynamodb_port, http_port) =
            (free_port(50051)?, free_port(6379)?, free_port(8000)?, free_port(50080)?);
        let (sqs_port, s3_port) = (free_port(9324)?, free_port(9000)?);
        Ok(Self {
            nodes: Vec::new(),
            operator,
            port,
            redis_port,
            dynamodb_port,
            sqs_port,
            s3_port,
            http_port,
            scratch,
        })
    }

    pub fn node(&self, number: usize) -> String {
        format!("n{number}=127.0.0.1{number}:{}", self.port)
    }

    pub fn init_line(&self, name: &str) -> String {
        let Self { redis_port, dynamodb_port, sqs_port, s3_port, http_port, .. } = self;
        let nodes = [1, 2, 3].map(|number| self.node(number)).join(" ");
        let ports = format!(
            "--redis-port {redis_port} --dynamodb-port {dynamodb_port} --sqs-port {sqs_port} --s3-port {s3_port} \
             --http-port {http_port}"
        );
        format!("cluster init {name} {nodes} --generate-kek --kek-in bundle {ports}")
    }

    pub fn start_node(&mut self) -> Result<()> {
        let name = format!("n{}", self.nodes.len() + 1);
        let config = self.operator.home().join(format!("trial/nodes/{name}/elastickv.yaml"));
        let process = Process::new(ProcessConfig {
            binary: workspace::testing_server()?,
            arguments: vec!["--config".into(), config.into()],
            // The default may exceed the free space of the test machine.
            environment: vec![("ELASTICKV_STORAGE_RESERVE".to_owned(), "16MiB".into())],
            log: self.scratch.path().join(format!("{name}.log")),
            name,
        });
        process.start()?;
        self.nodes.push(process);
        Ok(())
    }

    /// Runs a command that must succeed, and returns its data.
    pub fn run(&self, line: &str) -> Result<Value> {
        let mut document = self.operator.run_json(line)?;
        ensure!(document["error"].is_null(), "{line}: {document}");
        Ok(document["data"].take())
    }

    pub async fn start_nodes(&mut self) -> Result<()> {
        (0..3).try_for_each(|_| self.start_node())?;
        self.wait_for("encryption report", |report| report.to_string().contains("fully-encrypted")).await
    }

    pub async fn wait_for(&self, line: &str, condition: impl Fn(&Value) -> bool) -> Result<()> {
        let waiting = wait::until(line, TIMEOUT, async || {
            let document = self.operator.run_json(line)?;
            ensure!(condition(&document), "{document}");
            Ok(())
        });
        waiting.await.with_context(|| self.nodes.iter().map(Process::log_tail).collect::<String>())
    }

    /// Runs a command, and replaces the secrets in its output with placeholders from now on.
    fn run_with_secrets(&mut self, line: &str) -> Result<(std::process::Output, Vec<String>)> {
        let output = self.operator.run(line, "", &[])?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let mut secrets = Vec::new();
        for (title, shown) in
            [("Token", "ekv_TOKEN"), ("Access key id", "EKEXAMPLE"), ("Secret access key", "SECRET")]
        {
            if let Some(secret) = text.lines().find_map(|line| line.strip_prefix(title)) {
                self.operator.add_placeholder(secret.trim(), shown);
                secrets.push(secret.trim().to_owned());
            }
        }
        Ok((output, secrets))
    }

    /// The error must name `value`.
    pub fn expect_failure(&self, line: &str, name: &str, value: &str) -> Result<()> {
        let error = self.operator.run_json(line)?["error"].to_string();
        ensure!(error.contains(name) && error.contains(value), "{line}: {error}");
        Ok(())
    }

    fn check_config(&self) -> Result<(bool, String)> {
        let mut command = Command::new(workspace::testing_server()?);
        command.args(["config", "check", "--config", "trial/nodes/n1/elastickv.yaml"]);
        let output = command.current_dir(self.operator.home()).output()?;
        Ok((output.status.success(), String::from_utf8([output.stdout, output.stderr].concat())?))
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_new_cluster_gets_users_nodes_and_new_certificates() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let mut trial = Trial::new("setup")?;
    let (line, other_line) = (trial.init_line("trial"), trial.init_line("other"));
    trial.operator.record_text(&line, 0)?;
    trial.operator.record_json(&other_line, 0)?;
    check_bad_input(&trial)?;
    trial.start_nodes().await?;
    users::run_all(&mut trial)?;
    users::run_quota_commands(&mut trial).await?;

    let line = format!("cluster add {} --dir trial", trial.node(4));
    trial.operator.record(&format!("{line} --no-wait"), 0)?;
    trial.start_node()?;
    trial.operator.record(&format!("{line} --timeout 60s"), 0)?;

    trial.operator.record("certs renew --dir trial --days 400", 0)?;
    let has_reloaded = |node: &Process| node.log().contains("loaded new certificates");
    wait::until_true("the new certificates", TIMEOUT, async || trial.nodes.iter().all(has_reloaded)).await?;
    trial.operator.run_successfully("kv put colour blue")?;
    trial.operator.compare_with_golden()?;
    // Another test records the successful runs of this command.
    let own = trial.operator.recorded().iter().filter(|run| !run.line.contains("kv put"));
    transcripts::compare_commands(&Vec::from_iter(own.cloned()))
}

fn check_bad_input(trial: &Trial) -> Result<()> {
    let home = trial.operator.home();
    trial.expect_failure("cluster init new n1=a --generate-kek --dir trial", "DirectoryNotEmpty", "trial")?;
    trial.expect_failure("cluster init new n1=a n1=b --generate-kek", "Usage", "n1")?;
    trial.expect_failure("cluster init new n1=a --kek file:/missing/kek", "Kek", "/missing/kek")?;
    trial.expect_failure("cluster init trial n1=a --generate-kek --dir new", "ContextExists", "trial")?;
    ensure!(!home.join("new").exists(), "a failed command has left files");

    let (is_usable, text) = trial.check_config()?;
    ensure!(is_usable, "{text}");
    for name in ["kek", "node.key", "node.crt", "ca.crt", "access.yaml"] {
        let (file, hidden) = (home.join("trial/nodes/n1").join(name), home.join("hidden"));
        fs::rename(&file, &hidden)?;
        let (is_usable, text) = trial.check_config()?;
        ensure!(!is_usable && text.contains(name), "without {name}: {text}");
        fs::rename(hidden, file)?;
    }
    Ok(())
}
