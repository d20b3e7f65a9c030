//! Redis Cluster clients send each command to the leader of its key, also after ranges and leaders have changed.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use anyhow::{Result, ensure};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::nemesis::{self, Churn, ChurnConfig};
use elastickv_tests::node_js::NodeJs;
use elastickv_tests::redis::{Connection, Reply};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{partitions, ports, python, scale, test_slots, workspace};
use futures_util::future::try_join_all;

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

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn divided_pipelines_run_each_command_once_and_in_order_during_moves_and_kills() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let (cluster, addresses) = start("redis-pipelines").await?;
    let (admin, places) = (cluster.ranges(), [["n1", "n2", "n4"], ["n2", "n3", "n4"], ["n1", "n3", "n4"]]);
    admin.pause().await?;
    let groups = admin.spread(&partitions::redis_parts(8)[1..], &places).await?;
    let destinations = places.map(|nodes| nodes.map(String::from).to_vec()).to_vec();
    let churn = Churn::start(
        admin,
        ChurnConfig { seed: nemesis::seed(), split_keys: partitions::redis_parts(16), destinations },
    );
    let faults = async {
        for (round, group) in (1..=scale::pick(3, 20)).zip(groups.iter().cycle()) {
            churn.wait_for(round, TIMEOUT).await?;
            let leader = cluster.group_leader(*group).await?;
            cluster.kill(&[leader])?;
            cluster.group_leader(*group).await?;
            cluster.start(leader)?;
            cluster.settle(TIMEOUT).await?;
        }
        anyhow::Ok(())
    };
    let mut checked = 0;
    let clients = async {
        loop {
            checked +=
                try_join_all(addresses.iter().copied().map(count_up_new_keys)).await?.iter().sum::<i64>();
        }
    };
    tokio::select! {
    result = faults => result?,
    result = clients => return result,
    }
    println!("{checked} replies, {:?}", churn.finish().await);
    ensure!(checked > 1000);
    cluster.finish().await
}

/// Returns how many commands were executed. A command with an error, such as `MOVED`, must have no effect.
async fn count_up_new_keys(address: SocketAddr) -> Result<i64> {
    let (first_key, mut counts) = (rand::random::<u64>(), [0; 16]);
    let commands = Vec::from_iter(
        (0..64).map(|number| ["INCR".to_owned(), format!("{first_key}:{}", number % counts.len())]),
    );
    let replies = async { Connection::open(address).await?.pipeline(&commands).await };
    for (key, reply) in (0..counts.len()).cycle().zip(replies.await.unwrap_or_default()) {
        if let Reply::Integer(count) = reply {
            counts[key] += 1;
            ensure!(count == counts[key], "increment {} has returned {count}", counts[key]);
        }
    }
    Ok(counts.iter().sum())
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
