//! A forger changes the rows of a stopped node. It has no key for values, but it can read and write the files. So these
//! tests cover a cluster whose files are not encrypted yet, and defects of our own. `forged_files` covers the encryption of files.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_engine::{Batch, Direction, Engine, LsmEngine, LsmOptions};
use elastickv_fsm::{GroupKeyspaces, SnapshotReader, SnapshotSection, SnapshotWriter, read_applied};
use elastickv_mvcc::{CleartextCipher, RowCipher, RowDraft, RowKey, expiry};
use elastickv_proto::v1;
use elastickv_tests::client::{Consistency, request_id};
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node, kek};
use elastickv_tests::operator::admin_on_cluster;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_types::GroupId;

use crate::backups::run_on;

/// The first key is in the control group, and the second one in a data group.
pub(super) const KEYS: [&str; 2] = ["balance", "owner"];
pub(super) const GROUPS: [u64; 2] = [1, 2];
const OLD: &str = "old";
const NEW: &str = "new";
const FORGED: &str = "forged";
/// With values of this size, each key is in another part of a comparison.
const PART_BYTES: usize = 1 << 20;

/// A fully encrypted cluster, in which each key has an old and a new version.
async fn start(config: ClusterConfig) -> Result<Cluster> {
    let cluster = config.encrypted().start().await?;
    cluster.encrypt().await?;
    cluster.ranges().pause().await?;
    cluster.ranges().spread(&["m".into()], &[["n1", "n2", "n3"]]).await?;
    for key in KEYS {
        put(&cluster, key, OLD).await?;
        put(&cluster, key, NEW).await?;
    }
    run_on(&cluster, "encryption rewrite").await?;
    cluster.check_group_digests().await?;
    Ok(cluster)
}

pub(super) async fn put(cluster: &Cluster, key: &'static str, value: impl Into<Bytes>) -> Result<()> {
    let value = value.into();
    let id = request_id();
    let client = cluster.nodes()[0].client();
    let attempt = || async { Ok(client.put(key.into(), value.clone(), id.clone()).await?) };
    wait::until("a write", TIMEOUT, attempt).await.map(drop)
}

/// What the replica on this node has.
async fn local_value(node: &Node, key: &'static str) -> Result<String> {
    let read = || async { Ok(node.client().get(key.into(), Consistency::Stale).await?) };
    let value = wait::until("a read", TIMEOUT, read).await?;
    Ok(String::from_utf8_lossy(&value.unwrap_or_default()).into_owned())
}

fn group_dir(node: &Node, group: u64) -> PathBuf {
    node.data_dir.join(format!("groups/{group}"))
}

fn snapshot_files(node: &Node, group: u64, extension: &str) -> Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(group_dir(node, group).join("snapshots"))? {
        paths.push(entry?.path());
    }
    paths.retain(|path| path.extension().is_some_and(|found| found == extension));
    Ok(paths)
}

/// Gives the key a plaintext value in the snapshot, and deletes the store. The snapshot denies that there was a rewrite.
fn forge_snapshot(node: &Node, group: u64, key: &str) -> Result<()> {
    let path = snapshot_files(node, group, "snap")?.pop().context("no snapshot")?;
    let files = kek::files_of(&node.data_dir)?;
    let mut reader = SnapshotReader::open(&*files, &path, GroupId::from_u64(group).context("no id")?)?;
    let mut head = reader.head().clone();
    if let Some(control) = head.applied.state.control.as_mut().map(Arc::make_mut) {
        control.job = None;
        control.upkeep.rewritten = None;
    }
    fs::remove_file(&path)?;
    let mut writer = SnapshotWriter::create(&*files, &path, &head)?;
    let draft = RowDraft { tombstone: false, expire_at: expiry::NEVER, body: FORGED.as_bytes() };
    while let Some(section) = reader.next_section()? {
        let SnapshotSection::Rows(rows) = section else { continue };
        for (row_key, mut value) in rows {
            if RowKey::decode(&row_key).is_ok_and(|row| row.user_key == key) {
                value = CleartextCipher.encrypt(&row_key, draft)?;
            }
            writer.row(&row_key, &value)?;
        }
    }
    writer.finish()?;
    Ok(fs::remove_dir_all(group_dir(node, group).join("state"))?)
}

/// Removes the newest version of the key from the store.
fn drop_newest_version(node: &Node, group: u64, key: &str) -> Result<()> {
    let options = LsmOptions { files: kek::files_of(&node.data_dir)?, ..LsmOptions::default() };
    let engine = LsmEngine::open(&group_dir(node, group).join("state"), options)?;
    let keyspaces = GroupKeyspaces::new(GroupId::from_u64(group).context("no id")?);
    let view = engine.view()?;
    let rows = keyspaces.rows(read_applied(&*view, &keyspaces)?.generation);
    let from_key = RowKey::range(key.as_bytes(), &[]);
    let (row_key, _) = view.range(&rows, from_key, Direction::Forward)?.next().context("no row")??;
    let mut batch = Batch::default();
    batch.delete(&rows, row_key);
    engine.write(batch)?;
    Ok(engine.persist()?)
}

async fn wait_for_damage(node: &Node, group: u64, is_expected: impl Fn(&v1::Damage) -> bool) -> Result<()> {
    wait::until(&format!("a finding of {} in group {group}", node.name), TIMEOUT, || async {
        let replicas = node.client().describe().await?.groups;
        let replica = replicas.into_iter().find(|replica| replica.group_id == group).context("no replica")?;
        ensure!(replica.damage.as_ref().is_some_and(&is_expected), "it has other findings");
        Ok(())
    })
    .await
}

async fn findings(cluster: &Cluster) -> Result<String> {
    Ok(admin_on_cluster(cluster, "doctor").await?.document["data"]["findings"].to_string())
}

async fn wait_until_healthy(cluster: &Cluster) -> Result<()> {
    run_on(cluster, "cluster wait --for healthy --deadline 120s").await.map(drop)
}

/// Returns the values that a node has after a start with forged snapshots. No comparison runs.
async fn values_after_forged_snapshots(config: ClusterConfig) -> Result<Vec<String>> {
    let _slot = test_slots::acquire().await?;
    let cluster = start(config.setting("testing-without", "replica-comparison")).await?;
    // The log no longer has the end of the rewrite, so only the other members know of it.
    run_on(&cluster, "cluster snapshot --all --purge").await?;
    let [_, victim, _] = cluster.leader_and_followers().await?;
    cluster.terminate(victim.index).await?;
    for (group, key) in GROUPS.into_iter().zip(KEYS) {
        forge_snapshot(victim, group, key)?;
    }
    cluster.start(victim.index)?;
    wait_until_healthy(&cluster).await?;
    let mut values = Vec::new();
    for key in KEYS {
        values.push(local_value(victim, key).await?);
    }
    if values == [NEW; 2] {
        let found = findings(&cluster).await?;
        ensure!(found.contains("FilesDamaged") && found.contains(".snap"), "{found}");
        cluster.check_group_digests().await?;
    }
    cluster.finish().await?;
    Ok(values)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn plaintext_rows_in_a_snapshot_are_damage() -> Result<()> {
    let values = values_after_forged_snapshots(ClusterConfig::for_ranges("forged-snapshot")).await?;
    ensure!(values == [NEW; 2], "{values:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: a control"]
async fn without_the_rule_a_node_encrypts_forged_rows() -> Result<()> {
    let config = ClusterConfig::for_ranges("forged-control").setting("testing-without", "no-plaintext-rows");
    let values = values_after_forged_snapshots(config).await?;
    ensure!(values == [FORGED; 2], "{values:?}");
    Ok(())
}

/// The third node is stopped, and the victim has the old values. It leads the control group.
async fn start_with_dropped_rows(config: ClusterConfig) -> Result<Cluster> {
    let cluster = start(config).await?;
    let [victim, _, absent] = [0, 1, 2].map(|at| &cluster.nodes()[at]);
    cluster.terminate(victim.index).await?;
    cluster.terminate(absent.index).await?;
    for (group, key) in GROUPS.into_iter().zip(KEYS) {
        drop_newest_version(victim, group, key)?;
    }
    cluster.start(victim.index)?;
    cluster.transfer_leadership(victim.index, TIMEOUT).await?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_replica_with_dropped_rows_stops_leading_and_is_rebuilt() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start_with_dropped_rows(ClusterConfig::for_ranges("dropped-rows")).await?;
    let [victim, _, absent] = [0, 1, 2].map(|at| &cluster.nodes()[at]);
    for group in GROUPS {
        wait_for_damage(victim, group, |damage| damage.differs_from == ["n2"] && damage.rebuilds == 0)
            .await?;
    }
    let found = findings(&cluster).await?;
    ensure!(found.contains("differs from that of n2 in group 1, and of n2 in group 2"), "{found}");

    cluster.start(absent.index)?;
    for (group, key) in GROUPS.into_iter().zip(KEYS) {
        wait_for_damage(victim, group, |damage| damage.rebuilds == 1).await?;
        ensure!(local_value(victim, key).await? == NEW);
    }
    wait_until_healthy(&cluster).await?;
    cluster.check_group_digests().await?;
    let report = admin_on_cluster(&cluster, "doctor").await?.expect_status(9)?.to_string();
    ensure!(report.contains("n1 differed from that of a majority in group 1, group 2"), "{report}");
    ensure!(cluster.sum_of_metric("elastickv_replica_differs{").await? == 2);
    for group in GROUPS {
        ensure!(snapshot_files(victim, group, "differing")?.len() == 1, "group {group} has no evidence");
    }
    // The evidence has rows under the old DEK.
    run_on(&cluster, "encryption replace-deks --yes --expect-cluster test").await?;
    for group in GROUPS {
        ensure!(snapshot_files(victim, group, "differing")?.is_empty(), "group {group} keeps old rows");
    }
    cluster.transfer_leadership(victim.index, TIMEOUT).await?;
    cluster.abandon();
    Ok(())
}

/// The third voter needs a snapshot, and the forged leader would give it the same wrong rows.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn disputed_rows_are_not_copied() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start_with_dropped_rows(ClusterConfig::for_ranges("disputed-rows")).await?;
    let [victim, honest, absent] = [0, 1, 2].map(|at| &cluster.nodes()[at]);
    wait_for_damage(victim, GROUPS[0], |damage| !damage.differs_from.is_empty()).await?;
    put(&cluster, "later", NEW).await?;
    wait::until("the purge of the entries that the third voter lacks", TIMEOUT, || async {
        victim.client().snapshot(true).await?;
        let groups = victim.client().describe().await?.groups;
        let control = groups.first().context("no group")?;
        let mut members = control.members.iter().filter(|member| member.name == absent.name);
        ensure!(
            members
                .all(|member| member.matched_index.is_none_or(|index| index + 1 < control.first_log_index))
        );
        Ok(())
    })
    .await?;
    cluster.start(absent.index)?;
    wait::until_true("the refusal", TIMEOUT, async || victim.process.log().contains("it sends no snapshot"))
        .await?;

    cluster.terminate(victim.index).await?;
    cluster.settle(2 * TIMEOUT).await?;
    cluster.start(victim.index)?;
    wait_until_rebuilt(&cluster, victim).await?;
    for node in [victim, honest, absent] {
        ensure!(local_value(node, KEYS[0]).await? == NEW, "{} has the old value", node.name);
    }
    cluster.abandon();
    Ok(())
}

/// The outvoted replica is needed for the quorum.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn writes_continue_if_a_voter_fails_during_a_rebuild() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start(ClusterConfig::for_ranges("failed-rebuild")).await?;
    let [leader, victim, other] = cluster.leader_and_followers().await?;
    cluster.terminate(victim.index).await?;
    drop_newest_version(victim, GROUPS[0], KEYS[0])?;
    wait_for_damage(leader, GROUPS[0], |damage| damage.compared_ms.is_some()).await?;
    cluster.start(victim.index)?;
    wait::until_true("the verdict", TIMEOUT, async || victim.process.log().contains("rebuilding it")).await?;
    cluster.kill(&[other.index])?;
    for _ in 0..3 {
        let write = || async { Ok(leader.client().put("later".into(), NEW.into(), request_id()).await?) };
        wait::until("a write", TIMEOUT, write).await?;
    }
    cluster.start(other.index)?;
    wait_until_rebuilt(&cluster, victim).await?;
    cluster.abandon();
    Ok(())
}

async fn wait_until_rebuilt(cluster: &Cluster, victim: &Node) -> Result<()> {
    wait_for_damage(victim, GROUPS[0], |damage| damage.rebuilds == 1).await?;
    wait_until_healthy(cluster).await?;
    cluster.check_digests().await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: a control"]
async fn without_comparisons_a_leader_serves_old_values() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config =
        ClusterConfig::for_ranges("dropped-control").setting("testing-without", "replica-comparison");
    let cluster = start_with_dropped_rows(config).await?;
    cluster.start(cluster.nodes()[2].index)?;
    wait_until_healthy(&cluster).await?;
    let value = cluster.nodes()[1].client().get(KEYS[0].into(), Consistency::Linearizable).await?;
    ensure!(value.is_some_and(|value| value == OLD));
    ensure!(!findings(&cluster).await?.contains("DigestsDiffer"));
    cluster.finish().await
}

/// Each of two replicas is outvoted with the help of the other one. Neither may get the rows of the other.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn replicas_that_differ_in_different_parts_are_rebuilt_one_after_the_other() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start(ClusterConfig::for_ranges("two-differ").setting("scrub-rate", "1GiB")).await?;
    let keys = ["part/1", "part/2"];
    for key in keys {
        put(&cluster, key, OLD).await?;
        put(&cluster, key, vec![1; PART_BYTES]).await?;
    }
    cluster.check_group_digests().await?;
    for node in cluster.nodes() {
        cluster.terminate(node.index).await?;
    }
    let victims = &cluster.nodes()[..2];
    for (victim, key) in victims.iter().zip(keys) {
        drop_newest_version(victim, GROUPS[1], key)?;
    }
    cluster.start_all()?;
    for victim in victims {
        wait_for_damage(victim, GROUPS[1], |damage| damage.rebuilds > 0 || !damage.differs_from.is_empty())
            .await?;
    }
    put(&cluster, "part/3", NEW).await?;
    // So far, a victim may only have noticed the difference of the other one, while the third node was starting.
    for victim in victims {
        wait_for_damage(victim, GROUPS[1], |damage| damage.rebuilds > 0).await?;
    }
    wait_until_healthy(&cluster).await?;
    cluster.check_group_digests().await?;
    for node in cluster.nodes() {
        for key in keys {
            ensure!(local_value(node, key).await?.len() == PART_BYTES, "{} has lost {key}", node.name);
        }
    }
    cluster.abandon();
    Ok(())
}
