//! Each kind of file is damaged in four ways, on one to three nodes that run or are stopped.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use elastickv_tests::client::Consistency::{Linearizable, Stale};
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::data_files::{FileKind, node_files};
use elastickv_tests::operator::admin_on_cluster;
use elastickv_tests::tmpfs::Tmpfs;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{scale, test_slots};

use super::{Layout, YES, key, prepare, run_on, value, wait_until_healthy, write};
use crate::backups::items;

const ROWS: u64 = 36;
const PAGE_BYTES: usize = 4096;
const SEGMENT_HEADER_BYTES: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Damage {
    Bit,
    ZeroedPage,
    CutEnd,
    Deletion,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    kind: FileKind,
    damage: Damage,
    nodes: usize,
    is_running: bool,
    /// Selects the first node and the group.
    number: usize,
}

fn bytes(number: u64) -> usize {
    if number < 6 { 260 << 10 } else { 3000 }
}

async fn start(label: &str) -> Result<Cluster> {
    let config = ClusterConfig::for_ranges(label).encrypted().setting("gc-retention", "2s");
    let cluster = config.setting("scrub-interval", "1s").setting("scrub-rate", "1GiB").start().await?;
    prepare(&cluster, Layout::DataGroups).await?;
    write(&cluster.nodes()[0], 0..ROWS, bytes).await?;
    Ok(cluster)
}

/// The number of bytes before the zeroes at the end.
fn used(content: &[u8]) -> usize {
    content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

impl Damage {
    /// Different values of `place` hit different parts of the file.
    fn apply(self, path: &Path, place: usize) -> Result<()> {
        let content = fs::read(path)?;
        let file = fs::File::options().write(true).open(path)?;
        let from = used(&content) * (place % 3 + 1) / 5;
        match (self, (from..content.len()).find(|at| content[*at] != 0)) {
            (Self::Bit, Some(at)) => file.write_all_at(&[content[at] ^ 4], at as u64)?,
            (Self::ZeroedPage, Some(at)) => {
                let start = at / PAGE_BYTES * PAGE_BYTES;
                file.write_all_at(&vec![0; PAGE_BYTES.min(content.len() - start)], start as u64)?;
            }
            (Self::Bit | Self::ZeroedPage, None) => {}
            (Self::CutEnd, _) => file.set_len(used(&content) as u64 * 9 / 10)?,
            (Self::Deletion, _) => fs::remove_file(path)?,
        }
        Ok(())
    }
}

impl Case {
    /// These files contain no information.
    fn is_harmless(self) -> bool {
        matches!(self.kind, FileKind::Lock | FileKind::StoreLock | FileKind::Ballast)
    }

    /// The next write to the log also repairs its end file.
    fn is_reported(self) -> bool {
        !self.is_harmless() && self.kind != FileKind::LogEnd
    }

    fn may_lose_rows(self) -> bool {
        self.nodes == 3 && matches!(self.kind, FileKind::StoreTable | FileKind::StoreValue)
    }

    /// The fullest file of its kind, if possible in the group of this case.
    fn file(self, node: &Node) -> Result<PathBuf> {
        // The control group also has rows that the test could not write again.
        let group = if self.may_lose_rows() { 2 } else { 1 + self.number % 2 };
        let files = node_files(&node.data_dir)?.into_iter().filter(|file| file.kind == self.kind);
        let rank = |path: &PathBuf| {
            (
                path.starts_with(format!("groups/{group}")),
                used(&fs::read(node.data_dir.join(path)).unwrap_or_default()),
            )
        };
        Ok(node.data_dir.join(files.map(|file| file.path).max_by_key(rank).context("no such file")?))
    }

    async fn run(self, cluster: &Cluster) -> Result<()> {
        let nodes = Vec::from_iter(cluster.nodes().iter().cycle().skip(self.number).take(self.nodes));
        write(nodes[0], ROWS - 3..ROWS, bytes).await?;
        run_on(cluster, "cluster snapshot --all").await?;
        let mut found_before = Vec::new();
        for node in &nodes {
            node.wait_for_copies().await?;
            found_before.push(damaged_files(node).await?);
            if !self.is_running {
                ensure!(cluster.terminate(node.index).await?.success());
            }
        }
        for (place, node) in nodes.iter().enumerate() {
            // An earlier case may have deleted it.
            if self.is_harmless() && self.file(node).is_err() {
                continue;
            }
            let file = wait::until("the file to exist", TIMEOUT, || async { self.file(node) }).await?;
            self.damage.apply(&file, place)?;
        }
        for (node, before) in nodes.iter().zip(found_before) {
            if !self.is_running {
                cluster.start(node.index)?;
            } else if self.is_reported() {
                wait::until("the scrub to find the damage", TIMEOUT, || async {
                    ensure!(damaged_files(node).await? > before, "{} has found nothing", node.name);
                    Ok(())
                })
                .await?;
            }
        }
        if self.is_running && self.is_reported() {
            let report = admin_on_cluster(cluster, "doctor").await?.document.to_string();
            ensure!(report.contains("FilesDamaged"), "{report}");
        }
        let deleted = self.heal(cluster).await?;
        nodes.iter().try_for_each(|node| remove_stores_set_aside(node))?;
        self.check_rows(cluster, deleted).await
    }

    /// Waits until all rows can be read. Returns the number of rows that the operator has deleted.
    async fn heal(self, cluster: &Cluster) -> Result<u64> {
        let deleted = std::cell::Cell::new(0);
        wait::until("all rows to be readable", TIMEOUT, || async {
            if self.may_lose_rows() {
                let report = run_on(cluster, &format!("cluster delete-lost-rows {YES}")).await?;
                deleted.update(|before| before + report["deleted"].as_u64().unwrap_or(0));
            }
            for node in cluster.nodes() {
                node.client().scan_all(Linearizable).await?;
            }
            cluster.check_group_digests().await
        })
        .await?;
        wait_until_healthy(cluster).await.map(|()| deleted.get())
    }

    async fn check_rows(self, cluster: &Cluster, deleted: u64) -> Result<()> {
        let mut missing = BTreeSet::new();
        for node in cluster.nodes() {
            for number in 0..ROWS {
                match node.client().get(key(number), Stale).await? {
                    None => drop(missing.insert(number)),
                    Some(found) => ensure!(
                        found == value(number, bytes(number)),
                        "row {number} is wrong on {}",
                        node.name
                    ),
                }
            }
        }
        ensure!(
            missing.len() as u64 == deleted,
            "{deleted} rows were reported as lost, but these are missing: {missing:?}"
        );
        write(&cluster.nodes()[0], missing.into_iter(), bytes).await
    }
}

/// Starts all nodes, and waits until each has opened its groups and `doctor` advises a recovery.
async fn start_for_recovery(cluster: &Cluster) -> Result<()> {
    cluster.start_all()?;
    wait::until("doctor to name the recovery", TIMEOUT, || async {
        for node in cluster.nodes() {
            ensure!(node.client().describe().await?.groups.len() == 2, "{} is starting", node.name);
        }
        let report = admin_on_cluster(cluster, "doctor").await?.expect_status(9)?;
        ensure!(report.to_string().contains("cluster recover --dry-run"), "{report}");
        Ok(())
    })
    .await
}

async fn damaged_files(node: &Node) -> Result<u64> {
    let groups = node.client().describe().await?.groups;
    Ok(groups.iter().filter_map(|group| group.damage.as_ref()).map(|damage| damage.files).sum())
}

fn remove_stores_set_aside(node: &Node) -> Result<()> {
    for group in fs::read_dir(node.data_dir.join("groups"))? {
        for entry in fs::read_dir(group?.path())? {
            let path = entry?.path();
            if path.to_string_lossy().contains("state.aside") {
                fs::remove_dir_all(path)?;
            }
        }
    }
    Ok(())
}

/// The short version takes one number of nodes for each kind.
async fn damage_each_kind(damage: Damage) -> Result<()> {
    let cluster = start("files").await?;
    let kinds = FileKind::ALL.into_iter().filter(|kind| !kind.is_temporary());
    let mut number = 0;
    for (position, kind) in kinds.enumerate() {
        for nodes in (1..=3).filter(|nodes| scale::pick(nodes % 3 == (position + damage as usize) % 3, true))
        {
            number += 1;
            for is_running in [true, false] {
                let case = Case { kind, damage, nodes, is_running, number };
                println!("{case:?}");
                case.run(&cluster).await.with_context(|| format!("{case:?}"))?;
            }
        }
    }
    run_on(&cluster, &format!("encryption replace-deks {YES}")).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn each_kind_of_file_heals() -> Result<()> {
    let _slot = test_slots::acquire_all().await?;
    let runs = [Damage::Bit, Damage::ZeroedPage, Damage::CutEnd, Damage::Deletion].map(damage_each_kind);
    futures_util::future::join_all(runs)
        .await
        .into_iter()
        .inspect(|result| println!("{result:?}"))
        .fold(Ok(()), Result::and)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn flipped_bits_in_the_logs_and_sidecars_of_all_nodes_heal() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start("log-bits").await?;
    for (kind, is_running) in
        [(FileKind::Segment, false), (FileKind::Segment, true), (FileKind::Sidecar, false)]
    {
        Case { kind, damage: Damage::Bit, nodes: 3, is_running, number: 0 }.run(&cluster).await?;
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn directories_that_are_deleted_on_running_nodes_return() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start("no-directories").await?;
    run_on(&cluster, "cluster snapshot --all").await?;
    for node in cluster.nodes() {
        let directories = ["encryption", "load-marks", "groups/1/log", "groups/2/log", "groups/2/snapshots"];
        directories.iter().try_for_each(|name| fs::remove_dir_all(node.data_dir.join(name)))?;
    }
    for node in cluster.nodes() {
        wait::until("the repair of both logs", TIMEOUT, || async {
            ensure!(node.process.log().matches("removed the damaged segments").count() >= 2);
            Ok(())
        })
        .await?;
    }
    write(&cluster.nodes()[0], 0..ROWS, bytes).await?;
    cluster.kill(&cluster.node_indexes())?;
    cluster.start_all()?;
    let case =
        Case { kind: FileKind::Segment, damage: Damage::Deletion, nodes: 3, is_running: true, number: 0 };
    case.heal(&cluster).await?;
    case.check_rows(&cluster, 0).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn one_store_is_enough_after_a_crash_that_destroys_all_logs() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start("no-logs").await?;
    cluster.check_group_digests().await?;
    run_on(&cluster, "cluster snapshot --all").await?;
    write(&cluster.nodes()[0], ROWS..ROWS + 3, bytes).await?;
    cluster.kill(&cluster.node_indexes())?;
    for node in cluster.nodes() {
        let segments = node_files(&node.data_dir)?.into_iter().filter(|file| file.kind == FileKind::Segment);
        segments.map(|file| node.data_dir.join(file.path)).try_for_each(fs::remove_file)?;
    }
    start_for_recovery(&cluster).await?;
    let report = run_on(&cluster, &format!("cluster recover {YES}")).await?;
    let groups =
        BTreeSet::from_iter(items(&report["ranges"]).iter().map(|range| range["group_id"].to_string()));
    ensure!(groups.len() == 2, "both groups may lack writes: {report}");
    let case =
        Case { kind: FileKind::Segment, damage: Damage::Deletion, nodes: 3, is_running: false, number: 0 };
    case.heal(&cluster).await?;
    case.check_rows(&cluster, 0).await?;
    run_on(&cluster, &format!("encryption replace-deks {YES}")).await?;
    cluster.finish().await
}

/// The last rows are only in the logs of the nodes that are killed.
async fn kill_and_zero_the_ends_of_logs(cluster: &Cluster, killed: &[Node], damaged: &[Node]) -> Result<()> {
    write(&killed[0], ROWS..ROWS + 30, |_| 20).await?;
    cluster.kill(&Vec::from_iter(killed.iter().map(|node| node.index)))?;
    for node in damaged {
        let mut segments = node_files(&node.data_dir)?;
        segments.retain(|file| file.kind == FileKind::Segment);
        for log in segments.chunk_by(|left, right| left.path.parent() == right.path.parent()) {
            for segment in log.iter().rev() {
                let path = node.data_dir.join(&segment.path);
                let end = used(&fs::read(&path)?);
                if end > SEGMENT_HEADER_BYTES {
                    let start = ((end - 1) / PAGE_BYTES * PAGE_BYTES).max(SEGMENT_HEADER_BYTES);
                    fs::File::options()
                        .write(true)
                        .open(path)?
                        .write_all_at(&vec![0; end - start], start as u64)?;
                    break;
                }
            }
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn logs_whose_ends_are_zeroed_after_a_crash_heal_or_report_the_loss() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start("zeroed-ends").await?;
    let nodes = cluster.nodes();
    ensure!(cluster.terminate(nodes[2].index).await?.success());
    kill_and_zero_the_ends_of_logs(&cluster, &nodes[..2], &nodes[1..2]).await?;
    nodes[1..].iter().try_for_each(|node| cluster.start(node.index).map(drop))?;
    wait::until_true("the damage to be found", TIMEOUT, async || {
        nodes[1].process.log().contains("is damaged")
    })
    .await?;
    cluster.start(nodes[0].index)?;
    wait_until_healthy(&cluster).await?;
    for number in ROWS..ROWS + 30 {
        let found = nodes[2].client().get(key(number), Linearizable).await?;
        ensure!(found == Some(value(number, 20)), "row {number} is lost");
    }

    kill_and_zero_the_ends_of_logs(&cluster, nodes, nodes).await?;
    start_for_recovery(&cluster).await?;
    run_on(&cluster, &format!("cluster recover {YES}")).await?;
    wait_until_healthy(&cluster).await?;
    cluster.finish().await
}

async fn start_without_a_free_byte(config: ClusterConfig) -> Result<()> {
    const LOG_ROWS: u64 = 400;
    let _slot = test_slots::acquire().await?;
    let disk = Tmpfs::mount("no-byte", 256 << 20)?;
    let cluster = config.nodes(1).encrypted().storage_reserve("16MiB").prepare().await?;
    let node = &cluster.nodes()[0];
    std::os::unix::fs::symlink(disk.dir(), &node.data_dir)?;
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    cluster.encrypt().await?;
    write(node, 0..LOG_ROWS, |_| 32 << 10).await?;
    run_on(&cluster, "cluster snapshot").await?;
    write(node, LOG_ROWS - 1..LOG_ROWS, |_| 32 << 10).await?;
    cluster.kill(&[node.index])?;
    disk.fill()?;
    cluster.start(node.index)?;
    let result = wait::until("a read", TIMEOUT, || async {
        ensure!(node.process.ended().is_none(), wait::PermanentError(node.process.log_tail()));
        Ok(node.client().get(key(LOG_ROWS - 1), Linearizable).await?)
    })
    .await?;
    ensure!(result == Some(value(LOG_ROWS - 1, 32 << 10)));
    wait::until("a purge of the log", TIMEOUT, || async {
        ensure!(disk.free()? > 4 << 20, "{} bytes are free", disk.free()?);
        Ok(())
    })
    .await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn a_node_without_a_free_byte_starts_serves_reads_and_purges() -> Result<()> {
    start_without_a_free_byte(ClusterConfig::new("no-byte")).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn control_without_ballast_a_full_node_does_not_start() -> Result<()> {
    let config = ClusterConfig::new("no-ballast").setting("testing-without", "ballast");
    let error = start_without_a_free_byte(config).await.err().context("the node has started")?;
    ensure!(format!("{error:#}").contains("waiting for free disk space"), "{error:#}");
    Ok(())
}
