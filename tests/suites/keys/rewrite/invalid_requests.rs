//! Invalid rewrite requests are rejected with a specific error, and change nothing.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_proto::v1::change_job_request::Change;
use elastickv_proto::v1::jobs_client::JobsClient;
use elastickv_tests::client::{CallError, request_id};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use serde_json::Value;
use tonic::Status;

use crate::keys::admin::{CONFIRM_FLAGS, encryption};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn invalid_rewrite_requests_are_rejected() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("norewrite").nodes(1).encrypted().start().await?;
    encryption(&cluster, "rewrite", 3).await?;
    encryption(&cluster, "rewrite pause", 2).await?;
    ensure!(job(&cluster).await?.is_null());
    encryption(&cluster, &format!("enable-storage-envelope {CONFIRM_FLAGS}"), 0).await?;
    encryption(&cluster, "rewrite --rate 20MB/s", 2).await?;
    let report = encryption(&cluster, "rewrite", 0).await?;
    ensure!(report["data"]["job"]["log_encrypted"] == false, "the log must still be plaintext: {report}");
    encryption(&cluster, "rewrite resume", 11).await?;
    let id = report["op_id"].as_str().context("no id")?;
    let again = encryption(&cluster, &format!("rewrite --op-id {id}"), 0).await?;
    ensure!(again["changed"] == false && again["data"]["job"]["job_id"] == id, "{again}");
    check_invalid_requests(&cluster).await?;
    cluster.finish().await
}

async fn job(cluster: &Cluster) -> Result<Value> {
    Ok(encryption(cluster, "rewrite status", 0).await?["data"]["job"].clone())
}

/// Send four invalid requests: with an unknown job, with an invalid id, without any change, and with the id of another
/// cluster.
async fn check_invalid_requests(cluster: &Cluster) -> Result<()> {
    let before = job(cluster).await?;
    let mut jobs = JobsClient::new(cluster.nodes()[0].client().channel());
    let change = |job_id, change| v1::ChangeJobRequest { job_id, change, ..Default::default() };
    let pause = || Some(Change::Pause(v1::PauseJob {}));
    let short = || Bytes::from_static(b"short");
    check_rejected(jobs.change(change(request_id(), pause())).await, "UnknownJob")?;
    check_rejected(jobs.change(change(short(), pause())).await, "OperationIdUntimed")?;
    check_rejected(jobs.change(change(request_id(), None)).await, "Malformed")?;
    check_rejected(jobs.watch(v1::WatchJobRequest { job_id: request_id() }).await, "UnknownJob")?;
    let untimed = Bytes::from_static(&[0x11; 16]);
    let start = |job_id, expected_cluster_id| v1::StartRewriteRequest {
        job_id,
        expected_cluster_id,
        ..Default::default()
    };
    check_rejected(jobs.start_rewrite(start(untimed, Bytes::new())).await, "OperationIdUntimed")?;
    check_rejected(jobs.start_rewrite(start(short(), Bytes::new())).await, "OperationIdUntimed")?;
    check_rejected(jobs.start_rewrite(start(request_id(), request_id())).await, "ForeignCluster")?;
    let after = job(cluster).await?;
    ensure!(before["job_id"] == after["job_id"] && before["state"] == after["state"], "{before}, {after}");
    Ok(())
}

fn check_rejected<T>(result: std::result::Result<T, Status>, reason: &str) -> Result<()> {
    let status = result.err().with_context(|| format!("the request was accepted, expected {reason}"))?;
    let error = CallError::from(status);
    ensure!(error.is(reason), "{error}, expected {reason}");
    Ok(())
}
