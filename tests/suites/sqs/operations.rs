//! The commands of operators, with their transcripts, and the restore of one queue.

use anyhow::{Result, ensure};
use elastickv_tests::sqs::redrive_policy;
use elastickv_tests::test_slots;
use elastickv_tests::transcripts::{self, Operator};
use serde_json::json;

use super::{config, divide_queues};

const YES: &str = "--yes --expect-cluster test";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn operators_inspect_redrive_purge_and_restore_queues() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = config("sqs-operations").encrypted().start().await?;
    cluster.encrypt().await?;
    let (mut operator, mut client) = (Operator::of(&cluster)?, cluster.nodes()[0].sqs());
    client.create("jobs-failed", json!({})).await?;
    client.create("jobs", json!({"RedrivePolicy": redrive_policy("jobs-failed", 1)})).await?;
    divide_queues(&cluster).await?;
    let attributes = json!({"team": {"DataType": "String", "StringValue": "shop"}});
    client
        .run(
            "SendMessage",
            "jobs",
            json!({"MessageBody": "{\"order\": 17}\n", "MessageAttributes": attributes}),
        )
        .await?;
    for expected in [1, 0] {
        ensure!(client.receive("jobs", json!({"VisibilityTimeout": 0})).await?.len() == expected);
    }

    operator.record("sqs list", 0)?;
    let peeked = operator.record("sqs show jobs-failed", 0)?;
    ensure!(peeked["data"]["messages"][0]["receives"] == 1, "a peek must not count as a receive: {peeked}");
    operator.run_successfully("backup create before")?;
    operator.record("sqs redrive jobs-failed", 0)?;
    ensure!(client.depth("jobs").await? == [1, 0, 0] && client.depth("jobs-failed").await? == [0; 3]);
    operator.record("sqs redrive jobs-failed --cancel", 0)?;
    operator.expect_error("EK-1929", "sqs show job", 2)?;
    operator.advice("EK-1929").shows("jobs");
    operator.expect_error("EK-1930", "sqs redrive jobs", 3)?;
    operator.advice("EK-1930").shows("jobs-failed");
    client.send("jobs-failed", "sent directly").await?;
    operator.expect_error("EK-1931", "sqs redrive jobs-failed", 7)?;
    operator.record(&format!("sqs purge jobs-failed {YES}"), 0)?;
    ensure!(client.depth("jobs-failed").await? == [0; 3]);

    client.run("DeleteQueue", "jobs-failed", json!({})).await?;
    operator.run_successfully(&format!("backup restore before --at newest --queue jobs-failed {YES}"))?;
    ensure!(
        operator.run_json("sqs show jobs-failed")?["data"] == peeked["data"],
        "the restored queue differs"
    );
    client.send("jobs-failed", "after the restore").await?;
    ensure!(client.depth("jobs-failed").await? == [2, 0, 0] && client.depth("jobs").await? == [1, 0, 0]);

    operator.compare_with_golden()?;
    transcripts::compare_commands(operator.recorded())?;
    cluster.finish().await
}
