//! Start a node with damaged files and classify the result.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use elastickv_tests::client::{Consistency, KeyValue, NodeClient};
use elastickv_tests::process::{Process, ProcessConfig, describe_exit};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{ports, workspace};

use super::template::{Template, copy};
use crate::keys::common::WAITING_FOR_FILES;

/// Error reasons of a node that is still starting. The reason is empty if the node does not listen yet or is shutting
/// down.
const TRANSIENT_ERRORS: [&str; 5] = ["", "NotReady", "NoLeader", "NoQuorum", "NotLeader"];
/// With these exit codes, the node has logged why it stopped.
const EXPECTED_EXIT_CODES: [i32; 2] = [3, 4];

/// The acceptable results of a case.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DamageOutcome {
    /// The node has all its data. It may have rebuilt its store from snapshot and log.
    Correct,
    /// The node refused to start and named the damaged file.
    Refused,
    /// The node runs, and a request failed with an error that names the damaged file. The node may be waiting for it.
    RefusedAtRead,
    /// The node says that its log has lost records, and waits for `cluster recover`.
    NeedsRecovery,
}

/// A cluster of one node. It is used for many cases, one after the other.
pub struct TestNode {
    pub dir: PathBuf,
    pub process: Process,
    address: String,
}

impl TestNode {
    pub fn new(dir: PathBuf) -> Result<Self> {
        let address = ports::free()?.to_string();
        let log = dir.with_extension("log");
        let arguments = [
            "--node-name=n1",
            &format!("--data-dir={}", dir.display()),
            "--cluster-name=test",
            "--bootstrap",
            &format!("--listen={address}"),
            "--heartbeat-interval=10ms",
            "--election-timeout=50ms",
            "--storage-reserve=16MiB",
            "--snapshot-entries=0",
        ];
        let config = ProcessConfig {
            name: "n1".to_owned(),
            binary: workspace::testing_server()?,
            arguments: arguments.map(Into::into).to_vec(),
            environment: Vec::new(),
            log,
        };
        Ok(Self { dir, process: Process::new(config), address })
    }

    pub async fn start_and_wait(&self) -> Result<NodeClient> {
        self.process.start()?;
        let client = NodeClient::new(&self.address)?;
        wait::until("the node to serve", TIMEOUT, || async {
            if let Some(status) = self.process.ended() {
                let text = format!("the node exited with {status}\n{}", self.process.log_tail());
                bail!(wait::PermanentError(text));
            }
            Ok(client.get("any".into(), Consistency::Linearizable).await?)
        })
        .await?;
        Ok(client)
    }

    pub async fn terminate(&self) -> Result<()> {
        let status = self.process.terminate(TIMEOUT).await?;
        ensure!(status.success(), "the node exited with {}", describe_exit(status));
        Ok(())
    }

    /// Replace the data directory with a new copy of the template.
    pub fn load(&self, template: &Template) -> Result<()> {
        if self.dir.exists() {
            fs::remove_dir_all(&self.dir)?;
        }
        fs::write(self.process.config().log, "")?;
        copy(&template.dir, &self.dir)
    }

    /// Start the node and check its data. If the node has all data, also check that a new write survives a restart.
    pub async fn check_start(&self, content: &[KeyValue], damaged: &[&Path]) -> Result<DamageOutcome> {
        self.process.start()?;
        let client = NodeClient::new(&self.address)?;
        let outcome = self.check_data(&client, content, damaged).await?;
        if outcome != DamageOutcome::Correct {
            return Ok(outcome);
        }
        let (key, value) = (Bytes::from("later"), Bytes::from("written"));
        if let Err(error) = client.put(key.clone(), value.clone(), Bytes::new()).await {
            self.check_names_file(&error.to_string(), damaged)?;
            return Ok(DamageOutcome::RefusedAtRead);
        }
        self.restart()?;
        self.check_data(&client, &[content, &[(key, value)]].concat(), damaged).await
    }

    pub fn restart(&self) -> Result<()> {
        self.process.kill()?;
        self.process.start()
    }

    /// Scan all data. The node must return `expected`, or report one of the damaged files.
    pub async fn check_data(
        &self,
        client: &NodeClient,
        expected: &[KeyValue],
        damaged: &[&Path],
    ) -> Result<DamageOutcome> {
        let client = client.with_deadline(Duration::from_secs(10));
        let scan = || async {
            match (client.scan_all(Consistency::Linearizable).await, self.process.ended()) {
                (Err(error), None) if TRANSIENT_ERRORS.contains(&error.reason.as_str()) => {
                    let groups = match client.describe().await {
                        Err(waits) if waits.to_string().contains(WAITING_FOR_FILES) => {
                            return Ok(Some((Err(waits), None)));
                        }
                        described => described?.groups,
                    };
                    let needs_recovery =
                        groups.iter().any(|group| group.obstacle.contains("cluster recover"));
                    if needs_recovery { Ok(None) } else { Err(error.into()) }
                }
                ended => Ok(Some(ended)),
            }
        };
        let Some(answer) = wait::until("an answer or the end of the node", TIMEOUT, scan).await? else {
            return Ok(DamageOutcome::NeedsRecovery);
        };
        match answer {
            (Ok(found), _) => {
                ensure!(found == expected, "wrong data: {}", difference(&found, expected));
                Ok(DamageOutcome::Correct)
            }
            (Err(error), None) => {
                self.check_names_file(&error.to_string(), damaged)?;
                Ok(DamageOutcome::RefusedAtRead)
            }
            (Err(_), Some(status)) => {
                let is_expected = status.code().is_some_and(|code| EXPECTED_EXIT_CODES.contains(&code));
                ensure!(is_expected, "the node exited with {status}");
                let log = self.process.log();
                let line = log.lines().rev().find(|line| line.starts_with("error: "));
                self.check_names_file(line.context("the node logged no error")?, damaged)?;
                Ok(DamageOutcome::Refused)
            }
        }
    }

    fn check_names_file(&self, error: &str, damaged: &[&Path]) -> Result<()> {
        // The error for a lost row does not know the file, which a compaction may have replaced. The log names it.
        let text = if error.contains("intact copy") { self.process.log() } else { error.to_owned() };
        let is_named = damaged.iter().any(|file| names_file(&text, &self.dir, file));
        ensure!(is_named, "the error does not name the file: {error}");
        Ok(())
    }
}

/// Whether an error message names a file. The message may contain the complete path, or the directory and the relative
/// path separately. For a deleted snapshot, the directory is enough.
fn names_file(text: &str, dir: &Path, file: &Path) -> bool {
    let path = dir.join(file);
    let of_snapshots = path.parent().filter(|parent| parent.ends_with("snapshots"));
    if let Some(parent) = of_snapshots.filter(|_| !path.exists()) {
        return text.contains(&parent.display().to_string());
    }
    if text.contains(&path.display().to_string()) {
        return true;
    }
    let mut parents = file.ancestors().skip(1).filter(|parent| parent.components().count() > 2);
    parents.any(|parent| {
        let end = file.trim_prefix(parent).display().to_string();
        text.contains(&dir.join(parent).display().to_string()) && text.contains(&end)
    })
}

fn difference(found: &[KeyValue], expected: &[KeyValue]) -> String {
    let first = expected.iter().find(|pair| !found.contains(pair)).map(|(key, _)| key);
    format!("found {} pairs, expected {}; first missing or wrong: {first:?}", found.len(), expected.len())
}
