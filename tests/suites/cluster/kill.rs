//! Acknowledged writes must survive when some or all nodes are killed with SIGKILL.
//!
//! The operating system keeps everything that a killed process has written. So a kill alone does not show whether a
//! server syncs its files. Two more runs therefore use a file layer that drops all unsynced data when a server is
//! killed. This layer does not cover the store, so the test simulates the loss by deleting the stores of killed nodes.
//! The nodes must recover all data from their logs and snapshots. One of the two runs is a control run: syncing has no
//! effect, and the test must detect lost data.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::cluster::{Cluster, ClusterConfig, FileLayer};
use elastickv_tests::nemesis::{self, KillRounds, Victims};
use elastickv_tests::summary::{RequiredMinimums, RunSummary};
use elastickv_tests::verify::{WriteFindings, verify};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::workload::{WorkloadWriters, WriteHistory, WriterConfig};
use elastickv_tests::{scale, test_slots};

const WRITERS: usize = 32;

/// Acknowledged writes between two kills. Fifty rounds have 20,000 writes in total.
const WRITES_BETWEEN_KILLS: u64 = 400;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn acknowledged_writes_survive_kills() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    check_no_loss(ClusterConfig::new("kill"), kills(scale::pick(12, 50), Victims::Some, false)).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn acknowledged_writes_survive_the_loss_of_unsynced_data() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = ClusterConfig::new("loss").file_layer(FileLayer::Losing);
    check_no_loss(config, kills(scale::pick(12, 50), Victims::Some, true)).await
}

/// Shows that the previous test can detect lost data. Without syncs, data must be lost. The test kills all nodes,
/// because a single killed node could lose its identity file. The other nodes would then reject that node.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn control_without_syncs_acknowledged_writes_are_lost() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = ClusterConfig::new("control").file_layer(FileLayer::LosingIgnoringSync).start().await?;
    let writers = start_writers(&cluster)?;
    let kill_result = kills(1, Victims::All, true).run(&cluster, &writers.progress()).await;
    let history = writers.finish().await;
    let acknowledged = history.acknowledged();
    ensure!(acknowledged >= WRITES_BETWEEN_KILLS as usize, "only {acknowledged} writes were acknowledged");
    // A node may also refuse to start because a file is damaged.
    let start_errors: Vec<_> =
        cluster.nodes().iter().filter_map(|node| start_error(&node.process.log())).collect();
    let found = match (kill_result, start_errors.first()) {
        (_, Some(line)) => format!("a node refused to start: {line}"),
        (Err(error), None) => return Err(error),
        (Ok(_), None) => match compare(&cluster, &history).await {
            Ok(findings) => {
                ensure!(findings.lost > 0, "no data was lost, so the test with syncs proves nothing");
                findings.to_string()
            }
            // If an entry was lost from some logs but not from all, the replicas can stay different forever.
            Err(error) => format!("the replicas remain different: {error:#}"),
        },
    };
    println!("control, {acknowledged} writes acknowledged: {found}");
    cluster.abandon();
    Ok(())
}

fn start_error(log: &str) -> Option<String> {
    let prefixes = ["error: LogUnusable", "error: IdentityDamaged", "error: LogBehindStore"];
    log.lines().find(|line| prefixes.iter().any(|name| line.starts_with(name))).map(str::to_owned)
}

fn kills(rounds: usize, victims: Victims, without_stores: bool) -> KillRounds {
    let (seed, acknowledged_between) = (nemesis::seed(), WRITES_BETWEEN_KILLS);
    KillRounds { rounds, victims, seed, acknowledged_between, without_stores }
}

async fn check_no_loss(config: ClusterConfig, kills: KillRounds) -> Result<()> {
    let rounds = kills.rounds;
    let cluster = config.start().await?;
    let writers = start_writers(&cluster)?;
    let failures = kills.run(&cluster, &writers.progress()).await?;
    let history = writers.finish().await;
    let summary = RunSummary::of(history.operations(), &failures);
    let findings = compare(&cluster, &history).await?;
    println!("{summary}\n{findings}");
    ensure!(findings.is_clean(), "{findings}");
    summary.require(&RequiredMinimums {
        effective_failures: rounds,
        acknowledged: rounds * WRITES_BETWEEN_KILLS as usize,
        acknowledged_share: 50.0,
        overlapping_share: 10.0,
    })?;
    cluster.finish().await
}

fn start_writers(cluster: &Cluster) -> Result<WorkloadWriters> {
    let clients = cluster.nodes().iter().map(|node| node.new_client()).collect::<Result<Vec<_>>>()?;
    Ok(WorkloadWriters::start(&clients, WriterConfig { writers: WRITERS, ..WriterConfig::default() }))
}

/// Check that all replicas are identical, and compare the data with the responses that the writers got.
async fn compare(cluster: &Cluster, history: &WriteHistory) -> Result<WriteFindings> {
    // After one more write, all entries from before the kills are either committed or discarded.
    let leader = cluster.settle(TIMEOUT).await?;
    let last = cluster.node(leader).client().put("end".into(), Bytes::new(), Bytes::new()).await;
    last.context("the cluster accepts no writes after the kills")?;
    cluster.check_digests().await?;
    let follower = cluster.node(cluster.others(leader)[0]).client();
    let scan = async || Ok(follower.scan_all(Linearizable).await?);
    Ok(verify(history, &wait::until("a whole scan", TIMEOUT, scan).await?))
}
