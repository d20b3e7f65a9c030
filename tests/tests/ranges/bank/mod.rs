//! Transfers between accounts in different groups, while ranges move and backups are taken.

mod accounts;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_tests::client::{CONTROL_GROUP, CallError, Client, RangeAdmin};
use elastickv_tests::cluster::{Cluster, ClusterConfig, kek};
use elastickv_tests::operator::{admin, admin_on_cluster};
use elastickv_tests::restored::RestoredCluster;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{python, scale, test_slots, workspace};
use futures_util::TryStreamExt;
use futures_util::future::try_join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use accounts::{ACCOUNTS, key_of};

const ACCOUNTS_PER_RANGE: usize = 4;
const RANGES: usize = ACCOUNTS / ACCOUNTS_PER_RANGE;
/// The nodes of three data groups.
const DESTINATIONS: [[&str; 3]; 3] = [["n1", "n2", "n4"], ["n2", "n3", "n4"], ["n1", "n3", "n4"]];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "second tier: needs Python"]
async fn the_total_is_constant_at_every_timestamp_and_in_backups() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = ClusterConfig::for_ranges("bank").encrypted().start_with_learners(4).await?;
    let (client, ranges) = (cluster.node(cluster.leader(TIMEOUT).await?).client(), cluster.ranges());
    client.enable_storage().await?;
    client.enable_raft().await?;
    ranges.pause().await?;
    let opened_at = accounts::open(&client).await?;
    ranges.split(&Vec::from_iter((1..RANGES).map(|range| key_of(range * ACCOUNTS_PER_RANGE)))).await?;

    let bank = Bank::new(&cluster);
    let tellers =
        try_join_all(cluster.nodes().iter().map(|node| bank.transfer(node.client(), node.index.0 as u64)));
    let (backups, ..) =
        tokio::try_join!(bank.take_backups(), tellers, bank.move_ranges(), bank.audit(&client))?;

    let commits = accounts::commit_timestamps(&client).await?;
    let acknowledged = bank.acknowledged.take();
    ensure!(commits.iter().skip(1).eq(&acknowledged), "the stored transfers are not the acknowledged ones");
    for &commit_ts in commits.iter().filter(|commit_ts| **commit_ts != opened_at) {
        let (before, after) =
            tokio::try_join!(accounts::audit(&client, commit_ts - 1), accounts::audit(&client, commit_ts))?;
        ensure!(before != after, "the transfer at {commit_ts} is not visible at this timestamp");
    }
    println!(
        "{} commit timestamps checked; {} transfers crossed groups, during {} moves and {} scans",
        acknowledged.len(),
        bank.crossings.get(),
        bank.moves.get(),
        bank.audits.get()
    );
    for backup in &backups {
        check_backup(&cluster, &client, backup, &commits).await?;
    }
    check_parts_outlive_newer_snapshots(&cluster).await?;
    check_offline_tools(&cluster).await?;
    cluster.finish().await
}

struct Bank<'a> {
    cluster: &'a Cluster,
    ranges: RangeAdmin,
    is_open: Cell<bool>,
    acknowledged: RefCell<BTreeSet<u64>>,
    /// The transfers whose accounts were certainly in different groups.
    crossings: Cell<usize>,
    moves: Cell<usize>,
    audits: Cell<usize>,
}

impl<'a> Bank<'a> {
    fn new(cluster: &'a Cluster) -> Self {
        let (acknowledged, crossings, moves, audits) = Default::default();
        Self {
            cluster,
            ranges: cluster.ranges(),
            is_open: Cell::new(true),
            acknowledged,
            crossings,
            moves,
            audits,
        }
    }

    async fn transfer(&self, client: Client, seed: u64) -> Result<()> {
        let mut random = StdRng::seed_from_u64(seed);
        while self.is_open.get() {
            let from = random.random_range(0..ACCOUNTS);
            let pair = [from, (from + random.random_range(1..ACCOUNTS)) % ACCOUNTS];
            let before = self.places(pair).await?;
            let Some(commit_ts) = accounts::transfer(&client, pair, random.random_range(1..10)).await? else {
                continue;
            };
            self.acknowledged.borrow_mut().insert(commit_ts);
            let has_crossed = self.places(pair).await? == before && before[0].0 != before[1].0;
            self.crossings.update(|crossings| crossings + usize::from(has_crossed));
        }
        Ok(())
    }

    /// The group of each account, and the generation of its range.
    async fn places(&self, pair: [usize; 2]) -> Result<[(u64, u64); 2]> {
        let ranges = self.ranges.list().await?;
        Ok(pair
            .map(|account| &ranges[account / ACCOUNTS_PER_RANGE])
            .map(|range| (range.group_id, range.generation)))
    }

    /// Each round moves every range to the next group. In the first round, the ranges leave the control group.
    async fn move_ranges(&self) -> Result<()> {
        while self.is_open.get() {
            let (round, range) = (self.moves.get() / RANGES, self.moves.get() % RANGES);
            let nodes = DESTINATIONS[(range + round) % DESTINATIONS.len()];
            self.ranges.move_key(key_of(range * ACCOUNTS_PER_RANGE), &nodes).await?;
            self.moves.update(|moves| moves + 1);
        }
        Ok(())
    }

    async fn audit(&self, client: &Client) -> Result<()> {
        while self.is_open.get() {
            accounts::audit(client, 0).await?;
            self.audits.update(|audits| audits + 1);
        }
        Ok(())
    }

    /// Takes the first backup while the control group is still losing its ranges, and the second afterwards. Further
    /// backups follow without a pause, so that some of them overlap the end of a move. Closes the bank at the end.
    async fn take_backups(&self) -> Result<Vec<TakenBackup>> {
        let mut backups = Vec::new();
        for number in 0..scale::pick(3, 40) {
            if let Some(&moves) = [1, RANGES].get(number) {
                self.wait_for_progress(moves).await?;
            }
            let dir = self.cluster.scratch().join(format!("backup-{number}"));
            let last_acknowledged = self.acknowledged.borrow().last().copied().unwrap_or(0);
            let created = admin_on_cluster(self.cluster, &format!("backup create {}", dir.display())).await?;
            let read_ts =
                created.expect_status(0)?["data"]["read_ts"].as_str().context("no timestamp")?.parse()?;
            ensure!(read_ts >= last_acknowledged, "the backup lacks an acknowledged transfer");
            backups.push(TakenBackup { dir, read_ts, number });
        }
        self.wait_for_progress(1).await?;
        self.is_open.set(false);
        Ok(backups)
    }

    /// Waits for further moves, and for further transfers across groups.
    async fn wait_for_progress(&self, moves: usize) -> Result<()> {
        let (moves, crossings) = (self.moves.get() + moves, self.crossings.get() + 10);
        let is_reached = || async { self.moves.get() >= moves && self.crossings.get() >= crossings };
        wait::until_true("moves and transfers across groups", 4 * TIMEOUT, is_reached).await
    }
}

struct TakenBackup {
    dir: PathBuf,
    read_ts: u64,
    number: usize,
}

async fn check_backup(
    cluster: &Cluster,
    source: &Client,
    backup: &TakenBackup,
    commits: &BTreeSet<u64>,
) -> Result<()> {
    let TakenBackup { dir, read_ts, number } = backup;
    admin(&format!("backup verify {} --kek {}", dir.display(), kek::uri(&cluster.kek_file())))
        .await?
        .expect_status(0)?;
    let expected = accounts::audit(source, *read_ts).await?;
    let restored = RestoredCluster::of(cluster, dir, &format!("restored-{number}")).await?;
    ensure!(
        accounts::audit(&restored.client, 0).await? == expected,
        "backup {number} differs from its source"
    );
    let restored_commits = accounts::commit_timestamps(&restored.client).await?;
    ensure!(restored_commits.iter().eq(commits.range(..=read_ts)), "backup {number} has another history");
    let found = read_with_script(dir, &cluster.kek_file()).await?;
    let expected = expected.iter().map(|pair| (hex::encode(&pair.key), hex::encode(&pair.value)));
    ensure!(found.into_iter().eq(expected), "the script reads other values from backup {number}");

    let restored_ranges = RangeAdmin::new(vec![restored.client.clone()]);
    ensure!(boundaries(&restored_ranges).await? == boundaries(&cluster.ranges()).await?, "the ranges differ");
    ensure!(restored_ranges.list().await?.iter().all(|range| range.group_id == CONTROL_GROUP));
    let commit_ts = accounts::transfer(&restored.client, [0, ACCOUNTS - 1], 1).await?;
    ensure!(commit_ts > Some(*read_ts), "a transfer in the restored cluster ended with {commit_ts:?}");
    println!("backup {number}: {} commit timestamps restored", restored_commits.len());
    restored.stop().await
}

async fn boundaries(ranges: &RangeAdmin) -> Result<Vec<(Bytes, Bytes)>> {
    Ok(ranges.list().await?.into_iter().map(|range| (range.start, range.end)).collect())
}

async fn read_with_script(dir: &Path, kek: &Path) -> Result<BTreeMap<String, String>> {
    let interpreter = tokio::task::spawn_blocking(python::environment).await??;
    let script = workspace::root().join("tests/python/backup.py");
    let output = tokio::process::Command::new(interpreter).arg(script).arg(dir).arg(kek).output().await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// The balancer causes a snapshot for each new replica. This must not force a backup to start again.
async fn check_parts_outlive_newer_snapshots(cluster: &Cluster) -> Result<()> {
    let leader = cluster.node(cluster.leader(TIMEOUT).await?).client();
    for part in leader.backup().prepare(v1::PrepareBackupRequest::default()).await?.into_inner().parts {
        let (node, group_id) = (cluster.named(&part.node_name)?.client(), part.group_id);
        node.cluster().snapshot(v1::SnapshotRequest { group_id, purge: false }).await?;
        let request = v1::FetchBackupRequest { group_id, snapshot_id: part.snapshot_id, offset: 0 };
        let chunks: Vec<_> = node.backup().fetch(request.clone()).await?.into_inner().try_collect().await?;
        ensure!(chunks.iter().map(|chunk| chunk.data.len() as u64).sum::<u64>() == part.bytes);
        let again = node.backup().fetch(request).await.map_err(CallError::from);
        ensure!(
            again.is_err_and(|error| error.is("BackupGone")),
            "group {group_id} still has the old snapshot"
        );
    }
    Ok(())
}

/// One member has only a part of the data, so `recover` must refuse. Its sidecar can still be recreated.
async fn check_offline_tools(cluster: &Cluster) -> Result<()> {
    let node = cluster.named("n4")?;
    cluster.terminate(node.index).await?;
    let dir = node.data_dir.display();
    admin(&format!("recover {dir} --dry-run")).await?.expect_error(3, "DataDistributed")?;
    std::fs::remove_file(node.data_dir.join("encryption/keys.json"))?;
    admin(&format!("encryption resync-sidecar --data-dir {dir}")).await?.expect_status(0)?;
    cluster.start(node.index)?;
    cluster.settle(TIMEOUT).await?;
    cluster.check_group_digests().await.map(drop)
}
