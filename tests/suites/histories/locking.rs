//! Locking transactions transfer money between accounts while leaders are killed. The total must not
//! change, and no lock may remain.

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::histories::HistoryConfig;
use elastickv_tests::nemesis::{FaultKind, FaultRounds};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{scale, test_slots};

use crate::histories::run::{HistoryRun, SEED};

/// This test uses fewer clients than other tests, because all clients use the same few accounts.
const CLIENTS: usize = 12;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn locking_transfers_preserve_the_total_while_leaders_are_killed() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let run = run_with_kills(ClusterConfig::new("locking").encrypted(), scale::pick(4, 20)).await?;
    run.require_consistent(70.0, scale::pick(5.0, 1.0))?;
    let HistoryRun { cluster, record, summary, .. } = run;
    let counts = record.locking;
    ensure!(counts.out_of_turn == 0, "{counts:?}");
    ensure!(counts.committed > summary.acknowledged / 10, "{counts:?}");
    ensure!(counts.locked > 0 && counts.given_up > 0 && counts.rolled_back > 0, "no conflicts: {counts:?}");
    wait::until("all locks to be removed", TIMEOUT, || check_no_locks(&cluster)).await?;
    cluster.check_digests().await?;
    cluster.finish().await
}

async fn run_with_kills(config: ClusterConfig, rounds: usize) -> Result<HistoryRun> {
    let (seed, acknowledged_between) = (*SEED, scale::pick(150, 800));
    let kills = FaultRounds { rounds, seed, acknowledged_between, faults: vec![FaultKind::KillLeader] };
    HistoryRun::of(config, HistoryConfig { clients: CLIENTS, seed, locking_clients: CLIENTS }, kills).await
}

/// The leader rolls back abandoned transactions, so no lock may remain.
async fn check_no_locks(cluster: &Cluster) -> Result<()> {
    for node in cluster.nodes() {
        let page = node.http("/metrics").await?.body;
        let line = page.lines().find(|line| line.starts_with("elastickv_locked_keys"));
        let locked = line.and_then(|line| line.rsplit(' ').next()).context("no metric")?;
        ensure!(locked == "0", "{} keys are locked on {}", locked, node.name);
    }
    Ok(())
}
