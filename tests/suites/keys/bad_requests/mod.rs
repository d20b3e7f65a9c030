//! Invalid requests to a running cluster. Each is rejected with a specific error and has no side effects: all
//! nodes continue, and their keys and stage are unchanged.

mod cases;
mod checks;
mod concurrent;

use std::path::Path;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_crypto::KeyMaterial;
use elastickv_kek::{Kek, KekUri};
use elastickv_proto as pb;
use elastickv_sys::random::SystemRandom;
use elastickv_tests::client::{NodeClient, request_id};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{scale, test_slots};
use elastickv_types::{ClusterId, Purpose};
use futures_util::future::join_all;
use tonic::Code;

use crate::keys::admin::{encryption, only_key};
use crate::keys::common::{all_clients, leader_client};
use crate::keys::data_directory::key;
use checks::{check_progress, check_rejected, key_count};

/// Operations that are requested at the same time.
const CONCURRENCY: usize = 50;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn invalid_requests_are_rejected_without_side_effects() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = ClusterConfig::on_tmpfs("bad-requests").encrypted().with_fault_points().start().await?;
    let leader = leader_client(&cluster).await?;
    let member = leader.encryption_status().await?.facts.context("no facts")?.full_node_id;
    cases::before_keys(&cluster, member).await?;

    let client_keys = bootstrap_with_keys(&cluster, 7, 8).await?;
    let first = leader_client(&cluster).await?.bootstrap_encryption(client_keys.clone()).await?;
    ensure!(!first.was_already_active && first.applied_index > 0, "the cluster already had keys");
    leader_client(&cluster).await?.enable_storage().await?;
    concurrent::check_concurrent_operations(&cluster).await?;
    concurrent::check_concurrent_rotations(&cluster).await?;
    cases::after_the_cutovers(&cluster, member).await?;

    let again = leader_client(&cluster).await?.bootstrap_encryption(client_keys).await?;
    ensure!(again.was_already_active && again.applied_index == first.applied_index, "bootstrapped again");
    check_idempotent_rotation(&cluster).await?;
    check_metrics(&cluster).await?;
    cluster.check_digests().await?;
    cluster.finish().await
}

/// Returns a new key that is wrapped on the client side. Older clients send such keys.
async fn wrapped_key(cluster: &Cluster, kek_file: &Path, id: u32, purpose: Purpose) -> Result<Bytes> {
    let facts = leader_client(cluster).await?.encryption_status().await?.facts.context("no facts")?;
    let cluster_id = ClusterId::from_slice(&facts.cluster_id).context("the node has no cluster")?;
    let material = KeyMaterial::generate(key(id), purpose, |bytes| bytes.fill_with(rand::random));
    let kek = Kek::open(&KekUri::File(kek_file.to_owned()), SystemRandom::shared())?;
    Ok(kek.wrap(cluster_id, &material, tokio::time::Instant::now() + TIMEOUT).await?.key.as_bytes().clone())
}

/// Returns a bootstrap request that contains keys from the client.
async fn bootstrap_with_keys(
    cluster: &Cluster,
    storage: u32,
    raft: u32,
) -> Result<pb::BootstrapEncryptionRequest> {
    Ok(pb::BootstrapEncryptionRequest {
        storage_dek_id: storage,
        wrapped_storage_dek: wrapped_key(cluster, &cluster.kek_file(), storage, Purpose::Storage).await?,
        raft_dek_id: raft,
        wrapped_raft_dek: wrapped_key(cluster, &cluster.kek_file(), raft, Purpose::Raft).await?,
        ..Default::default()
    })
}

async fn check_idempotent_rotation(cluster: &Cluster) -> Result<()> {
    let request = pb::RotateDekRequest {
        purpose: pb::DekPurpose::Raft.into(),
        operation_id: request_id(),
        ..Default::default()
    };
    let keys = key_count(cluster).await?;
    let leader = leader_client(cluster).await?;
    let first = leader.rotate_dek(request.clone()).await?;
    let repeated = join_all((0..3).map(|_| leader.rotate_dek(request.clone()))).await;
    for again in repeated {
        ensure!(again?.applied_index == first.applied_index, "the repeated request took effect again");
    }
    ensure!(key_count(cluster).await? == keys + 1, "one rotation has created several keys");
    check_progress(cluster).await?;
    check_applied_index(cluster, &request.operation_id).await
}

/// `History` and `GetOperation` report the index of the node's last applied entry. The test has written a value after
/// the operation, so this index must be higher than the operation's last index.
async fn check_applied_index(cluster: &Cluster, operation_id: &Bytes) -> Result<()> {
    for client in all_clients(cluster) {
        // The node may apply further entries between the calls.
        wait::until("the answers to report the applied index", TIMEOUT, || async {
            let applied = client.status().await?.applied_index;
            let history = client.encryption().history(pb::v1::EncryptionHistoryRequest::default()).await?;
            let response = client.operation(operation_id.clone()).await?;
            ensure!([history.into_inner().applied_index, response.applied_index] == [applied; 2]);
            ensure!(response.operation.context("no operation")?.ended_index < applied);
            Ok(())
        })
        .await?;
    }
    Ok(())
}

const METRICS: [&str; 15] = [
    "stage{stage=",
    "active_dek_id{purpose=\"storage\"}",
    "active_dek_id{purpose=\"raft\"}",
    "decrypt_failures_total{reason=",
    "writes_per_dek{key_id=",
    "values_per_dek{key_id=",
    "last_index_per_raft_dek{key_id=",
    "value_overhead_bytes ",
    "kek_call_seconds_count{provider=\"file\",operation=\"unwrap\",outcome=\"ok\"}",
    "kek_unwrap_seconds_count ",
    "sidecar_raft_index ",
    "local_epoch{key_id=",
    "rewrite_rows_total ",
    "rewrite_bytes_total ",
    "rewrite_remaining_rows ",
];

/// Check that no decryption has failed, and that the cost of encryption is reported.
async fn check_metrics(cluster: &Cluster) -> Result<()> {
    encryption(cluster, "status --verify", 0).await?;
    let storage_key = only_key(cluster, "storage", "active").await?;
    for node in cluster.nodes() {
        let page = node.http("/metrics").await?.body;
        let has_metric = |name: &&str| page.contains(&format!("\nelastickv_encryption_{name}"));
        let missing: Vec<_> = METRICS.iter().filter(|name| !has_metric(name)).collect();
        ensure!(missing.is_empty(), "{} has no metrics {missing:?}", node.name);
        let value = |name: &str| {
            let prefix = format!("elastickv_encryption_{name} ");
            let line = page.lines().find_map(|line| line.strip_prefix(&prefix));
            line.and_then(|value| value.parse::<f64>().ok()).with_context(|| format!("{name} is missing"))
        };
        ensure!(value(&format!("values_per_dek{{key_id=\"{storage_key}\"}}"))? > 0.0, "{}", node.name);
        for reason in ["key", "integrity", "malformed"] {
            let failures = value(&format!("decrypt_failures_total{{reason=\"{reason}\"}}"))?;
            ensure!(failures == 0.0, "{}: {failures} failed decryptions: {reason}", node.name);
        }
        ensure!(value("value_overhead_bytes")? > 0.0 && value("pending_keys")? == 0.0, "{}", node.name);
        value("cutover_pause_seconds_count")?;
    }
    Ok(())
}

/// The history keeps a limited number of operations, and the test runs more than that number. All replicas must drop
/// the same old operations. A request must be rejected if it has the id of a dropped operation or an older id.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn ids_of_forgotten_operations_are_rejected() -> Result<()> {
    let operations = scale::pick(0, 20_000);
    if operations == 0 {
        println!("only at full scale");
        return Ok(());
    }
    let _slot = test_slots::acquire().await?;
    let cluster = ClusterConfig::on_tmpfs("expired-ids").encrypted().start().await?;
    let rewrap = || pb::v1::RewrapRequest { operation_id: request_id(), ..Default::default() };
    let oldest = rewrap();
    let case = ("rewrap without keys", oldest.clone(), (Code::FailedPrecondition, "NotBootstrapped"));
    check_rejected(&cluster, NodeClient::rewrap_with, &[case]).await?;
    let mut finished = 0;
    // Leader changes can make operations fail, so allow twice as many rounds as the test normally needs.
    for _ in 0..2 * operations / CONCURRENCY {
        if finished >= operations {
            break;
        }
        let leader = cluster.node(cluster.settle(TIMEOUT).await?).client();
        let results = join_all((0..CONCURRENCY).map(|_| leader.rewrap_with(rewrap()))).await;
        finished +=
            results.into_iter().filter_map(Result::err).filter(|error| error.is("NotBootstrapped")).count();
    }
    let case = ("id of a forgotten operation", oldest, (Code::FailedPrecondition, "OperationIdExpired"));
    check_rejected(&cluster, NodeClient::rewrap_with, &[case]).await?;
    cluster.check_digests().await?;
    cluster.finish().await
}
