//! Rounds of different faults: kills, suspended processes, network partitions and clock jumps.
//!
//! A round is counted only if its fault had an effect. For example, a kill must hit a running process, and a
//! partitioned leader must be replaced. After a clock jump, the server must detect the jump.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::delay;
use crate::client::CONTROL_GROUP;
use crate::cluster::Cluster;
use crate::links::LinkState::{Open, Reset, Silent};
use crate::links::{LinkState, NodeIndex};
use crate::summary::InjectedFault;
use crate::wait::{self, TIMEOUT};
use crate::workload::WorkloadProgress;

/// Size of a clock jump, forward or backward. After a much larger jump, the node would hand over its leadership.
pub const CLOCK_JUMP: Duration = Duration::from_secs(8);

/// The server's log message after a clock jump.
const CLOCK_JUMP_MESSAGE: &str = "the system clock of this node";

/// Operations that a leader with a wrong clock must acknowledge. The number is high enough to include writes that began
/// under this leader. A single operation could be a read, or a late response from the previous leader.
const ACKNOWLEDGED_WITH_WRONG_CLOCK: u64 = 64;

/// Even a busy machine acknowledges this many operations within [`TIMEOUT`].
const MIN_OPERATIONS_PER_TIMEOUT: u64 = 300;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum FaultKind {
    /// Kill the leader and restart it.
    KillLeader,
    /// Suspend the leader until another node is elected, then resume the old leader.
    SuspendLeader,
    /// Disconnect the leader from the other nodes until they elect a new leader.
    DisconnectLeader,
    /// The leader can send but not receive.
    BlockMessagesToLeader,
    /// Reset all connections between the leader and the others.
    ResetLeaderConnections,
    /// Move a node's wall clock by some seconds, restart the node with this clock, and make it the leader. Then
    /// move the clock back and restart the node again.
    JumpClock,
}

impl FaultKind {
    pub const ALL: [FaultKind; 6] = [
        FaultKind::KillLeader,
        FaultKind::SuspendLeader,
        FaultKind::DisconnectLeader,
        FaultKind::JumpClock,
        FaultKind::BlockMessagesToLeader,
        FaultKind::ResetLeaderConnections,
    ];
}

#[derive(Clone, Debug)]
pub struct FaultRounds {
    pub rounds: usize,
    pub seed: u64,
    /// Number of operations that must be acknowledged before each round. This ensures that every fault happens under
    /// load.
    pub acknowledged_between: u64,
    pub faults: Vec<FaultKind>,
}

impl FaultRounds {
    /// Run all rounds and return the injected faults.
    pub async fn run(&self, cluster: &Cluster, progress: &WorkloadProgress) -> Result<Vec<InjectedFault>> {
        self.run_on_groups(cluster, progress, &[CONTROL_GROUP]).await
    }

    /// Like [`Self::run`], but the faults hit the leaders of these groups in turn.
    pub async fn run_on_groups(
        &self,
        cluster: &Cluster,
        progress: &WorkloadProgress,
        groups: &[u64],
    ) -> Result<Vec<InjectedFault>> {
        let mut random = StdRng::seed_from_u64(self.seed);
        let mut injected = Vec::new();
        let rounds = self.sequence(&mut random).into_iter().zip(groups.iter().cycle());
        for (round, (fault, &group)) in rounds.enumerate() {
            let result = self.round(cluster, progress, (fault, group), &mut random).await;
            injected.push(result.with_context(|| format!("in round {round}, {fault:?}"))?);
        }
        Ok(injected)
    }

    /// The order of the faults: all kinds in random order, then all kinds in another random order, and so on.
    fn sequence(&self, random: &mut StdRng) -> Vec<FaultKind> {
        let mut sequence = Vec::new();
        while sequence.len() < self.rounds && !self.faults.is_empty() {
            let mut faults = self.faults.clone();
            faults.shuffle(random);
            sequence.extend(faults);
        }
        sequence.truncate(self.rounds);
        sequence
    }

    async fn round(
        &self,
        cluster: &Cluster,
        progress: &WorkloadProgress,
        (fault, group): (FaultKind, u64),
        random: &mut StdRng,
    ) -> Result<InjectedFault> {
        let limit = TIMEOUT * (1 + self.acknowledged_between / MIN_OPERATIONS_PER_TIMEOUT) as u32;
        progress.wait_for_acknowledged(self.acknowledged_between, limit).await?;
        let leader = leader_among(cluster, group, &cluster.node_indexes()).await?;
        delay(random).await;
        let begun = Instant::now();
        let hits = match fault {
            FaultKind::KillLeader => kill(cluster, leader, random).await?,
            FaultKind::SuspendLeader => suspend(cluster, group, leader).await?,
            FaultKind::DisconnectLeader => partition(cluster, group, leader, Silent, Silent).await?,
            FaultKind::BlockMessagesToLeader => partition(cluster, group, leader, Silent, Open).await?,
            FaultKind::ResetLeaderConnections => partition(cluster, group, leader, Reset, Reset).await?,
            FaultKind::JumpClock => move_clock(cluster, progress, random).await?,
        };
        progress.wait_for_acknowledged(1, TIMEOUT).await?;
        let what = format!("{fault:?} {leader:?} of group {group}");
        Ok(InjectedFault { what, hits, begun, ended: Instant::now() })
    }
}

async fn leader_among(cluster: &Cluster, group: u64, indexes: &[NodeIndex]) -> Result<NodeIndex> {
    match group {
        CONTROL_GROUP => cluster.leader_among(indexes, TIMEOUT).await,
        _ => cluster.group_leader_among(group, indexes).await,
    }
}

async fn kill(cluster: &Cluster, victim: NodeIndex, random: &mut StdRng) -> Result<usize> {
    let hits = cluster.kill(&[victim])?;
    delay(random).await;
    cluster.start(victim)?;
    cluster.wait_for_answer(victim, TIMEOUT).await?;
    Ok(hits)
}

async fn suspend(cluster: &Cluster, group: u64, leader: NodeIndex) -> Result<usize> {
    let process = &cluster.node(leader).process;
    process.suspend()?;
    let replaced = leader_among(cluster, group, &cluster.others(leader)).await;
    process.resume()?;
    replaced?;
    cluster.wait_for_answer(leader, TIMEOUT).await?;
    Ok(1)
}

/// Change the leader's links until another node is elected, then open the links again.
async fn partition(
    cluster: &Cluster,
    group: u64,
    leader: NodeIndex,
    inbound: LinkState,
    outbound: LinkState,
) -> Result<usize> {
    let links = cluster.links()?;
    let before = links.stats();
    for other in cluster.others(leader) {
        links.set(other, leader, inbound);
        links.set(leader, other, outbound);
    }
    let replaced = leader_among(cluster, group, &cluster.others(leader)).await;
    let after = links.stats();
    links.heal();
    replaced?;
    Ok(usize::from(after.held + after.reset > before.held + before.reset))
}

async fn move_clock(cluster: &Cluster, progress: &WorkloadProgress, random: &mut StdRng) -> Result<usize> {
    let victim = *cluster.node_indexes().choose(random).context("no nodes")?;
    let jump = CLOCK_JUMP.as_millis() as i64;
    let offset_ms = if random.random() { jump } else { -jump };
    move_clock_and_wait(cluster, victim, offset_ms).await?;
    progress.wait_for_acknowledged(1, TIMEOUT).await?;
    kill(cluster, victim, random).await?;
    cluster.transfer_leadership(victim, TIMEOUT).await?;
    progress.wait_for_acknowledged(ACKNOWLEDGED_WITH_WRONG_CLOCK, TIMEOUT).await?;
    move_clock_and_wait(cluster, victim, 0).await?;
    progress.wait_for_acknowledged(1, TIMEOUT).await?;
    Ok(2)
}

/// Change the clock of a running node and wait until its server logs the jump.
async fn move_clock_and_wait(cluster: &Cluster, index: NodeIndex, offset_ms: i64) -> Result<()> {
    let node = cluster.node(index);
    let logged_jumps = || node.process.log().matches(CLOCK_JUMP_MESSAGE).count();
    let before = logged_jumps();
    cluster.set_clock_offset(index, offset_ms)?;
    let what = format!("{} to log the clock offset of {offset_ms} ms", node.name);
    wait::until_true(&what, TIMEOUT, || async { logged_jumps() > before }).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_faults_occur_equally_often_in_an_order_given_by_the_seed() {
        let fault_rounds =
            FaultRounds { rounds: 20, seed: 7, acknowledged_between: 0, faults: FaultKind::ALL.to_vec() };
        let draw = |seed| fault_rounds.sequence(&mut StdRng::seed_from_u64(seed));
        assert_eq!(draw(1), draw(1));
        assert_ne!(draw(1), draw(2));
        assert_eq!(draw(1).len(), 20);
        let counts = FaultKind::ALL.map(|kind| draw(1).iter().filter(|&&drawn| drawn == kind).count());
        assert!(counts.iter().all(|&count| count >= 3), "{counts:?}");
    }
}
