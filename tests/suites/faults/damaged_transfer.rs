//! A damaged snapshot is never installed. The damage can be on the sender's disk or on the receiver's disk. The test
//! also causes an I/O error while the receiver installs an intact snapshot. The receiver must not lose data.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use elastickv_tests::client::Consistency;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::large_data::LargeData;
use elastickv_tests::links::NodeIndex;
use elastickv_tests::test_slots;
use elastickv_tests::wait::TIMEOUT;
use rustix::process::{Pid, Resource, Rlimit, prlimit};

use super::snapshot_transfer::{
    TRANSFER_TIMEOUT, catch_up, purge_all_logs, snapshot_file, wait_until_received,
};

const DATA_MIB: u64 = 12;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn damaged_snapshots_are_neither_sent_nor_installed() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let large_data = LargeData::of_mib(DATA_MIB);
    let config = ClusterConfig::new("damaged-transfer").nodes(1).with_fault_points();
    let mut cluster = config.setting("snapshot-entries", 0).start().await?;
    let (founders, leader) = (cluster.node_indexes(), cluster.leader(TIMEOUT).await?);
    large_data.write(cluster.node(leader)).await?;
    purge_all_logs(&cluster).await?;
    let sender_file = snapshot_file(&cluster, leader)?.context("no snapshot")?;
    flip_bit(&sender_file.path, sender_file.bytes / 2)?;

    let learner = cluster.add_joining_node().await?;
    cluster.start(learner)?;
    cluster.add_learner(&founders, learner).await?;
    let part = wait_until_received(&cluster, learner, None, large_data.bytes() / 2).await?;
    let replacements = || cluster.node(leader).process.log().matches("replacing a damaged snapshot").count();
    ensure!(replacements() == 1, "the sender did not detect the damage");
    cluster.kill(&[learner])?;
    flip_bit(&part.path, part.bytes / 4)?;
    fail_late_in_the_installation(&cluster, learner).await?;
    cluster.start(learner)?;
    catch_up(&cluster, learner).await?;
    large_data.check(&cluster.node(learner).client().scan_all(Consistency::Stale).await?)?;
    cluster.check_digests().await?;
    ensure!(replacements() == 1, "the snapshot was written more than once");
    let receiver_log = cluster.node(learner).process.log();
    ensure!(receiver_log.contains("it will be sent again"), "the receiver did not detect the damage");
    cluster.finish().await
}

/// Start the node, and wait until its store has switched to the snapshot. Then prevent the node from opening files, so
/// that it fails to remove its old rows. The node must keep the snapshot after this error. Without the snapshot, the
/// store would be ahead of the log, and the node would refuse to start.
async fn fail_late_in_the_installation(cluster: &Cluster, index: NodeIndex) -> Result<()> {
    const POINT: &str = "snapshot-durable";
    let node = cluster.node(index);
    node.fault_points.pause_at(POINT, 1)?;
    cluster.start(index)?;
    node.fault_points.wait_for_pause(POINT, 1, TRANSFER_TIMEOUT).await?;
    let id = node.process.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)).context("no process")?;
    prlimit(Some(id), Resource::Nofile, Rlimit { current: Some(0), maximum: Some(0) })?;
    node.fault_points.release(POINT)?;
    let status = node.process.wait_for_exit(TIMEOUT).await?;
    let has_failed = status.code() == Some(4) && node.process.log().contains("Too many open files");
    ensure!(has_failed, "the node exited with {status}");
    let kept = snapshot_file(cluster, index)?;
    ensure!(kept.is_some_and(|file| file.name.ends_with(".snap")), "the snapshot was removed");
    Ok(())
}

fn flip_bit(path: &Path, at: u64) -> Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, at)?;
    Ok(file.write_all_at(&[byte[0] ^ 1], at)?)
}
