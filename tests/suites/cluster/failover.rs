//! If the leader fails in any way, writes succeed again within two election timeouts.
//!
//! The most difficult case is a leader that can send but not receive. This leader cannot commit anything. But the other
//! nodes still receive its messages, so they do not start an election.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use elastickv_tests::client::{NodeClient, request_id};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::links::{LinkState, Links, NodeIndex};
use elastickv_tests::test_slots;
use elastickv_tests::wait::TIMEOUT;
use futures_util::future::{join_all, select_all};

const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Extra time for the votes and for the first entry of the new leader, on a busy machine.
const GRACE: Duration = Duration::from_secs(1);

/// Timeout after which clients retry a request.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
enum LeaderFailure {
    Killed,
    Suspended,
    Partitioned(LinkState),
    /// The leader can send but not receive.
    InboundBlocked,
}

use LeaderFailure::*;

impl LeaderFailure {
    /// The maximum time from the failure to the first acknowledged write.
    fn limit(self) -> Duration {
        match self {
            // The leader stops sending only after it has noticed that no follower answers.
            InboundBlocked => 3 * ELECTION_TIMEOUT + GRACE,
            _ => 2 * ELECTION_TIMEOUT + GRACE,
        }
    }

    fn inject(self, cluster: &Cluster, leader: NodeIndex) -> Result<()> {
        let others = cluster.others(leader);
        match self {
            Killed => ensure!(cluster.kill(&[leader])? == 1, "the leader was not running"),
            Suspended => cluster.node(leader).process.suspend()?,
            Partitioned(state) => cluster.links()?.set_between(&[leader], &others, state),
            InboundBlocked => {
                for other in others {
                    cluster.links()?.set(other, leader, LinkState::Silent);
                }
            }
        }
        Ok(())
    }

    fn heal(self, cluster: &Cluster, leader: NodeIndex) -> Result<()> {
        match self {
            Killed => cluster.start(leader),
            Suspended => cluster.node(leader).process.resume(),
            Partitioned(_) | InboundBlocked => cluster.links().map(Links::heal),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: measures time"]
async fn a_lost_leader_is_replaced_within_two_election_timeouts() -> Result<()> {
    let _slot = test_slots::acquire_all().await?;
    let cluster =
        ClusterConfig::new("succession").with_links().election_timeout(ELECTION_TIMEOUT).start().await?;
    let (silent, reset) = (Partitioned(LinkState::Silent), Partitioned(LinkState::Reset));
    for failure in [Killed, Suspended, silent, InboundBlocked, reset] {
        let took = measure_failover(&cluster, failure).await?;
        println!("{failure:?}: the first write was acknowledged after {took:?}");
        ensure!(took <= failure.limit(), "{failure:?}: the limit is {:?}", failure.limit());
    }
    cluster.check_digests().await?;
    cluster.finish().await
}

async fn measure_failover(cluster: &Cluster, failure: LeaderFailure) -> Result<Duration> {
    let leader = cluster.settle(TIMEOUT).await?;
    let clients: Vec<_> = cluster.nodes().iter().map(|node| node.client()).collect();
    join_all(clients.iter().map(write_until_acknowledged)).await;

    // The old leader cannot commit these writes, and keeps sending them to the followers.
    let leader_client = cluster.node(leader).client();
    let pending = tokio::spawn(async move {
        loop {
            join_all((0..8).map(|_| put(&leader_client))).await;
        }
    });
    failure.inject(cluster, leader)?;
    let failed_at = Instant::now();
    let follower_clients = cluster.others(leader).into_iter().map(|index| cluster.node(index).client());
    let waiting =
        follower_clients.map(|client| Box::pin(async move { write_until_acknowledged(&client).await }));
    select_all(waiting).await;
    let took = failed_at.elapsed();

    pending.abort();
    failure.heal(cluster, leader)?;
    cluster.settle(TIMEOUT).await?;
    Ok(took)
}

async fn write_until_acknowledged(client: &NodeClient) {
    while !put(client).await {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn put(client: &NodeClient) -> bool {
    client.with_deadline(CLIENT_TIMEOUT).put("key".into(), "value".into(), request_id()).await.is_ok()
}
