//! Repeatedly kill and restart nodes.

use std::time::Instant;

use anyhow::{Context, Result};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::delay;
use crate::cluster::Cluster;
use crate::links::NodeIndex;
use crate::summary::InjectedFault;
use crate::wait::TIMEOUT;
use crate::workload::WorkloadProgress;

/// At least one round in this many rounds kills all nodes.
const KILL_ALL_INTERVAL: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Victims {
    /// Most rounds kill a random subset. At regular intervals, a round kills all nodes.
    Some,
    All,
}

/// Each round kills some nodes, waits while the other nodes continue, and restarts the killed nodes.
#[derive(Clone, Debug)]
pub struct KillRounds {
    pub rounds: usize,
    pub victims: Victims,
    pub seed: u64,
    /// Number of writes that must be acknowledged before each kill. This ensures that every kill happens under load.
    pub acknowledged_between: u64,
    /// Delete the stores of killed nodes, so that they must recover from their logs and snapshots.
    pub without_stores: bool,
}

impl KillRounds {
    /// Run all rounds and return the injected faults.
    pub async fn run(&self, cluster: &Cluster, progress: &WorkloadProgress) -> Result<Vec<InjectedFault>> {
        let mut random = StdRng::seed_from_u64(self.seed);
        let mut injected = Vec::new();
        for round in 0..self.rounds {
            let victims = self.victims(&mut random, round, &cluster.node_indexes());
            let result = self.round(cluster, progress, &victims, &mut random).await;
            injected.push(result.with_context(|| format!("in round {round}, killing {victims:?}"))?);
        }
        Ok(injected)
    }

    fn victims(&self, random: &mut StdRng, round: usize, indexes: &[NodeIndex]) -> Vec<NodeIndex> {
        if self.victims == Victims::All || round % KILL_ALL_INTERVAL == KILL_ALL_INTERVAL - 1 {
            return indexes.to_vec();
        }
        loop {
            let drawn: Vec<_> = indexes.iter().copied().filter(|_| random.random()).collect();
            if !drawn.is_empty() {
                return drawn;
            }
        }
    }

    async fn round(
        &self,
        cluster: &Cluster,
        progress: &WorkloadProgress,
        victims: &[NodeIndex],
        random: &mut StdRng,
    ) -> Result<InjectedFault> {
        progress.wait_for_acknowledged(self.acknowledged_between, TIMEOUT).await?;
        delay(random).await;
        let begun = Instant::now();
        let hits = cluster.kill(victims)?;
        if self.without_stores {
            for &victim in victims {
                cluster.node(victim).remove_state()?;
            }
        }
        delay(random).await;
        for &victim in victims {
            cluster.start(victim)?;
        }
        for &victim in victims {
            cluster.wait_for_answer(victim, TIMEOUT).await?;
        }
        progress.wait_for_acknowledged(1, TIMEOUT).await?;
        Ok(InjectedFault { what: format!("kill {victims:?}"), hits, begun, ended: Instant::now() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_round_kills_a_node_and_every_fourth_kills_all() {
        let victims = Victims::Some;
        let rounds =
            KillRounds { rounds: 8, victims, seed: 7, acknowledged_between: 0, without_stores: false };
        let indexes = [NodeIndex(0), NodeIndex(1), NodeIndex(2)];
        let mut random = StdRng::seed_from_u64(rounds.seed);
        let killed: Vec<_> = (0..8).map(|round| rounds.victims(&mut random, round, &indexes).len()).collect();
        assert!(!killed.contains(&0), "{killed:?}");
        assert_eq!((killed[3], killed[7]), (3, 3));
    }
}
