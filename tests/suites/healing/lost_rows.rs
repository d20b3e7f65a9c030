//! Rows that no replica has. Each large value has a file of its own, so the test can destroy single rows.

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::data_files::{FileKind, node_files};
use elastickv_tests::dynamodb::simple_table;
use elastickv_tests::operator::admin_on_cluster;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use rand::distr::{Alphanumeric, SampleString};
use serde_json::{Value, json};

use super::{Layout, YES, prepare, run_on, wait_until_healthy};

const INTACT_MESSAGES: usize = 9;
const ORDERED: &str = "ordered.fifo";

fn item(table: &str, key: &str, text: &str) -> Value {
    json!({"TableName": table, "Item": {"pk": {"S": key}, "text": {"S": text}}})
}

async fn write_large_values(cluster: &Cluster) -> Result<()> {
    let node = &cluster.nodes()[0];
    let text = Alphanumeric.sample_string(&mut rand::rng(), 380 << 10);
    node.client().put("left".into(), text.clone().into(), Default::default()).await?;
    for key in ["deleted", "replaced", "flushed"] {
        node.redis().await?.call(&["SET", key, &text]).await?.success()?;
    }
    for table in ["kept", "dropped"] {
        node.dynamodb().create_table(simple_table(table)).await?;
        for key in ["deleted", "replaced"] {
            node.dynamodb().run("PutItem", item(table, key, &text)).await?;
        }
        node.sqs().create(table, json!({"MaximumMessageSize": "1048576"})).await?;
        node.sqs().send(table, &text).await?;
    }
    let ordered = json!({
        "FifoQueue": "true",
        "ContentBasedDeduplication": "true",
        "VisibilityTimeout": "1",
        "MaximumMessageSize": "1048576",
    });
    node.sqs().create(ORDERED, ordered).await?;
    for body in [text.as_str(), "behind the lost one"] {
        node.sqs()
            .run("SendMessage", ORDERED, json!({"MessageBody": body, "MessageGroupId": "group"}))
            .await?;
    }
    for _ in 0..INTACT_MESSAGES {
        node.sqs().send("kept", "intact").await?;
    }
    node.s3().run("PUT /bucket", "").await?;
    for key in ["deleted", "replaced"] {
        node.s3().run(&format!("PUT /bucket/{key}"), &text).await?;
    }
    cluster.check_group_digests().await?;
    run_on(cluster, "cluster snapshot --all --purge").await.map(drop)
}

async fn remove_through_the_protocols(cluster: &Cluster) -> Result<()> {
    let node = &cluster.nodes()[1];
    let mut redis = node.redis().await?;
    ensure!(redis.run("GET deleted").await.is_err(), "the key is not lost");
    for line in ["DEL deleted", "SET replaced new", "FLUSHALL"] {
        redis.run(line).await.context(line)?;
    }
    node.dynamodb().run("DeleteItem", json!({"TableName": "kept", "Key": {"pk": {"S": "deleted"}}})).await?;
    node.dynamodb().run("PutItem", item("kept", "replaced", "new")).await?;
    node.dynamodb().run("DeleteTable", json!({"TableName": "dropped"})).await?;
    node.sqs().run("DeleteQueue", "dropped", json!({})).await?;
    node.s3().run("DELETE /bucket/deleted", "").await?;
    node.s3().run("PUT /bucket/replaced", "new").await?;
    let mut received = 0;
    while received < INTACT_MESSAGES {
        let messages =
            node.sqs().receive("kept", json!({"MaxNumberOfMessages": 10, "WaitTimeSeconds": 20})).await?;
        ensure!(!messages.is_empty(), "the lost message hides {} others", INTACT_MESSAGES - received);
        received += messages.len();
    }
    Ok(())
}

async fn wait_for_finding(cluster: &Cluster, named: &[&str], not_named: &[&str]) -> Result<()> {
    wait::until("doctor to name the lost data", TIMEOUT, || async {
        let report = admin_on_cluster(cluster, "doctor").await?.document["data"]["findings"].to_string();
        ensure!(
            named.iter().all(|it| report.contains(it)) && !not_named.iter().any(|it| report.contains(it)),
            "{report}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn lost_rows_of_all_protocols_can_be_removed() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config =
        ClusterConfig::for_ranges("lost-rows").encrypted().with_redis().with_dynamodb().with_sqs().with_s3();
    let config = config
        .setting("snapshot-copy-limit", 0)
        .setting("gc-retention", "2s")
        .setting("scrub-interval", "1s");
    let cluster = config.start().await?;
    prepare(&cluster, Layout::DataGroups).await?;
    write_large_values(&cluster).await?;
    cluster.kill(&cluster.node_indexes())?;
    for node in cluster.nodes() {
        let mut files = node_files(&node.data_dir)?;
        files.retain(|file| file.kind == FileKind::StoreValue);
        ensure!(files.len() >= 10, "{files:?}");
        for file in files {
            std::fs::write(node.data_dir.join(&file.path), "damaged")?;
        }
    }
    cluster.start_all()?;
    run_on(&cluster, "cluster wait --for ready").await?;
    wait_for_finding(&cluster, &["RowsLost"], &[]).await?;
    remove_through_the_protocols(&cluster).await?;
    wait_for_finding(&cluster, &["key left", "queue kept"], &["table ", "dropped", "database"]).await?;

    let delete = format!("cluster delete-lost-rows {YES}");
    let stopped = cluster.nodes()[2].index;
    cluster.terminate(stopped).await?;
    admin_on_cluster(&cluster, &delete).await?.expect_error(3, "RecoveryRefused")?;
    cluster.start(stopped)?;
    wait::until("all replicas to agree", TIMEOUT, || run_on(&cluster, &delete)).await?;
    wait_until_healthy(&cluster).await?;
    let node = &cluster.nodes()[0];
    node.sqs().send("kept", "later").await?;
    let messages =
        node.sqs().receive("kept", json!({"MaxNumberOfMessages": 10, "WaitTimeSeconds": 20})).await?;
    ensure!(!messages.is_empty());
    wait::until("the message behind the deleted one", TIMEOUT, || async {
        ensure!(!node.sqs().receive(ORDERED, json!({"WaitTimeSeconds": 2})).await?.is_empty());
        Ok(())
    })
    .await?;
    run_on(&cluster, &format!("backup create {}/backup", cluster.scratch().display())).await?;
    wait::until("garbage collection", TIMEOUT, || cluster.check_group_digests()).await?;
    run_on(&cluster, &format!("encryption replace-deks {YES}")).await?;
    cluster.finish().await
}
