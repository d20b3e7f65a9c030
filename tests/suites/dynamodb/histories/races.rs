//! The two races that safety rules prevent. Random faults rarely cause them, so these tests force them. Each test has a
//! control that disables the rule.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use elastickv_check::lists::{Element, Key};
use elastickv_check::{Anomaly, Findings};
use elastickv_proto::Kv;
use elastickv_sys::failpoints::PausePoint;
use elastickv_tests::client::request_id;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::dynamodb::DynamoClient;
use elastickv_tests::dynamodb::histories::table::{self, TABLE};
use elastickv_tests::dynamodb::histories::{HistoryClient, Method};
use elastickv_tests::links::LinkState;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use serde_json::{Value as Json, json};

use crate::dynamodb::common::{item_row, patient_config, simple_table, steady_config};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn an_update_runs_again_if_its_item_changes_before_the_commit() -> Result<()> {
    let findings = change_item_during_update(patient_config("dynamodb-race")).await?;
    ensure!(findings.is_clean(), "{findings}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn control_without_read_validation_an_append_is_lost() -> Result<()> {
    let config = patient_config("dynamodb-no-read-sets").setting("testing-without", "local-read-sets");
    let findings = change_item_during_update(config).await?;
    ensure!(findings.has(Anomaly::LostAppend), "the normal test proves nothing: {findings}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_write_takes_effect_once_although_it_is_repeated_after_a_leader_kill() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start_three_nodes(steady_config("dynamodb-failover")).await?;
    let [leader, follower, _] = cluster.leader_and_followers().await?;
    let transaction =
        |token| json!({"ClientRequestToken": token, "TransactItems": [{"Update": add("token")}]});
    leader.dynamodb().run("TransactWriteItems", transaction("first")).await?;

    let count = add_and_lose_the_response(&cluster, leader, follower).await?;
    ensure!(count == 2, "two forwarded updates have added {count}");
    let mut client = follower.dynamodb();
    for (token, expected) in [("first", 1), ("second", 2)] {
        client.run("TransactWriteItems", transaction(token)).await?;
        let count = read_count(&mut client, "token").await?;
        ensure!(count == expected, "the count is {count} after the {token} token");
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn control_without_stored_responses_a_forwarded_write_is_executed_twice() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = steady_config("dynamodb-no-responses").setting("testing-without", "stored-responses");
    let cluster = start_three_nodes(config).await?;
    let [leader, follower, _] = cluster.leader_and_followers().await?;
    let count = add_and_lose_the_response(&cluster, leader, follower).await?;
    ensure!(count > 2, "the normal test proves nothing: two forwarded updates have added {count}");
    cluster.finish().await
}

/// One lane executes all DynamoDB writes, so the competing write has to use gRPC. The test cannot encode items.
/// Therefore it removes the row of a first append, and writes it back while a second append waits for its commit.
async fn change_item_during_update(config: ClusterConfig) -> Result<Findings> {
    let cluster = config.nodes(1).with_fault_points().start().await?;
    let (node, point) = (&cluster.nodes()[0], PausePoint::WriteRouted.name());
    node.dynamodb().create_table(simple_table(TABLE)).await?;
    let mut client = HistoryClient::new(0, 0, &[node.dynamodb_address.into()], Arc::default());
    client.execute(Method::BlindTransaction, &[(Key(0), Some(Element(1)))]).await?;

    let (grpc, (key, value)) = (node.client().as_internal(), item_row(node).await?);
    grpc.delete(key.clone(), request_id()).await?;
    // The commit of a locking transaction does not stop at the pause point.
    let (start_ts, row) = (grpc.begin().await?, Kv { key: key.clone(), value, ..Default::default() });
    let conflicts = grpc.lock(start_ts, TIMEOUT.as_millis() as u64, vec![row]).await?;
    ensure!(conflicts.is_empty(), "cannot lock the row");
    node.fault_points.pause_at(point, 1)?;
    let write_back = async {
        node.fault_points.wait_for_pause(point, 1, TIMEOUT).await?;
        grpc.commit_locked(start_ts, vec![key]).await?;
        node.fault_points.release(point)
    };
    tokio::try_join!(client.execute(Method::BlindTransaction, &[(Key(0), Some(Element(2)))]), write_back)?;
    client.read_all_lists(&node.dynamodb_address.into()).await?;
    cluster.finish().await?;
    Ok(client.recorder.check())
}

async fn start_three_nodes(config: ClusterConfig) -> Result<Cluster> {
    let cluster = config.with_links().start().await?;
    cluster.nodes()[0].dynamodb().create_table(simple_table(TABLE)).await?;
    Ok(cluster)
}

/// Send two updates to the follower. Kill the leader after it has committed the second one, but before the follower
/// gets the response. Returns the count afterwards.
async fn add_and_lose_the_response(cluster: &Cluster, leader: &Node, follower: &Node) -> Result<u64> {
    let (mut client, links) = (follower.dynamodb(), cluster.links()?);
    // This opens the connection between the nodes. That is impossible while a link is silent.
    client.run("UpdateItem", add("forwarded")).await?;
    links.set(leader.index, follower.index, LinkState::Silent);
    let kill = async {
        wait::until("the leader to commit the write", TIMEOUT, || async {
            ensure!(read_count(&mut leader.dynamodb(), "forwarded").await? > 1, "not yet");
            Ok(())
        })
        .await?;
        cluster.kill(&[leader.index])?;
        links.set(leader.index, follower.index, LinkState::Reset);
        Ok(())
    };
    tokio::try_join!(client.run("UpdateItem", add("forwarded")), kill)?;
    read_count(&mut client, "forwarded").await
}

fn add(name: &str) -> Json {
    json!({
        "TableName": TABLE,
        "Key": table::key(name),
        "UpdateExpression": "ADD clicks :one",
        "ExpressionAttributeValues": {":one": {"N": "1"}},
    })
}

async fn read_count(client: &mut DynamoClient, name: &str) -> Result<u64> {
    let response = client.run("GetItem", json!({"TableName": TABLE, "Key": table::key(name)})).await?;
    Ok(response["Item"]["clicks"]["N"].as_str().context("the item has no count")?.parse()?)
}
