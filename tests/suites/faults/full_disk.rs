//! Full disks.
//!
//! Each node has its own small in-memory file system. The test fills this file system with a large file. The disk
//! becomes full at different moments: during a log write, a table flush, or the creation or transfer of a snapshot.
//! While a disk is full, only writes are rejected. All nodes must keep running and serve reads, and no acknowledged
//! write may be lost. After the large file is deleted, writes must succeed again without a restart.
//!
//! The long version fills the disks eighty times instead of ten times.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use elastickv_tests::client::Consistency;
use elastickv_tests::cluster::{Cluster, ClusterConfig, control_group};
use elastickv_tests::large_data::LargeData;
use elastickv_tests::links::NodeIndex;
use elastickv_tests::read_monitor::ReadMonitor;
use elastickv_tests::scale;
use elastickv_tests::summary::{InjectedFault, RequiredMinimums, RunSummary};
use elastickv_tests::test_slots;
use elastickv_tests::tmpfs::Tmpfs;
use elastickv_tests::verify::verify;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::workload::{WorkloadProgress, WorkloadWriters, WriterConfig};

use super::snapshot_transfer::{catch_up, received_bytes};
use super::start_on_full_disk::check_waiting_start;

const DISK_BYTES: u64 = 768 << 20;
/// Each round uses a new cluster.
const ROUNDS: (usize, usize) = (1, 8);
/// Free space before the disk is filled completely.
const INITIAL_FREE_BYTES: u64 = 256 << 20;
const RESERVE: &str = "8MiB";
const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);
/// This limit allows two elections on a busy machine, because the first election can end in a split vote.
const MAX_READ_GAP: Duration = Duration::from_secs(3);
/// Maximum time until writes succeed after space was freed.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);
/// While most disks are full, this many writes must be rejected. While only one disk is full, this many writes must be
/// acknowledged.
const WRITES_WHILE_FULL: u64 = 60;
/// How long to wait for the next file of the log.
const NEXT_SEGMENT_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn full_disks_only_prevent_writes() -> Result<()> {
    let _slot = test_slots::acquire_all().await?;
    for _ in 0..scale::pick(ROUNDS.0, ROUNDS.1) {
        round().await?;
    }
    Ok(())
}

async fn round() -> Result<()> {
    let mut disks = Vec::new();
    let config = ClusterConfig::new("full-disk")
        .election_timeout(ELECTION_TIMEOUT)
        .storage_reserve(RESERVE)
        .setting("snapshot-entries", 2_000)
        .setting("keep-log-entries", 100);
    let mut cluster = config.prepare().await?;
    for index in cluster.node_indexes() {
        disks.push(mount_disk(&cluster, index)?);
    }
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    let founders = cluster.node_indexes();
    LargeData::of_mib(8).write(cluster.node(founders[0])).await?;

    let clients: Vec<_> = cluster.nodes().iter().map(|node| node.client()).collect();
    let writers = WorkloadWriters::start(
        &clients,
        WriterConfig { writers: 8, value_bytes: 8 << 10, ..WriterConfig::default() },
    );
    let monitor = ReadMonitor::start(&clients);
    let failures = fill_disks(&mut cluster, &mut disks, &writers.progress()).await;
    let read_report = monitor.finish().await?;
    let history = writers.finish().await;
    let failures = failures.with_context(|| format!("readers: {read_report}"))?;
    let leader = cluster.settle(TIMEOUT).await?;
    let content = cluster.node(leader).client().scan_all(Consistency::Linearizable).await?;
    let findings = verify(&history, &content);
    cluster.check_digests().await?;
    let summary = RunSummary::of(history.operations(), &failures);
    println!("full disk: {findings}; {read_report}; {summary}");
    ensure!(findings.is_clean(), "{findings}");
    read_report.require(MAX_READ_GAP, 500)?;
    summary.require(&RequiredMinimums {
        effective_failures: failures.len(),
        acknowledged: 1_000,
        acknowledged_share: 20.0,
        overlapping_share: 5.0,
    })?;
    for node in cluster.nodes() {
        ensure!(node.process.log().matches("---- start ----").count() == 1, "{} was restarted", node.name);
    }
    restart_while_full(&cluster, &disks, leader).await?;
    cluster.finish().await
}

/// Check that a node with a full disk shuts down normally. It then starts by deleting its ballast. Without that file, it
/// must report that it is waiting for space, and continue when space is free.
async fn restart_while_full(cluster: &Cluster, disks: &[Tmpfs], index: NodeIndex) -> Result<()> {
    disks[index.0].fill()?;
    wait_until_reported(cluster, disks, &[index], true).await?;
    // The last shutdown happens while the starting node is waiting for space.
    for has_ballast in [true, false, false] {
        let status = cluster.terminate(index).await?;
        ensure!(status.success(), "the node exited with {status} after SIGTERM");
        let ballast = cluster.node(index).data_dir.join("ballast");
        if !has_ballast && ballast.exists() {
            std::fs::remove_file(ballast)?;
        }
        disks[index.0].fill()?;
        cluster.start(index)?;
        if has_ballast {
            cluster.wait_for_answer(index, TIMEOUT).await?;
        } else {
            check_waiting_start(cluster, index).await?;
        }
    }
    disks[index.0].remove_filler()?;
    cluster.check_digests().await.map(|_| ())
}

/// Fill one, two or all disks, during each [`DiskActivity`].
async fn fill_disks(
    cluster: &mut Cluster,
    disks: &mut Vec<Tmpfs>,
    progress: &WorkloadProgress,
) -> Result<Vec<InjectedFault>> {
    let founders = cluster.node_indexes();
    let all_activities = [DiskActivity::LogGrows, DiskActivity::StoreFlushes, DiskActivity::SnapshotIsBuilt];
    let mut failures = Vec::new();
    // `selection` is a range in the list of nodes. The leader is first in that list.
    for (selection, activities) in [
        (1..2, &all_activities[..]),
        (0..1, &all_activities[..]),
        (0..2, &all_activities[..1]),
        (0..3, &all_activities[..]),
    ] {
        for &activity in activities {
            let leader = cluster.leader(TIMEOUT).await?;
            let victims = &[vec![leader], cluster.others(leader)].concat()[selection.clone()];
            let failure = fill(cluster, disks, victims, activity, progress).await;
            failures.push(
                failure.with_context(|| format!("{victims:?} full while {activity:?}, leader {leader:?}"))?,
            );
        }
    }
    let learner = cluster.add_joining_node().await?;
    disks.push(mount_disk(cluster, learner)?);
    cluster.start(learner)?;
    failures.push(fill_receiver(cluster, disks, &founders, learner, progress).await?);
    Ok(failures)
}

/// What the node is writing at the moment when the disk becomes full.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum DiskActivity {
    LogGrows,
    StoreFlushes,
    SnapshotIsBuilt,
}

/// Mount a small file system as the data directory of a node.
fn mount_disk(cluster: &Cluster, index: NodeIndex) -> Result<Tmpfs> {
    let disk = Tmpfs::mount("disk", DISK_BYTES)?;
    symlink(disk.dir(), &cluster.node(index).data_dir)?;
    Ok(disk)
}

async fn fill(
    cluster: &Cluster,
    disks: &[Tmpfs],
    victims: &[NodeIndex],
    activity: DiskActivity,
    progress: &WorkloadProgress,
) -> Result<InjectedFault> {
    for victim in victims {
        disks[victim.0].fill_except(INITIAL_FREE_BYTES)?;
    }
    progress.wait_for_acknowledged(30, TIMEOUT).await?;
    let first = victims[0];
    let client = cluster.node(first).client();
    let snapshot_task = (activity == DiskActivity::SnapshotIsBuilt)
        .then(|| tokio::spawn(async move { client.snapshot(true).await.is_ok() }));
    wait_for_activity(cluster, first, activity).await?;
    let begun = Instant::now();
    for victim in victims {
        disks[victim.0].fill()?;
    }
    let hits = wait_until_reported(cluster, disks, victims, true).await?;
    check_writes_while_full(cluster, disks, victims, progress).await?;
    for victim in victims {
        disks[victim.0].remove_filler()?;
    }
    wait_until_reported(cluster, disks, victims, false).await?;
    progress.wait_for_acknowledged(30, RECOVERY_TIMEOUT).await?;
    if let Some(task) = snapshot_task {
        task.await?;
    }
    Ok(InjectedFault {
        what: format!("{victims:?} full while {activity:?}"),
        hits,
        begun,
        ended: Instant::now(),
    })
}

/// Wait until the files of the node show this activity. For [`DiskActivity::LogGrows`], the wait also ends after a
/// timeout, because new log segments are rare.
async fn wait_for_activity(cluster: &Cluster, index: NodeIndex, activity: DiskActivity) -> Result<()> {
    let dir = cluster.node(index).data_dir.join("groups/1");
    let started_at = Instant::now();
    let before = relevant_files(&dir, activity);
    while relevant_files(&dir, activity) == before {
        if activity == DiskActivity::LogGrows && started_at.elapsed() > NEXT_SEGMENT_TIMEOUT {
            return Ok(());
        }
        ensure!(started_at.elapsed() < TIMEOUT, "{activity:?} was not observed");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns the files that are changed by this activity, with their sizes.
fn relevant_files(dir: &Path, activity: DiskActivity) -> BTreeMap<PathBuf, u64> {
    let is_relevant = |path: &Path| match activity {
        DiskActivity::LogGrows => path.iter().any(|part| part == "log"),
        DiskActivity::StoreFlushes => path.iter().any(|part| part == "tables"),
        DiskActivity::SnapshotIsBuilt => path.extension().is_some_and(|extension| extension == "building"),
    };
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => found.extend(relevant_files(&path, activity)),
            Ok(metadata) if is_relevant(&path) => drop(found.insert(path, metadata.len())),
            _ => {}
        }
    }
    found
}

/// Wait until the nodes report the expected state of their disks: full or not full. A node may free space, for example
/// by deleting an unfinished snapshot. If its disk should be full, fill the disk again.
async fn wait_until_reported(
    cluster: &Cluster,
    disks: &[Tmpfs],
    victims: &[NodeIndex],
    full: bool,
) -> Result<usize> {
    for &victim in victims {
        wait::until(&format!("{victim:?} to report a full disk: {full}"), RECOVERY_TIMEOUT, || async {
            if full {
                disks[victim.0].fill()?;
            }
            let description = cluster.wait_for_answer(victim, TIMEOUT).await?;
            let disk = description.disk.context("the response contains no information about the disk")?;
            ensure!(disk.full == full, "{} of {} bytes are free", disk.free_bytes, disk.total_bytes);
            Ok(())
        })
        .await?;
    }
    Ok(victims.len())
}

/// If only one disk is full, wait for acknowledged writes, because a full leader steps down. Otherwise, wait for rejected
/// writes. If a node frees space, fill its disk again.
async fn check_writes_while_full(
    cluster: &Cluster,
    disks: &[Tmpfs],
    victims: &[NodeIndex],
    progress: &WorkloadProgress,
) -> Result<()> {
    if let [victim] = victims {
        wait::until("a node with space to lead", TIMEOUT, || async {
            disks[victim.0].fill()?;
            ensure!(cluster.leader(TIMEOUT).await? != *victim, "the full node leads");
            Ok(())
        })
        .await?;
        let acknowledged = progress.wait_for_acknowledged(WRITES_WHILE_FULL, RECOVERY_TIMEOUT).await;
        return acknowledged.context("while one disk is full");
    }
    let rejected = || progress.finished() - progress.acknowledged();
    let goal = rejected() + WRITES_WHILE_FULL;
    wait::until("writes to be rejected", TIMEOUT, || async {
        victims.iter().try_for_each(|victim| disks[victim.0].fill())?;
        ensure!(rejected() >= goal, "{} more are expected", goal - rejected());
        Ok(())
    })
    .await
}

/// Fill the disk of a learner while it receives a snapshot.
async fn fill_receiver(
    cluster: &Cluster,
    disks: &[Tmpfs],
    founders: &[NodeIndex],
    learner: NodeIndex,
    progress: &WorkloadProgress,
) -> Result<InjectedFault> {
    let leader = cluster.leader_among(founders, TIMEOUT).await?;
    cluster.node(leader).client().snapshot(true).await?;
    disks[learner.0].fill_except(INITIAL_FREE_BYTES)?;
    cluster.add_learner(founders, learner).await?;
    let begun = Instant::now();
    while received_bytes(cluster.node(learner)).await.unwrap_or(0) < 2 << 20 {
        ensure!(begun.elapsed() < TIMEOUT, "the learner receives no snapshot");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    disks[learner.0].fill()?;
    let hits = wait_until_reported(cluster, disks, &[learner], true).await?;
    progress.wait_for_acknowledged(30, TIMEOUT).await.context("while the learner's disk is full")?;
    let group = control_group(&cluster.wait_for_answer(learner, TIMEOUT).await?)?;
    ensure!(group.snapshot_index == 0, "the snapshot was installed on a full disk");
    disks[learner.0].remove_filler()?;
    catch_up(cluster, learner).await?;
    Ok(InjectedFault { what: "receiver's disk full".to_owned(), hits, begun, ended: Instant::now() })
}
