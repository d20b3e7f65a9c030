//! Encrypts the cluster and replaces its DEKs, with the same RPCs as `elastickv-admin`.

use std::sync::Arc;

use anyhow::{Result, bail};
use elastickv_proto::DekPurpose;
use elastickv_proto::v1::jobs_client::JobsClient;
use elastickv_proto::v1::{self, JobState, KeyState};
use elastickv_tests::client::{CallError, CallResult, NodeClient, request_id};
use futures_util::future::join_all;
use tokio::sync::watch;
use tonic::Status;

use crate::cluster::Cluster;

/// A crash, a snapshot or a move can make the result of a rewrite outdated.
const MAX_REWRITES: usize = 20;

pub async fn encrypt(cluster: &Cluster) -> Result<()> {
    cluster.call_leader("encrypted values", |client| async move { client.enable_storage().await }).await?;
    cluster.call_leader("encrypted logs", |client| async move { client.enable_raft().await }).await?;
    Ok(())
}

/// Replaces both DEKs again and again, and finishes the current replacement after the stop. Returns the number of
/// retired DEKs.
pub async fn replace_until_stopped(cluster: Arc<Cluster>, stopped: watch::Receiver<bool>) -> Result<u64> {
    encrypt(&cluster).await?;
    let mut retired = 0;
    loop {
        retired += replace(&cluster).await?;
        if *stopped.borrow() {
            return Ok(retired);
        }
    }
}

async fn replace(cluster: &Cluster) -> Result<u64> {
    for purpose in [DekPurpose::Storage, DekPurpose::Raft] {
        cluster.call_leader("a rotation", |client| async move { client.rotate(purpose).await }).await?;
    }
    let status =
        cluster.call_leader("the keys", |client| async move { client.encryption_status().await }).await?;
    let replaced =
        status.keys.iter().filter(|key| matches!(key.state(), KeyState::Retiring | KeyState::Closed));
    let mut pending: Vec<_> = replaced.map(|key| key.key_id).collect();
    let count = pending.len() as u64;
    let mut refusal = String::new();
    for _ in 0..MAX_REWRITES {
        for key_id in std::mem::take(&mut pending) {
            if let Some(error) = cluster.call_leader("a retirement", |client| retire(client, key_id)).await? {
                pending.push(key_id);
                refusal = error.to_string();
            }
        }
        if pending.is_empty() {
            return Ok(count);
        }
        let request = &v1::StartRewriteRequest { job_id: request_id(), ..Default::default() };
        cluster.call_leader("a rewrite", |client| rewrite(client, request.clone())).await?;
        // If a member does not answer, the next retirement is refused again.
        join_all(cluster.clients().into_iter().map(count_values)).await;
    }
    bail!("the keys {pending:?} cannot be retired: {refusal}")
}

/// Succeeds only if the job has finished.
async fn rewrite(client: NodeClient, request: v1::StartRewriteRequest) -> CallResult<()> {
    let job =
        JobsClient::new(client.channel()).start_rewrite(request).await?.into_inner().job.unwrap_or_default();
    if job.state() == JobState::Finished {
        Ok(())
    } else {
        Err(Status::unavailable("the job is running").into())
    }
}

async fn count_values(client: NodeClient) -> CallResult<()> {
    let mut progress =
        JobsClient::new(client.channel()).verify(v1::VerifyRequest::default()).await?.into_inner();
    while progress.message().await?.is_some() {}
    Ok(())
}

/// Closes the key. Returns the refusal if a member may still need it.
async fn retire(client: NodeClient, key_id: u32) -> CallResult<Option<CallError>> {
    let request = v1::RetireRequest { key_id, ..Default::default() };
    match client.encryption().retire(request).await.map_err(CallError::from) {
        Err(error) if error.is("GateRefused") => Ok(Some(error)),
        result => result.map(|_| None),
    }
}
