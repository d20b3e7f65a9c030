//! Clients of a follower do not notice that the leader changes.

use anyhow::{Result, ensure};
use elastickv_tests::cluster::{Cluster, Node};
use elastickv_tests::links::LinkState;
use elastickv_tests::redis::Reply;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};

use crate::redis::common::{expect, steady_config, strings};

#[tokio::test(flavor = "multi_thread")]
async fn clients_of_a_follower_continue_after_a_failover() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = steady_config("redis-failover").with_links().start().await?;
    check_messages_reach_all_nodes(&cluster).await?;

    let [leader, follower, other] = cluster.leader_and_followers().await?;
    let mut waiting = follower.redis().await?;
    waiting.send(&["BLPOP", "jobs", "0"]).await?;
    wait_for_blocked_client(follower).await?;
    for next in [other, leader] {
        cluster.transfer_leadership(next.index, TIMEOUT).await?;
    }
    let list = push_and_lose_the_response(&cluster, leader, follower).await?;
    ensure!(list == ["first", "second"], "a forwarded write must take effect once: {list:?}");

    expect(&mut other.redis().await?, "RPUSH jobs job", Reply::Integer(1)).await?;
    let popped = waiting.receive().await?;
    ensure!(popped == strings(&["jobs", "job"]), "BLPOP has returned {popped:?}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn control_without_stored_responses_a_forwarded_write_is_executed_twice() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = steady_config("no-stored-responses").setting("testing-without", "stored-responses");
    let cluster = config.with_links().start().await?;
    let [leader, follower, _] = cluster.leader_and_followers().await?;
    let list = push_and_lose_the_response(&cluster, leader, follower).await?;
    ensure!(list == ["first", "second", "second"], "the normal test proves nothing: {list:?}");
    cluster.finish().await
}

/// Kill the leader after it has committed a forwarded `RPUSH`, but before the follower gets the response. Returns the
/// list afterwards.
async fn push_and_lose_the_response(
    cluster: &Cluster,
    leader: &Node,
    follower: &Node,
) -> Result<Vec<String>> {
    let mut client = follower.redis().await?;
    // This opens the connection between the nodes. That is impossible while a link is silent.
    client.run("RPUSH list first").await?;
    cluster.links()?.set(leader.index, follower.index, LinkState::Silent);
    client.send(&["RPUSH", "list", "second"]).await?;
    wait::until("the leader to commit the write", TIMEOUT, || async {
        expect(&mut leader.redis().await?, "LLEN list", Reply::Integer(2)).await
    })
    .await?;
    cluster.kill(&[leader.index])?;
    cluster.links()?.set(leader.index, follower.index, LinkState::Reset);
    let length = client.receive().await?.integer()?;
    let list = client.run("LRANGE list 0 -1").await?.texts()?;
    ensure!(list.len() as i64 == length, "RPUSH has returned {length}, but the list is {list:?}");
    Ok(list)
}

async fn wait_for_blocked_client(node: &Node) -> Result<()> {
    wait::until(&format!("BLPOP to wait on {}", node.name), TIMEOUT, || async {
        let info = node.redis().await?.run("INFO clients").await?.text()?;
        ensure!(info.lines().any(|line| line == "blocked_clients:1"), "{info}");
        Ok(())
    })
    .await
}

async fn check_messages_reach_all_nodes(cluster: &Cluster) -> Result<()> {
    let mut subscribers = Vec::new();
    for node in cluster.nodes() {
        for (subscribe, prefix) in
            [("SUBSCRIBE news", ["message"].as_slice()), ("PSUBSCRIBE n*", &["pmessage", "n*"])]
        {
            let mut subscriber = node.redis().await?;
            subscriber.run(subscribe).await?;
            subscribers.push((subscriber, prefix));
        }
    }
    for node in cluster.nodes() {
        let mut publisher = node.redis().await?;
        for command in
            [["PUBLISH", "news"].as_slice(), &["EVAL", "redis.call('PUBLISH', 'news', ARGV[1])", "0"]]
        {
            publisher.call(&[command, &[node.name.as_str()]].concat()).await?.success()?;
            for (subscriber, prefix) in &mut subscribers {
                let message = subscriber.receive().await?;
                let expected = strings(&[*prefix, &["news", node.name.as_str()]].concat());
                ensure!(
                    message == expected,
                    "{subscriber:?} has received {message:?} instead of {expected:?}"
                );
            }
        }
    }
    Ok(())
}
