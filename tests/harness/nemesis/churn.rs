//! Splits, merges and moves ranges at random, in the background.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::delay;
use crate::client::RangeAdmin;
use crate::process::locked;
use crate::wait;

#[derive(Clone, Debug)]
pub struct ChurnConfig {
    pub seed: u64,
    /// The keys at which ranges are split.
    pub split_keys: Vec<Bytes>,
    /// The destinations of moves. Each entry has the names of the nodes of one group.
    pub destinations: Vec<Vec<String>>,
}

/// The changes that took effect.
#[derive(Clone, Copy, Debug, Default)]
pub struct ChurnCounts {
    pub splits: usize,
    pub merges: usize,
    pub moves: usize,
    /// Requests that failed. This is normal during faults, or if the balancer changes the same range.
    pub failures: usize,
}

/// Runs until it is finished or dropped.
#[derive(Debug)]
pub struct Churn {
    counts: Arc<Mutex<ChurnCounts>>,
    stop: watch::Sender<bool>,
    running: JoinSet<()>,
}

impl Churn {
    /// Placement must be enabled.
    pub fn start(admin: RangeAdmin, config: ChurnConfig) -> Self {
        let (counts, (stop, stopped)) = (Arc::default(), watch::channel(false));
        let random = StdRng::seed_from_u64(config.seed);
        let task = ChurnTask { admin, config, random, counts: Arc::clone(&counts) };
        Self { counts, stop, running: JoinSet::from_iter([task.run(stopped)]) }
    }

    pub fn counts(&self) -> ChurnCounts {
        *locked(&self.counts)
    }

    /// Wait until splits, merges and moves have each taken effect this many times since the start.
    pub async fn wait_for(&self, times: usize, limit: Duration) -> Result<()> {
        wait::until(&format!("{times} splits, merges and moves"), limit, || async {
            let counts = self.counts();
            ensure!(counts.splits.min(counts.merges).min(counts.moves) >= times, "{counts:?}");
            Ok(())
        })
        .await
    }

    /// Let the current change finish, and stop.
    pub async fn finish(self) -> ChurnCounts {
        self.stop.send_replace(true);
        self.running.join_all().await;
        *locked(&self.counts)
    }
}

#[derive(Clone, Copy, Debug)]
enum RangeChange {
    Split,
    Move,
    Merge,
}

struct ChurnTask {
    admin: RangeAdmin,
    config: ChurnConfig,
    random: StdRng,
    counts: Arc<Mutex<ChurnCounts>>,
}

impl ChurnTask {
    async fn run(mut self, stopped: watch::Receiver<bool>) {
        for change in [RangeChange::Split, RangeChange::Move, RangeChange::Merge].into_iter().cycle() {
            if *stopped.borrow() {
                return;
            }
            let result = match change {
                RangeChange::Split => self.split().await,
                RangeChange::Move => self.move_range().await,
                RangeChange::Merge => self.merge().await,
            };
            if let Err(error) = result {
                println!("{change:?} failed: {error:#}");
                locked(&self.counts).failures += 1;
            }
            delay(&mut self.random).await;
        }
    }

    async fn split(&mut self) -> Result<()> {
        let ranges = self.admin.list().await?;
        let mut keys = self.config.split_keys.clone();
        keys.retain(|key| ranges.iter().all(|range| range.start != key));
        let key = keys.choose(&mut self.random).context("every key starts a range")?.clone();
        let created = self.admin.split(&[key]).await?.created;
        locked(&self.counts).splits += created as usize;
        Ok(())
    }

    async fn move_range(&mut self) -> Result<()> {
        let range = self.admin.list().await?.choose(&mut self.random).context("no ranges")?.range_id;
        let nodes = self.config.destinations.choose(&mut self.random).context("no destinations")?;
        let moved = self.admin.move_to_nodes(range, nodes).await?;
        locked(&self.counts).moves += usize::from(!moved.unchanged);
        Ok(())
    }

    async fn merge(&mut self) -> Result<()> {
        let ids: Vec<_> = self.admin.list().await?.iter().map(|range| range.range_id).collect();
        let pairs: Vec<_> = ids.iter().copied().zip(ids.iter().copied().skip(1)).collect();
        let (left, right) = *pairs.choose(&mut self.random).context("there is only one range")?;
        self.admin.merge(left, right).await?;
        locked(&self.counts).merges += 1;
        Ok(())
    }
}
