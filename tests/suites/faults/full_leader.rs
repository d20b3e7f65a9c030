//! A leader with a full disk steps down for a member with space. If all disks are full, the leaders stay, and clients
//! of all protocols can delete data through every node.

use std::os::unix::fs::symlink;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::CONTROL_GROUP;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::operator::admin_on_cluster;
use elastickv_tests::test_slots;
use elastickv_tests::tmpfs::Tmpfs;
use elastickv_tests::wait::{self, TIMEOUT};
use serde_json::json;

use crate::faults::deletes::{expect_storage_full, fill_until_full};

const DISK_BYTES: u64 = 256 << 20;
/// Keys from here on are in the data group. This includes the rows of the adapters.
const BOUNDARY: &str = "m";
/// A node checks four times per second whether it must step down.
const CONTROL_LIMIT: Duration = Duration::from_secs(3);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: needs root"]
async fn a_full_leader_steps_down_and_deletes_work_through_every_node() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let (cluster, disks) =
        start(ClusterConfig::for_ranges("full-leader").with_redis().with_dynamodb()).await?;
    cluster.ranges().pause().await?;
    cluster.ranges().split(&[BOUNDARY]).await?;
    let groups = [CONTROL_GROUP, cluster.ranges().move_key(BOUNDARY, &["n1", "n2", "n3"]).await?];
    let full = cluster.node(cluster.group_leader(groups[1]).await?);
    cluster.transfer_leadership(full.index, TIMEOUT).await?;
    fill_until_full(full, &disks[full.index.0]).await?;
    wait_for_successors(&cluster, &groups, full.index, TIMEOUT).await?;
    for node in cluster.nodes() {
        write_data(node).await.with_context(|| format!("through {}", node.name))?;
    }
    let transfer = admin_on_cluster(&cluster, &format!("cluster transfer-leader {}", full.name)).await?;
    let refusal = transfer.expect_error(3, "NoSuccessor")?.to_string();
    ensure!(refusal.contains("its disk is full"), "{refusal}");

    // The leaders are filled last. Then no member with space is left.
    let leader = cluster.leader(TIMEOUT).await?;
    for index in cluster.others(leader).into_iter().chain([leader]) {
        fill_until_full(cluster.node(index), &disks[index.0]).await?;
    }
    let transfers = count_transfers(&cluster);
    for node in cluster.nodes() {
        delete_data(node).await.with_context(|| format!("through {}", node.name))?;
    }
    ensure!(count_transfers(&cluster) == transfers, "a full node has handed its leadership to a full node");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: needs root"]
async fn control_without_the_step_down_a_full_leader_refuses_writes() -> Result<()> {
    let config = ClusterConfig::for_ranges("no-step-down").setting("testing-without", "full-disk-step-down");
    let (cluster, disks) = start(config).await?;
    let full = cluster.node(cluster.leader(TIMEOUT).await?);
    fill_until_full(full, &disks[full.index.0]).await?;
    let replaced = wait_for_successors(&cluster, &[CONTROL_GROUP], full.index, CONTROL_LIMIT).await;
    ensure!(replaced.is_err(), "the leader was replaced, so the normal run proves nothing");
    expect_storage_full(full.client().put("a".into(), "value".into(), Bytes::new()).await)?;
    cluster.finish().await
}

async fn start(config: ClusterConfig) -> Result<(Cluster, Vec<Tmpfs>)> {
    let (cluster, mut disks) = (config.storage_reserve("64MiB").prepare().await?, Vec::new());
    for node in cluster.nodes() {
        let disk = Tmpfs::mount("full-leader", DISK_BYTES)?;
        symlink(disk.dir(), &node.data_dir)?;
        disks.push(disk);
    }
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    Ok((cluster, disks))
}

async fn wait_for_successors(
    cluster: &Cluster,
    groups: &[u64],
    full: NodeIndex,
    limit: Duration,
) -> Result<()> {
    wait::until("members with space to lead", limit, || async {
        for &group in groups {
            ensure!(cluster.group_leader(group).await? != full, "the full node leads group {group}");
        }
        Ok(())
    })
    .await
}

fn count_transfers(cluster: &Cluster) -> usize {
    cluster.nodes().iter().map(|node| node.process.log().matches("because its disk is full").count()).sum()
}

/// Write a Redis key in each group, and a table with an index and a stream. All are named after the node.
async fn write_data(node: &Node) -> Result<()> {
    let (name, mut redis, mut dynamodb) = (&node.name, node.redis().await?, node.dynamodb());
    redis.run(&format!("MSET a-{name} value z-{name} value")).await?.success()?;
    let table = format!("table-{name}");
    let schema = |name| json!([{"AttributeName": name, "KeyType": "HASH"}]);
    let definition = json!({
        "TableName": table,
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": schema("pk"),
        "AttributeDefinitions": (["pk", "team"].map(|name| json!({"AttributeName": name, "AttributeType": "S"}))),
        "GlobalSecondaryIndexes":
            [{"IndexName": "teams", "KeySchema": schema("team"), "Projection": {"ProjectionType": "ALL"}}],
        "StreamSpecification": {"StreamEnabled": true, "StreamViewType": "OLD_IMAGE"},
    });
    dynamodb.create_table(definition).await?;
    let item = json!({"pk": {"S": "one"}, "team": {"S": "red"}});
    dynamodb.run("PutItem", json!({"TableName": table, "Item": item})).await.map(drop)
}

async fn delete_data(node: &Node) -> Result<()> {
    let (name, mut redis, mut dynamodb) = (&node.name, node.redis().await?, node.dynamodb());
    let refused = redis.call(&["SET", "more", "value"]).await?;
    ensure!(refused.is_error("OOM"), "{refused:?}");
    ensure!(redis.run(&format!("DEL a-{name} z-{name}")).await?.integer()? == 2);

    let table = format!("table-{name}");
    let refused =
        dynamodb.call("PutItem", &json!({"TableName": table, "Item": {"pk": {"S": "two"}}})).await?;
    ensure!(refused.message().is_some_and(|message| message.contains("disk")), "{}", refused.body);
    let request = json!({"TableName": table, "Key": {"pk": {"S": "one"}}, "ReturnValues": "ALL_OLD"});
    let deleted = dynamodb.run("DeleteItem", request).await?;
    ensure!(deleted["Attributes"]["team"]["S"] == "red", "{deleted}");
    dynamodb.run("DeleteTable", json!({"TableName": table})).await.map(drop)
}
