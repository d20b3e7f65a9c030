//! From an empty directory to a cluster with TLS, encryption and users, without editing a file.

mod account;
mod clients;
mod prometheus;
mod renewal;
mod users;

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use elastickv_tests::process::{Process, ProcessConfig};
use elastickv_tests::scratch::Scratch;
use elastickv_tests::transcripts::{self, Operator};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{ports, test_slots, workspace};
use serde_json::Value;

pub use account::{Account, address};

pub const YES: &str = "--yes --expect-cluster trial";
pub const GENERATED_KEK: &str = "--generate-kek --kek-in bundle";

/// The cluster `trial`. Each node has its own loopback address, so all nodes use the same ports.
pub struct Trial {
    pub nodes: Vec<Process>,
    pub operator: Operator,
    pub port: u16,
    pub redis_port: u16,
    pub redis_cluster_port: u16,
    pub dynamodb_port: u16,
    pub sqs_port: u16,
    pub s3_port: u16,
    pub http_port: u16,
    /// The program and the additional flags of new nodes.
    pub server: PathBuf,
    pub flags: Vec<OsString>,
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
        let redis_cluster_port = free_port(7379)?;
        Ok(Self {
            nodes: Vec::new(),
            operator,
            port,
            redis_port,
            redis_cluster_port,
            dynamodb_port,
            sqs_port,
            s3_port,
            http_port,
            server: workspace::testing_server()?,
            flags: Vec::new(),
            scratch,
        })
    }

    pub fn node(&self, number: usize) -> String {
        format!("n{number}={}", address(number - 1, self.port))
    }

    /// The directory with the configuration and the data of a node.
    pub fn node_dir(&self, number: usize) -> PathBuf {
        self.operator.home().join(format!("trial/nodes/n{number}"))
    }

    pub fn init_line(&self, name: &str) -> String {
        self.init_line_with(name, 3, GENERATED_KEK)
    }

    pub fn init_line_with(&self, name: &str, nodes: usize, kek_flags: &str) -> String {
        let Self { redis_port, redis_cluster_port, dynamodb_port, sqs_port, s3_port, http_port, .. } = self;
        let nodes = Vec::from_iter((1..=nodes).map(|number| self.node(number))).join(" ");
        let ports = format!(
            "--redis-port {redis_port} --dynamodb-port {dynamodb_port} --sqs-port {sqs_port} --s3-port {s3_port} \
             --http-port {http_port} --redis-cluster-port {redis_cluster_port}"
        );
        format!("cluster init {name} {nodes} {kek_flags} {ports}")
    }

    pub fn start_node(&mut self) -> Result<()> {
        let name = format!("n{}", self.nodes.len() + 1);
        let config = self.node_dir(self.nodes.len() + 1).join("elastickv.yaml");
        let process = Process::new(ProcessConfig {
            binary: self.server.clone(),
            arguments: [&["--config".into(), config.into()], self.flags.as_slice()].concat(),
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
        while self.node_dir(self.nodes.len() + 1).exists() {
            self.start_node()?;
        }
        self.wait_for("encryption report", |report| report.to_string().contains("fully-encrypted")).await
    }

    /// Moves the data of all adapters, and the gRPC keys from `m`, to a data group on all nodes.
    pub fn create_data_group(&self) -> Result<()> {
        let nodes = Vec::from_iter(self.nodes.iter().map(|node| node.config().name)).join(",");
        self.run("range split m")?;
        self.run(&format!("range move --key m --to {nodes} {YES}")).map(drop)
    }

    /// Waits until the scheduled backups have all acknowledged writes, and ends the schedule.
    pub async fn finish_backups(&self) -> Result<()> {
        let timestamp = |value: &Value| value.as_str().and_then(|text| text.parse::<u64>().ok());
        let written = timestamp(&self.run("kv put last write")?["commit_ts"]).context("no timestamp")?;
        // The clock of another group may be a second ahead.
        let needed = Some(written + (1000 << 16));
        self.wait_for("backup list", |list| {
            let mut windows = list["data"]["windows"].as_array().into_iter().flatten();
            windows.any(|window| timestamp(&window["until_ts"]) >= needed)
        })
        .await?;
        self.run(&format!("backup schedule --off {YES}")).map(drop)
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

    pub fn check_config(&self) -> Result<(bool, String)> {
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
    let has_reloaded = |node: &Process| node.log().contains("installed a new certificate");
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
