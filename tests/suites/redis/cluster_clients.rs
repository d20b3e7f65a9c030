//! Redis Cluster clients send each command to the leader of its key, also after ranges and leaders have changed.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use anyhow::{Result, ensure};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::node_js::NodeJs;
use elastickv_tests::redis::{Connection, Reply};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{partitions, ports, python, test_slots, workspace};

use crate::redis::frameworks::Framework;

const KEYS: usize = 200;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn each_node_serves_and_lists_the_slots_that_it_leads() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let (cluster, addresses) = start("redis-slots").await?;
    rebalance(&cluster).await?;
    let mut ordinary = cluster.nodes()[0].redis().await?;
    for key in 0..KEYS {
        ordinary.run(&format!("SET {key} value")).await?;
    }
    wait::until("all nodes to agree on the slots", TIMEOUT, || async {
        let (mut listed, mut shards) = (Vec::new(), 0);
        for address in &addresses {
            let mut connection = Connection::open(*address).await?;
            let keys = connection.run("KEYS *").await?.texts()?;
            ensure!(connection.run("DBSIZE").await? == Reply::Integer(keys.len() as i64), "DBSIZE differs");
            for key in keys.iter().take(5) {
                connection.run(&format!("GET {{{key}}}tagged")).await?;
                let other = addresses.iter().find(|other| *other != address).copied().unwrap_or(*address);
                let reply = Connection::open(other).await?.call(&["GET", key]).await?;
                let slot = connection.run(&format!("CLUSTER KEYSLOT {key}")).await?.integer()?;
                ensure!(reply.is_error(&format!("MOVED {slot} {address}")), "{reply:?}");
            }
            shards += usize::from(!keys.is_empty());
            listed.extend(keys);
        }
        let distinct = BTreeSet::from_iter(&listed).len();
        ensure!((listed.len(), distinct) == (KEYS, KEYS) && shards >= 3, "{shards} shards list {listed:?}");
        Ok(())
    })
    .await?;
    let info = ordinary.run("INFO keyspace").await?.text()?;
    ensure!(info.contains(&format!("db0:keys={KEYS},expires=0,avg_ttl=0")), "{info}");
    ensure!(ordinary.run("INFO").await?.text()?.contains(&format!("db0:keys={KEYS},")), "INFO has no count");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs Python and Node.js"]
async fn cluster_clients_run_through_a_rebalance_and_a_leader_kill() -> Result<()> {
    let (python, node) = (python::redis_environment()?, NodeJs::install("node")?);
    let _slots = test_slots::acquire_all().await?;
    let (cluster, addresses) = start("redis-cluster").await?;
    let ports: Vec<_> = addresses.iter().map(|address| address.port().to_string()).collect();
    let arguments = |script| vec![workspace::root().join(script).into(), ports.join(",").into()];
    let clients = [
        Framework::start(
            &cluster,
            "redis-py",
            &python,
            arguments("tests/python/redis_cluster.py"),
            Vec::new(),
        )?,
        Framework::start(
            &cluster,
            "ioredis",
            &node.program,
            arguments("tests/node/cluster.js"),
            node.environment(),
        )?,
    ];
    let advance = async || {
        for client in &clients {
            client.wait_for_more_jobs(client.events("acknowledged")?.len(), 200).await?;
        }
        anyhow::Ok(())
    };
    advance().await?;
    rebalance(&cluster).await?;
    for client in &clients {
        wait::until("the client to use several nodes", TIMEOUT, || async {
            ensure!(client.events("routed")?.len() >= 3, "it has used {:?}", client.events("routed")?);
            Ok(())
        })
        .await?;
    }
    let group = cluster.ranges().range_of(partitions::redis_slot(0)).await?.group_id;
    cluster.kill(&[cluster.group_leader(group).await?])?;
    advance().await?;
    drop(clients);
    cluster.finish().await
}

/// Also returns the addresses for Cluster clients.
async fn start(label: &str) -> Result<(Cluster, Vec<SocketAddr>)> {
    let addresses = (0..4).map(|_| ports::free()).collect::<Result<Vec<_>, _>>()?;
    let config = ClusterConfig::for_ranges(label).encrypted().with_redis();
    let flags = |index: elastickv_tests::links::NodeIndex| {
        vec![format!("--redis-cluster-listen={}", addresses[index.0])]
    };
    let cluster = config.start_with_arguments(addresses.len(), flags).await?;
    cluster.encrypt().await?;
    Ok((cluster, addresses))
}

async fn rebalance(cluster: &Cluster) -> Result<()> {
    let admin = cluster.ranges();
    admin.split(&partitions::redis_parts(4)[1..]).await?;
    admin.resume().await?;
    admin.wait_until_balanced(2 * TIMEOUT).await.map(drop)
}
