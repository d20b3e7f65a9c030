//! Notifications, where they meet grants, quotas and restores. The simulation tests them during faults.

use anyhow::{Result, ensure};
use elastickv_tests::s3::events::{self, BucketEvent, configuration};
use elastickv_tests::sqs::SqsClient;
use elastickv_tests::test_slots;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::wait::{self, TIMEOUT};
use serde_json::{Value, json};

use super::{ENABLE_VERSIONING, config, random_bytes, upload_parts};
use crate::backups::items;
use crate::backups::users::wait_until_covered;
use crate::sharing::SharedCluster;

const YES: &str = "--yes --expect-cluster trial";

async fn wait_for_backlogs(operator: &Operator, expected: Value) -> Result<()> {
    wait::until("the backlogs", TIMEOUT, || async {
        let report = operator.run_json("s3 list")?;
        let buckets = items(&report["data"]["buckets"]);
        ensure!(!buckets.is_empty() && buckets.iter().all(|it| it["pending_events"] == expected), "{report}");
        Ok(())
    })
    .await
}

/// Each expected event is its name and its key, in the order of the keys and their changes.
pub async fn expect_events(
    operator: &Operator,
    sqs: &mut SqsClient,
    queue: &str,
    expected: &[&str],
) -> Result<Vec<BucketEvent>> {
    wait_for_backlogs(operator, json!([])).await?;
    let mut events = events::receive(sqs, queue).await?;
    events.sort_by_key(|event| (event.key.clone(), event.sequencer.clone()));
    let found = Vec::from_iter(events.iter().map(|event| format!("{} {}", event.name, event.key)));
    ensure!(found == expected, "{found:?}");
    Ok(events)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn each_kind_of_change_has_its_event() -> Result<()> {
    let cluster = config("s3-events").nodes(1).with_sqs().setting("gc-retention", "2s").start().await?;
    let operator = Operator::of(&cluster)?;
    let mut s3 = cluster.nodes()[0].s3();
    let mut sqs = cluster.nodes()[0].sqs();
    s3.run("PUT /data", "").await?;
    sqs.create("jobs", json!({})).await?;
    let with_missing_queue = configuration(&[("in/", "jobs"), ("out/", "missing")]);
    s3.call("PUT /data?notification", &[], with_missing_queue).await?.expect_error("InvalidArgument")?;
    ensure!(s3.run("GET /data?notification", "").await?.all("Queue").is_empty());
    s3.run("PUT /data?notification", configuration(&[("in/", "jobs")])).await?;
    ensure!(sqs.depth("jobs").await? == [1, 0, 0], "only a valid configuration sends a test message");

    let put = s3.run("PUT /data/in/a%20%2B", random_bytes(100_000)).await?;
    s3.run("PUT /data/other", "").await?;
    s3.call("PUT /data/in/b", &[("x-amz-copy-source", "data/other")], "").await?.success()?;
    s3.call("PUT /data/in/b", &[("if-none-match", "*")], "").await?.expect_error("PreconditionFailed")?;
    s3.run("POST /data?delete", format!("<Delete>{}</Delete>", "<Object><Key>in/b</Key></Object>".repeat(2)))
        .await?;
    s3.run("PUT /data?versioning", ENABLE_VERSIONING).await?;
    let (upload, parts) = upload_parts(&mut s3, "/data/in/c", &[b"part"]).await?;
    let completed = s3.run(&format!("POST /data/in/c?uploadId={upload}"), parts).await?;
    let version = completed.header("x-amz-version-id");
    s3.run("DELETE /data/in/c", "").await?;
    s3.run(&format!("DELETE /data/in/c?versionId={version}"), "").await?;
    let expected = [
        "ObjectCreated:Put in/a+%2B",
        "ObjectCreated:Copy in/b",
        "ObjectRemoved:Delete in/b",
        "ObjectCreated:CompleteMultipartUpload in/c",
        "ObjectRemoved:DeleteMarkerCreated in/c",
        "ObjectRemoved:Delete in/c",
    ];
    let events = expect_events(&operator, &mut sqs, "jobs", &expected).await?;
    let object = &events[0].record["s3"]["object"];
    ensure!(object["size"] == 100_000 && object["eTag"] == put.header("etag").trim_matches('"'), "{object}");
    ensure!(
        object.get("versionId").is_none() && events[3].version == version && events[5].version == version
    );

    sqs.run("DeleteQueue", "jobs", json!({})).await?;
    s3.run("PUT /data/in/late", "").await?;
    wait_for_backlogs(&operator, json!([{"queue": "jobs", "count": "1"}])).await?;
    sqs.create("jobs", json!({})).await?;
    expect_events(&operator, &mut sqs, "jobs", &["ObjectCreated:Put in/late"]).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn events_need_grants_and_outlast_a_full_queue_and_a_restore() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("s3-shared-events").await?;
    let trial = &cluster.trial;
    let owner = cluster.add_user("owner", "all=bucket:* all=queue:*")?;
    let mut s3 = owner.s3(1);
    let mut sqs = owner.sqs(1);
    s3.run("PUT /data", "").await?;
    for queue in ["old", "full", "free"] {
        sqs.create(queue, json!({})).await?;
    }
    for (name, grants, status) in [
        ("stranger", "all=bucket:data read=queue:old", 403),
        ("blind", "manage=bucket:data append=queue:old", 403),
        ("sender", "read,manage=bucket:data append=queue:old", 200),
    ] {
        let mut client = cluster.add_user(name, grants)?.s3(0);
        let response = client.call("PUT /data?notification", &[], configuration(&[("", "old")])).await?;
        ensure!(response.status == status, "{name}: {response:?}");
    }
    let before = wait_until_covered(trial).await?;

    s3.run("PUT /data?notification", configuration(&[("a", "full"), ("b", "free")])).await?;
    trial.run("quota set queue:full 16B")?;
    wait::until("the quota", TIMEOUT, || async {
        for node in 0..3 {
            let refusal = owner.sqs(node).send("full", "s3:TestEvent").await;
            ensure!(refusal.is_err_and(|error| format!("{error:#}").contains("OverLimit")));
        }
        Ok(())
    })
    .await?;
    s3.run("PUT /data/a", "").await?;
    s3.run("PUT /data/b", "").await?;
    wait_for_backlogs(&trial.operator, json!([{"queue": "full", "count": "1"}])).await?;
    wait::until("the finding", 3 * TIMEOUT, || async {
        ensure!(trial.operator.run_json("doctor")?.to_string().contains("S3 events"));
        Ok(())
    })
    .await?;

    let with_backlog = wait_until_covered(trial).await?;
    trial.run(&format!("backup restore --bucket data --as copy --at {with_backlog} {YES}"))?;
    trial.run(&format!("backup restore --bucket data --at {before} {YES}"))?;
    s3.run("PUT /copy/b2", "").await?;
    s3.run("PUT /data/b3", "").await?;
    trial.run("quota set queue:full 1GiB")?;
    expect_events(&trial.operator, &mut sqs, "old", &[]).await?;
    expect_events(&trial.operator, &mut sqs, "full", &["ObjectCreated:Put a"]).await?;
    let events =
        expect_events(&trial.operator, &mut sqs, "free", &["ObjectCreated:Put b", "ObjectCreated:Put b3"])
            .await?;
    ensure!(events[0].record["userIdentity"]["principalId"] == "owner", "{events:?}");

    sqs.run("SetQueueAttributes", "free", policy_for("other")).await?;
    let refused = s3.call("PUT /data?notification", &[], configuration(&[("b", "free")])).await?;
    ensure!(refused.status == 400, "{refused:?}");
    s3.run("PUT /data/b4", "").await?;
    wait::until("the event to wait", TIMEOUT, || async {
        let report = trial.operator.run_json("s3 list")?;
        ensure!(report.to_string().contains(r#""queue":"free""#), "{report}");
        Ok(())
    })
    .await?;
    ensure!(events::receive(&mut sqs, "free").await?.is_empty(), "the policy has no effect");
    sqs.run("SetQueueAttributes", "free", policy_for("data")).await?;
    expect_events(&trial.operator, &mut sqs, "free", &["ObjectCreated:Put b4"]).await.map(drop)
}

/// The attributes of a queue that accepts the events of one bucket.
fn policy_for(bucket: &str) -> Value {
    let statement = json!({
        "Effect": "Allow",
        "Principal": {"Service": "s3.amazonaws.com"},
        "Action": "sqs:SendMessage",
        "Condition": {"ArnLike": {"aws:SourceArn": format!("arn:aws:s3:*:*:{bucket}")}},
    });
    json!({"Attributes": {"Policy": json!({"Statement": [statement]}).to_string()}})
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_full_backlog_refuses_only_changes_with_an_event() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = config("s3-backlog").nodes(1).start().await?;
    let operator = Operator::of(&cluster)?;
    let mut s3 = cluster.nodes()[0].s3();
    s3.run("PUT /data", "").await?;
    s3.run("PUT /data?versioning", ENABLE_VERSIONING).await?;
    let unchecked = [("x-amz-skip-destination-validation", "true")];
    s3.call("PUT /data?notification", &unchecked, configuration(&[("a", "missing")])).await?.success()?;
    let markers = format!("<Delete>{}</Delete>", "<Object><Key>a</Key></Object>".repeat(1000));
    for _ in 0..50 {
        ensure!(s3.run("POST /data?delete", &markers).await?.all("Deleted").len() == 1000);
    }
    s3.call("PUT /data/a", &[], "").await?.expect_error("SlowDown")?;
    s3.call("GET /data/a", &[], "").await?.expect_error("NoSuchKey")?;
    for number in 0..100 {
        s3.run(&format!("PUT /data/b{number}"), "").await?;
    }
    wait_for_backlogs(&operator, json!([{"queue": "missing", "count": "50000"}])).await?;

    s3.run("PUT /data?notification", configuration(&[])).await?;
    s3.run("PUT /data/a", "").await?;
    wait_for_backlogs(&operator, json!([])).await?;
    cluster.finish().await
}
