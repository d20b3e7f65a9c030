//! The races that the safety rules for ranges prevent. Random faults rarely cause them, so these tests pause the
//! server at the critical step. The checker of the random histories judges the results.

use anyhow::{Result, ensure};
use bytes::Bytes;
use elastickv_check::lists::{self, Element, Key, Transaction};
use elastickv_check::{Anomaly, ClientCall, CommitOutcome, Findings};
use elastickv_sys::failpoints::PausePoint;
use elastickv_tests::client::Client;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::wait::{self, TIMEOUT};

use crate::ranges::requests::{commit_of, delete, put};

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// Each test appends one element to empty lists. Only the second list leaves the control group.
const COORDINATOR_LIST: Key = Key(1);
const MOVING_LIST: Key = Key(2);
const BOTH_LISTS: [Key; 2] = [COORDINATOR_LIST, MOVING_LIST];
const ELEMENT: Element = Element(7);

const PREPARED: &str = "elastickv_prepared_transactions";

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_a_move_overtakes_reaches_the_new_group() -> Result<()> {
    let cluster = start(ClusterConfig::for_ranges("overtaken")).await?;
    let findings = move_range_during_write(&cluster).await?;
    ensure!(findings.is_clean(), "{findings}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn control_without_the_ownership_check_a_write_is_lost() -> Result<()> {
    let cluster = start_without("range-ownership").await?;
    let findings = move_range_during_write(&cluster).await?;
    require(cluster, &findings, Anomaly::LostAppend)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_participant_commits_although_the_coordinator_is_killed() -> Result<()> {
    let cluster = start(ClusterConfig::for_ranges("killed-coordinator")).await?;
    let findings = kill_coordinator_after_commit(&cluster).await?;
    ensure!(findings.is_clean(), "{findings}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn control_without_the_transaction_record_half_a_transaction_is_lost() -> Result<()> {
    let cluster = start_without("transaction-record").await?;
    let findings = kill_coordinator_after_commit(&cluster).await?;
    require(cluster, &findings, Anomaly::ReadSkew)
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_finishes_the_parallel_commits_of_a_killed_coordinator() -> Result<()> {
    let cluster = start(ClusterConfig::for_ranges("staged")).await?;
    let findings = kill_coordinator_after_parallel_commit(&cluster).await?;
    ensure!(findings.is_clean(), "{findings}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn control_without_the_recovery_of_staged_transactions_a_commit_is_lost() -> Result<()> {
    let cluster = start_without("staged-recovery").await?;
    let findings = kill_coordinator_after_parallel_commit(&cluster).await?;
    require(cluster, &findings, Anomaly::LostAppend)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_staged_transaction_is_atomic_if_a_participant_never_prepares() -> Result<()> {
    let cluster = start(ClusterConfig::for_ranges("unprepared")).await?;
    cluster.ranges().move_key(key_of(MOVING_LIST), &NODES).await?;
    let coordinator = cluster.node(cluster.leader(TIMEOUT).await?);
    append_in_parallel(&cluster, &coordinator.client()).await?;
    empty_both_lists(&cluster, &coordinator.client()).await?;
    let point = PausePoint::PartReceived.name();
    cluster.nodes().iter().try_for_each(|node| node.fault_points.pause_at(point, 1))?;
    let staged = wait::until("the staged transaction", TIMEOUT, || async {
        ensure!(cluster.sum_of_metric(PREPARED).await? > 0, "nothing is prepared");
        Ok(())
    });
    let client = coordinator.client();
    tokio::select! {
        // On a very slow machine, the coordinator gives up first and commits in two rounds.
        _ = append(&client, &BOTH_LISTS) => {}
        staged = staged => staged?,
    }
    cluster.kill(&[coordinator.index])?;
    let survivor = cluster.node(cluster.others(coordinator.index)[0]).client();
    let findings = judge(&survivor, &BOTH_LISTS, CommitOutcome::Unknown).await?;
    ensure!(findings.is_clean(), "{findings}");
    cluster.nodes().iter().try_for_each(|node| node.fault_points.release(point).map(drop))?;
    cluster.finish().await
}

async fn start_without(rule: &str) -> Result<Cluster> {
    start(ClusterConfig::for_ranges(&format!("no-{rule}")).setting("testing-without", rule)).await
}

async fn start(config: ClusterConfig) -> Result<Cluster> {
    let cluster = config.with_fault_points().start().await?;
    cluster.ranges().pause().await?;
    cluster.ranges().split(&[key_of(MOVING_LIST)]).await?;
    Ok(cluster)
}

fn require(cluster: Cluster, findings: &Findings, anomaly: Anomaly) -> Result<()> {
    cluster.abandon();
    println!("{findings}");
    ensure!(
        findings.has(anomaly),
        "the control found no {}, so the normal test proves nothing",
        anomaly.name()
    );
    Ok(())
}

/// The write was routed to the old group, and is proposed there after the range has left.
async fn move_range_during_write(cluster: &Cluster) -> Result<Findings> {
    let (leader, point) = (cluster.node(cluster.leader(TIMEOUT).await?), PausePoint::WriteRouted.name());
    leader.fault_points.pause_at(point, 1)?;
    let move_range = async {
        leader.fault_points.wait_for_pause(point, 1, TIMEOUT).await?;
        cluster.ranges().move_key(key_of(MOVING_LIST), &NODES).await?;
        leader.fault_points.release(point)
    };
    let client = leader.client();
    tokio::try_join!(append(&client, &[MOVING_LIST]), move_range)?;
    judge(&client, &[MOVING_LIST], CommitOutcome::Committed).await
}

/// The coordinator has committed its own part, and dies before it tells the participant.
async fn kill_coordinator_after_commit(cluster: &Cluster) -> Result<Findings> {
    cluster.ranges().move_key(key_of(MOVING_LIST), &NODES).await?;
    let (leader, point) = (cluster.node(cluster.leader(TIMEOUT).await?), PausePoint::OutcomeRecorded.name());
    leader.fault_points.pause_at(point, 1)?;
    let kill = async {
        leader.fault_points.wait_for_pause(point, 1, TIMEOUT).await?;
        cluster.kill(&[leader.index])
    };
    let (client, lists) = (leader.client(), BOTH_LISTS);
    // Values of this size are committed in two rounds.
    let request = commit_of(lists.map(|list| put(key_of(list), vec![0; 200 << 10])));
    let (appended, killed) = tokio::join!(client.commit(request), kill);
    killed?;
    let outcome = if appended.is_ok() { CommitOutcome::Committed } else { CommitOutcome::Unknown };
    judge(&cluster.node(cluster.others(leader.index)[0]).client(), &lists, outcome).await
}

/// The client has its answer, and the coordinator dies before any group has stored the outcome.
async fn kill_coordinator_after_parallel_commit(cluster: &Cluster) -> Result<Findings> {
    cluster.ranges().move_key(key_of(MOVING_LIST), &NODES).await?;
    let (leader, point) =
        (cluster.node(cluster.leader(TIMEOUT).await?), PausePoint::CommittedInParallel.name());
    leader.fault_points.pause_at(point, 1)?;
    append_in_parallel(cluster, &leader.client()).await?;
    leader.fault_points.wait_for_pause(point, 1, TIMEOUT).await?;
    cluster.kill(&[leader.index])?;
    judge(&cluster.node(cluster.others(leader.index)[0]).client(), &BOTH_LISTS, CommitOutcome::Committed)
        .await
}

/// The first commits can take two rounds, because the nodes have not checked each other's support yet.
async fn append_in_parallel(cluster: &Cluster, client: &Client) -> Result<()> {
    wait::until("a parallel commit", TIMEOUT, || async {
        empty_both_lists(cluster, client).await?;
        append(client, &BOTH_LISTS).await?;
        ensure!(cluster.sum_of_metric("elastickv_parallel_commits").await? > 0, "it took two rounds");
        Ok(())
    })
    .await
}

/// Avoids waiting for a lock, because the next commit would then take two rounds.
async fn empty_both_lists(cluster: &Cluster, client: &Client) -> Result<()> {
    wait::until("all commits to be settled", TIMEOUT, || async {
        ensure!(cluster.sum_of_metric(PREPARED).await? == 0, "a transaction is still prepared");
        Ok(())
    })
    .await?;
    for list in BOTH_LISTS {
        client.commit(commit_of([delete(key_of(list))])).await?;
    }
    Ok(())
}

fn key_of(list: Key) -> Bytes {
    list.to_string().into()
}

async fn append(client: &Client, lists: &[Key]) -> Result<()> {
    let puts = lists.iter().map(|&list| put(key_of(list), ELEMENT.to_string()));
    client.commit(commit_of(puts)).await?;
    Ok(())
}

/// Reads the lists, and checks the history that consists of the append and this read.
async fn judge(client: &Client, lists: &[Key], outcome: CommitOutcome) -> Result<Findings> {
    let keys: Vec<_> = lists.iter().copied().map(key_of).collect();
    let read = wait::until("a read", TIMEOUT, || async { Ok(client.read(0, keys.clone()).await?) }).await?;
    let found = read.results.iter().map(|result| Vec::from_iter(result.found.then_some(ELEMENT)));
    let append = Transaction {
        call: ClientCall { outcome, ..ClientCall::committed(1, 0, 1) },
        reads: Vec::new(),
        appends: lists.iter().map(|&list| (list, ELEMENT)).collect(),
    };
    let reads = lists.iter().copied().zip(found).collect();
    Ok(lists::check(&[
        append,
        Transaction { call: ClientCall::committed(2, 2, 3), reads, appends: Vec::new() },
    ]))
}
