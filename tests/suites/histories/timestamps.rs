//! Timestamps must be unique and monotonic, and a leader must hand out many timestamps per second.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use elastickv_check::timestamps::{TimestampBatch, check};
use elastickv_check::{Anomaly, ClientCall, CommitOutcome, ElapsedNanos, Findings};
use elastickv_tests::client::NodeClient;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::nemesis::CLOCK_JUMP;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use tokio::task::JoinSet;

/// Timestamps that one leader must hand out within a second.
const TIMESTAMPS_PER_SECOND: u32 = 200_000;
const CLIENTS: u32 = 8;
const TIMESTAMPS_PER_CALL: u32 = 1_000;

const ROUNDS: usize = 20;
const CLOCK_JUMP_ROUND: usize = 10;

/// One in this many leader changes kills the leader. The other changes are leadership transfers.
const KILL_INTERVAL: usize = 4;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: measures time"]
async fn a_leader_hands_out_200_000_timestamps_per_second() -> Result<()> {
    let _slot = test_slots::acquire_all().await?;
    let cluster = ClusterConfig::new("stamps").start().await?;
    let leader = cluster.leader(TIMEOUT).await?;
    let client = cluster.node(leader).new_client()?;
    client.timestamps(1).await.context("the first call, which also connects")?;
    let origin = Instant::now();
    let mut clients = JoinSet::new();
    for id in 0..CLIENTS {
        clients.spawn(request_batches(client.clone(), id, origin));
    }
    let batches: Vec<_> = clients.join_all().await.into_iter().collect::<Result<Vec<_>>>()?.concat();
    let took = origin.elapsed();
    let timestamps: u64 = batches.iter().map(|batch| batch.count).sum();
    println!("{timestamps} timestamps in {took:?}");
    ensure!(timestamps == u64::from(TIMESTAMPS_PER_SECOND), "only {timestamps} timestamps");
    ensure!(took <= Duration::from_secs(1), "the requests took {took:?}");
    let findings = check(&batches);
    ensure!(findings.is_clean(), "{findings}");
    cluster.finish().await
}

async fn request_batches(client: NodeClient, id: u32, origin: Instant) -> Result<Vec<TimestampBatch>> {
    let mut batches = Vec::new();
    for _ in 0..TIMESTAMPS_PER_SECOND / CLIENTS / TIMESTAMPS_PER_CALL {
        let sent_at = origin.elapsed();
        let (first, count) = client.timestamps(TIMESTAMPS_PER_CALL).await?;
        batches.push(batch(id, sent_at, origin.elapsed(), first, count));
    }
    Ok(batches)
}

fn batch(client: u32, begun: Duration, ended: Duration, first: u64, count: u32) -> TimestampBatch {
    let nanos = |at: Duration| ElapsedNanos(at.as_nanos() as u64);
    let call =
        ClientCall { client, begun: nanos(begun), ended: nanos(ended), outcome: CommitOutcome::Committed };
    TimestampBatch { call, first, count: count.into() }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn timestamps_are_monotonic_across_leader_changes_and_clock_jumps() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let (cluster, findings) = change_leaders(ClusterConfig::new("rising")).await?;
    ensure!(findings.is_clean(), "{findings}");
    cluster.finish().await
}

/// Control run: without the ceiling (the replicated upper limit of timestamps), timestamps follow the wall clock.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_without_the_ceiling_timestamps_go_backwards() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = ClusterConfig::new("falling").setting("testing-without", "ceiling");
    let (cluster, findings) = change_leaders(config).await?;
    cluster.abandon();
    ensure!(
        findings.has(Anomaly::DecreasingTimestamp),
        "the run with the ceiling proves nothing: {findings}"
    );
    Ok(())
}

/// Request timestamps from all nodes while leaders change and the clock of one node is set back.
async fn change_leaders(config: ClusterConfig) -> Result<(Cluster, Findings)> {
    let cluster = config.with_adjustable_clocks().start().await?;
    let stop = Arc::new(AtomicBool::new(false));
    let origin = Instant::now();
    let mut clients = JoinSet::new();
    for id in 0..CLIENTS {
        let mut nodes = cluster.nodes().iter().map(|node| node.new_client()).collect::<Result<Vec<_>>>()?;
        nodes.rotate_left(id as usize % cluster.nodes().len());
        clients.spawn(request_until_stopped(nodes, id, Arc::clone(&stop), origin));
    }
    let mut batches = Vec::new();
    for round in 0..ROUNDS {
        change_leader(&cluster, round).await.with_context(|| format!("in round {round}"))?;
        batches.push(request_from_leader(&cluster, origin).await?);
    }
    stop.store(true, Ordering::Relaxed);
    batches.extend(clients.join_all().await.concat());
    let findings = check(&batches);
    println!("{} calls: {findings}", batches.len());
    Ok((cluster, findings))
}

/// Request one timestamp from the current leader. A term can be so short that the other clients miss it.
async fn request_from_leader(cluster: &Cluster, origin: Instant) -> Result<TimestampBatch> {
    wait::until("a timestamp from the leader", TIMEOUT, || async {
        let client = cluster.node(cluster.leader(TIMEOUT).await?).client();
        let sent_at = origin.elapsed();
        let (first, count) = client.timestamps(1).await?;
        Ok(batch(CLIENTS, sent_at, origin.elapsed(), first, count))
    })
    .await
}

/// Request timestamps, and switch to the next node after each call.
async fn request_until_stopped(
    nodes: Vec<NodeClient>,
    id: u32,
    stop: Arc<AtomicBool>,
    origin: Instant,
) -> Vec<TimestampBatch> {
    let mut batches = Vec::new();
    let mut turn = 0;
    while !stop.load(Ordering::Relaxed) {
        let node = nodes[turn % nodes.len()].with_deadline(Duration::from_secs(1));
        let sent_at = origin.elapsed();
        match node.timestamps(1 + turn as u32 % TIMESTAMPS_PER_CALL).await {
            Ok((first, count)) => batches.push(batch(id, sent_at, origin.elapsed(), first, count)),
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
        turn += 1;
    }
    batches
}

/// Change the leader by a kill or a leadership transfer.
async fn change_leader(cluster: &Cluster, round: usize) -> Result<()> {
    let set_clock_back = round == CLOCK_JUMP_ROUND;
    let leader = cluster.leader(TIMEOUT).await?;
    let before = term(cluster, leader).await?;
    let others = cluster.others(leader);
    let next = others[round % others.len()];
    if set_clock_back {
        // The clock jumps while this node is the leader. Then the node restarts with the wrong clock and becomes the
        // leader again.
        cluster.set_clock_offset(leader, -(CLOCK_JUMP.as_millis() as i64))?;
        restart(cluster, leader).await?;
        cluster.transfer_leadership(leader, TIMEOUT).await?;
    } else if round.is_multiple_of(KILL_INTERVAL) {
        restart(cluster, leader).await?;
    } else {
        cluster.transfer_leadership(next, TIMEOUT).await?;
    }
    let now = cluster.leader(TIMEOUT).await?;
    ensure!(now != leader || set_clock_back, "the leader has not changed");
    wait::until("a new term", TIMEOUT, || async {
        ensure!(term(cluster, now).await? > before, "the term is still {before}");
        Ok(())
    })
    .await
}

async fn restart(cluster: &Cluster, index: NodeIndex) -> Result<()> {
    cluster.kill(&[index])?;
    cluster.leader_among(&cluster.others(index), TIMEOUT).await?;
    cluster.start(index)?;
    cluster.wait_for_answer(index, TIMEOUT).await.map(|_| ())
}

async fn term(cluster: &Cluster, index: NodeIndex) -> Result<u64> {
    Ok(cluster.node(index).client().status().await?.term)
}
