//! A failure affects only the keys that it touches, for all protocols.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::client::{CONTROL_GROUP, request_id};
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::dynamodb::simple_table;
use elastickv_tests::links::{LinkState, NodeIndex};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{partitions, test_slots};
use futures_util::future::try_join_all;
use serde_json::json;

/// Each name is a gRPC key, a Redis key and a table. All three are in the group on these nodes. The control group has
/// the voters `n1` to `n3`. It keeps the third name, the definitions of all tables, and the secret for names.
const PLACES: [(&str, &[&str]); 3] =
    [("first", &["n3", "n4", "n5"]), ("second", &["n1", "n4", "n5"]), ("third", &[])];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn keys_of_healthy_groups_work_while_other_groups_are_down_or_links_are_cut() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let (cluster, groups) = start(ClusterConfig::for_ranges("isolation")).await?;
    without(&cluster, ["n1", "n4"], groups[0], "second").await.context("without a data group")?;
    without(&cluster, ["n1", "n2"], groups[0], "third").await.context("without the control group")?;

    let leader = cluster.group_leader(groups[0]).await?;
    for other in
        [cluster.named("n2")?.index, cluster.group_leader(groups[1]).await?, cluster.leader(TIMEOUT).await?]
    {
        cluster.links()?.set_between(&[leader], &[other], LinkState::Silent);
        let (one, two) = (cluster.node(leader), cluster.node(other));
        tokio::try_join!(wait_until_noticed(one, two), wait_until_noticed(two, one))?;
        let uses =
            cluster.nodes().iter().flat_map(|node| ["first", "second"].map(|name| use_keys(node, name)));
        try_join_all(uses).await.with_context(|| format!("without the link from {leader:?} to {other:?}"))?;
        cluster.links()?.heal();
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn writes_across_healthy_groups_do_not_share_the_fate_of_others() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let (cluster, groups) = start(ClusterConfig::for_ranges("shared-lane")).await?;
    cluster.kill(&[cluster.named("n1")?.index, cluster.named("n4")?.index])?;
    let home = cluster.node(cluster.group_leader(groups[0]).await?);
    let write = async |other: &str| {
        let [own, foreign] = ["first", other].map(|tag| format!("{{{tag}}}{}", rand::random::<u64>()));
        home.redis().await?.call(&["MSET", &own, "1", &foreign, "1"]).await
    };
    wait::until("the new leaders", TIMEOUT, async || write("third").await?.success()).await?;
    let replies = try_join_all(["second", "third"].repeat(16).into_iter().map(write)).await?;
    for pair in replies.chunks(2) {
        ensure!(pair[0].is_error("CLUSTERDOWN") && !pair[1].is_error(""), "{pair:?}");
    }
    cluster.finish().await
}

/// Until a node has noticed a failure, a lease may allow reads, and a write may have an unknown outcome.
async fn wait_until_noticed(node: &Node, lost: &Node) -> Result<()> {
    let line = format!("member_unreachable{{member=\"{}\"}}", lost.name);
    wait::until_true("the node to notice the failure", TIMEOUT, || async {
        node.index == lost.index || node.http("/metrics").await.is_ok_and(|page| page.body.contains(&line))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_without_relays_a_cut_link_stops_keys() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = ClusterConfig::for_ranges("no-relays").setting("testing-without", "relays");
    let (cluster, groups) = start(config).await?;
    let (leader, gateway) = (cluster.group_leader(groups[0]).await?, cluster.named("n2")?);
    cluster.links()?.set_between(&[leader], &[gateway.index], LinkState::Silent);
    wait_until_noticed(gateway, cluster.node(leader)).await?;
    ensure!(use_keys(gateway, "first").await.is_err(), "the normal test proves nothing");
    cluster.finish().await
}

/// Also returns the ids of the two data groups.
async fn start(config: ClusterConfig) -> Result<(Cluster, Vec<u64>)> {
    let config = config.setting("request-timeout", "8s");
    let cluster = config.encrypted().with_redis().with_dynamodb().with_links().start_with_learners(5).await?;
    cluster.encrypt().await?;
    let (leader, admin) = (cluster.node(cluster.leader(TIMEOUT).await?), cluster.ranges());
    let (mut starts, mut tables) = (Vec::new(), Default::default());
    for (name, _) in PLACES {
        leader.dynamodb().create_table(simple_table(name)).await?;
        let earlier = std::mem::replace(&mut tables, partitions::datasets(&leader.client()).await?);
        let table = tables.difference(&earlier).next().context("no new table")?.clone();
        starts.push([name.into(), table, partitions::redis_slot_of(name)]);
    }
    admin.pause().await?;
    let ends = starts.iter().flatten().map(|start| Bytes::from([&start[..], &[0xff]].concat()));
    admin.split(&Vec::from_iter(ends.chain(starts.concat()))).await?;
    let mut groups = Vec::new();
    for (starts, (_, nodes)) in starts.iter().zip(PLACES) {
        groups.extend(admin.spread(starts, &[nodes]).await?);
    }
    Ok((cluster, groups))
}

/// Stops two nodes. The keys with the name `lost` must fail on all other nodes, and meanwhile `first` must work.
async fn without(cluster: &Cluster, stopped: [&str; 2], healthy_group: u64, lost: &str) -> Result<()> {
    // A node can route an item only while it or another member knows the table.
    try_join_all(cluster.nodes().iter().map(|node| use_keys(node, "first"))).await?;
    let stopped: Vec<NodeIndex> =
        stopped.iter().map(|name| Ok(cluster.named(name)?.index)).collect::<Result<_>>()?;
    cluster.kill(&stopped)?;
    cluster.group_leader(healthy_group).await?;
    let running = || cluster.nodes().iter().filter(|node| node.is_running());
    let mut failures =
        std::pin::pin!(try_join_all(running().map(|node| expect_failures(cluster, node, lost))));
    let keep_working = async {
        loop {
            try_join_all(running().map(|node| use_keys(node, "first"))).await?;
        }
    };
    tokio::select! {
        failed = &mut failures => drop(failed?),
        result = keep_working => return result,
    }
    try_join_all(running().map(|node| use_keys(node, "first"))).await?;
    stopped.iter().try_for_each(|index| cluster.start(*index))?;
    cluster.settle(TIMEOUT).await?;
    cluster.group_leader(CONTROL_GROUP).await?;
    wait::until("the lost keys to return", TIMEOUT, || use_keys(&cluster.nodes()[0], lost)).await
}

/// Writes and reads with each protocol. No request is retried.
async fn use_keys(node: &Node, name: &str) -> Result<()> {
    let key = Bytes::from(name.to_owned());
    let grpc = async {
        node.client().put(key.clone(), "value".into(), request_id()).await?;
        node.client().get(key.clone(), Linearizable).await?.context("no value")
    };
    let redis = async {
        let mut connection = node.redis().await?;
        connection.run(&format!("INCR {name}")).await?;
        connection.run(&format!("GET {name}")).await?.text()
    };
    let dynamodb = async {
        let item = json!({"pk": {"S": "item"}});
        node.dynamodb().run("PutItem", json!({"TableName": name, "Item": item})).await?;
        node.dynamodb().run("GetItem", json!({"TableName": name, "Key": item})).await
    };
    tokio::try_join!(grpc, redis, dynamodb).map(drop).with_context(|| format!("{name} on {}", node.name))
}

/// Each protocol must answer with an error that its clients retry. The clients of the tests wait longer than the
/// request timeout, and would report another error.
async fn expect_failures(cluster: &Cluster, node: &Node, name: &str) -> Result<()> {
    let stopped = cluster.nodes().iter().filter(|other| !other.is_running());
    try_join_all(stopped.map(|other| wait_until_noticed(node, other))).await?;
    let (grpc, mut tables) = (node.client(), node.dynamodb());
    let read = || async { grpc.get(name.to_owned().into(), Linearizable).await.err().context("gRPC works") };
    let error = wait::until("the lease to end", TIMEOUT, read).await?;
    let redis = async { node.redis().await?.call(&["INCR", name]).await };
    let request = json!({"TableName": name, "Item": {"pk": {"S": "item"}}});
    let (reply, response) = tokio::try_join!(redis, tables.call("PutItem", &request))?;
    ensure!(
        (error.code == tonic::Code::Unavailable || error.is("NotLeader"))
            && reply.is_error("CLUSTERDOWN")
            && response.exception() == Some("ServiceUnavailable"),
        "{name} on {}: {error}, {reply:?}, {response:?}",
        node.name
    );
    Ok(())
}
