//! The KMS fails during a rotation or a start, or its alias points to another key.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use elastickv_kek::kms::KmsProblem;
use elastickv_kek::kms::KmsService::{self, Aws};
use elastickv_proto::DekPurpose;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{scale, test_slots};

use super::servers::{KEK, KmsServers, set_kek_flags, uri};
use crate::admin::{admin, encryption, only_key};
use crate::common::{
    EXIT_START_REFUSED, check_value, encrypt, leader_client, put, refused_start, restart, rolling_restart,
    stop, stop_all,
};

const FAULTS: [&str; 5] = ["slow", "cut-off", "throttle", "not-json", "wrong-bytes"];
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// Longer than the time limit of an operation.
const CALL_TIMEOUT: Duration = Duration::from_secs(240);

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_survives_each_fault_at_each_call() -> Result<()> {
    let services = scale::pick(&[Aws][..], &KmsService::ALL);
    let Some(servers) = KmsServers::start(services).await? else { return Ok(()) };
    for &service in services {
        let calls = rotate_with_fault(&servers, service, "pass", 0).await?;
        ensure!(calls >= FAULTS.len(), "a rotation makes only {calls} calls");
        for (number, fault) in FAULTS.into_iter().enumerate() {
            // The short version gives each fault one call, from the first call to the last.
            let call = number * (calls - 1) / (FAULTS.len() - 1);
            for after in scale::pick(call..call + 1, 0..calls) {
                let rotated = rotate_with_fault(&servers, service, fault, after).await;
                rotated.with_context(|| format!("{service:?}: {fault} after {after} of {calls} calls"))?;
            }
        }
    }
    Ok(())
}

/// Returns the number of calls to the KMS before the end of the outage.
async fn rotate_with_fault(
    servers: &KmsServers,
    service: KmsService,
    fault: &str,
    after: usize,
) -> Result<usize> {
    let cluster = servers.start_cluster(ClusterConfig::new("kms-fault").nodes(1), service).await?;
    encrypt(&cluster).await?;
    put(&cluster, "before", "value").await?;
    let old_key = only_key(&cluster, "storage", "active").await?;
    let client = leader_client(&cluster).await?.with_deadline(CALL_TIMEOUT);
    servers.set_fault(service, fault, after).await?;
    let outage = async {
        wait::until("the fault", TIMEOUT, || async {
            ensure!(servers.calls(service).await?.1 > 0, "no call has failed");
            Ok(())
        })
        .await?;
        let mut interval = tokio::time::interval(WRITE_INTERVAL);
        for number in 0..scale::pick(5, 60) {
            interval.tick().await;
            put(&cluster, "during", &number.to_string()).await?;
            check_value(&cluster, "during", &number.to_string()).await?;
            check_value(&cluster, "before", "value").await?;
        }
        servers.set_fault(service, "pass", 0).await
    };
    let rotation = async { anyhow::Ok(client.rotate(DekPurpose::Storage).await) };
    let (result, ()) =
        tokio::try_join!(rotation, async { if fault == "pass" { Ok(()) } else { outage.await } })?;
    let (calls, _) = servers.calls(service).await?;
    if let Err(error) = result {
        ensure!(!error.reason.is_empty(), "the error has no name: {error}");
        client.rotate(DekPurpose::Storage).await.context("the repeated rotation failed")?;
    }
    ensure!(only_key(&cluster, "storage", "active").await? != old_key, "the key was not rotated");
    // The restart shows that the stored keys can be unwrapped.
    put(&cluster, "after", "value").await?;
    rolling_restart(&cluster).await?;
    for key in ["before", "after"] {
        check_value(&cluster, key, "value").await?;
    }
    cluster.finish().await.map(|()| calls)
}

/// Wait until the node reports that it waits for a key, for this reason. Returns the report.
pub async fn wait_for_reason(node: &Node, reason: &str) -> Result<String> {
    wait::until(&format!("{} to report {reason:?}", node.name), TIMEOUT, || async {
        let page = node.http("/readyz").await?;
        let is_waiting = page.status != 200 && page.body.contains("waiting for a key");
        ensure!(is_waiting && page.body.contains(reason), "{}", page.body);
        Ok(page.body)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_wait_for_an_unreachable_kms_but_refuse_a_moved_alias() -> Result<()> {
    let Some(servers) = KmsServers::start(&[Aws]).await? else { return Ok(()) };
    let _slot = test_slots::acquire().await?;
    let cluster =
        servers.start_cluster(ClusterConfig::new("kms-start").nodes(scale::pick(3, 9)), Aws).await?;
    encrypt(&cluster).await?;
    put(&cluster, "kept", "value").await?;
    start_during_outage(&servers, &cluster).await?;
    check_value(&cluster, "kept", "value").await?;
    repair_moved_alias(&servers, &cluster).await?;
    check_value(&cluster, "kept", "value").await?;
    cluster.finish().await
}

async fn start_during_outage(servers: &KmsServers, cluster: &Cluster) -> Result<()> {
    stop_all(cluster).await?;
    servers.set_fault(Aws, "cut-off", 0).await?;
    let started_at = Instant::now();
    cluster.start_all()?;
    let mut interval = tokio::time::interval(Duration::from_secs(1));
    for _ in 0..scale::pick(3, 60) {
        interval.tick().await;
        for node in cluster.nodes() {
            wait_for_reason(node, &KmsProblem::Unreachable.to_string()).await?;
        }
    }
    let (failed, _) = servers.calls(Aws).await?;
    servers.set_fault(Aws, "pass", 0).await?;
    cluster.settle(TIMEOUT).await?;
    let calls = failed + servers.calls(Aws).await?.0;
    // A node has two keys. It retries about ten times quickly, and then once in five seconds.
    let limit = cluster.nodes().len() * 2 * (15 + started_at.elapsed().as_secs() as usize / 4);
    println!("calls during the start: {calls}, of which {failed} failed");
    ensure!(calls <= limit, "{calls} calls, expected at most {limit}");
    Ok(())
}

async fn repair_moved_alias(servers: &KmsServers, cluster: &Cluster) -> Result<()> {
    let arn: String = servers.control("move-alias").await?;
    let node = &cluster.nodes()[0];
    stop(cluster, node.index).await?;
    let error = refused_start(&node.process, EXIT_START_REFUSED, "KekMismatch").await?;
    ensure!(error.contains(&arn), "the error does not name {arn}: {error}");
    let flags = [format!("--kek={}", uri(Aws, KEK)), format!("--kek-previous=aws-kms://{arn}")];
    set_kek_flags(cluster, &flags);
    cluster.start(node.index)?;
    cluster.settle(TIMEOUT).await?;
    for index in cluster.others(node.index) {
        restart(cluster, index).await?;
    }
    encryption(cluster, "rewrap-deks", 0).await?;
    admin(cluster, "cluster snapshot --all --purge", 0).await?;
    set_kek_flags(cluster, &flags[..1]);
    restart(cluster, node.index).await
}
