//! After the cutovers and a rewrite, no file contains a name, an id, an attribute or a body.

use anyhow::{Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use elastickv_tests::canaries::{self, Canary, CanarySearch};
use elastickv_tests::cluster::Cluster;
use elastickv_tests::operator::admin_on_cluster;
use elastickv_tests::sqs::redrive_policy;
use elastickv_tests::test_slots;
use elastickv_tests::wait::TIMEOUT;
use serde_json::json;

use super::{config, divide_queues};
use crate::dynamodb::leaks::stop_all;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn nothing_stays_readable_after_encryption_is_enabled() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = config("sqs-leaks").encrypted().start().await?;
    let mut canaries = write(&cluster).await?;
    stop_all(&cluster).await?;
    let found = CanarySearch::of(&canaries)?.below(cluster.scratch())?.canaries.len();
    ensure!(found == canaries.len(), "the search must find all plaintext, but has found {found} canaries");

    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    divide_queues(&cluster).await?;
    cluster.encrypt().await?;
    admin_on_cluster(&cluster, "encryption rewrite").await?.expect_status(0)?;
    // The rewrite would also erase plaintext that newer writes have leaked, so these come after it.
    canaries.extend(write(&cluster).await?);
    let backup = format!("backup create {}", cluster.scratch().join("backup").display());
    admin_on_cluster(&cluster, &backup).await?.expect_status(0)?;
    stop_all(&cluster).await?;
    // This directory also contains the logs.
    let found = CanarySearch::of(&canaries)?.below(cluster.scratch())?.canaries.clone();
    println!("{} of {} canaries are in a file", found.len(), canaries.len());
    ensure!(found.is_empty(), "the files contain the canaries {found:?}");
    cluster.finish().await
}

/// Each node gets a message that becomes a dead letter, so some responses are stored too.
async fn write(cluster: &Cluster) -> Result<Vec<Canary>> {
    let mut all = Vec::new();
    let mut text = || {
        let canary = [(); canaries::BYTES].map(|()| rand::random_range(b'a'..=b'z'));
        all.push(canary);
        String::from_utf8_lossy(&canary).into_owned()
    };
    let (queue, failed, mut client) = (text() + ".fifo", text() + ".fifo", cluster.nodes()[0].sqs());
    client.create(&failed, json!({"Policy": json!({"Id": text()}).to_string()})).await?;
    client.create(&queue, json!({"RedrivePolicy": redrive_policy(&failed, 1)})).await?;
    client.run("TagQueue", &queue, json!({"Tags": {text(): text()}})).await?;
    for mut client in cluster.nodes().iter().map(|node| node.sqs()) {
        let message = json!({
            "MessageBody": text(),
            "MessageGroupId": text(),
            "MessageDeduplicationId": text(),
            "MessageAttributes": {
                text(): {"DataType": "String", "StringValue": text()},
                "binary": {"DataType": "Binary", "BinaryValue": STANDARD.encode(text())},
            },
            "MessageSystemAttributes": {"AWSTraceHeader": {"DataType": "String", "StringValue": text()}},
        });
        client.run("SendMessage", &queue, message.clone()).await?;
        ensure!(client.receive(&queue, json!({"VisibilityTimeout": 0})).await?.len() == 1);
        ensure!(client.receive(&queue, json!({})).await?.is_empty());
        let dead = client.receive(&failed, json!({"VisibilityTimeout": 600})).await?;
        ensure!(dead.len() == 1 && dead[0].body == message["MessageBody"], "{dead:?}");
        // Errors must not bring values into the logs.
        ensure!(
            client.call("DeleteMessage", &queue, json!({"ReceiptHandle": dead[0].body})).await?.status == 404
        );
    }
    Ok(all)
}
