//! Flipped bits in the tables and value files of all replicas.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use elastickv_tests::client::Consistency::{Linearizable, Stale};
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node, kek};
use elastickv_tests::operator::admin_on_cluster;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};

use super::{Layout, YES, key, prepare, run_on, value, wait_until_healthy, write};

const ROWS: u64 = 120;
const FLIPPED_ROWS: u64 = 60;

const SMALL_BYTES: usize = 9000;
/// A flipped bit destroys a whole page of an encrypted file.
const PAGE_BYTES: usize = 4096;
const PAGE_CONTENT_BYTES: usize = 4048;

/// A small value fills a block of its own and at least one page. A large one has a file.
fn bytes(number: u64) -> usize {
    if number.is_multiple_of(8) { 260 << 10 } else { SMALL_BYTES }
}

async fn start(config: ClusterConfig, layout: Layout) -> Result<Cluster> {
    let cluster = config.encrypted().setting("snapshot-copy-limit", 0).start().await?;
    prepare(&cluster, layout).await?;
    write(&cluster.nodes()[0], 0..ROWS, bytes).await?;
    cluster.check_group_digests().await?;
    run_on(&cluster, "cluster snapshot --all --purge").await?;
    Ok(cluster)
}

fn files(node: &Node, directory: &str) -> Result<Vec<PathBuf>> {
    let all = elastickv_sys::dir_tree::list(&node.data_dir).map_err(|error| anyhow!("{error:?}"))?;
    Ok(all
        .into_iter()
        .map(|entry| entry.path)
        .filter(|path| path.parent().is_some_and(|parent| parent.ends_with(directory)))
        .collect())
}

fn flip(path: &Path, offset: u64) -> Result<()> {
    let file = fs::File::options().read(true).write(true).open(path)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset)?;
    Ok(file.write_all_at(&[byte[0] ^ 4], offset)?)
}

/// The decrypted tables and value files of a stopped node.
struct StoredRows(Vec<(PathBuf, Vec<u8>)>);

impl StoredRows {
    fn of(node: &Node) -> Result<Self> {
        kek::contents(&node.data_dir).map(Self)
    }

    /// The file of a row, the offset of its key, and the number of bytes after its value. A block may leave out the
    /// beginning of a key, so only its first key can be found.
    fn find(&self, number: u64) -> Option<(&Path, usize, usize)> {
        let is_large = bytes(number) > SMALL_BYTES;
        let directory = if is_large { "large" } else { "tables" };
        let mut files =
            self.0.iter().filter(|(path, _)| path.parent().is_some_and(|it| it.ends_with(directory)));
        files.find_map(|(path, content)| {
            let at = memchr::memmem::find(if is_large { &content[..100] } else { content }, &key(number))?;
            // The index has the keys too, but there the next block begins sooner.
            let (value, rest) = content[at..].split_at_checked(bytes(number))?;
            memchr::memmem::find(value, b"LSM\x03").is_none().then_some((path.as_path(), at, rest.len()))
        })
    }

    /// Flips a bit in the middle of the value.
    fn damage(&self, number: u64) -> Result<bool> {
        let Some((path, at, _)) = self.find(number) else { return Ok(false) };
        let middle = at + SMALL_BYTES / 2;
        let offset = middle / PAGE_CONTENT_BYTES * PAGE_BYTES + middle % PAGE_CONTENT_BYTES;
        flip(path, offset as u64).map(|()| true)
    }
}

fn damage_row(node: &Node, number: u64) -> Result<bool> {
    StoredRows::of(node)?.damage(number)
}

async fn check_rows(cluster: &Cluster, numbers: impl Iterator<Item = u64>) -> Result<()> {
    for number in numbers {
        for node in cluster.nodes() {
            let found = node
                .client()
                .get(key(number), Stale)
                .await
                .with_context(|| format!("row {number} on {}", node.name))?;
            ensure!(found == Some(value(number, bytes(number))), "row {number} is wrong on {}", node.name);
        }
    }
    Ok(())
}

/// Each row loses up to two of its three copies. Returns the number of damaged copies.
fn damage_all_replicas(cluster: &Cluster) -> Result<u64> {
    let stored = cluster.nodes().iter().map(StoredRows::of).collect::<Result<Vec<_>>>()?;
    // A test also destroys the last page of each table on the first node.
    let is_in_last_page = |number: &u64| {
        bytes(*number) == SMALL_BYTES
            && stored[0].find(*number).is_some_and(|(.., rest)| rest < PAGE_BYTES + 100)
    };
    let mut flips = 0;
    for number in (0..FLIPPED_ROWS).filter(|number| !is_in_last_page(number)) {
        for (_, rows) in (0..).zip(&stored).filter(|(position, _)| *position != number / 3 % 3) {
            flips += u64::from(rows.damage(number)?);
        }
    }
    ensure!(flips >= 100, "only {flips} bits are flipped");
    Ok(flips)
}

async fn repair_without_readers(layout: Layout) -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start(
        ClusterConfig::for_ranges("scrub").setting("scrub-interval", "1s").setting("scrub-rate", "32MiB"),
        layout,
    )
    .await?;
    cluster.kill(&cluster.node_indexes())?;
    let flips = damage_all_replicas(&cluster)?;
    // No table of n1 can be opened, including those with the state of Raft.
    for table in files(&cluster.nodes()[0], "tables")? {
        flip(&table, fs::metadata(&table)?.len() - 20)?;
    }
    cluster.start_all()?;
    wait::until("the repairs", TIMEOUT, || async {
        let repaired = cluster.sum_of_metric("elastickv_repaired_rows_total").await?;
        ensure!(repaired >= flips, "{repaired} of {flips} rows are repaired");
        Ok(())
    })
    .await?;
    println!("{flips} damaged copies were repaired");
    wait_until_healthy(&cluster).await?;
    ensure!(run_on(&cluster, "doctor").await?.to_string().contains("FilesDamaged"));
    run_on(&cluster, &format!("encryption replace-deks {YES}")).await?;

    // Without repairs, each node must have all rows itself.
    cluster.kill(&cluster.node_indexes())?;
    for node in cluster.nodes() {
        ensure!(!node.process.log().contains("set aside"), "{} has given up a store", node.name);
        node.process.change(|config| config.arguments.push("--testing-without=row-repair".into()));
    }
    cluster.start_all()?;
    wait_until_healthy(&cluster).await?;
    check_rows(&cluster, 0..ROWS).await?;
    run_on(&cluster, "cluster digest").await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn the_scrub_repairs_flipped_bits_on_all_replicas() -> Result<()> {
    repair_without_readers(Layout::DataGroups).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn the_scrub_repairs_flipped_bits_in_one_group() -> Result<()> {
    repair_without_readers(Layout::OneGroup).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn reads_use_a_good_copy_and_a_row_without_one_fails_alone() -> Result<()> {
    const LOST: u64 = 112;
    for layout in [Layout::OneGroup, Layout::DataGroups] {
        let _slot = test_slots::acquire().await?;
        let cluster = start(ClusterConfig::for_ranges("lost-row").setting("scrub-rate", 0), layout).await?;
        let backup = cluster.scratch().join("backup");
        run_on(&cluster, &format!("backup create {}", backup.display())).await?;
        cluster.kill(&cluster.node_indexes())?;
        damage_all_replicas(&cluster)?;
        for node in cluster.nodes() {
            ensure!(damage_row(node, LOST)?);
        }
        cluster.start_all()?;
        run_on(&cluster, "cluster wait --for ready").await?;
        check_rows(&cluster, (0..ROWS).filter(|number| *number != LOST)).await?;
        ensure!(cluster.nodes()[0].client().get(key(LOST), Linearizable).await.is_err());

        let name = String::from_utf8(key(LOST).into())?;
        wait::until("doctor to name the row", TIMEOUT, || async {
            let report = admin_on_cluster(&cluster, "doctor").await?.expect_status(9)?;
            ensure!(report.to_string().contains(&format!("key {name}")), "{report}");
            Ok(())
        })
        .await?;
        run_on(&cluster, &format!("backup restore {} --prefix {name} --at newest {YES}", backup.display()))
            .await?;
        wait_until_healthy(&cluster).await?;
        wait::until("the restored row", TIMEOUT, || check_rows(&cluster, LOST..=LOST)).await?;
        // The lost version stays until garbage collection removes it, and has no digest.
        cluster.abandon();
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_lost_store_is_copied_from_two_damaged_ones_without_their_plaintext() -> Result<()> {
    const CANARY: &str = "a plaintext that no repair may bring back";
    let _slot = test_slots::acquire().await?;
    let cluster = ClusterConfig::for_ranges("three-faults")
        .encrypted()
        .setting("snapshot-copy-limit", 0)
        .start()
        .await?;
    let [first, second, third] = cluster.nodes() else { anyhow::bail!("not three nodes") };
    for number in [0, 8] {
        first
            .client()
            .put(
                key(number),
                [CANARY.as_bytes(), &value(number, bytes(number))].concat().into(),
                Default::default(),
            )
            .await?;
    }
    for command in ["bootstrap", "enable-storage-envelope", "enable-raft-envelope"] {
        run_on(&cluster, &format!("encryption {command} {YES}")).await?;
    }
    run_on(&cluster, "cluster snapshot --all --purge").await?;
    cluster.kill(&cluster.node_indexes())?;
    ensure!(damage_row(first, 0)? && damage_row(second, 8)?);
    third.remove_state()?;
    cluster.start_all()?;
    wait_until_healthy(&cluster).await?;
    run_on(&cluster, "cluster digest").await?;
    let files_with_plaintext = |node: &Node| -> Result<usize> {
        let mut contents = kek::contents(&node.data_dir)?;
        contents.retain(|(path, _)| path.parent().is_some_and(|parent| parent.ends_with("large")));
        Ok(contents
            .iter()
            .filter(|(_, content)| memchr::memmem::find(content, CANARY.as_bytes()).is_some())
            .count())
    };
    wait::until("the repairs", TIMEOUT, || async {
        let counts =
            [files_with_plaintext(first)?, files_with_plaintext(second)?, files_with_plaintext(third)?];
        ensure!(counts == [1, 1, 0], "only the two undamaged files may have plaintext: {counts:?}");
        Ok(())
    })
    .await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_store_beyond_repair_does_not_count_until_a_restart_has_replaced_it() -> Result<()> {
    let cluster =
        start(ClusterConfig::for_ranges("broken-store").setting("scrub-interval", "1s"), Layout::OneGroup)
            .await?;
    let broken = cluster.node(cluster.leader(TIMEOUT).await?);
    let tables = files(broken, "tables")?.into_iter();
    let table = tables.max_by_key(|path| fs::metadata(path).map_or(0, |it| it.len())).context("no table")?;
    fs::write(table.to_string_lossy().replace("/tables/", "/keys/"), "")?;
    fs::write(table, "")?;
    wait::until("another leader", TIMEOUT, || async {
        ensure!(cluster.leader(TIMEOUT).await? != broken.index);
        ensure!(run_on(&cluster, "doctor").await?.to_string().contains("restart the node"));
        Ok(())
    })
    .await?;
    ensure!(run_on(&cluster, "cluster status").await?["tolerated_failures"] == 0);
    cluster.kill(&[broken.index])?;
    cluster.start(broken.index)?;
    wait_until_healthy(&cluster).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn scheduled_backups_continue_after_a_lost_row_is_overwritten() -> Result<()> {
    let cluster = start(ClusterConfig::for_ranges("lost-increment"), Layout::DataGroups).await?;
    let url = format!("file://{}/backups", cluster.scratch().display());
    let wait_for_backups = async |count| {
        wait::until("a full backup", TIMEOUT, || async {
            let list = run_on(&cluster, "backup list").await?;
            ensure!(list["backups"].as_array().map(Vec::len) == Some(count), "{list}");
            Ok(())
        })
        .await
    };
    run_on(&cluster, &format!("backup schedule {url} --every 1h")).await?;
    wait_for_backups(1).await?;
    write(&cluster.nodes()[0], ROWS..=ROWS, bytes).await?;
    cluster.check_group_digests().await?;
    run_on(&cluster, "cluster snapshot --all --purge").await?;
    for node in cluster.nodes() {
        ensure!(damage_row(node, ROWS)?);
    }
    write(&cluster.nodes()[0], ROWS..=ROWS, bytes).await?;
    run_on(&cluster, &format!("backup schedule {url} --every 1s")).await?;
    wait_for_backups(2).await?;
    cluster.abandon();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_digest_may_take_longer_than_the_retention() -> Result<()> {
    const HASHING: &str = "digest-begun";
    for layout in [Layout::OneGroup, Layout::DataGroups] {
        let config =
            ClusterConfig::for_ranges("slow-digest").with_fault_points().setting("gc-retention", "2s");
        let cluster = start(config, layout).await?;
        let nodes = cluster.nodes();
        nodes.iter().try_for_each(|node| node.fault_points.pause_at(HASHING, 1))?;
        let delay = async {
            for node in nodes {
                node.fault_points.wait_for_pause(HASHING, 1, TIMEOUT).await?;
            }
            let client = nodes[0].client();
            let began = client.begin().await?;
            wait::until("the retention to pass", TIMEOUT, || async {
                write(&nodes[0], 0..3, bytes).await?;
                let read = client.read(began, vec![key(2)]).await;
                ensure!(read.is_err_and(|error| error.is("ReadTimestampCompacted")));
                Ok(())
            })
            .await?;
            nodes.iter().try_for_each(|node| node.fault_points.release(HASHING).map(drop))
        };
        let command = format!("cluster digest --group {}", cluster.ranges().range_of("2").await?.group_id);
        let (report, ()) = tokio::try_join!(run_on(&cluster, &command), delay)?;
        ensure!(report["equal"] == true, "{report}");
        cluster.finish().await?;
    }
    Ok(())
}
