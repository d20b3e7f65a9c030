//! Transfers between accounts in different groups, while ranges move.

mod accounts;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use elastickv_tests::client::{NodeClient, RangeAdmin};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::operator::admin;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{scale, test_slots};
use futures_util::future::try_join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use accounts::{ACCOUNTS, key_of};

const ACCOUNTS_PER_RANGE: usize = 4;
const RANGES: usize = ACCOUNTS / ACCOUNTS_PER_RANGE;
/// The nodes of three data groups.
const DESTINATIONS: [[&str; 3]; 3] = [["n1", "n2", "n4"], ["n2", "n3", "n4"], ["n1", "n3", "n4"]];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn the_total_is_constant_at_every_timestamp() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = ClusterConfig::for_ranges("bank").encrypted().start_with_learners(4).await?;
    let (client, ranges) = (cluster.node(cluster.leader(TIMEOUT).await?).client(), cluster.ranges());
    client.enable_storage().await?;
    client.enable_raft().await?;
    ranges.pause().await?;
    let opened_at = accounts::open(&client).await?;
    ranges.split(&Vec::from_iter((1..RANGES).map(|range| key_of(range * ACCOUNTS_PER_RANGE)))).await?;

    let bank = Bank::new(&cluster);
    let tellers =
        try_join_all(cluster.nodes().iter().map(|node| bank.transfer(node.client(), node.index.0 as u64)));
    tokio::try_join!(bank.close_after_moves(), tellers, bank.move_ranges(), bank.audit(&client))?;

    let commits = accounts::commit_timestamps(&client).await?;
    let acknowledged = bank.acknowledged.take();
    ensure!(commits.iter().skip(1).eq(&acknowledged), "the stored transfers are not the acknowledged ones");
    for &commit_ts in commits.iter().filter(|commit_ts| **commit_ts != opened_at) {
        let (before, after) =
            tokio::try_join!(accounts::audit(&client, commit_ts - 1), accounts::audit(&client, commit_ts))?;
        ensure!(before != after, "the transfer at {commit_ts} is not visible at this timestamp");
    }
    println!(
        "{} commit timestamps checked; {} transfers crossed groups, during {} moves and {} scans",
        acknowledged.len(),
        bank.crossings.get(),
        bank.moves.get(),
        bank.audits.get()
    );
    check_resync(&cluster).await?;
    cluster.finish().await
}

struct Bank {
    ranges: RangeAdmin,
    is_open: Cell<bool>,
    acknowledged: RefCell<BTreeSet<u64>>,
    /// The transfers whose accounts were certainly in different groups.
    crossings: Cell<usize>,
    moves: Cell<usize>,
    audits: Cell<usize>,
}

impl Bank {
    fn new(cluster: &Cluster) -> Self {
        let (acknowledged, crossings, moves, audits) = Default::default();
        Self { ranges: cluster.ranges(), is_open: Cell::new(true), acknowledged, crossings, moves, audits }
    }

    async fn transfer(&self, client: NodeClient, seed: u64) -> Result<()> {
        let mut random = StdRng::seed_from_u64(seed);
        while self.is_open.get() {
            let from = random.random_range(0..ACCOUNTS);
            let pair = [from, (from + random.random_range(1..ACCOUNTS)) % ACCOUNTS];
            let before = self.places(pair).await?;
            let Some(commit_ts) = accounts::transfer(&client, pair, random.random_range(1..10)).await? else {
                continue;
            };
            self.acknowledged.borrow_mut().insert(commit_ts);
            let has_crossed = self.places(pair).await? == before && before[0].0 != before[1].0;
            self.crossings.update(|crossings| crossings + usize::from(has_crossed));
        }
        Ok(())
    }

    /// The group of each account, and the generation of its range.
    async fn places(&self, pair: [usize; 2]) -> Result<[(u64, u64); 2]> {
        let ranges = self.ranges.list().await?;
        Ok(pair
            .map(|account| &ranges[account / ACCOUNTS_PER_RANGE])
            .map(|range| (range.group_id, range.generation)))
    }

    /// Each round moves every range to the next group. In the first round, the ranges leave the control group.
    async fn move_ranges(&self) -> Result<()> {
        while self.is_open.get() {
            let (round, range) = (self.moves.get() / RANGES, self.moves.get() % RANGES);
            let nodes = DESTINATIONS[(range + round) % DESTINATIONS.len()];
            self.ranges.move_key(key_of(range * ACCOUNTS_PER_RANGE), &nodes).await?;
            self.moves.update(|moves| moves + 1);
        }
        Ok(())
    }

    async fn audit(&self, client: &NodeClient) -> Result<()> {
        while self.is_open.get() {
            accounts::audit(client, 0).await?;
            self.audits.update(|audits| audits + 1);
        }
        Ok(())
    }

    async fn close_after_moves(&self) -> Result<()> {
        for _ in 0..scale::pick(1, 10) {
            self.wait_for_progress(RANGES + 2).await?;
        }
        self.is_open.set(false);
        Ok(())
    }

    /// Waits for further moves, and for further transfers across groups.
    async fn wait_for_progress(&self, moves: usize) -> Result<()> {
        let (moves, crossings) = (self.moves.get() + moves, self.crossings.get() + 10);
        let is_reached = || async { self.moves.get() >= moves && self.crossings.get() >= crossings };
        wait::until_true("moves and transfers across groups", 4 * TIMEOUT, is_reached).await
    }
}

/// The sidecar of a member with data groups can be recreated.
async fn check_resync(cluster: &Cluster) -> Result<()> {
    let node = cluster.named("n4")?;
    cluster.terminate(node.index).await?;
    let dir = node.data_dir.display();
    std::fs::remove_file(node.data_dir.join("encryption/keys.json"))?;
    node.remove_copies()?;
    admin(&format!("encryption resync-sidecar --data-dir {dir}")).await?.expect_status(0)?;
    cluster.start(node.index)?;
    cluster.settle(TIMEOUT).await?;
    cluster.check_group_digests().await.map(drop)
}
