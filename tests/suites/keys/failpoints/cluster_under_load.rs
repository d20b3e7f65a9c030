//! A cluster with running clients. Tests make its nodes fail at failpoints during encryption operations.

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use elastickv_sys::failpoints::Failpoint;
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::fault_points::ReachedPoint;
use elastickv_tests::histories::{self, HistoryClients};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::process::describe_exit;
use elastickv_tests::summary::{InjectedFault, RunSummary};
use elastickv_tests::verify::verify;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::workload::{WorkloadWriters, WriterConfig};
use tokio::task::JoinHandle;
use uuid::Uuid;

use super::command::{KeyCommand, KeyCommandOutcome, register_all, run_once_commands};
use super::encryption_state::{EncryptionState, stage_after, wait_for_same_state};
use super::table::NodeRole;
use crate::keys::common::stop;

const WRITERS: usize = 3;
const CLIENTS: usize = 6;
/// The minimum number of transactions of each kind.
const MIN_TRANSACTIONS: usize = 3;
/// Writes that are acknowledged between two failures.
const WRITES_BETWEEN_FAILURES: u64 = 5;
/// How many times the test tries to inject a failure. An attempt can fail because another node has become the leader.
const ATTEMPTS: usize = 5;
const SIGKILL: i32 = 9;
/// The command may end before the node reaches the failpoint. The test then waits this much longer.
const FAILPOINT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailureKind {
    /// The node is killed.
    Kill,
    /// The node is paused until another node has become the leader.
    ChangeLeader,
}

/// A failure of a node at a failpoint of a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodeFailure {
    pub kind: FailureKind,
    pub command: KeyCommand,
    pub role: NodeRole,
    pub point: Failpoint,
    /// The node fails when it reaches the failpoint for the nth time.
    pub nth: usize,
}

pub struct ClusterUnderLoad {
    pub cluster: Cluster,
    writers: WorkloadWriters,
    /// Clients that run transactions. Their results show whether a write was lost or applied twice.
    transactions: Option<HistoryClients>,
    pub failures: Vec<InjectedFault>,
}

/// How many times each role has passed each failpoint.
pub type FailpointCounts = BTreeMap<(NodeRole, Failpoint), usize>;

impl ClusterUnderLoad {
    pub async fn start(label: &str) -> Result<Self> {
        let cluster = ClusterConfig::new(label).encrypted().with_fault_points().start().await?;
        let clients = cluster.nodes().iter().map(|node| node.new_client()).collect::<Result<Vec<_>>>()?;
        let load =
            WriterConfig { writers: WRITERS, deadline: Duration::from_secs(2), ..WriterConfig::default() };
        let writers = WorkloadWriters::start(&clients, load);
        Ok(Self { writers, transactions: None, cluster, failures: Vec::new() })
    }

    pub async fn start_encrypted(label: &str) -> Result<Self> {
        let running = Self::start(label).await?;
        run_once_commands(&running.cluster).await?;
        Ok(running)
    }

    pub async fn start_with_transactions(label: &str, seed: u64) -> Result<Self> {
        let mut running = Self::start(label).await?;
        let nodes = running.cluster.nodes().iter().map(|node| node.new_client()).collect::<Result<_>>()?;
        let config = histories::HistoryConfig { clients: CLIENTS, ..histories::HistoryConfig::new(seed) };
        running.transactions = Some(HistoryClients::start(nodes, config).await?);
        Ok(running)
    }

    /// Wait until all clients have made progress.
    pub async fn wait_for_progress(&self) -> Result<()> {
        self.writers.progress().wait_for_acknowledged(WRITES_BETWEEN_FAILURES, TIMEOUT).await?;
        match &self.transactions {
            Some(clients) => clients.progress().wait_for_acknowledged(WRITES_BETWEEN_FAILURES, TIMEOUT).await,
            None => Ok(()),
        }
    }

    /// Run a command without failures, and count the failpoints that each role passes.
    pub async fn count_failpoints(&self, command: KeyCommand) -> Result<FailpointCounts> {
        let leader = self.cluster.settle(TIMEOUT).await?;
        let follower = self.cluster.others(leader)[0];
        let roles = [(NodeRole::Leader, leader), (NodeRole::Follower, follower)];
        let mut offsets = Vec::new();
        for (_, index) in roles {
            offsets.push(self.cluster.node(index).fault_points.reached()?.len());
        }
        self.run_command(command, follower).await?;
        ensure!(self.cluster.settle(TIMEOUT).await? == leader, "the leader has changed during the count");
        let mut counts = FailpointCounts::new();
        for ((role, index), offset) in roles.into_iter().zip(offsets) {
            for ReachedPoint { point, .. } in &self.cluster.node(index).fault_points.reached()?[offset..] {
                let failpoint = Failpoint::ALL.iter().find(|known| known.name() == point);
                *counts.entry((role, *failpoint.context("unknown failpoint")?)).or_default() += 1;
            }
        }
        Ok(counts)
    }

    /// Run a command to its end. If the command is an encryption operation, it must take effect.
    async fn run_command(&self, command: KeyCommand, follower: NodeIndex) -> Result<()> {
        if command.is_operation() {
            let outcome = command.run_until_done(&self.cluster).await?;
            ensure!(
                matches!(outcome, KeyCommandOutcome::Done { changed: true, .. }),
                "{command:?}: {outcome:?}"
            );
        } else {
            self.restart_follower(command, follower).await?;
        }
        wait_for_same_state(&self.cluster).await.map(drop)
    }

    /// Run a command that restarts a follower, with or without a snapshot. The node may fail meanwhile.
    async fn restart_follower(&self, command: KeyCommand, follower: NodeIndex) -> Result<()> {
        stop(&self.cluster, follower).await?;
        match command {
            KeyCommand::Snapshot => self.catch_up_with_snapshot(follower).await,
            _ => self.cluster.start(follower),
        }
    }

    /// Install a key while a node is down, and purge the log entries that the node would need. After its restart,
    /// the node receives the key through a snapshot.
    async fn catch_up_with_snapshot(&self, follower: NodeIndex) -> Result<()> {
        let leader = self.cluster.leader(TIMEOUT).await?;
        let client = self.cluster.node(leader).client();
        let keys = EncryptionState::of(self.cluster.node(leader)).await?.keys.len();
        let request =
            tokio::spawn(async move { KeyCommand::RotateStorage.send(&client, Some(Uuid::now_v7())).await });
        wait::until("the key to be installed", TIMEOUT, || async {
            let now = EncryptionState::of(self.cluster.node(leader)).await?.keys.len();
            ensure!(now > keys, "there are {now} keys");
            Ok(())
        })
        .await?;
        for index in self.cluster.others(follower) {
            self.cluster.node(index).client().snapshot(true).await?;
        }
        self.cluster.start(follower)?;
        // The result of this rotation does not matter, because there are many other rotations.
        request.abort();
        Ok(())
    }

    /// For each command, take one matching failure from `remaining` and inject it. If no failure matches, run the
    /// command only if later commands depend on it.
    pub async fn inject_one_per_command(
        &mut self,
        commands: &[KeyCommand],
        remaining: &mut Vec<NodeFailure>,
    ) -> Result<()> {
        for command in commands {
            if let Some(position) = remaining.iter().position(|failure| failure.command == *command) {
                self.inject(remaining.remove(position)).await?;
            } else if KeyCommand::ONCE.contains(command) {
                command.run_until_done(&self.cluster).await?;
            }
        }
        Ok(())
    }

    /// Make a node fail at a failpoint, restart it, and repeat the command until it is done.
    pub async fn inject(&mut self, failure: NodeFailure) -> Result<()> {
        for _ in 0..ATTEMPTS {
            self.wait_for_progress().await?;
            let begun = Instant::now();
            if self.attempt(failure).await.with_context(|| format!("{failure:?}"))? {
                println!("{failure:?}: {:.1?}", begun.elapsed());
                let what = format!("{failure:?}");
                self.failures.push(InjectedFault { what, hits: 1, begun, ended: Instant::now() });
                return Ok(());
            }
        }
        bail!("{failure:?} never took effect")
    }

    /// Returns whether the node has failed at the failpoint. The node may miss the failpoint if its role has
    /// changed.
    async fn attempt(&self, failure: NodeFailure) -> Result<bool> {
        let NodeFailure { kind, command, role, point, nth } = failure;
        let cluster = &self.cluster;
        let leader = cluster.settle(TIMEOUT).await?;
        let follower = cluster.others(leader)[0];
        let victim = if role == NodeRole::Leader { leader } else { follower };
        let before = wait_for_same_state(cluster).await?;
        let id = Uuid::now_v7();
        let (node, point) = (cluster.node(victim), point.name());
        let pauses_before = node.fault_points.count(point, "held")?;
        match kind {
            FailureKind::Kill => node.fault_points.kill_at(point, nth)?,
            FailureKind::ChangeLeader => node.fault_points.pause_at(point, nth)?,
        }
        let request = if command.is_operation() {
            let client = cluster.node(leader).client();
            Some(tokio::spawn(async move {
                drop(command.send(&client, Some(id)).await);
                // Request the status. This request makes the members prove that they can unwrap the rewrapped keys.
                drop(client.encryption_status().await);
            }))
        } else {
            self.restart_follower(command, follower).await?;
            None
        };
        let has_failed = wait_for_failpoint(node, point, request, || match kind {
            FailureKind::Kill => was_killed(node),
            FailureKind::ChangeLeader => Ok(node.fault_points.count(point, "held")? > pauses_before),
        })
        .await?;
        if has_failed && kind == FailureKind::ChangeLeader {
            let changed = change_leader(cluster, victim).await;
            node.fault_points.release(point)?;
            changed?;
        }
        for index in cluster.others(victim) {
            if let Ok(between) = EncryptionState::of(cluster.node(index)).await {
                between.check_between(&before, command)?;
            }
        }
        if has_failed && kind == FailureKind::Kill {
            cluster.start(victim)?;
        }
        self.finish_command(command, id, &before).await?;
        Ok(has_failed)
    }

    /// Repeat the command, first with its operation id and then without an id. All replicas must end in the same state.
    async fn finish_command(&self, command: KeyCommand, id: Uuid, before: &EncryptionState) -> Result<()> {
        let cluster = &self.cluster;
        let mut expected_new_keys = 0;
        if command.is_operation() {
            let first = command.run_until_decided(cluster, Some(id)).await?;
            let again = command.run_until_decided(cluster, Some(id)).await?;
            ensure!(first == again, "the operation ended with {first:?}, but its retry with {again:?}");
            let repeated = command.run_until_done(cluster).await?;
            let changed =
                |outcome| usize::from(matches!(outcome, KeyCommandOutcome::Done { changed: true, .. }));
            let effects = changed(first) + changed(repeated);
            expected_new_keys = effects * command.new_keys();
            ensure!(effects == 1 || !KeyCommand::ONCE.contains(&command), "{first:?}, then {repeated:?}");
        }
        cluster.settle(TIMEOUT).await?;
        let after = wait_for_same_state(cluster).await?;
        if !after.keys.is_empty() {
            // All nodes are registered, so a manual registration must not change anything.
            register_all(cluster).await?;
            ensure!(wait_for_same_state(cluster).await? == after, "a manual registration had an effect");
        }
        after.check_no_installed_key()?;
        ensure!(after.stage == stage_after(before.stage, command), "{command:?} led to {after:?}");
        if command.is_operation() {
            let keys = after.keys.len() - before.keys.len();
            ensure!(keys == expected_new_keys, "{keys} new keys, expected {expected_new_keys}");
        }
        cluster.check_digests().await?;
        Ok(())
    }

    /// Stop the clients, and compare their results with the data.
    pub async fn finish(self) -> Result<RunSummary> {
        self.wait_for_progress().await?;
        let history = self.writers.finish().await;
        let record = match self.transactions {
            Some(clients) => Some(clients.finish().await),
            None => None,
        };
        let leader = self.cluster.settle(TIMEOUT).await?;
        let content = self.cluster.node(leader).client().scan_all(Linearizable).await?;
        let findings = verify(&history, &content);
        ensure!(findings.is_clean(), "{findings}");
        if let Some(record) = record {
            let findings = record.check();
            println!("{}", record.describe());
            ensure!(findings.is_clean(), "{findings}");
            let counts = [record.lists.len(), record.snapshots.len(), record.registers.len()];
            ensure!(counts.iter().all(|count| *count >= MIN_TRANSACTIONS), "too few to check: {counts:?}");
            ensure!(record.unread.is_none(), "the last read has failed: {:?}", record.unread);
        }
        self.cluster.check_digests().await?;
        let summary = RunSummary::of(history.operations(), &self.failures);
        self.cluster.finish().await?;
        Ok(summary)
    }
}

/// Wait until the node has reached the failpoint. If the request ends first, cancel the planned failure and return
/// `false`.
async fn wait_for_failpoint(
    node: &Node,
    point: &str,
    request: Option<JoinHandle<()>>,
    is_reached: impl Fn() -> Result<bool>,
) -> Result<bool> {
    let mut waiting_since = None;
    while !is_reached()? {
        if request.as_ref().is_none_or(JoinHandle::is_finished) {
            let since = *waiting_since.get_or_insert_with(Instant::now);
            if since.elapsed() > FAILPOINT_TIMEOUT && node.fault_points.release(point)? {
                return Ok(false);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(true)
}

fn was_killed(node: &Node) -> Result<bool> {
    let Some(status) = node.process.ended() else { return Ok(false) };
    ensure!(status.signal() == Some(SIGKILL), "{} ended with {}", node.name, describe_exit(status));
    Ok(true)
}

async fn change_leader(cluster: &Cluster, leader: NodeIndex) -> Result<NodeIndex> {
    let others = cluster.others(leader);
    wait::until("another node to become the leader", TIMEOUT, || async {
        if let Ok(new) = cluster.leader_among(&others, POLL_INTERVAL).await {
            return Ok(new);
        }
        let name = &cluster.node(others[0]).name;
        drop(cluster.node(leader).client().transfer_leadership(name).await);
        cluster.leader_among(&others, Duration::from_secs(1)).await
    })
    .await
}
