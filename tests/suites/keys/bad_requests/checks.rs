//! Checks that a request is rejected and has no side effects.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::{CallResult, NodeClient, request_id};
use elastickv_tests::cluster::Cluster;
use elastickv_tests::wait::{self, TIMEOUT};
use tonic::Code;

use crate::keys::common::leader_client;

/// The status code and the reason.
pub type ExpectedError = (Code, &'static str);

pub const NOT_LEADER: ExpectedError = (Code::FailedPrecondition, "NotLeader");

/// Send the request of each case to the leader. If the case expects [`NOT_LEADER`], send it to a follower instead.
pub async fn check_rejected<R: Clone, T>(
    cluster: &Cluster,
    send: impl AsyncFn(&NodeClient, R) -> CallResult<T>,
    cases: &[(&str, R, ExpectedError)],
) -> Result<()> {
    for (what, request, expected) in cases {
        let before = wait_for_same_keys(cluster).await?;
        // On a busy machine, the leader can change at any time.
        let error = loop {
            let leader = cluster.settle(TIMEOUT).await?;
            let receiver = if *expected == NOT_LEADER { cluster.others(leader)[0] } else { leader };
            let result = send(&cluster.node(receiver).client(), request.clone()).await;
            let error = result.err().with_context(|| format!("{what}: the request was accepted"))?;
            if !error.is("NotLeader") || *expected == NOT_LEADER {
                break error;
            }
        };
        ensure!(error.code == expected.0 && error.is(expected.1), "{what}: expected {expected:?}: {error:?}");
        ensure!(
            *expected != NOT_LEADER || error.metadata.contains_key("leader_address"),
            "{what}: {error:?}"
        );
        check_progress(cluster).await.with_context(|| what.to_string())?;
        ensure!(wait_for_same_keys(cluster).await? == before, "{what}: keys or stage have changed");
    }
    Ok(())
}

/// Check that a write is acknowledged, and that all nodes apply it and are ready.
pub async fn check_progress(cluster: &Cluster) -> Result<()> {
    let leader = cluster.node(cluster.settle(TIMEOUT).await?).client();
    let before = leader.status().await?.applied_index;
    let written = leader.put("key".into(), "value".into(), request_id()).await?.commit_index;
    ensure!(written > before, "the applied index did not increase");
    for node in cluster.nodes() {
        wait::until(&format!("{} to apply {written} and be ready", node.name), TIMEOUT, || async {
            ensure!(node.client().status().await?.applied_index >= written);
            ensure!(node.client().describe().await?.ready, "the node is not ready");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Wait until all nodes have the same keys and stage. Returns the log index of the last change to this state, and the
/// fingerprint of the state.
pub async fn wait_for_same_keys(cluster: &Cluster) -> Result<(Option<u64>, Bytes)> {
    wait::until("all nodes to agree on keys and stage", TIMEOUT, || async {
        let mut reported = Vec::new();
        for node in cluster.nodes() {
            let facts = node.client().encryption_status().await?.facts.context("no facts")?;
            reported.push((facts.control_index, facts.fingerprint));
        }
        reported.dedup();
        ensure!(reported.len() == 1, "{reported:?}");
        Ok(reported.remove(0))
    })
    .await
}

pub async fn key_count(cluster: &Cluster) -> Result<usize> {
    Ok(leader_client(cluster).await?.encryption_status().await?.keys.len())
}
