//! One client increments `a` and then `b`, all the time. So no read of both keys may find `b` above `a`.
//!
//! The keys are in two groups. The clock of the first group is ahead, and its link to the second group is slow. Random
//! faults rarely combine these conditions.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use elastickv::simulation::ClientConnection;
use elastickv_proto::v1;
use elastickv_tests::endpoint::Endpoint;
use elastickv_tests::partitions::redis_parts;
use elastickv_tests::redis::Connection;
use elastickv_tests::wait::{self, TIMEOUT};

use crate::RunOptions;
use crate::cluster::Cluster;
use crate::network::{Host, Link, Quality};

const READS: usize = 10;

pub fn run(options: &RunOptions) -> Result<()> {
    let cluster = Cluster::new(0, 5, Quality::reliable(1..=1), options.server_flags())?;
    let result = cluster.run(exercise(cluster.clone()));
    cluster.abandon()?;
    result
}

async fn exercise(cluster: Arc<Cluster>) -> Result<()> {
    cluster.form().await?;
    let (replicas, paused) = (Some(1), Some(true));
    cluster
        .ranges()
        .configure(v1::ConfigurePlacementRequest { replicas, paused, ..Default::default() })
        .await?;
    // The slot of `a` is in the second half.
    cluster.ranges().spread(&redis_parts(2), &[["n5"], ["n4"]]).await?;
    // A node that leads a group would run the read itself, and so avoid the slow link.
    let leader =
        cluster.call_leader("the leader", |client| async move { client.status().await }).await?.leader_id;
    let follower = usize::from(leader == "n1");
    let gateway =
        cluster.endpoints(ClientConnection::Redis).into_iter().nth(follower).context("there is no node")?;
    let ahead = cluster.named("n4").context("there is no n4")?;
    Connection::open(gateway.clone()).await?.run("MSET a 0 b 0").await?;
    cluster.network.set_added_delay(Link { from: Host(4), to: Host(5) }, 60);
    for _ in 0..READS {
        // A new leader continues above the timestamps that its predecessor may have used.
        cluster.crash(ahead)?;
        cluster.start(ahead)?;
        let get = || async { Connection::open(gateway.clone()).await?.run("GET a").await };
        wait::until("the group to return", TIMEOUT, get).await?;
        let mut reader = Connection::open(gateway.clone()).await?;
        let values = tokio::select! {
            read = reader.run("MGET a b") => read?.texts()?,
            written = increment(gateway.clone()) => return written,
        };
        let numbers = values.iter().map(|value| value.parse()).collect::<Result<Vec<u64>, _>>()?;
        ensure!(numbers.first() >= numbers.last(), "a read has seen only the later write: {numbers:?}");
    }
    Ok(())
}

async fn increment(gateway: Endpoint) -> Result<()> {
    let mut connection = Connection::open(gateway).await?;
    loop {
        let value = connection.run("INCR a").await?.integer()?;
        connection.run(&format!("SET b {value}")).await?;
    }
}
