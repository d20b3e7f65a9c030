//! Tests nodes that join an encrypted cluster or that were down for a long time. If the cluster has already encrypted
//! some data, these nodes must never store that data as plaintext.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::DekPurpose;
use elastickv_tests::canaries::{Canary, CanarySearch, FoundCanaries};
use elastickv_tests::client::Consistency::Stale;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::wait::{self, TIMEOUT};
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::keys::common::{any_follower, encrypt, leader_client, stop, stop_all};
use crate::keys::data_directory::DataDirectory;
use crate::keys::rewrite::setup::RowCounts;

const CANARIES: usize = 200;
const CONCURRENCY: usize = 16;
const SNAPSHOT_LOG_MESSAGE: &str = "receiving a snapshot";

struct WrittenValues {
    prefix: &'static str,
    values: Vec<Canary>,
}

fn key(prefix: &str, number: usize) -> Bytes {
    format!("{prefix}/{number:04}").into()
}

impl WrittenValues {
    async fn new(cluster: &Cluster, prefix: &'static str) -> Result<Self> {
        let client = leader_client(cluster).await?;
        let values: Vec<Canary> = (0..CANARIES).map(|_| rand::random()).collect();
        let puts = values.iter().enumerate().map(|(number, value)| {
            let (key, value) = (key(prefix, number), Bytes::copy_from_slice(value));
            let client = &client;
            async move { client.put(key, value, Bytes::new()).await.map(drop) }
        });
        stream::iter(puts).buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
        Ok(Self { prefix, values })
    }

    /// Wait until a node has all values.
    async fn wait_until_stored(&self, cluster: &Cluster, index: NodeIndex) -> Result<()> {
        let node = cluster.node(index);
        wait::until(&format!("{} to have the values {}", node.name, self.prefix), TIMEOUT, || async {
            for (number, value) in self.values.iter().enumerate() {
                let found = node.client().get(key(self.prefix, number), Stale).await?;
                ensure!(found.as_deref() == Some(value), "value {number} is missing");
            }
            Ok(())
        })
        .await
    }

    /// Search the files of a node for the values.
    fn find_in_files(&self, cluster: &Cluster, index: NodeIndex) -> Result<FoundCanaries> {
        CanarySearch::of(&self.values)?.below(&cluster.node(index).data_dir)
    }
}

/// Add a new node as a learner. `disabled_rule` names a safety rule to disable on that node.
async fn join(cluster: &mut Cluster, disabled_rule: Option<&str>) -> Result<NodeIndex> {
    let members = cluster.node_indexes();
    let index = cluster.add_joining_node().await?;
    let flag = disabled_rule.map(|rule| format!("--testing-without={rule}").into());
    cluster.node(index).process.change(|config| config.arguments.extend(flag));
    cluster.start(index)?;
    cluster.add_learner(&members, index).await?;
    Ok(index)
}

/// The ids of all snapshots that a node has received.
fn received_snapshots(cluster: &Cluster, index: NodeIndex) -> BTreeSet<String> {
    let log = cluster.node(index).process.log();
    let lines = log.lines().filter(|line| line.contains(SNAPSHOT_LOG_MESSAGE));
    lines
        .flat_map(str::split_whitespace)
        .filter(|word| word.starts_with("snapshot="))
        .map(str::to_owned)
        .collect()
}

/// Check that a node has the same keys as the leader, and is registered for all these keys.
async fn check_same_keys(cluster: &Cluster, index: NodeIndex) -> Result<()> {
    let leader = cluster.settle(TIMEOUT).await?;
    wait::until("the node to be registered for the active keys", TIMEOUT, || async {
        let leader_facts = cluster.node(leader).client().encryption_status().await?.facts.unwrap_or_default();
        let facts = cluster.node(index).client().encryption_status().await?.facts.unwrap_or_default();
        ensure!(facts.control_index == leader_facts.control_index, "{:?}", facts.control_index);
        ensure!(facts.fingerprint == leader_facts.fingerprint, "the keys differ at the same index");
        for key in &facts.keys {
            ensure!(key.unwrapped, "key {} is not unwrapped", key.key_id);
            ensure!(key.registered_epoch == Some(key.local_epoch), "{} is not registered", key.key_id);
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn new_members_of_an_encrypted_cluster_never_store_plaintext() -> Result<()> {
    let mut cluster = ClusterConfig::on_tmpfs("join-stages").encrypted().start().await?;
    let clear = WrittenValues::new(&cluster, "clear").await?;
    let mut joined = vec![join(&mut cluster, None).await?];
    leader_client(&cluster).await?.bootstrap_encryption(Default::default()).await?;
    let bootstrapped = WrittenValues::new(&cluster, "bootstrapped").await?;
    joined.push(join(&mut cluster, None).await?);
    leader_client(&cluster).await?.enable_storage().await?;
    let rows = WrittenValues::new(&cluster, "rows").await?;
    joined.push(join(&mut cluster, None).await?);
    leader_client(&cluster).await?.enable_raft().await?;
    let entries = WrittenValues::new(&cluster, "entries").await?;
    joined.push(join(&mut cluster, None).await?);
    let members = cluster.node_indexes();
    cluster.promote(&members, joined[2]).await?;
    cluster.promote(&members, joined[3]).await?;
    let last = WrittenValues::new(&cluster, "last").await?;
    check_new_members(&cluster, &joined, [&clear, &bootstrapped, &rows, &entries, &last]).await?;

    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    let later = WrittenValues::new(&cluster, "later").await?;
    let written = [&clear, &bootstrapped, &rows, &entries, &later];
    check_new_members(&cluster, &joined, written).await.context("after a restart")?;
    cluster.finish().await
}

/// The stage of the cluster when each of the new nodes joined.
const STAGES: [&str; 4] = ["clear", "bootstrapped", "rows encrypted", "log encrypted"];

/// Count the plaintext rows of the new nodes. Then stop the cluster, and search the new nodes' files for the values of
/// each stage. If a node joined after the storage cutover, all its rows must be encrypted, including rows with older
/// data. Nodes that joined earlier must still have plaintext, which proves that both checks can find plaintext.
async fn check_new_members(
    cluster: &Cluster,
    joined: &[NodeIndex],
    written: [&WrittenValues; 5],
) -> Result<()> {
    for &index in joined {
        for values in written {
            values.wait_until_stored(cluster, index).await?;
        }
        check_same_keys(cluster, index).await?;
    }
    cluster.check_digests().await?;
    let row_counts = RowCounts::all(cluster).await?;
    stop_all(cluster).await?;
    for (&index, stage) in joined.iter().zip(STAGES) {
        // The first two stages wrote plaintext rows. `expected` is how many values of each stage are still plaintext.
        let expected = if stage.ends_with("encrypted") { 0 } else { CANARIES };
        let name = &cluster.node(index).name;
        let counts = row_counts.iter().find(|counts| counts.member() == name).context("no row counts")?;
        ensure!(counts.rows()? > 0 && counts.clear()? == 2 * expected as u64, "{stage}: {counts:?}");
        let search = |values: &&WrittenValues| Ok(values.find_in_files(cluster, index)?.canaries());
        let found = written.iter().map(search).collect::<Result<Vec<_>>>()?;
        ensure!(found[..2] == [expected; 2] && found[3..] == [0, 0], "{stage}: {found:?}");
        // Log entries were plaintext until the raft cutover. Nodes that joined after that cutover never received a
        // plaintext entry.
        ensure!(stage != "log encrypted" || found[2] == 0, "{stage}: {found:?}");
    }
    Ok(())
}

/// When a node joins, the leader may offer the whole log or an old snapshot. In both cases, the new node requests a new
/// snapshot instead. In the control run, this rule is disabled, and the node accepts the leader's offer.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_new_member_accepts_no_entries_before_its_first_snapshot() -> Result<()> {
    let mut cluster = ClusterConfig::on_tmpfs("first-snapshot").encrypted().start().await?;
    let clear = WrittenValues::new(&cluster, "clear").await?;
    encrypt(&cluster).await?;
    let encrypted = WrittenValues::new(&cluster, "encrypted").await?;
    let without_rule = join(&mut cluster, Some("first-snapshot")).await?;
    // This node cannot apply the first encrypted entry. To encrypt the entry's rows, the node must be registered as a
    // writer. But its registration comes later in the log.
    clear.wait_until_stored(&cluster, without_rule).await?;
    ensure!(cluster.kill(&[without_rule])? == 1);
    let with_rule = join(&mut cluster, None).await?;
    encrypted.wait_until_stored(&cluster, with_rule).await?;
    clear.wait_until_stored(&cluster, with_rule).await?;
    check_same_keys(&cluster, with_rule).await?;
    let has_snapshot = |index| cluster.node(index).process.log().contains(SNAPSHOT_LOG_MESSAGE);
    ensure!(!has_snapshot(without_rule), "the node without the rule received a snapshot first");
    ensure!(has_snapshot(with_rule), "the node received no snapshot");
    stop(&cluster, with_rule).await?;
    let control = clear.find_in_files(&cluster, without_rule)?;
    let found = clear.find_in_files(&cluster, with_rule)?;
    ensure!(control.canaries() == CANARIES, "the control run must find the values: {control}");
    ensure!(found.canaries() == 0, "{found}");

    let later = WrittenValues::new(&cluster, "later").await?;
    let last = join(&mut cluster, None).await?;
    later.wait_until_stored(&cluster, last).await?;
    let received = received_snapshots(&cluster, last);
    ensure!(received.len() == 1, "expected one snapshot, received {received:?}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_member_that_missed_rotations_and_a_purge_catches_up_with_a_snapshot() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("slept").encrypted().start().await?;
    encrypt(&cluster).await?;
    let before = WrittenValues::new(&cluster, "before").await?;
    let offline = any_follower(&cluster).await?;
    before.wait_until_stored(&cluster, offline).await?;
    stop(&cluster, offline).await?;
    for prefix in ["first", "second"] {
        for purpose in [DekPurpose::Storage, DekPurpose::Raft] {
            // A rotation waits for members that do not answer.
            leader_client(&cluster).await?.with_deadline(TIMEOUT).rotate(purpose).await?;
        }
        WrittenValues::new(&cluster, prefix).await?;
    }
    let last = WrittenValues::new(&cluster, "last").await?;
    for &index in &cluster.others(offline) {
        cluster.node(index).client().snapshot(true).await?;
    }
    cluster.start(offline)?;
    check_same_keys(&cluster, offline).await?;
    for written in [&before, &last] {
        written.wait_until_stored(&cluster, offline).await?;
    }
    cluster.check_digests().await?;
    ensure!(!received_snapshots(&cluster, offline).is_empty(), "the member caught up without a snapshot");
    let sidecar = DataDirectory::of(cluster.node(offline)).sidecar()?;
    ensure!(sidecar.keys.len() == 6, "{} keys", sidecar.keys.len());
    let active = [sidecar.active.storage, sidecar.active.raft];
    ensure!(active.iter().all(|key| sidecar.keys[key].epoch.get() == 0), "new keys must begin at epoch 0");
    let row_counts = RowCounts::all(&cluster).await?;
    for member in &row_counts {
        ensure!(member.rows()? > 0 && member.clear()? == 0, "{} stores {member:?}", member.member());
    }
    ensure!(row_counts.len() == cluster.nodes().len(), "{} members counted", row_counts.len());
    stop_all(&cluster).await?;
    for written in [&before, &last] {
        let found = written.find_in_files(&cluster, offline)?;
        ensure!(found.canaries() == 0, "{} was stored as plaintext: {found}", written.prefix);
    }
    cluster.finish().await
}
