//! The work for single keys spreads over all nodes. The balancer places the ranges and the leaders.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::client::{CONTROL_GROUP, request_id};
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::dynamodb::simple_table;
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::{partitions, test_slots};
use futures_util::future::try_join_all;
use serde_json::json;

const TABLE: &str = "items";
const CLIENTS: usize = 18;
const ROUNDS: usize = 50;
/// A write and a read with each protocol.
const REQUESTS: usize = CLIENTS * ROUNDS * 6;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn more_nodes_share_the_requests_without_more_messages() -> Result<()> {
    let _slots = test_slots::acquire_all().await?;
    let mut messages = Vec::new();
    for nodes in [3, 6, 9] {
        messages.push(measure(nodes).await.with_context(|| format!("with {nodes} nodes"))?);
    }
    ensure!(messages[2] <= 1.2 * messages[1], "messages per request: {messages:?}");
    Ok(())
}

/// Returns the messages per request.
async fn measure(nodes: usize) -> Result<f64> {
    let config = ClusterConfig::for_ranges("scale-out").encrypted().with_redis().with_dynamodb();
    let cluster = config.start_with_learners(nodes).await?;
    cluster.encrypt().await?;
    distribute(&cluster).await?;
    // Each node loads the definition of the table and the secret for names once.
    run_clients(&cluster, 3).await?;

    let counters = || try_join_all(cluster.nodes().iter().map(Counters::of));
    let before = counters().await?;
    run_clients(&cluster, ROUNDS).await?;
    let after = counters().await?;
    let per_request = |of: fn(&Counters) -> f64| {
        after.iter().zip(&before).map(move |(after, before)| (of(after) - of(before)) / REQUESTS as f64)
    };
    let in_control_group: f64 = per_request(|it| it.executed_in_control_group).sum();
    let busiest = per_request(|it| it.executed).fold(0.0, f64::max) * nodes as f64;
    let (calls, entries): (f64, f64) = (per_request(|it| it.sent).sum(), per_request(|it| it.entries).sum());
    println!(
        "{nodes} nodes: per request {in_control_group:.3} calls to the control group, {calls:.2} calls between nodes, \
         {entries:.2} log entries on all replicas; the busiest node executes {busiest:.2} times its share"
    );
    ensure!(in_control_group < 0.01 && busiest <= 1.5, "the load is not spread");
    cluster.finish().await?;
    Ok(calls + entries)
}

/// Divides the keys of each protocol into two ranges per node, and lets the balancer place them.
async fn distribute(cluster: &Cluster) -> Result<()> {
    let (leader, admin) = (cluster.node(cluster.leader(TIMEOUT).await?), cluster.ranges());
    leader.dynamodb().create_table(simple_table(TABLE)).await?;
    let table = partitions::datasets(&leader.client()).await?.pop_first().context("no table")?;
    let parts = 2 * cluster.nodes().len();
    let of_grpc = (1..parts).map(|part| grpc_key((part * 0x10000 / parts) as u16)).collect();
    admin.pause().await?;
    admin
        .split(&[of_grpc, partitions::dataset_parts(&table, parts), partitions::redis_parts(parts)].concat())
        .await?;
    // With as many nodes as replicas, the balancer uses data groups only after a move by hand.
    admin.move_key("", &["n1", "n2", "n3"]).await?;
    admin.resume().await?;
    admin.wait_until_balanced(5 * TIMEOUT).await?;
    admin.pause().await
}

fn grpc_key(number: u16) -> Bytes {
    format!("{number:04x}").into()
}

async fn run_clients(cluster: &Cluster, rounds: usize) -> Result<()> {
    let client = async |node: &Node| {
        let (grpc, mut redis, mut dynamodb) = (node.client(), node.redis().await?, node.dynamodb());
        for _ in 0..rounds {
            let number = rand::random();
            grpc.put(grpc_key(number), "value".into(), request_id()).await?;
            grpc.get(grpc_key(number), Linearizable).await?.context("no value")?;
            redis.run(&format!("SET {number} value")).await?;
            redis.run(&format!("GET {number}")).await?.text()?;
            let item = json!({"pk": {"S": number.to_string()}});
            dynamodb.run("PutItem", json!({"TableName": TABLE, "Item": item})).await?;
            dynamodb.run("GetItem", json!({"TableName": TABLE, "Key": item, "ConsistentRead": true})).await?;
        }
        anyhow::Ok(())
    };
    try_join_all(cluster.nodes().iter().cycle().take(CLIENTS).map(client)).await.map(drop)
}

#[derive(Debug)]
struct Counters {
    executed: f64,
    executed_in_control_group: f64,
    sent: f64,
    /// Each entry reaches a follower in at most one message.
    entries: f64,
}

impl Counters {
    async fn of(node: &Node) -> Result<Self> {
        let page = node.http("/metrics").await?.body;
        let sum = |name: &str| {
            let lines = page.lines().filter(|line| line.starts_with(&format!("elastickv_{name}")));
            let values: Vec<f64> = lines.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect();
            ensure!(!values.is_empty(), "there is no metric {name}");
            Ok(values.iter().sum())
        };
        Ok(Self {
            executed: sum("executed_calls")?,
            executed_in_control_group: sum(&format!("executed_calls_total{{group=\"{CONTROL_GROUP}\"}}"))?,
            sent: sum("sent_calls")?,
            entries: sum("raft_applied_index")?,
        })
    }
}
