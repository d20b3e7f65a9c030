//! The state of a demonstration, and the helpers that its stages share.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use serde_json::Value;

use super::node::DemoNode;
use super::sandbox::{AdminOutput, Sandbox, ensure, list, stage_error, text};
use super::traffic::DemoTraffic;
use crate::error::{CliError, ExitStatus};

pub const CLUSTER: &str = "demo";
/// The flags that confirm an irreversible step.
pub const YES: [&str; 3] = ["--yes", "--expect-cluster", CLUSTER];

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The nodes, and the data that one stage passes to the next stages.
#[derive(Debug)]
pub struct DemoRun<'a> {
    pub nodes: Vec<DemoNode>,
    pub restored_node: Option<DemoNode>,
    pub traffic: &'a DemoTraffic,
    pub replaced_key: Option<u64>,
    pub writes_before_backup: BTreeSet<u64>,
    pub damaged_node: Option<usize>,
    // This field is dropped last, because the sandbox contains the directories of the nodes.
    pub sandbox: Sandbox,
}

impl DemoRun<'_> {
    pub fn check_nodes_are_running(&mut self) -> Result<(), CliError> {
        self.nodes.iter_mut().chain(&mut self.restored_node).try_for_each(check_is_running)
    }

    pub fn endpoints(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.address).collect()
    }

    /// Runs a command of this program on the cluster.
    pub(crate) async fn admin(&self, line: &[&str]) -> Result<AdminOutput, CliError> {
        self.sandbox.admin(&self.endpoints(), line).await
    }

    /// Like [`Self::admin`], but fails if the command fails.
    pub(crate) async fn done(&self, line: &[&str]) -> Result<Value, CliError> {
        self.admin(line).await?.data()
    }

    /// Like [`Self::admin`], but retries after the given exit statuses. Runs the command at most `attempts` times.
    pub(crate) async fn retry(
        &self,
        line: &[&str],
        statuses: &[ExitStatus],
        attempts: usize,
        pause: Duration,
    ) -> Result<AdminOutput, CliError> {
        for _ in 1..attempts {
            let output = self.admin(line).await?;
            if !statuses.iter().any(|status| output.status == i32::from(status.code())) {
                return Ok(output);
            }
            tokio::time::sleep(pause).await;
        }
        self.admin(line).await
    }

    /// Waits until a condition holds. Fails if a node ends meanwhile.
    pub(crate) async fn wait(&mut self, condition: &str) -> Result<(), CliError> {
        let endpoints = self.endpoints();
        let line = ["cluster", "wait", "--for", condition];
        let waiting = self.sandbox.admin(&endpoints, &line);
        tokio::select! {
            output = waiting => output?.data().map(drop),
            error = wait_for_any_exit(&mut self.nodes) => Err(error),
        }
    }

    pub(crate) async fn leader(&mut self) -> Result<String, CliError> {
        self.wait("leader").await?;
        // Ignore the exit status, because some members may be down.
        let output = self.admin(&["cluster", "status"]).await?;
        let leader = text(&output.document, "/data/leader");
        if leader == "-" { Err(output.unexpected()) } else { Ok(leader) }
    }

    pub fn node(&mut self, index: usize) -> Result<&mut DemoNode, CliError> {
        self.nodes.get_mut(index).ok_or_else(|| stage_error("unknown node"))
    }

    pub fn start(&mut self, index: usize) -> Result<(), CliError> {
        let node = self.nodes.get_mut(index).ok_or_else(|| stage_error("unknown node"))?;
        node.start(&self.sandbox, CLUSTER, &[])
    }

    /// The index in `nodes` of a node that is not the leader.
    pub(crate) async fn follower(&mut self) -> Result<usize, CliError> {
        let leader = self.leader().await?;
        let index = self.nodes.iter().position(|node| node.name != leader);
        index.ok_or_else(|| stage_error("there is no follower"))
    }

    pub(crate) async fn check_sidecars_in_sync(&self) -> Result<(), CliError> {
        for member in list(&self.done(&["encryption", "status"]).await?, "/members") {
            let (name, sidecar) = (text(member, "/name"), text(member, "/sidecar"));
            ensure(sidecar == "in-sync", || format!("the sidecar of {name} is {sidecar}"))?;
        }
        Ok(())
    }
}

fn check_is_running(node: &mut DemoNode) -> Result<(), CliError> {
    let Some(status) = node.exit_status()? else { return Ok(()) };
    Err(stage_error(format!("{} ended with {status}: {}", node.name, node.last_log_line())))
}

async fn wait_for_any_exit(nodes: &mut [DemoNode]) -> CliError {
    loop {
        if let Err(error) = nodes.iter_mut().try_for_each(check_is_running) {
            return error;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
