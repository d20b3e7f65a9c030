//! Errors and warnings of a cluster that is a hundred days old.
//!
//! The test sets the cluster's clock back, and creates keys, a backup and a job. Then the clock is corrected.

use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_engine::Batch;
use elastickv_fsm::{CommitPosition, RequestTable};
use elastickv_proto::{DekPurpose, RotateDekRequest};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_types::{LogIndex, RequestId};
use tokio::task::JoinSet;
use uuid::Uuid;

use super::stopped_store::while_stopped;
use super::values::operation_id;
use super::{YES, finish};

const AGE: Duration = Duration::from_hours(100 * 24);
/// The write queue holds 128 MiB. Each write needs a little more space than its value, so 127 writes of this size fit.
const LARGE_VALUE_BYTES: usize = 1 << 20;
const WAITING_WRITES: usize = 127;
/// The test consumes nonces until the node has only this many left.
const NONCES_LEFT: u64 = 20;
/// A storage reserve that is smaller than the free space of any disk.
const SMALL_RESERVE: u64 = 16 << 20;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn errors_of_an_old_cluster_match_their_transcripts() -> Result<()> {
    let config = ClusterConfig::new("past").nodes(1).encrypted().with_fault_points().with_adjustable_clocks();
    let mut cluster =
        config.setting("gc-retention", "1s").setting("request-timeout", "60s").prepare().await?;
    let index = cluster.node_indexes()[0];
    let age = i64::try_from(AGE.as_millis())?;
    cluster.set_clock_offset(index, -age)?;
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    let mut operator = Operator::of(&cluster)?;
    let old_id = |number| operation_id(AGE, Duration::ZERO, number);

    let rotate = format!("encryption rotate-dek --purpose storage --op-id {}", old_id(1)?);
    operator.expect_error("EK-1245", &rotate, 3)?;
    operator.expect_error("EK-1605", "encryption rewrite pause", 2)?;
    operator.expect_error("EK-1608", &format!("encryption rewrite --op-id {}", old_id(2)?), 3)?;
    operator.run_successfully(&format!("encryption enable-storage-envelope {YES} --op-id {}", old_id(3)?))?;
    let first = old_id(4)?;
    operator.run_successfully(&format!("kv put colour blue --op-id {first}"))?;
    operator.run_successfully("backup create old.backup")?;
    slow_operation(&mut operator, &cluster, index).await?;

    old_keys_and_backups(&mut operator)?;
    single_voter(&mut operator)?;
    renew_keys_and_backups(&mut operator).await?;
    collected_version(&mut operator).await?;
    full_write_queue(&mut operator, &cluster, index).await?;
    snapshot_failure(&mut operator, &cluster, index)?;
    forgotten_request(&mut operator, &cluster, index, &first).await?;
    exhausted_nonces(&mut operator, &cluster, index).await?;
    too_many_keys(&mut operator, &cluster, index).await?;
    full_disk(&mut operator, &mut cluster, index).await?;
    finish(&operator, cluster).await
}

/// A KEK outage delays an operation until its deadline. The node pauses before it ends the operation.
async fn slow_operation(operator: &mut Operator, cluster: &Cluster, index: NodeIndex) -> Result<()> {
    let node = cluster.node(index);
    node.fault_points.pause_at("step-due", 1)?;
    cluster.set_kek_fault(index, Some("fail 0"))?;
    let id = operation_id(AGE, Duration::ZERO, 5)?;
    let request = RotateDekRequest {
        purpose: DekPurpose::Storage.into(),
        operation_id: Bytes::copy_from_slice(Uuid::parse_str(&id)?.as_bytes()),
        limit_ms: 1000,
        detach: true,
        ..Default::default()
    };
    node.client().rotate_dek(request).await?;
    node.fault_points.wait_for_pause("step-due", 1, TIMEOUT).await?;
    cluster.set_kek_fault(index, None)?;
    operator.expect_error("EK-2014", "doctor", 0)?;
    operator.advice("EK-2014").shows("rotate-dek");
    node.fault_points.release("step-due")?;
    operator.expect_error("EK-1241", &format!("encryption rotate-dek --purpose storage --op-id {id}"), 7)?;
    operator.advice("EK-1241").shows("new data is encrypted");

    cluster.kill(&[index])?;
    cluster.set_clock_offset(index, 0)?;
    cluster.start(index)?;
    cluster.settle(TIMEOUT).await.map(drop)
}

fn old_keys_and_backups(operator: &mut Operator) -> Result<()> {
    operator.expect_error("EK-1311", "encryption status", 0)?;
    operator.advice("EK-1311").shows("90d");
    operator.expect_error("EK-1316", "encryption keys list", 0)?;
    operator.expect_error("EK-2215", "backup list", 0)?;
    operator.expect_error("EK-2017", "doctor", 0)?;
    operator.expect_error("EK-1609", "encryption rewrite", 0)?;
    Ok(())
}

fn single_voter(operator: &mut Operator) -> Result<()> {
    operator.expect_error("EK-2016", "doctor", 0)?;
    operator.expect_error("EK-1209", &format!("cluster remove n1 {YES}"), 3)?;
    operator.expect_error("EK-1215", "cluster transfer-leader", 3)?;
    operator.advice("EK-1215").shows("n1");
    Ok(())
}

async fn renew_keys_and_backups(operator: &mut Operator) -> Result<()> {
    operator.advice("EK-1316").shows("new data is encrypted");
    operator.advice("EK-1316").with("storage", "raft").resolves();
    let target = format!("file://{}/scheduled", operator.home().display());
    operator.advice("EK-2215").with("URL", target).resolves();
    operator.run_successfully("backup schedule --off")
}

/// An overwritten version is garbage-collected after a second.
async fn collected_version(operator: &mut Operator) -> Result<()> {
    let document = operator.run_json("kv put colour red")?;
    let first = document["data"]["commit_ts"].as_str().context("no timestamp")?.to_owned();
    operator.run_successfully("kv put colour green")?;
    let line = format!("kv get colour --at {first}");
    wait::until("the version to be collected", TIMEOUT, async || {
        // Garbage collection advances only with new writes.
        operator.run_successfully("kv put other blue")?;
        let status = operator.run(&line, "", &[])?.status;
        ensure!(status.code() == Some(3), "{status}");
        Ok(())
    })
    .await?;
    operator.expect_error("EK-1911", &line, 3).map(drop)
}

/// Pause the node while it applies an entry, so that later writes fill the queue.
async fn full_write_queue(operator: &mut Operator, cluster: &Cluster, index: NodeIndex) -> Result<()> {
    let node = cluster.node(index);
    node.fault_points.pause_at("entry-committed", 1)?;
    let rotate = "encryption rotate-dek --purpose storage --deadline 120s";
    let mut rotation = operator.command(rotate, &[]).spawn()?;
    node.fault_points.wait_for_pause("entry-committed", 1, TIMEOUT).await?;
    let mut writes = JoinSet::new();
    let (client, value) = (node.client().with_deadline(TIMEOUT), Bytes::from(vec![b'v'; LARGE_VALUE_BYTES]));
    for number in 0..WAITING_WRITES {
        let (client, value) = (client.clone(), value.clone());
        writes.spawn(async move { client.put(format!("crowd/{number}").into(), value, Bytes::new()).await });
    }
    let full = format!("elastickv_waiting_writes{{group=\"1\"}} {WAITING_WRITES}");
    wait::until("all writes to wait", TIMEOUT, async || {
        let page = node.http("/metrics").await?.body;
        ensure!(page.lines().any(|line| line == full), "{page}");
        Ok(())
    })
    .await?;
    fs::write(operator.home().join("large"), vec![b'v'; LARGE_VALUE_BYTES])?;
    operator.expect_error_concurrently("EK-1008", "kv put colour --value-file large --deadline 5s", 5)?;
    writes.shutdown().await;
    node.fault_points.release("entry-committed")?;
    ensure!(rotation.wait()?.success(), "the rotation failed");
    Ok(())
}

/// The directory for snapshots is replaced by a file.
fn snapshot_failure(operator: &mut Operator, cluster: &Cluster, index: NodeIndex) -> Result<()> {
    let directory = cluster.node(index).data_dir.join("groups/1/snapshots");
    let aside = directory.with_extension("aside");
    fs::rename(&directory, &aside)?;
    fs::write(&directory, "")?;
    operator.run_successfully("kv put other red")?;
    operator.expect_error("EK-1602", "cluster snapshot", 1)?;
    fs::remove_file(&directory)?;
    Ok(fs::rename(&aside, &directory)?)
}

/// Make the node forget the request id of a write. The node keeps a limited number of ids, so the test adds many newer
/// ids directly to the store.
async fn forgotten_request(
    operator: &mut Operator,
    cluster: &Cluster,
    index: NodeIndex,
    first: &str,
) -> Result<()> {
    while_stopped(cluster, index, |store| {
        let known = store.requests().load(&*store.engine.view()?)?.len();
        let mut batch = Batch::default();
        let position =
            CommitPosition { commit_ts: store.applied.state.last_commit_ts, index: LogIndex::default() };
        let now = u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?;
        for number in 0..(RequestTable::MAX_LEN - known) as u64 {
            let [version, variant] = [7_u64 << 12, 1 << 63].map(u128::from);
            let id = u128::from(now) << 80 | version << 64 | variant | u128::from(number);
            store.requests().put(&mut batch, &RequestId::from_bytes(id.to_be_bytes()), position);
        }
        store.write(batch)
    })
    .await?;
    operator.run_successfully("kv put colour green")?;
    operator.expect_error("EK-1913", &format!("kv put colour blue --op-id {first}"), 13).map(drop)
}

/// First the node has almost no nonces left in its current epoch. Then it has no nonces left.
async fn exhausted_nonces(operator: &mut Operator, cluster: &Cluster, index: NodeIndex) -> Result<()> {
    restart_with(
        cluster,
        index,
        format!("--testing-first-nonce={}", elastickv_crypto::NONCES_PER_SOURCE - NONCES_LEFT),
    )
    .await?;
    cluster.settle(TIMEOUT).await?;
    operator.run_successfully("kv put colour blue")?;
    operator.expect_error("EK-1310", "encryption status", 0)?;
    let client = cluster.node(index).client();
    for number in 0..2 * NONCES_LEFT {
        client.put(format!("number/{number}").into(), "blue".into(), Bytes::new()).await?;
    }
    restart_with(cluster, index, "--testing-first-nonce=1".to_owned()).await?;
    cluster.settle(TIMEOUT).await.map(drop)
}

/// The cluster has the maximum number of keys.
async fn too_many_keys(operator: &mut Operator, cluster: &Cluster, index: NodeIndex) -> Result<()> {
    let client = cluster.node(index).client();
    let error = loop {
        if let Err(error) = client.rotate(DekPurpose::Storage).await {
            break error;
        }
    };
    ensure!(error.is("TooManyKeys"), "{error}");
    operator.expect_error("EK-1309", "encryption rotate-dek --purpose storage", 3)?;
    operator.advice("EK-1309").shows("retiring");
    Ok(())
}

/// Set the storage reserve to most of the free space. Then set the reserve to more than the free space.
async fn full_disk(operator: &mut Operator, cluster: &mut Cluster, index: NodeIndex) -> Result<()> {
    let space = rustix::fs::statvfs(cluster.scratch())?;
    let free = space.f_bavail * space.f_frsize;
    restart_with(cluster, index, reserve_argument(free / 4 * 3)).await?;
    cluster.settle(TIMEOUT).await?;
    operator.expect_error("EK-1219", "cluster status", 0)?;
    operator.advice("EK-1219").explained().shows("remove other files");
    // Without free space, the node cannot apply its remaining entries, and so it cannot finish its startup. In that
    // case, restart the node with enough space to apply the entries, and try again.
    while !starts_with_reserve(cluster, index, free * 2).await? {
        restart_with(cluster, index, reserve_argument(SMALL_RESERVE)).await?;
        cluster.settle(TIMEOUT).await?;
    }
    // Wait for a leader, but not for readiness. To become ready, the node may need space for the first entry of its
    // term.
    cluster.leader(TIMEOUT).await?;
    operator.expect_error("EK-1214", "kv put colour blue", 3)?;
    operator.advice("EK-1214").shows("n1");
    Ok(())
}

fn reserve_argument(reserve: u64) -> String {
    format!("--storage-reserve={}MiB", reserve >> 20)
}

/// Restart the node with a new value for one flag.
async fn restart_with(cluster: &Cluster, index: NodeIndex, setting: String) -> Result<()> {
    cluster.terminate(index).await?;
    let name = setting.split('=').next().context("no name")?.to_owned();
    cluster.node(index).process.change(|config| {
        config.arguments.retain(|argument| !argument.to_string_lossy().starts_with(&name));
        config.arguments.push(setting.into());
    });
    cluster.start(index)
}

/// Restart the node with this storage reserve. Returns `true` if the node finishes its startup, and `false` if it waits
/// for space.
async fn starts_with_reserve(cluster: &Cluster, index: NodeIndex, reserve: u64) -> Result<bool> {
    restart_with(cluster, index, reserve_argument(reserve)).await?;
    wait::until("the node to serve or to wait for space", TIMEOUT, async || {
        match cluster.node(index).client().describe().await {
            Ok(_) => Ok(true),
            Err(error) if error.message.contains("waiting for free disk space") => Ok(false),
            Err(error) => Err(error.into()),
        }
    })
    .await
}
