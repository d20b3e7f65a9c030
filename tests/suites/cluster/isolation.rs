//! A leader that cannot send messages to the other members, or cannot receive any.
//!
//! Clients can still reach this leader. It must reject their requests, because the other members may have elected a
//! new leader. After the partition, the old leader must not disturb the new leader.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use elastickv_proto::{ResyncSidecarRequest, v1};
use elastickv_tests::client::Consistency::Stale;
use elastickv_tests::client::{CallError, ErrorOutcome, NodeClient};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::links::{LinkState, NodeIndex};
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};

use crate::cluster::common::{get, put, rejected};

/// This timeout is long enough to avoid unwanted elections on a busy machine.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Extra time for scheduling on a busy machine.
const GRACE: Duration = Duration::from_millis(500);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_partitioned_leader_rejects_requests_and_rejoins_as_a_follower() -> Result<()> {
    partition_and_heal("cut-off", LinkState::Silent).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_leader_whose_connections_are_reset_rejects_requests() -> Result<()> {
    partition_and_heal("reset", LinkState::Reset).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_leader_that_receives_no_messages_rejects_requests() -> Result<()> {
    drop_incoming_messages().await.map(drop)
}

/// Returns the longest wait for a rejection.
async fn drop_incoming_messages() -> Result<Duration> {
    let config = ClusterConfig::new("deaf").encrypted().with_links();
    let cluster = config.election_timeout(ELECTION_TIMEOUT).start().await?;
    let leader = cluster.leader(TIMEOUT).await?;
    let client = cluster.node(leader).client();
    client.bootstrap_encryption(Default::default()).await?;
    let errors = sidecar_state_errors(&client).await?;
    ensure!(errors.iter().all(Option::is_none), "a leader with a quorum rejected the requests: {errors:?}");
    for other in cluster.others(leader) {
        cluster.links()?.set(other, leader, LinkState::Silent);
    }
    let took = check_rejects(&cluster, leader).await?;
    for error in sidecar_state_errors(&client).await? {
        let error = error.context("the old leader reports keys that may be outdated")?;
        ensure!(error.is("NoQuorum"), "{error}");
    }
    ensure!(cluster.links()?.stats().held > 0, "the partition had no effect");
    cluster.links()?.heal();
    cluster.check_digests().await?;
    cluster.finish().await?;
    Ok(took)
}

/// Request the data for a new sidecar, with both RPCs that return this data. An old leader must not answer. Its data
/// may be outdated, and the caller could then reuse an epoch and repeat nonces.
async fn sidecar_state_errors(client: &NodeClient) -> Result<[Option<CallError>; 2]> {
    let facts =
        client.encryption_status().await?.facts.context("the status contains no facts about the node")?;
    let caller = ResyncSidecarRequest { caller_full_node_id: facts.full_node_id };
    let (node_name, store_id) = (facts.node_name, facts.store_id);
    let request = v1::SidecarStateRequest { node_name, store_id, ..Default::default() };
    let state = client.encryption().sidecar_state(request).await.err();
    let resync = client.encryption_admin().resync_sidecar(caller).await.err();
    Ok([state, resync].map(|status| status.map(CallError::from)))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: measures time"]
async fn an_isolated_leader_rejects_requests_within_two_election_timeouts() -> Result<()> {
    let _slots = test_slots::acquire_all().await?;
    for state in [LinkState::Silent, LinkState::Reset] {
        let took = partition_and_heal("isolation-time", state).await?;
        ensure!(took <= 2 * ELECTION_TIMEOUT + GRACE, "{state:?}: a rejection came only after {took:?}");
    }
    let took = drop_incoming_messages().await?;
    ensure!(took <= 2 * ELECTION_TIMEOUT + GRACE, "without incoming messages, a rejection took {took:?}");
    Ok(())
}

/// Returns the longest wait for a rejection.
async fn partition_and_heal(label: &str, state: LinkState) -> Result<Duration> {
    let cluster = ClusterConfig::new(label).with_links().election_timeout(ELECTION_TIMEOUT).start().await?;
    let old_leader = cluster.leader(TIMEOUT).await?;
    put(&cluster.node(old_leader).client(), "before", "value").await?;

    let others = cluster.others(old_leader);
    cluster.links()?.set_between(&[old_leader], &others, state);
    let took = check_rejects(&cluster, old_leader).await?;
    let link_stats = cluster.links()?.stats();
    ensure!(link_stats.held + link_stats.reset > 0, "the partition had no effect");

    let new = cluster.leader_among(&others, TIMEOUT).await?;
    put(&cluster.node(new).client(), "meanwhile", "value").await?;
    let term = cluster.node(new).client().status().await?.term;

    cluster.links()?.heal();
    ensure!(cluster.settle(TIMEOUT).await? == new, "the old leader became the leader again");
    check_leader_unchanged(&cluster, new, term).await?;
    let found = get(&cluster.node(old_leader).client(), "meanwhile").await?;
    ensure!(found.is_some(), "the old leader does not return a value that was written during the partition");
    cluster.check_digests().await?;
    cluster.finish().await?;
    Ok(took)
}

/// Send writes and reads until the leader rejects both. The leader must reject them with a specific error.
/// `status` and `/readyz` must also report the problem. Returns the longest wait for a rejection.
async fn check_rejects(cluster: &Cluster, leader: NodeIndex) -> Result<Duration> {
    let partitioned_at = Instant::now();
    let node = cluster.node(leader);
    let client = node.client();
    let writes = async { while put(&client, "during", "value").await.is_ok() {} };
    let reads = async { while get(&client, "before").await.is_ok() {} };
    let both = async { tokio::join!(writes, reads) };
    tokio::time::timeout(TIMEOUT, both).await.context("the leader still serves requests")?;
    let took = partitioned_at.elapsed();

    let status = client.status().await?;
    ensure!(!status.has_quorum, "the isolated leader reports a quorum");
    let ready = node.http("/readyz").await?;
    ensure!(ready.status == 503 && ready.body.to_lowercase().contains("no quorum"), "/readyz: {ready:?}");
    ensure!(client.get("before".into(), Stale).await.is_ok(), "a stale read needs no quorum");

    let retried_at = Instant::now();
    let error = put(&client, "again", "").await.err().context("a later write was accepted")?;
    ensure!(error.outcome() == ErrorOutcome::NoEffect, "a later write: {error}");
    Ok(took.max(retried_at.elapsed()))
}

/// Check that the leader and the term stay the same for several election timeouts.
async fn check_leader_unchanged(cluster: &Cluster, leader: NodeIndex, term: u64) -> Result<()> {
    let name = &cluster.node(leader).name;
    let started_at = Instant::now();
    while started_at.elapsed() < 3 * ELECTION_TIMEOUT {
        for node in cluster.nodes() {
            let status = node.client().status().await?;
            let found = (&status.leader_id, status.term);
            ensure!(found == (name, term), "{} follows {found:?}, expected {name} in term {term}", node.name);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    for node in cluster.nodes() {
        let is_ready = async || node.http("/readyz").await.is_ok_and(|page| page.status == 200);
        wait::until_true("readyz to succeed again", TIMEOUT, is_ready).await?;
    }
    Ok(())
}

/// A disconnected leader must not report its keys, because the new leader may have replaced them.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_disconnected_former_leader_does_not_report_its_keys() -> Result<()> {
    let config = ClusterConfig::new("old-keys").encrypted().with_links();
    let cluster = config.election_timeout(ELECTION_TIMEOUT).start().await?;
    let old_leader = cluster.leader(TIMEOUT).await?;
    let (client, others) = (cluster.node(old_leader).client(), cluster.others(old_leader));
    client.bootstrap_encryption(Default::default()).await?;
    let facts =
        client.encryption_status().await?.facts.context("the status contains no facts about the node")?;
    let (node_name, store_id) = (facts.node_name, facts.store_id);
    let request = v1::SidecarStateRequest { node_name, store_id, ..Default::default() };
    cluster.links()?.set_between(&[old_leader], &others, LinkState::Silent);
    cluster.leader_among(&others, TIMEOUT).await?;
    rejected(client.encryption().sidecar_state(request).await, "NoQuorum")?;
    cluster.links()?.heal();
    cluster.settle(TIMEOUT).await?;
    cluster.finish().await
}
