//! Observe a snapshot transfer to a new member.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use elastickv_tests::cluster::{Cluster, Node, control_group};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::wait::{self, TIMEOUT};

/// The receiver syncs each time it has received this many bytes. An interrupted transfer resumes from the last sync.
pub const CHUNK_BYTES: u64 = 1 << 20;
const INCOMING_SUFFIX: &str = ".incoming";
const COMPLETE_SUFFIX: &str = ".snap";
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Time limit to send, check and install a snapshot on a busy machine.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(240);

/// Purge the log of every member, so that any leader must send a snapshot.
pub async fn purge_all_logs(cluster: &Cluster) -> Result<()> {
    cluster.settle(TIMEOUT).await?;
    for node in cluster.nodes() {
        let snapshot = node.client().snapshot(true).await?;
        ensure!(snapshot.first_log_index > snapshot.index, "the log of {} was not purged", node.name);
    }
    Ok(())
}

/// Wait until the node has received the given number of bytes of a snapshot. The snapshot `except` is ignored. The
/// transfer may be short, so this function polls only the directory, at short intervals.
pub async fn wait_until_received(
    cluster: &Cluster,
    learner: NodeIndex,
    except: Option<&SnapshotOnDisk>,
    bytes: u64,
) -> Result<SnapshotOnDisk> {
    let started_at = Instant::now();
    loop {
        let part = snapshot_file(cluster, learner)?
            .filter(|part| except.is_none_or(|except| except.name != part.name));
        match part {
            Some(part) if part.name.ends_with(COMPLETE_SUFFIX) => {
                bail!("{} was complete before the kill", part.name)
            }
            Some(part) if part.bytes >= bytes => return Ok(part),
            part if started_at.elapsed() > TRANSFER_TIMEOUT => {
                bail!("expected {bytes} bytes, found {part:?}")
            }
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Counts both files and streamed rows, since the start of the node.
pub async fn received_bytes(node: &Node) -> Result<u64> {
    let page = node.http("/metrics").await?.body;
    let line = page.lines().find(|line| line.starts_with("elastickv_snapshot_received_bytes_total{"));
    Ok(line.and_then(|line| line.rsplit(' ').next()).context("the metric is missing")?.parse()?)
}

#[derive(Debug)]
pub struct SnapshotOnDisk {
    pub name: String,
    pub path: PathBuf,
    pub bytes: u64,
}

/// The snapshot file of a node, complete or not.
pub fn snapshot_file(cluster: &Cluster, index: NodeIndex) -> Result<Option<SnapshotOnDisk>> {
    let dir = cluster.node(index).data_dir.join("groups/1/snapshots");
    let Ok(entries) = fs::read_dir(&dir) else { return Ok(None) };
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.ends_with(INCOMING_SUFFIX) || name.ends_with(COMPLETE_SUFFIX) {
            let path = entry.path();
            return Ok(entry.metadata().ok().map(|found| SnapshotOnDisk { name, path, bytes: found.len() }));
        }
    }
    Ok(None)
}

/// Wait until the node has installed a snapshot and is close to the leader's log index.
pub async fn catch_up(cluster: &Cluster, learner: NodeIndex) -> Result<()> {
    wait::until("the learner to catch up", TRANSFER_TIMEOUT, || async {
        let group = control_group(&cluster.wait_for_answer(learner, TIMEOUT).await?)?;
        let leader = cluster.node(cluster.leader(TIMEOUT).await?);
        let committed = control_group(&leader.client().describe().await?)?.committed_index;
        ensure!(group.snapshot_index > 0, "no snapshot is installed");
        ensure!(group.applied_index + 1_000 >= committed, "{} of {committed} applied", group.applied_index);
        Ok(())
    })
    .await
}
