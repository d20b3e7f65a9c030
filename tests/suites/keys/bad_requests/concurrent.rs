//! Valid requests that are sent at the same time.

use anyhow::{Context, Result, bail, ensure};
use elastickv_proto as pb;
use elastickv_tests::client::{CallError, CallResult};
use elastickv_tests::cluster::{Cluster, Node};
use elastickv_tests::fault_points::FaultPoints;
use elastickv_tests::wait::TIMEOUT;
use futures_util::future::join_all;

use super::checks::{check_progress, key_count, wait_for_same_keys};
use crate::keys::common::leader_client;

/// On a busy machine, one request may end before the next request arrives. In that case, the test tries again.
const ATTEMPTS: usize = 10;
const STEP_DUE: &str = "step-due";

/// Whether the request was rejected because another operation is running. The error must name that operation.
fn is_rejected<T>(result: &CallResult<T>) -> Result<bool> {
    match result {
        Ok(_) => Ok(false),
        Err(error) if error.is("OperationRunning") => {
            ensure!(error.metadata.contains_key("operation_id"), "{:?}", error.metadata);
            Ok(true)
        }
        Err(error) => bail!("the request was rejected for another reason: {error}"),
    }
}

/// Three clients request a new key at the same time. Each request either creates a key, or is rejected because
/// another request is running.
pub async fn check_concurrent_rotations(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(cluster.leader(TIMEOUT).await?);
    let clients = (0..3).map(|_| node.new_client()).collect::<Result<Vec<_>>>()?;
    for _ in 0..ATTEMPTS {
        join_all(clients.iter().map(|client| client.status())).await;
        let before = key_count(cluster).await?;
        let results = join_all(clients.iter().map(|client| client.rotate(pb::DekPurpose::Storage))).await;
        let mut rejected = 0;
        for result in &results {
            rejected += usize::from(is_rejected(result)?);
        }
        let new = key_count(cluster).await? - before;
        ensure!(new == results.len() - rejected, "{new} new keys, but {rejected} requests were rejected");
        check_progress(cluster).await?;
        wait_for_same_keys(cluster).await?;
        if rejected == results.len() - 1 {
            return Ok(());
        }
    }
    bail!("the requests never overlapped in {ATTEMPTS} attempts")
}

/// An operation is rejected while another operation is running, and succeeds afterwards. Members cannot be added or
/// removed during the raft cutover, because the preflight checks covered only the current members.
pub async fn check_concurrent_operations(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(cluster.leader(TIMEOUT).await?);
    let leader = node.client();
    let rotate = || leader.rotate(pb::DekPurpose::Storage);
    let points = &node.fault_points;
    let cutover = async { vec![leader.enable_raft().await.map(drop)] };
    check_rejected_during(points, rotate(), cutover).await.context("a cutover during a rotation")?;
    let members = leader.configuration().await?;
    let others = async {
        let mut results = change_members(cluster, node).await;
        results.push(rotate().await.map(drop));
        results
    };
    check_rejected_during(points, leader.enable_raft(), others).await.context("during a cutover")?;
    ensure!(leader.configuration().await? == members, "a rejected request has changed the membership");
    rotate().await?;
    check_progress(cluster).await?;
    wait_for_same_keys(cluster).await?;
    let facts = leader_client(cluster).await?.encryption_status().await?.facts.context("no facts")?;
    ensure!(facts.stage.is_some_and(|stage| stage.raft_index.is_some()), "the log is not encrypted");
    Ok(())
}

/// Try to remove a member, and try to add a node.
async fn change_members(cluster: &Cluster, leader: &Node) -> Vec<CallResult<()>> {
    let mut admin = leader.client().raft_admin();
    let id = cluster.node(cluster.others(leader.index)[0]).name.clone();
    let removed = admin.remove_server(pb::RaftAdminRemoveServerRequest { id, previous_index: 0 }).await;
    let (id, address) = ("n4".to_owned(), "127.0.0.1:1".to_owned());
    let added = admin.add_learner(pb::RaftAdminAddLearnerRequest { id, address, previous_index: 0 }).await;
    [removed, added].map(|result| result.map(drop).map_err(CallError::from)).into()
}

/// Send the other requests while the first operation is paused between two steps.
async fn check_rejected_during<A>(
    points: &FaultPoints,
    first: impl Future<Output = CallResult<A>>,
    others: impl Future<Output = Vec<CallResult<()>>>,
) -> Result<()> {
    let before = points.count(STEP_DUE, "held")?;
    points.pause_at(STEP_DUE, 1)?;
    let others = async {
        points.wait_for_pause(STEP_DUE, before + 1, TIMEOUT).await?;
        let results = others.await;
        points.release(STEP_DUE)?;
        anyhow::Ok(results)
    };
    let (first, others) = tokio::join!(first, others);
    ensure!(!is_rejected(&first)?, "the first request was rejected");
    for (number, result) in others?.iter().enumerate() {
        ensure!(is_rejected(result)?, "request {number} was not rejected");
    }
    Ok(())
}
