//! The KEK becomes temporarily unavailable during an operation or during the start of a node. In the first case, the
//! outage begins at the first KEK call. In the next case, it begins at the second call, and so on.
//!
//! Keys that are already unwrapped keep working, so writes are acknowledged during the outage. The operation must
//! either fail with a specific error or complete after the outage. After an error, repeating the operation must
//! succeed.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use elastickv_proto::DekPurpose;
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::client::{CallError, NodeClient};
use elastickv_tests::cluster::{Cluster, ClusterConfig, kek};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::verify::verify;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::workload::{WorkloadWriters, WriterConfig};
use elastickv_tests::{scale, test_slots};
use elastickv_types::FullNodeId;
use futures_util::future::try_join_all;

use crate::keys::admin::{encryption, only_key};
use crate::keys::common::{all_clients, check_value, encrypt, leader_client, put, stop, stop_all};
use crate::keys::data_directory::DataDirectory;

/// The duration of an outage, in the short run and in the full run. Both durations exceed the timeout of a KEK call.
const OUTAGE: (Duration, Duration) = (Duration::from_secs(6), Duration::from_secs(90));
/// This timeout is longer than the time limit of an operation.
const CALL_TIMEOUT: Duration = Duration::from_secs(240);
/// During an outage, the test checks at this interval that writes still succeed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MIN_WRITES: u64 = 10;
const MODES: [&str; 2] = ["fail", "hang"];

fn outage_duration() -> Duration {
    scale::pick(OUTAGE.0, OUTAGE.1)
}

#[derive(Clone, Copy, Debug)]
enum EncryptionOperation {
    EncryptRows,
    Rotate,
    Rewrap,
}

impl EncryptionOperation {
    async fn run(self, client: &NodeClient) -> Result<(), CallError> {
        let client = client.with_deadline(CALL_TIMEOUT);
        match self {
            EncryptionOperation::EncryptRows => client.enable_storage().await.map(drop),
            EncryptionOperation::Rotate => client.rotate(DekPurpose::Storage).await.map(drop),
            EncryptionOperation::Rewrap => client.rewrap().await.map(drop),
        }
    }
}

fn set_kek_faults(cluster: &Cluster, fault: Option<&str>) -> Result<()> {
    cluster.node_indexes().into_iter().try_for_each(|index| cluster.set_kek_fault(index, fault))
}

fn failed_calls(cluster: &Cluster) -> usize {
    cluster.node_indexes().into_iter().map(|index| cluster.failed_kek_calls(index).len()).sum()
}

/// Check that there are no temporary files next to the sidecar, and that the sidecar is valid.
fn check_sidecar_files(cluster: &Cluster) -> Result<()> {
    for node in cluster.nodes() {
        let dir = node.data_dir.join("encryption");
        if !dir.exists() {
            continue;
        }
        for entry in fs::read_dir(dir)? {
            let name = entry?.file_name();
            ensure!(name == "keys.json" || name == "keys.json.copy", "{} has the file {name:?}", node.name);
            DataDirectory::of(node).sidecar()?;
        }
    }
    Ok(())
}

/// Run an operation during a KEK outage that begins at a given KEK call. Returns the number of acknowledged writes.
/// Returns `None` if the operation ends before that call.
async fn run_during_outage(
    cluster: &Cluster,
    operation: EncryptionOperation,
    fault: &str,
) -> Result<Option<usize>> {
    if !matches!(operation, EncryptionOperation::EncryptRows) {
        encrypt(cluster).await?;
    }
    let client = leader_client(cluster).await?;
    let load = WriterConfig { writers: 4, ..WriterConfig::default() };
    let writers = WorkloadWriters::start(&all_clients(cluster), load);
    let progress = writers.progress();
    progress.wait_for_acknowledged(MIN_WRITES, TIMEOUT).await?;
    let before = failed_calls(cluster);
    set_kek_faults(cluster, Some(fault))?;
    let operation_client = client.clone();
    let mut running = tokio::spawn(async move { operation.run(&operation_client).await });
    let started_at = Instant::now();
    let mut result = None;
    while started_at.elapsed() < outage_duration() {
        progress.wait_for_acknowledged(MIN_WRITES, TIMEOUT).await?;
        if result.is_none()
            && let Ok(outcome) = tokio::time::timeout(CHECK_INTERVAL, &mut running).await
        {
            result = Some(outcome?);
        }
        if result.is_some() && failed_calls(cluster) == before {
            set_kek_faults(cluster, None)?;
            writers.finish().await;
            return Ok(None);
        }
    }
    check_sidecar_files(cluster)?;
    set_kek_faults(cluster, None)?;
    let result = match result {
        Some(result) => result,
        None => running.await?,
    };
    if let Err(error) = result {
        ensure!(!error.reason.is_empty(), "the error has no name: {error}");
        cluster.leader(TIMEOUT).await?;
        operation.run(&client).await.context("the repeated operation failed")?;
    }
    let history = writers.finish().await;
    let content = client.scan_all(Linearizable).await?;
    let findings = verify(&history, &content);
    ensure!(findings.is_clean(), "{findings}");
    check_sidecar_files(cluster)?;
    Ok(Some(history.acknowledged()))
}

/// On a slow machine, the preflight checks may run again, because a member does not respond in time.
const REPEATED_CHECKS: usize = 2;
/// Each run of the preflight checks wraps and unwraps a test key.
const CALLS_PER_CHECK: usize = 2;

/// For each KEK call of an operation, test an outage that begins at this call. The outage affects one node.
async fn test_every_call(operation: EncryptionOperation, calls: usize) -> Result<()> {
    let mut cases = Vec::new();
    for call in 0..calls {
        // The short run alternates between the two modes. The full run tests both modes for each call.
        let modes = scale::pick(&MODES[call % 2..=call % 2], &MODES[..]);
        cases.extend(modes.iter().map(|mode| format!("{mode} {call}")));
    }
    cases.push(format!("fail {}", calls + REPEATED_CHECKS * CALLS_PER_CHECK));
    let outages = cases.iter().map(async |fault| {
        let label = format!("away-{operation:?}-{}", fault.replace(' ', "-"));
        let cluster = ClusterConfig::on_tmpfs(&label).nodes(1).encrypted().start().await?;
        let writes = run_during_outage(&cluster, operation, fault).await.with_context(|| label.clone())?;
        println!("{label}: acknowledged writes: {writes:?}");
        let is_last = Some(fault) == cases.last();
        ensure!(writes.is_some() != is_last, "{label}: the operation should make {calls} calls");
        ensure!(writes.is_none_or(|writes| writes as u64 >= 3 * MIN_WRITES), "{label}: the writes stopped");
        cluster.finish().await
    });
    try_join_all(outages).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn keys_are_created_despite_a_kek_outage_at_any_call() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    // The preflight checks run twice, and each run wraps and unwraps a test key. Between the two runs, the operation
    // wraps and unwraps two keys. That makes eight calls.
    test_every_call(EncryptionOperation::EncryptRows, 8).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn keys_are_rotated_and_rewrapped_despite_a_kek_outage_at_any_call() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    // Each operation makes two KEK calls in its preflight checks. A rotation makes two more calls for its new key. A
    // rewrap makes four more calls: it unwraps and wraps two keys.
    tokio::try_join!(
        test_every_call(EncryptionOperation::Rotate, 4),
        test_every_call(EncryptionOperation::Rewrap, 6)
    )?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn three_nodes_continue_during_a_kek_outage() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    // `hang 1` blocks the second KEK call, in which a follower unwraps its first key. `hang 3` blocks the fourth call:
    // the new key is already wrapped and installed, but no node can unwrap it.
    for (operation, fault) in
        [(EncryptionOperation::EncryptRows, "hang 1"), (EncryptionOperation::Rotate, "hang 3")]
    {
        // Each case needs a new cluster, because the data check would report the other case's writes as errors.
        let cluster =
            ClusterConfig::on_tmpfs(&format!("away-from-all-{operation:?}")).encrypted().start().await?;
        run_during_outage(&cluster, operation, fault).await?.context("no call failed")?;
        cluster.check_digests().await?;
        cluster.finish().await?;
    }
    Ok(())
}

/// A node without the KEK cannot encrypt, so it must give up the leadership. If two nodes lack the KEK, they must not
/// pass the leadership back and forth forever. Such a node starts only if its files are not encrypted.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: slow"]
async fn leaders_without_the_kek_hand_over_to_a_node_that_can_encrypt() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("away-leader").encrypted().with_plain_files().start().await?;
    encrypt(&cluster).await?;
    // Only one node keeps its KEK. Choose the node that a leader considers last as its successor.
    let with_kek =
        cluster.nodes().iter().max_by_key(|node| FullNodeId::of_name(&node.name)).context("no nodes")?.index;
    let without_kek = cluster.others(with_kek);
    for &index in &without_kek {
        stop(&cluster, index).await?;
        cluster.set_kek_fault(index, Some("fail"))?;
        cluster.start(index)?;
        wait_until_waiting_for_key(&cluster, index).await?;
    }
    cluster.transfer_leadership(without_kek[0], TIMEOUT).await?;
    for number in 0..MIN_WRITES {
        let key = format!("number-{number}");
        wait::until("a write to be acknowledged", TIMEOUT, || put(&cluster, &key, "value")).await?;
    }
    ensure!(cluster.leader(TIMEOUT).await? == with_kek, "the leader cannot encrypt");
    check_restart_while_waiting(&cluster, without_kek[0]).await?;
    without_kek.iter().try_for_each(|&index| cluster.set_kek_fault(index, None))?;
    cluster.settle(TIMEOUT).await?;
    cluster.check_digests().await?;
    cluster.finish().await
}

/// If a node needs a key to apply entries, it waits for the key without a time limit. But a shutdown must not wait for
/// the key.
async fn check_restart_while_waiting(cluster: &Cluster, index: NodeIndex) -> Result<()> {
    let node = cluster.node(index);
    wait::until("the node to wait for a key", TIMEOUT, || async {
        let groups = node.client().encryption_status().await?.facts.unwrap_or_default().groups;
        ensure!(groups.iter().any(|group| group.waits_for_key.is_some()), "the node does not wait for a key");
        Ok(())
    })
    .await?;
    stop(cluster, index).await?;
    ensure!(!node.process.log().contains("the shutdown took too long"), "the shutdown was aborted");
    cluster.start(index)?;
    wait_until_waiting_for_key(cluster, index).await
}

/// Wait until the node reports that it waits for a key.
async fn wait_until_waiting_for_key(cluster: &Cluster, index: NodeIndex) -> Result<()> {
    let node = cluster.node(index);
    wait::until(&format!("{} to report that it waits for a key", node.name), TIMEOUT, || async {
        ensure!(node.process.ended().is_none(), "the node has stopped\n{}", node.process.log_tail());
        let page = node.http("/readyz").await?;
        ensure!(page.status != 200 && page.body.contains("waiting for a key"), "{}", page.body);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_cluster_that_starts_without_the_kek_waits_and_reports_it() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = ClusterConfig::on_tmpfs("away-start").encrypted().start().await?;
    encrypt(&cluster).await?;
    put(&cluster, "kept", "value").await?;
    for fault in ["fail 0", "hang 0", "fail 1", "hang 1"] {
        stop_all(&cluster).await?;
        let before = failed_calls(&cluster);
        let contents =
            || cluster.nodes().iter().map(|node| kek::contents(&node.data_dir)).collect::<Result<Vec<_>>>();
        let contents_before = contents()?;
        set_kek_faults(&cluster, Some(fault))?;
        cluster.start_all()?;
        let started_at = Instant::now();
        // One long wait is enough to show that there is no time limit.
        let length =
            if fault == "fail 0" { outage_duration() } else { scale::pick(Duration::ZERO, OUTAGE.1) };
        loop {
            for index in cluster.node_indexes() {
                wait_until_waiting_for_key(&cluster, index).await?;
            }
            check_sidecar_files(&cluster)?;
            if started_at.elapsed() >= length {
                break;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        ensure!(contents()? == contents_before, "{fault}: a node without its keys has changed its files");
        set_kek_faults(&cluster, None)?;
        cluster.settle(TIMEOUT).await?;
        let failed_calls = failed_calls(&cluster) - before;
        ensure!(failed_calls >= 3, "{fault}: only {failed_calls} calls failed");
        check_value(&cluster, "kept", "value").await?;
        put(&cluster, fault, "value").await?;
    }
    cluster.check_digests().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: slow"]
async fn a_node_is_not_ready_until_it_can_read_values_with_an_older_key() -> Result<()> {
    let cluster =
        ClusterConfig::on_tmpfs("older-key").nodes(1).encrypted().with_plain_files().start().await?;
    encrypt(&cluster).await?;
    put(&cluster, "kept", "value").await?;
    encryption(&cluster, "rotate-dek --purpose storage", 0).await?;
    let old = only_key(&cluster, "storage", "retiring").await?;
    // The attempt fails, but it closes the key. A starting node unwraps a closed key after the two active ones.
    encryption(&cluster, &format!("retire-dek --key-id {old} --yes --expect-cluster test"), 3).await?;
    ensure!(only_key(&cluster, "storage", "closed").await? == old);

    stop_all(&cluster).await?;
    set_kek_faults(&cluster, Some("fail 2"))?;
    cluster.start_all()?;
    wait::until("the node to name the key", TIMEOUT, || async {
        let page = cluster.nodes()[0].http("/readyz").await?;
        ensure!(page.status != 200, wait::PermanentError("the node is ready without the key".to_owned()));
        ensure!(page.body.contains(&format!("the older storage key {old}")), "{}", page.body);
        Ok(())
    })
    .await?;

    set_kek_faults(&cluster, None)?;
    cluster.settle(TIMEOUT).await?;
    check_value(&cluster, "kept", "value").await?;
    cluster.finish().await
}
