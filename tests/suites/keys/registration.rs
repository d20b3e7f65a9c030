//! A starting node registers as a writer of each key, with a new epoch. A node that has used all epochs of a key can
//! start again only after a rotation.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::DekPurpose;
use elastickv_proto::v1::OperationState;
use elastickv_sys::failpoints::Failpoint;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_types::LocalEpoch;

use crate::keys::common::{
    EXIT_START_REFUSED, any_follower, check_value, leader_client, log_since_start, put, refused_start,
    restart, start_and_settle, stop, stop_all,
};
use crate::keys::data_directory::DataDirectory;
use crate::keys::failpoints::encryption_state::wait_for_same_state;

const REGISTERED_MESSAGE: &str = "registered as a writer";

async fn encrypted_cluster(label: &str) -> Result<Cluster> {
    let cluster = ClusterConfig::on_tmpfs(label).encrypted().with_fault_points().start().await?;
    leader_client(&cluster).await?.enable_storage().await?;
    put(&cluster, "encrypted", "value").await?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_node_registers_before_it_serves_and_a_full_restart_does_not_deadlock() -> Result<()> {
    let cluster = encrypted_cluster("register").await?;
    let index = any_follower(&cluster).await?;
    let before = DataDirectory::of(cluster.node(index)).epochs()?;
    restart(&cluster, index).await?;
    let after = DataDirectory::of(cluster.node(index)).epochs()?;
    ensure!(after.iter().zip(&before).all(|(after, before)| *after == before + 1), "{before:?}, {after:?}");
    let log = log_since_start(&cluster.node(index).process);
    let (registered, serving) = (log.find(REGISTERED_MESSAGE), log.find("serving"));
    ensure!(registered.is_some() && registered < serving, "{log}");

    stop_all(&cluster).await?;
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    for index in cluster.node_indexes() {
        wait::until("all nodes to be registered", TIMEOUT, || async {
            let log = log_since_start(&cluster.node(index).process);
            ensure!(log.matches(REGISTERED_MESSAGE).count() == 2, "{log}");
            Ok(())
        })
        .await?;
    }
    put(&cluster, "after", "value").await?;
    check_registration_by_the_next_leader(&cluster).await?;
    cluster.check_digests().await?;
    cluster.finish().await
}

/// The leader hangs: it accepts a registration but never answers. The starting node must not wait for the answer,
/// because the election of the next leader needs this node's vote.
async fn check_registration_by_the_next_leader(cluster: &Cluster) -> Result<()> {
    let hanging = cluster.settle(TIMEOUT).await?;
    let remaining = cluster.others(hanging);
    let node = cluster.node(remaining[0]);
    stop(cluster, node.index).await?;
    cluster.node(hanging).process.suspend()?;
    cluster.start(node.index)?;
    cluster.leader_among(&remaining, TIMEOUT).await?;
    wait::until("the node to serve and to be registered", TIMEOUT, || async {
        ensure!(node.client().describe().await?.ready, "the node is not ready");
        let log = log_since_start(&node.process);
        ensure!(log.contains(REGISTERED_MESSAGE), "{log}");
        Ok(())
    })
    .await?;
    node.client().put("beside".into(), "value".into(), Bytes::new()).await?;
    cluster.node(hanging).process.resume()
}

/// During the rebuild, the node applies entries from before the first keys existed. At that time, its sidecar already
/// contains the keys.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_lost_encrypted_store_is_rebuilt_from_the_log() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("rebuilt-store").nodes(1).encrypted().start().await?;
    let index = cluster.node_indexes()[0];
    put(&cluster, "clear", "value").await?;
    leader_client(&cluster).await?.enable_storage().await?;
    put(&cluster, "encrypted", "value").await?;
    stop(&cluster, index).await?;
    ensure!(cluster.node(index).remove_state()? == 1);
    start_and_settle(&cluster, index).await?;
    ensure!(DataDirectory::of(cluster.node(index)).epochs()? == [1, 1]);
    check_value(&cluster, "clear", "value").await?;
    check_value(&cluster, "encrypted", "value").await?;
    cluster.finish().await
}

/// A rotation does not need a node that is down. When the node is back, it receives the new key through the log. It
/// registers as a writer before it encrypts with the key.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_node_registers_for_keys_that_were_created_while_it_was_down() -> Result<()> {
    let cluster = encrypted_cluster("late-key").await?;
    let index = any_follower(&cluster).await?;
    stop(&cluster, index).await?;
    rotate_with_member_down(&cluster, DekPurpose::Storage).await?;
    start_and_settle(&cluster, index).await?;
    let sidecar = DataDirectory::of(cluster.node(index)).sidecar()?;
    ensure!(sidecar.keys.len() == 3, "the node has not received the key: {:?}", sidecar.keys.keys());
    let active = sidecar.active.storage;
    ensure!(sidecar.keys[&active].epoch.get() == 0, "the first local epoch under a new key must be 0");
    let metric = format!("elastickv_encryption_encrypting_dek_id{{purpose=\"storage\"}} {active}");
    wait::until("the node to encrypt under the new key", TIMEOUT, || async {
        ensure!(cluster.node(index).http("/metrics").await?.body.contains(&metric), "missing: {metric}");
        Ok(())
    })
    .await?;
    let metrics = cluster.node(index).http("/metrics").await?.body;
    for line in [
        "elastickv_encryption_stage{stage=\"storage-encrypted\"} 1".to_owned(),
        format!("elastickv_encryption_active_dek_id{{purpose=\"storage\"}} {active}"),
        format!("elastickv_encryption_local_epoch{{key_id=\"{active}\"}} 0"),
        "elastickv_encryption_pending_keys 0".to_owned(),
        format!("elastickv_encryption_sidecar_raft_index {}", sidecar.applied),
    ] {
        ensure!(metrics.contains(&line), "the metrics do not contain {line}");
    }
    check_exhausted_epochs(&cluster, index).await?;
    cluster.finish().await
}

/// A rotation waits for a member that does not answer, so it needs a longer deadline.
async fn rotate_with_member_down(cluster: &Cluster, purpose: DekPurpose) -> Result<()> {
    leader_client(cluster).await?.with_deadline(TIMEOUT).rotate(purpose).await?;
    Ok(())
}

/// A member uses up the epochs of both keys and cannot start. The member has registered a high epoch for the storage
/// key, so the leader rotates that key automatically. The leader does not know the high epoch of the raft key, so the
/// test rotates that key manually. Then the member must start without any other repair.
async fn check_exhausted_epochs(cluster: &Cluster, index: NodeIndex) -> Result<()> {
    let (node, begin) = (cluster.node(index), Failpoint::BeginDue.name());
    let directory = DataDirectory::of(node);
    // The rotation must not begin before the member is down.
    for other in cluster.others(index) {
        cluster.node(other).fault_points.pause_at(begin, 1)?;
    }
    stop(cluster, index).await?;
    let (mut sidecar, last_epoch) = (directory.sidecar()?, LocalEpoch::RESERVED_ABOVE);
    let storage_key = sidecar.keys.get_mut(&sidecar.active.storage).context("no storage key")?;
    storage_key.epoch = LocalEpoch::new(last_epoch.get() - 1);
    directory.write_sidecar(sidecar)?;
    start_and_settle(cluster, index).await?;
    wait_for_same_state(cluster).await?;
    stop(cluster, index).await?;
    let mut sidecar = directory.sidecar()?;
    sidecar.keys.values_mut().for_each(|key| key.epoch = last_epoch);
    directory.write_sidecar(sidecar)?;
    refused_start(&node.process, EXIT_START_REFUSED, "LocalEpochExhausted").await?;

    for other in cluster.others(index) {
        cluster.node(other).fault_points.release(begin)?;
    }
    // This manual rotation is rejected while the automatic rotation runs, so retry it.
    wait::until("a new raft key", TIMEOUT * 2, || rotate_with_member_down(cluster, DekPurpose::Raft)).await?;
    let reason = format!("{} is at local epoch {last_epoch} under storage key", node.name);
    wait::until("the automatic rotation", TIMEOUT, || async {
        let operations = leader_client(cluster).await?.operations().await?;
        let mut done = operations.iter().filter(|operation| operation.state() == OperationState::Done);
        ensure!(done.any(|operation| operation.reason.starts_with(&reason)), "missing: {reason}");
        Ok(())
    })
    .await?;
    start_and_settle(cluster, index).await?;
    for _ in 0..2 {
        put(cluster, "after the rotation", "value").await?;
        restart(cluster, index).await?;
    }
    Ok(())
}

/// Restart all nodes with `--rotate-on-startup`, and restart the leader last. Followers serve requests immediately and
/// remember that a rotation was requested. When one of them becomes the leader, it rotates the keys.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_rolling_restart_can_rotate_the_keys() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("rotate-at-start").encrypted().start().await?;
    leader_client(&cluster).await?.enable_storage().await?;
    let leader = cluster.leader(TIMEOUT).await?;
    let first = DataDirectory::of(cluster.node(leader)).sidecar()?.active;
    for index in [cluster.others(leader), vec![leader]].concat() {
        cluster.node(index).process.change(|config| config.arguments.push("--rotate-on-startup".into()));
        restart(&cluster, index).await?;
        put(&cluster, "served", "value").await?;
    }
    wait::until("both keys to be replaced", TIMEOUT, || async {
        let second = DataDirectory::of(cluster.node(cluster.leader(TIMEOUT).await?)).sidecar()?.active;
        ensure!(first.storage != second.storage && first.raft != second.raft, "{first:?}, {second:?}");
        Ok(())
    })
    .await?;
    cluster.finish().await
}
