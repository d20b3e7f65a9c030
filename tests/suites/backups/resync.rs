//! Recreate a lost or damaged sidecar, from the node's own store or from the leader.
//!
//! A nonce contains a random salt and an epoch, which counts the node's starts. These tests make all salts identical,
//! so that a reused epoch causes repeated nonces. Each test checks all nonces at its end.
//!
//! Some cases make the node use epochs that no other member knows. These cases delete the node's store and start the
//! node alone, several times. Each time, the node encrypts all rows of its log again, in a new epoch. Then the sidecar
//! is lost and repaired. The node encrypts the rows once more, before another member can reject its epochs.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_keyring::{SidecarFile, SidecarOwner};
use elastickv_offline::DataDir;
use elastickv_sys::files::SystemFiles;
use elastickv_tests::client::Consistency::Stale;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node, kek};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::nonces;
use elastickv_tests::operator::{AdminCommandResult, admin, admin_on_cluster};
use elastickv_tests::scale;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::wait::{self, TIMEOUT};
use serde_json::Value;

const KEYS: usize = 20;
const ISOLATED_STARTS: usize = 3;
/// The minimum number of replayed entries. A node may skip the last entries, because it does not know yet that they are
/// committed.
const MIN_REPLAYED: usize = KEYS / 2;

pub fn sidecar(node: &Node) -> PathBuf {
    node.data_dir.join("encryption/keys.json")
}

/// Returns an encrypted cluster with identical salts, and the follower that will lose its sidecar.
pub async fn encrypted_cluster(label: &str) -> Result<(Cluster, NodeIndex)> {
    start(ClusterConfig::new(label)).await
}

async fn start(config: ClusterConfig) -> Result<(Cluster, NodeIndex)> {
    let config = config.encrypted().setting("testing-without", "fresh-salts,members-before-rebuild");
    let cluster = config.start().await?;
    let leader = cluster.leader(TIMEOUT).await?;
    cluster.node(leader).client().enable_storage().await?;
    cluster.node(leader).client().enable_raft().await?;
    write(&cluster, 0).await?;
    let victim = cluster.others(cluster.leader(TIMEOUT).await?)[0];
    Ok((cluster, victim))
}

pub async fn write(cluster: &Cluster, round: usize) -> Result<()> {
    let client = cluster.client()?;
    for number in 0..KEYS {
        let key = format!("{round}-{number}");
        client.put(&key, &key).await?;
    }
    Ok(())
}

/// Wait until stale reads from the node return everything that was written.
pub async fn wait_until_complete(node: &Node, rounds: usize) -> Result<()> {
    for round in 0..=rounds {
        for number in 0..KEYS {
            let key = Bytes::from(format!("{round}-{number}"));
            wait::until_true(&format!("{} to return all data", node.name), TIMEOUT, async || {
                let found = node.client().get(key.clone(), Stale).await;
                found.is_ok_and(|found| found == Some(key.clone()))
            })
            .await?;
        }
    }
    Ok(())
}

fn count_nonces(cluster: &Cluster, node: &Node) -> usize {
    let file = cluster.scratch().join(&node.name).with_extension(nonces::SUFFIX);
    fs::metadata(file).map_or(0, |metadata| metadata.len() as usize / 16)
}

/// Start a node without its store while all other members are stopped. The node encrypts the rows of its log again, in
/// an epoch that no other member knows.
async fn replay_alone(cluster: &Cluster, index: NodeIndex) -> Result<()> {
    let node = cluster.node(index);
    node.remove_state()?;
    let before = count_nonces(cluster, node);
    cluster.start(index)?;
    wait::until("the node to encrypt what it replays", TIMEOUT, || async {
        if let Some(status) = node.process.ended() {
            let text = format!("{} ended with {status}: {}", node.name, node.process.log_tail());
            return Err(wait::PermanentError(text).into());
        }
        let new_nonces = count_nonces(cluster, node) - before;
        ensure!(new_nonces >= MIN_REPLAYED, "only {new_nonces} nonces");
        Ok(())
    })
    .await
}

/// Stop all other members, let the node replay its log, and then restart the other members.
pub async fn start_alone_first(cluster: &Cluster, index: NodeIndex) -> Result<()> {
    let others = cluster.others(index);
    ensure!(cluster.kill(&others)? == others.len());
    replay_alone(cluster, index).await?;
    others.iter().try_for_each(|&other| cluster.start(other))
}

/// Like [`start_alone_first`], but kill the node after each replay, so that no other member learns of its epochs.
async fn restart_in_isolation(cluster: &Cluster, index: NodeIndex, starts: usize) -> Result<()> {
    let others = cluster.others(index);
    ensure!(cluster.kill(&others)? == others.len());
    for _ in 0..starts {
        replay_alone(cluster, index).await?;
        ensure!(cluster.kill(&[index])? == 1);
    }
    others.iter().try_for_each(|&other| cluster.start(other))?;
    cluster.leader(TIMEOUT).await.map(drop)
}

async fn check_start_refused(cluster: &Cluster, index: NodeIndex) -> Result<()> {
    cluster.start(index)?;
    let status = cluster.node(index).process.wait_for_exit(TIMEOUT).await?;
    ensure!(status.code() == Some(3), "the node must refuse to start without its epochs");
    Ok(())
}

pub async fn resync(node: &Node) -> Result<AdminCommandResult> {
    admin(&format!("encryption resync-sidecar --data-dir {}", node.data_dir.display())).await
}

pub async fn resync_from_leader(cluster: &Cluster, node: &Node) -> Result<AdminCommandResult> {
    admin_on_cluster(cluster, &format!("encryption resync-sidecar --data-dir {}", node.data_dir.display()))
        .await
}

fn epochs(report: &Value) -> Vec<u64> {
    let keys = report["data"]["keys"].as_array().into_iter().flatten();
    keys.map(|key| key["local_epoch"].as_u64().unwrap_or_default()).collect()
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Debug)]
enum SidecarLoss {
    Deleted,
    Damaged,
    /// The sidecar is replaced by an old copy.
    Outdated,
    /// The sidecar, the key hints, the store and the snapshots are deleted.
    DeletedWithStore,
}

use SidecarLoss::*;

impl SidecarLoss {
    fn inject(self, node: &Node, older: &[u8]) -> Result<()> {
        let file = sidecar(node);
        node.remove_copies()?;
        match self {
            Deleted => fs::remove_file(&file)?,
            Damaged => fs::write(&file, &fs::read(&file)?[..100])?,
            Outdated => fs::write(&file, older)?,
            DeletedWithStore => {
                fs::remove_file(&file)?;
                fs::remove_file(node.data_dir.join("key-hints.json"))?;
                ensure!(node.remove_state()? == 1);
                fs::remove_dir_all(node.data_dir.join("groups/1/snapshots"))?;
            }
        }
        Ok(())
    }

    async fn repair(self, cluster: &Cluster, node: &Node) -> Result<Value> {
        match self {
            Deleted => {
                let (dir, kek) = (node.data_dir.display(), kek::uri(&cluster.kek_file()));
                admin(&format!("encryption resync-sidecar --data-dir {dir} --kek {kek}"))
                    .await?
                    .expect_status(0)
            }
            Outdated => resync(node).await?.expect_status(0),
            Damaged => resync_from_leader(cluster, node).await?.expect_status(0),
            DeletedWithStore => {
                let mut operator = Operator::at(&cluster.scratch().join("operator"))?;
                operator.add_placeholder(cluster.scratch().display(), "/var/lib/elastickv");
                let line = format!("encryption resync-sidecar --data-dir {}", node.data_dir.display());
                operator.expect_error("EK-1405", &line, 3)?;
                operator.compare_with_golden()?;
                resync_from_leader(cluster, node).await?.expect_status(0)
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_lost_or_damaged_sidecar_can_be_recreated() -> Result<()> {
    let (cluster, index) = encrypted_cluster("resync").await?;
    let node = cluster.node(index);
    resync(node).await?.expect_error(11, "DataDirInUse")?;
    let older = fs::read(sidecar(node))?;
    let mut last = vec![0; 2];
    for (round, loss) in [Deleted, Damaged, Outdated, DeletedWithStore].into_iter().enumerate() {
        let (from_leader, with_restarts) = (loss == DeletedWithStore, scale::pick(loss >= Outdated, true));
        ensure!(cluster.terminate(index).await?.success());
        if with_restarts {
            restart_in_isolation(&cluster, index, ISOLATED_STARTS).await?;
        }
        loss.inject(node, &older)?;
        if !from_leader {
            check_start_refused(&cluster, index).await?;
        }
        write(&cluster, round + 1).await?;
        let report = loss.repair(&cluster, node).await?;
        let source = match loss {
            Deleted => "store",
            Damaged | Outdated => "hints",
            DeletedWithStore => "leader",
        };
        ensure!(report["data"]["source"] == source, "{loss:?}: {}", report["data"]);
        let kept = matches!(loss, Damaged | Outdated);
        ensure!(report["data"]["kept_aside"].is_string() == kept, "{loss:?}: {}", report["data"]);
        let now = epochs(&report);
        let higher = now.iter().zip(&last).all(|(now, last)| now > last);
        ensure!(now.len() == 2 && higher, "{loss:?}: epochs {now:?} after {last:?}");
        ensure!(resync(node).await?.status == 0 || from_leader, "a repeated resync failed");
        if with_restarts {
            start_alone_first(&cluster, index).await?;
        } else {
            cluster.start(index)?;
        }
        cluster.settle(TIMEOUT).await?;
        wait_until_complete(node, round + 1).await?;
        last = now;
    }
    let report = admin_on_cluster(&cluster, "encryption status").await?.expect_status(0)?;
    ensure!(report["warnings"].as_array().is_some_and(Vec::is_empty), "{}", report["warnings"]);
    cluster.check_digests().await?;
    cluster.finish().await
}

/// The sidecar and the store are lost, and the remaining snapshot is older than the current keys. The node gets the
/// keys back when it replays the log. It must also find out which epochs it has used with these keys. The node must get
/// these epochs from the registry of writers or from the other members.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_recreated_sidecar_supports_keys_newer_than_the_last_snapshot() -> Result<()> {
    resync_with_older_snapshot(ClusterConfig::new("resync-older-table"), "hints").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn without_hints_a_recreated_sidecar_begins_with_the_keys_of_the_last_snapshot() -> Result<()> {
    resync_with_older_snapshot(ClusterConfig::new("resync-no-hints").with_plain_files(), "snapshot").await
}

async fn resync_with_older_snapshot(config: ClusterConfig, source: &str) -> Result<()> {
    let (cluster, index) = start(config).await?;
    let node = cluster.node(index);
    admin_on_cluster(&cluster, &format!("cluster snapshot --member {}", node.name))
        .await?
        .expect_status(0)?;
    for purpose in ["storage", "raft"] {
        admin_on_cluster(&cluster, &format!("encryption rotate-dek --purpose {purpose}"))
            .await?
            .expect_status(0)?;
    }
    for round in 1..=2 {
        ensure!(cluster.terminate(index).await?.success());
        cluster.start(index)?;
        cluster.settle(TIMEOUT).await?;
        write(&cluster, round).await?;
        cluster.settle(TIMEOUT).await?;
    }
    ensure!(cluster.terminate(index).await?.success());
    fs::remove_file(sidecar(node))?;
    node.remove_copies()?;
    ensure!(node.remove_state()? == 1);
    check_start_refused(&cluster, index).await?;
    let report = resync(node).await?.expect_status(0)?;
    ensure!(report["data"]["source"] == source, "{}", report["data"]);
    start_alone_first(&cluster, index).await?;
    cluster.settle(TIMEOUT).await?;
    wait_until_complete(node, 2).await?;
    cluster.check_digests().await?;
    cluster.finish().await
}

/// Control run: the node loses its sidecar, and the new sidecar gets the epochs of the leader. The leader's epochs are
/// lower, so the node has already used them. The test must therefore find repeated nonces.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn control_copying_the_epochs_of_the_leader_repeats_nonces() -> Result<()> {
    let (cluster, index) = encrypted_cluster("copied-epochs").await?;
    let node = cluster.node(index);
    ensure!(cluster.terminate(index).await?.success());
    restart_in_isolation(&cluster, index, ISOLATED_STARTS).await?;
    Deleted.inject(node, b"")?;
    resync(node).await?.expect_status(0)?;
    copy_epochs(cluster.node(cluster.leader_among(&cluster.others(index), TIMEOUT).await?), node)?;
    restart_in_isolation(&cluster, index, 1).await?;
    let tally = cluster.nonces()?;
    ensure!(tally.repeats >= MIN_REPLAYED, "the control must repeat nonces: {tally}");
    cluster.abandon();
    Ok(())
}

fn copy_epochs(leader: &Node, node: &Node) -> Result<()> {
    let leader_sidecar: Value = serde_json::from_slice(&fs::read(sidecar(leader))?)?;
    let locked_dir = DataDir::open(SystemFiles::shared(), &node.data_dir)?;
    let owner =
        SidecarOwner { node: locked_dir.identity().node.clone(), cluster: Some(locked_dir.cluster()) };
    let file = SidecarFile::of(SystemFiles::shared(), &node.data_dir, owner);
    let mut sidecar = file.load()?.context("no sidecar")?.sidecar().clone();
    for (id, key) in &mut sidecar.keys {
        let epoch =
            leader_sidecar["keys"][id.get().to_string()]["local_epoch"].as_u64().context("no epoch")?;
        key.epoch = elastickv_types::LocalEpoch::from_wire(u32::try_from(epoch)?)?;
    }
    file.save(None, sidecar)?;
    Ok(())
}
