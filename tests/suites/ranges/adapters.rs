//! Redis and DynamoDB requests while a commit is delayed, and while a data group is down.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv_sys::failpoints::PausePoint;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::redis::Reply;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use futures_util::future::try_join_all;
use serde_json::json;

const CLIENTS_PER_NODE: usize = 10;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn delayed_commits_lose_nothing_and_requests_fail_while_a_data_group_is_down() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = ClusterConfig::on_tmpfs("adapters")
        .election_timeout(Duration::from_secs(2))
        .encrypted()
        .with_redis()
        .with_dynamodb();
    let cluster = config.with_fault_points().start_with_learners(4).await?;
    cluster.encrypt().await?;
    for timeout in ["1", "0"] {
        delay_push(&cluster, timeout).await.with_context(|| format!("BLPOP with the timeout {timeout}"))?;
    }
    let learner = cluster.named("n4")?;
    cluster.move_all_keys_to(learner).await?;
    restart_before_commit(&cluster, learner).await?;
    fail_without(&cluster, learner).await?;
    cluster.finish().await
}

/// One batch of the leader pushes an element and pops it for a client of a follower. Its commit is delayed while the
/// leadership moves away and returns.
async fn delay_push(cluster: &Cluster, timeout: &'static str) -> Result<()> {
    let old = cluster.node(cluster.leader(TIMEOUT).await?);
    let [follower, new] = [0, 1].map(|n| cluster.node(cluster.others(old.index)[n]));
    let (points, point) = (&old.fault_points, PausePoint::WriteRouted.name());
    let (mut waiter, mut pusher) = (follower.redis().await?, old.redis().await?);
    // The first write of a cluster also creates the secret for names.
    pusher.run("DEL queue").await?;
    let pop = tokio::spawn(async move { waiter.call(&["BLPOP", "queue", timeout]).await });
    wait::until_true("the client to block", TIMEOUT, || async {
        let info = async { follower.redis().await?.run("INFO clients").await?.text() };
        pop.is_finished() || info.await.is_ok_and(|info| info.contains("blocked_clients:1"))
    })
    .await?;
    let pauses = points.count(point, "held")?;
    points.pause_at(point, 1)?;
    pusher.send(&["RPUSH", "queue", "job"]).await?;
    points.wait_for_pause(point, pauses + 1, TIMEOUT).await?;
    cluster.transfer_leadership(new.index, TIMEOUT).await?;
    wait::until_true("the new leader to end BLPOP", TIMEOUT, || async {
        pop.is_finished() || timeout == "0"
    })
    .await?;
    cluster.transfer_leadership(old.index, TIMEOUT).await?;
    points.release(point)?;

    let pushed = pusher.receive().await?;
    ensure!(pushed == Reply::Integer(1), "RPUSH: {pushed:?}");
    let popped = tokio::time::timeout(TIMEOUT, pop).await.context("BLPOP is still blocked")???;
    let left = pusher.run("LPOP queue").await?;
    let expected = Reply::Array(vec![Reply::bulk("queue"), Reply::bulk("job")]);
    let is_delivered_once =
        (popped == expected && left == Reply::Nil) || (popped == Reply::Nil && left == Reply::bulk("job"));
    ensure!(is_delivered_once, "BLPOP: {popped:?}, LPOP: {left:?}");
    Ok(())
}

/// The leader of the data group fails before it answers. The node of the client sends the request again.
async fn restart_before_commit(cluster: &Cluster, storing: &Node) -> Result<()> {
    let (points, point) = (&storing.fault_points, PausePoint::WriteRouted.name());
    let pauses = points.count(point, "held")?;
    points.pause_at(point, 1)?;
    let mut client = cluster.node(cluster.leader(TIMEOUT).await?).redis().await?;
    client.send(&["INCR", "counter"]).await?;
    points.wait_for_pause(point, pauses + 1, TIMEOUT).await?;
    cluster.kill(&[storing.index])?;
    points.release(point)?;
    cluster.start(storing.index)?;
    let reply = client.receive().await?;
    ensure!(reply == Reply::Integer(1), "INCR: {reply:?}");
    Ok(())
}

async fn fail_without(cluster: &Cluster, storing: &Node) -> Result<()> {
    cluster.kill(&[storing.index])?;
    // This client leaves at once. Its transactions would keep the connection busy for many minutes.
    let gateway = cluster.node(cluster.leader(TIMEOUT).await?);
    gateway.redis().await?.send_raw("MULTI\r\nSET b 1\r\nEXEC\r\n".repeat(500).as_bytes()).await?;
    let redis = async |node: &Node, line: &str| {
        let reply = node.redis().await?.call(&line.split(' ').collect::<Vec<_>>()).await?;
        ensure!(reply.is_error("CLUSTERDOWN a data group"), "{line} on {}: {reply:?}", node.name);
        Ok(())
    };
    let dynamodb = async |node: &Node, operation: &str| {
        let request = json!({"TableName": "table", "Key": {"id": {"S": "a"}}});
        let response = node.dynamodb().call(operation, &request).await?;
        ensure!(response.exception() == Some("ServiceUnavailable"), "{operation}: {response:?}");
        Ok(())
    };
    let all_requests = async |node: &Node| {
        let (get, set, pop) = (redis(node, "GET a"), redis(node, "SET a 1"), redis(node, "BLPOP a 0"));
        tokio::try_join!(get, set, pop, dynamodb(node, "GetItem"), dynamodb(node, "DeleteItem"))
    };
    let nodes = cluster.others(storing.index).repeat(CLIENTS_PER_NODE);
    let requests = try_join_all(nodes.into_iter().map(|index| all_requests(cluster.node(index))));
    tokio::time::timeout(TIMEOUT, requests).await.context("requests hang")??;
    wait::until("the closed connections to end", TIMEOUT, || async {
        let info = gateway.redis().await?.run("INFO clients").await?.text()?;
        ensure!(info.lines().any(|line| line == "connected_clients:1"), "{info}");
        Ok(())
    })
    .await?;
    cluster.start(storing.index)?;
    cluster.settle(TIMEOUT).await?;
    wait::until("a write to succeed", TIMEOUT, || async {
        let reply = storing.redis().await?.run("SETNX a 2").await?;
        ensure!(reply == Reply::Integer(1), "{reply:?}");
        Ok(())
    })
    .await
}
