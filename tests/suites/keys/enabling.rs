//! The steps from a plaintext cluster to a fully encrypted one.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use elastickv_proto::v1::encryption_stage::Name;
use elastickv_proto::{DekPurpose, Kv, v1};
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::cluster::{Cluster, ClusterConfig, kek};
use elastickv_tests::operator::{AdminCommandResult, admin_on_cluster};
use elastickv_tests::wait::{self, TIMEOUT};
use serde_json::Value;

use crate::keys::admin::{blocker, encryption};
use crate::keys::common::{
    any_follower, check_encrypted, check_value, encrypt, leader_client, put, restart, rolling_restart,
    set_keks, start_and_settle, stop_all, wait_for_value,
};
use crate::keys::gates::blockers;

const PLAINTEXT: &str = "a-canary-from-before-the-cutover";
const ENCRYPTED_ROW: &str = "a-canary-from-after-the-cutover-of-rows";
const ENCRYPTED_ENTRY: &str = "a-canary-from-after-the-cutover-of-the-log";

async fn stages(cluster: &Cluster) -> Result<Vec<Name>> {
    let mut stages = Vec::new();
    for node in cluster.nodes() {
        let facts = node.client().encryption_status().await?.facts.unwrap_or_default();
        stages.push(facts.stage.unwrap_or_default().name());
    }
    Ok(stages)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn rows_and_log_entries_are_encrypted_after_their_cutovers() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("encrypt-rows").encrypted().start().await?;
    put(&cluster, "before", PLAINTEXT).await?;
    wait_for_value(&cluster, "before", PLAINTEXT).await?;
    let response = leader_client(&cluster).await?.enable_storage().await?;
    ensure!(!response.was_already_active && response.applied_index > 0);
    ensure!(response.operation.as_ref().is_some_and(|operation| operation.settled));
    ensure!(response.capability_summary.len() == 3);
    ensure!(stages(&cluster).await? == [Name::StorageEncrypted; 3]);
    let again = leader_client(&cluster).await?.enable_storage().await?;
    ensure!(again.was_already_active && again.applied_index == response.applied_index);
    let bootstrapped = leader_client(&cluster).await?.bootstrap_encryption(Default::default()).await?;
    ensure!(bootstrapped.was_already_active && bootstrapped.applied_index < response.applied_index);
    put(&cluster, "after", ENCRYPTED_ROW).await?;
    wait_for_value(&cluster, "after", ENCRYPTED_ROW).await?;
    rolling_restart(&cluster).await?;
    check_value(&cluster, "before", PLAINTEXT).await?;
    check_value(&cluster, "after", ENCRYPTED_ROW).await?;
    let operations = leader_client(&cluster).await?.operations().await?;
    ensure!(operations.len() == 1, "expected one operation in the history, found {}", operations.len());
    stop_all(&cluster).await?;
    for node in cluster.nodes() {
        check_encrypted(&node.data_dir.join("groups/1/state"), ENCRYPTED_ROW, PLAINTEXT)?;
    }
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    encrypt_log_and_replace_keys(&cluster).await?;
    cluster.finish().await
}

async fn encrypt_log_and_replace_keys(cluster: &Cluster) -> Result<()> {
    let response = leader_client(cluster).await?.enable_raft().await?;
    ensure!(!response.was_already_active, "{}", response.applied_index);
    ensure!(stages(cluster).await? == [Name::FullyEncrypted; 3]);
    put(cluster, "entry", ENCRYPTED_ENTRY).await?;
    for (key, purpose) in [("storage", DekPurpose::Storage), ("raft", DekPurpose::Raft)] {
        let rotated = leader_client(cluster).await?.rotate(purpose).await?;
        ensure!(rotated.operation.is_some_and(|operation| operation.settled));
        put(cluster, key, ENCRYPTED_ENTRY).await?;
    }
    let keys = leader_client(cluster).await?.encryption_status().await?.keys;
    let count = |state| keys.iter().filter(|key| key.state() == state).count();
    ensure!([v1::KeyState::Active, v1::KeyState::Retiring].map(count) == [2, 2]);
    leader_client(cluster).await?.rewrap().await?;
    wait_for_value(cluster, "raft", ENCRYPTED_ENTRY).await?;
    rolling_restart(cluster).await?;
    for key in ["entry", "storage", "raft"] {
        check_value(cluster, key, ENCRYPTED_ENTRY).await?;
    }
    check_value(cluster, "before", PLAINTEXT).await?;
    stop_all(cluster).await?;
    cluster.nodes().iter().try_for_each(|node| check_encrypted(&node.data_dir, ENCRYPTED_ENTRY, PLAINTEXT))
}

/// Begin a transaction that locks these keys. Returns its timestamp.
async fn lock(cluster: &Cluster, ttl_ms: u64, keys: &[&'static str], value: &'static str) -> Result<u64> {
    let client = leader_client(cluster).await?;
    let pairs = keys.iter().map(|&key| Kv { key: key.into(), value: value.into(), ..Default::default() });
    let start = client.timestamps(1).await?.0;
    ensure!(client.lock(start, ttl_ms, pairs.collect()).await?.is_empty());
    Ok(start)
}

/// The value of a locked key is written to the store and the Raft log before the transaction commits.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn the_values_in_transaction_locks_are_encrypted() -> Result<()> {
    const LOCK_TTL_MS: u64 = 600_000;
    let cluster =
        ClusterConfig::on_tmpfs("encrypt-locks").encrypted().setting("keep-log-entries", 0).start().await?;
    let plaintext_ts = lock(&cluster, LOCK_TTL_MS, &["clear"], PLAINTEXT).await?;
    encrypt(&cluster).await?;
    let encrypted_ts = lock(&cluster, LOCK_TTL_MS, &["a", "b"], ENCRYPTED_ENTRY).await?;
    for node in cluster.nodes() {
        node.client().snapshot(true).await?;
    }
    rolling_restart(&cluster).await?;
    for node in cluster.nodes() {
        check_encrypted(&node.data_dir, ENCRYPTED_ENTRY, PLAINTEXT)?;
    }
    for (start, key, value) in [(plaintext_ts, "clear", PLAINTEXT), (encrypted_ts, "b", ENCRYPTED_ENTRY)] {
        let response =
            leader_client(&cluster).await?.commit_locked(start, vec![key.to_owned().into()]).await?;
        ensure!(response.success, "{key}");
        check_value(&cluster, key, value).await?;
        wait_for_value(&cluster, key, value).await?;
    }
    // The locks of an abandoned transaction are removed by the next write to the key. If there is no such write, the
    // leader removes them.
    let client = leader_client(&cluster).await?;
    for (key, is_written) in [("met", true), ("alone", false)] {
        let abandoned = lock(&cluster, 50, &[key, "beside"], ENCRYPTED_ENTRY).await?;
        if is_written {
            wait::until("the lock to expire", TIMEOUT, || put(&cluster, key, ENCRYPTED_ROW)).await?;
        }
        wait::until("all locks to be removed", TIMEOUT, || async {
            let page = cluster.node(cluster.leader(TIMEOUT).await?).http("/metrics").await?.body;
            ensure!(page.lines().any(|line| line == "elastickv_locked_keys{group=\"1\"} 0"));
            Ok(())
        })
        .await?;
        let late = client.commit_locked(abandoned, vec!["beside".into()]).await?;
        let reasons: Vec<_> = late.errors.iter().map(|error| error.reason.as_str()).collect();
        ensure!(!late.success && reasons == ["TransactionRolledBack"], "{key}: {reasons:?}");
        ensure!(client.get("beside".into(), Linearizable).await?.is_none(), "{key}: the value was written");
    }
    wait_for_value(&cluster, "met", ENCRYPTED_ROW).await?;
    cluster.check_digests().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_kek_can_be_removed_once_no_member_needs_it() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("rewrap").encrypted().start().await?;
    bootstrap_with_a_member_down(&cluster).await?;
    encrypt(&cluster).await?;
    put(&cluster, "encrypted", ENCRYPTED_ROW).await?;
    let (old, new) = (cluster.kek_file(), cluster.scratch().join("new-kek.bin"));
    kek::create(&new)?;
    set_keks(&cluster, &new, Some(&old));
    let refusal = rewrap_with_an_old_leader(&cluster).await?.expect_error(3, "GateRefused")?;
    ensure!(refusal.to_string().contains("KekDiffers"), "{refusal}");
    restart(&cluster, cluster.leader(TIMEOUT).await?).await?;
    let status = leader_client(&cluster).await?.encryption_status().await?;
    ensure!(status.previous_kek.is_none(), "no key was rewrapped yet");
    check_rewrap(&encryption(&cluster, "rewrap-deks", 0).await?, &new, true)?;
    check_rewrap(&encryption(&cluster, "rewrap-deks", 0).await?, &new, false)?;
    let status = leader_client(&cluster).await?.encryption_status().await?.previous_kek.unwrap_or_default();
    ensure!(!status.may_go, "the log still needs the previous KEK");
    ensure!(status.waiting.iter().all(|blocker| blocker.name == "LogBefore"));
    ensure!(status.waiting.len() == 3);
    for node in cluster.nodes() {
        node.client().snapshot(true).await?;
    }
    let status = leader_client(&cluster).await?.encryption_status().await?.previous_kek.unwrap_or_default();
    ensure!(status.may_go, "{:?}", status.waiting.iter().map(|blocker| &blocker.message).collect::<Vec<_>>());
    // A hanging member may still need the previous KEK. The leader must report this before the client's request times
    // out.
    let hanging = any_follower(&cluster).await?;
    cluster.node(hanging).process.suspend()?;
    let status = encryption(&cluster, "status", 7).await;
    cluster.node(hanging).process.resume()?;
    let status = status?;
    ensure!(status["data"]["previous_kek"]["may_go"] == false, "{status}");
    cluster.settle(TIMEOUT).await?;
    set_keks(&cluster, &new, None);
    rolling_restart(&cluster).await?;
    check_value(&cluster, "encrypted", ENCRYPTED_ROW).await?;
    put(&cluster, "later", ENCRYPTED_ROW).await?;
    wait_for_value(&cluster, "later", ENCRYPTED_ROW).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn control_without_the_check_for_the_same_kek_a_rewrap_uses_the_old_one() -> Result<()> {
    let config = ClusterConfig::on_tmpfs("no-same-kek").setting("testing-without", "same-kek");
    let cluster = config.encrypted().start().await?;
    encrypt(&cluster).await?;
    let (old, new) = (cluster.kek_file(), cluster.scratch().join("new-kek.bin"));
    kek::create(&new)?;
    set_keks(&cluster, &new, Some(&old));
    check_rewrap(&rewrap_with_an_old_leader(&cluster).await?.expect_status(0)?, &old, false)?;
    cluster.finish().await
}

/// Restart only the followers, and then run `rewrap-deks`.
async fn rewrap_with_an_old_leader(cluster: &Cluster) -> Result<AdminCommandResult> {
    let leader = cluster.leader(TIMEOUT).await?;
    for follower in cluster.others(leader) {
        restart(cluster, follower).await?;
    }
    cluster.transfer_leadership(leader, TIMEOUT).await?;
    admin_on_cluster(cluster, "encryption rewrap-deks").await
}

fn check_rewrap(result: &Value, kek: &Path, changed: bool) -> Result<()> {
    let named = result["data"]["rewrap"]["kek"]["key"].as_str().context("the result names no KEK")?;
    ensure!(kek.ends_with(named) && result["changed"] == changed, "{result}");
    Ok(())
}

/// The operation and its preflight check must name the member that is down. After that member is back, the operation
/// must succeed. A follower must reject operations.
async fn bootstrap_with_a_member_down(cluster: &Cluster) -> Result<()> {
    let (client, down) = (leader_client(cluster).await?, cluster.node(any_follower(cluster).await?));
    cluster.kill(&[down.index])?;
    let result = client.check_gate(v1::OperationKind::Bootstrap).await?;
    ensure!(
        !result.passed && blockers(&result.findings) == [blocker(&down.name, "reachable", "Unreachable")]
    );
    let error = client.bootstrap_encryption(Default::default()).await.err().context("the checks passed")?;
    ensure!(error.is("GateRefused") && error.metadata.get("members") == Some(&down.name), "{error}");
    start_and_settle(cluster, down.index).await?;
    leader_client(cluster).await?.bootstrap_encryption(Default::default()).await?;
    ensure!(stages(cluster).await? == [Name::Bootstrapped; 3]);
    let follower = cluster.node(any_follower(cluster).await?).client();
    let error = follower.enable_storage().await.err().context("a follower accepted the operation")?;
    ensure!(error.is("NotLeader") && error.metadata.contains_key("leader_address"), "{error}");
    Ok(())
}
