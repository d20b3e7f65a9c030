//! Reads do not depend on the writer threads of the adapters, and a failed writer costs its node the leadership.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::{Cluster, Node};
use elastickv_tests::redis::{Connection, Reply};
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use serde_json::{Value as Json, json};

use crate::redis::common::{config, expect, expect_error};

const COMMAND_EXECUTED: &str = "redis-command-executed";
const COMMIT_BEGUN: &str = "write-routed";
const PANIC: &str = "writer-panic";
const LIBRARY: &str = "#!lua name=numbers
redis.register_function{function_name='one', callback=function() return 1 end, flags={'no-writes'}}";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_failed_writer_costs_the_leadership_and_stops_no_read() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = config("writers").with_dynamodb().with_fault_points();
    let cluster = config.election_timeout(Duration::from_secs(3)).start().await?;
    let [first, follower, _] = cluster.leader_and_followers().await?;
    let mut waiting = first.redis().await?;
    waiting.send(&["XREAD", "BLOCK", "0", "STREAMS", "events", "0"]).await?;

    first.fault_points.misbehave_once(PANIC)?;
    let response = follower.dynamodb().call("CreateTable", &table("first")).await?;
    ensure!(response.status == 500, "the request must not be repeated on the next leader: {response:?}");
    let second = wait_for_failure(&cluster, first, "dynamodb-writer has panicked").await?;

    let mut client = second.redis().await?;
    client.call(&["FUNCTION", "LOAD", LIBRARY]).await?.success()?;
    let hash = client.run("SCRIPT LOAD return(1)").await?.text()?;
    // The DynamoDB writer waits longer than the Redis writer, but it waits for a commit.
    second.fault_points.pause_at(COMMIT_BEGUN, 1)?;
    let mut tables = second.dynamodb();
    let creation = tokio::spawn(async move { tables.call("CreateTable", &table("second")).await });
    second.fault_points.wait_for_pause(COMMIT_BEGUN, 1, TIMEOUT).await?;
    second.fault_points.pause_at(COMMAND_EXECUTED, 1)?;
    for words in [["EVAL", "#!lua flags=no-writes\nreturn 1", "0"], ["FCALL", "one", "0"]] {
        ensure!(client.call(&words).await? == Reply::Integer(1), "{words:?}");
    }
    client.send(&["INCR", "counter"]).await?;
    second.fault_points.wait_for_pause(COMMAND_EXECUTED, 1, TIMEOUT).await?;
    check_reads(&mut second.redis().await?, &hash).await?;
    ensure!(!second.process.log().contains("a writer has failed"), "the reads have waited for the writer");

    wait_for_failure(&cluster, second, "redis-writer makes no progress").await?;
    ensure!(
        !second.process.log().contains("dynamodb-writer"),
        "a writer that waits for a commit is not stuck"
    );
    ensure!(client.receive().await.is_err(), "the outcome of the stuck command is unknown");
    second.redis().await?.run("XADD events 1-1 field value").await?;
    let entries = waiting.receive().await?;
    ensure!(
        matches!(&entries, Reply::Array(streams) if streams.len() == 1),
        "XREAD has returned {entries:?}"
    );

    second.fault_points.release(COMMIT_BEGUN)?;
    second.fault_points.release(COMMAND_EXECUTED)?;
    drop(creation.await?);
    for node in [first, second] {
        wait::until("the writer to recover", TIMEOUT, || async {
            let failures = writer_failures(node).await?;
            ensure!(failures.is_empty(), "{failures}");
            Ok(())
        })
        .await?;
    }
    cluster.transfer_leadership(first.index, TIMEOUT).await?;
    first.dynamodb().run("CreateTable", table("first")).await?;
    cluster.abandon();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn control_without_the_watchdog_a_failed_writer_is_not_noticed() -> Result<()> {
    let config = config("no-writer-watchdog").nodes(1).setting("testing-without", "writer-watchdog");
    let cluster = config.setting("redis-scripts", "off").with_fault_points().start().await?;
    let node = &cluster.nodes()[0];
    check_scripts_are_off(&mut node.redis().await?).await?;
    node.fault_points.misbehave_once(PANIC)?;
    ensure!(node.redis().await?.call(&["INCR", "counter"]).await.is_err(), "the writer has not failed");
    ensure!(!node.process.log().contains("a writer has failed"), "the normal test proves nothing");
    cluster.abandon();
    Ok(())
}

async fn check_scripts_are_off(client: &mut Connection) -> Result<()> {
    for words in [
        ["EVAL", "return 1", "0"],
        ["EVAL_RO", "return 1", "0"],
        ["SCRIPT", "LOAD", "return 1"],
        ["FUNCTION", "LOAD", LIBRARY],
    ] {
        expect_error(client, &words, "ERR scripts are turned off").await?;
    }
    Ok(())
}

async fn check_reads(client: &mut Connection, hash: &str) -> Result<()> {
    for line in ["EVAL_RO return(1) 0", &format!("EVALSHA_RO {hash} 0"), "FCALL_RO one 0"] {
        expect(client, line, Reply::Integer(1)).await?;
    }
    expect(client, "XREAD STREAMS events 0", Reply::Nil).await?;
    expect(client, "XREAD BLOCK 1 STREAMS events $", Reply::Nil).await?;
    let transaction = ["MULTI", "PING", "SELECT 1", "GET counter", "EVAL_RO return(1) 0", "EXEC"];
    for line in transaction.into_iter().chain(["FUNCTION LIST", &format!("SCRIPT EXISTS {hash}")]) {
        client.run(line).await?;
    }
    expect_error(client, &["SCRIPT", "KILL"], "NOTBUSY").await
}

/// The line of the metrics, which exists only during a failure.
async fn writer_failures(node: &Node) -> Result<String> {
    Ok(node.http("/metrics").await?.body.lines().filter(|line| line.contains("\"writers\"")).collect())
}

/// Returns the new leader.
async fn wait_for_failure<'a>(cluster: &'a Cluster, node: &Node, cause: &str) -> Result<&'a Node> {
    wait::until(cause, TIMEOUT, || async {
        ensure!(
            node.process.log().contains(cause) && writer_failures(node).await?.ends_with(" 1"),
            "no failure is reported"
        );
        let ready = node.http("/readyz").await?;
        ensure!(ready.status == 200, "{ready:?}");
        Ok(())
    })
    .await?;
    wait::until("another leader", TIMEOUT, || async {
        let leader = Some(cluster.leader(TIMEOUT).await?).filter(|leader| *leader != node.index);
        Ok(cluster.node(leader.context("the node still leads")?))
    })
    .await
}

fn table(name: &str) -> Json {
    json!({
        "TableName": name,
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": [{"AttributeName": "pk", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "pk", "AttributeType": "S"}],
    })
}
