//! Restores under another name, and the effects of a restore on access and on streams.

use std::cell::Cell;

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::dynamodb::simple_table;
use elastickv_tests::operator::admin_on_cluster;
use elastickv_tests::redis::Reply;
use elastickv_tests::s3::CHUNK_BYTES;
use serde_json::{Value, json};

use super::undo::{fill_redis, fill_table};
use super::{YES, content, counts, items, put, run_on, schedule, start_with_data_group, wait_until_covered};

const COPIES: [(&str, &str, u64); 5] = [
    ("--prefix config/", "old/", 2),
    ("--redis-db 0", "7", 202),
    ("--table orders", "orders-old", 100),
    ("--queue jobs.fifo", "old.fifo", 2),
    ("--bucket photos", "photos-old", 1),
];
const PUBLIC: [(&str, &str); 1] = [("x-amz-acl", "public-read")];

fn config(label: &str) -> ClusterConfig {
    ClusterConfig::on_tmpfs(label).nodes(1).with_redis().with_dynamodb().with_sqs().with_s3()
}

async fn start(config: ClusterConfig) -> Result<Cluster> {
    let cluster = start_with_data_group(config).await?;
    schedule(&cluster, &cluster.scratch().join("backups"), "").await?;
    wait_until_covered(&cluster).await?;
    Ok(cluster)
}

async fn send(node: &Node, queue: &str, body: &str) -> Result<()> {
    let message = json!({"MessageBody": body, "MessageGroupId": "group", "MessageDeduplicationId": body});
    node.sqs().run("SendMessage", queue, message).await.map(drop)
}

async fn put_item(node: &Node, table: &str, key: &str) -> Result<()> {
    node.dynamodb().run("PutItem", json!({"TableName": table, "Item": {"pk": {"S": key}}})).await.map(drop)
}

async fn change_originals(node: &Node, round: usize) -> Result<()> {
    let text = round.to_string();
    node.client().put("config/a".into(), text.clone().into(), Default::default()).await?;
    node.redis().await?.run(&format!("HSET large k17 {round}")).await?;
    put_item(node, "orders", "o17").await?;
    send(node, "jobs.fifo", &text).await?;
    node.s3().run("PUT /photos/cat", text).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn each_kind_is_restored_under_another_name_while_the_original_is_in_use() -> Result<()> {
    let cluster = start(config("copies")).await?;
    cluster.allow_public_data().await?;
    let node = &cluster.nodes()[0];
    let photo = vec![7; CHUNK_BYTES + 1];
    put(&cluster, "config/a", "good").await?;
    put(&cluster, "config/z", "good").await?;
    fill_redis(node).await?;
    fill_table(node).await?;
    node.sqs().create("jobs.fifo", json!({})).await?;
    send(node, "jobs.fifo", "first").await?;
    send(node, "jobs.fifo", "second").await?;
    node.s3().run("PUT /photos", "").await?;
    node.s3().call("PUT /photos/cat", &PUBLIC, &photo).await?.success()?;
    let good = wait_until_covered(&cluster).await?;

    let is_done = Cell::new(false);
    let restores = async {
        for (selection, name, keys) in COPIES {
            let line = format!("backup restore {selection} --as {name} --at {good} {YES}");
            let restored = run_on(&cluster, &line).await?;
            ensure!(counts(&restored)? == [keys, 0, 0, 0], "{restored}");
            let refusal = admin_on_cluster(&cluster, &line).await?.expect_error(3, "RestoreRefused")?;
            ensure!(refusal.to_string().contains("choose another name"), "{refusal}");
        }
        is_done.set(true);
        Ok(())
    };
    let clients = async {
        let mut rounds = 0;
        while !is_done.get() {
            rounds += 1;
            change_originals(node, rounds).await?;
        }
        anyhow::Ok(rounds.to_string())
    };
    let ((), last) = tokio::try_join!(restores, clients)?;

    let values = Vec::from_iter(content(&cluster).await?.into_iter().map(|(_, value)| value));
    ensure!(values == [last.as_str(), "good", "good", "good"], "{values:?}");
    check_redis_copy(node, &last).await?;
    check_table_copy(node).await?;
    check_queue_copy(node).await?;
    ensure!(node.s3().run("GET /photos-old/cat", "").await?.body == photo);
    ensure!(node.s3().run("GET /photos/cat", "").await?.body == last.as_bytes());
    ensure!(!is_public(node, "/photos-old/cat").await?);
    cluster.finish().await
}

/// The two collections must not share pages.
async fn check_redis_copy(node: &Node, original: &str) -> Result<()> {
    let mut redis = node.redis().await?;
    redis.run("SELECT 7").await?;
    ensure!(redis.run("HGET large k17").await? == Reply::bulk("v17"));
    redis.run("HSET large k17 copy").await?;
    redis.run("SELECT 0").await?;
    ensure!(redis.run("HGET large k17").await?.text()? == original);
    Ok(())
}

async fn check_table_copy(node: &Node) -> Result<()> {
    let mut client = node.dynamodb();
    let item = client.run("GetItem", json!({"TableName": "orders-old", "Key": {"pk": {"S": "o17"}}})).await?;
    ensure!(item["Item"]["customer"]["S"] == "c7", "{item}");
    put_item(node, "orders-old", "o7").await?;
    let query = json!({
        "TableName": "orders-old",
        "IndexName": "by-customer",
        "KeyConditionExpression": "customer = :c",
        "ExpressionAttributeValues": {":c": {"S": "c7"}},
    });
    ensure!(client.all_items("Query", query).await?.len() == 9);
    let table = client.run("DescribeTable", json!({"TableName": "orders-old"})).await?["Table"].take();
    ensure!(table["ItemCount"] == 100 && table["GlobalSecondaryIndexes"][0]["ItemCount"] == 99, "{table}");
    Ok(())
}

/// The copy still knows its message group and its deduplication ids.
async fn check_queue_copy(node: &Node) -> Result<()> {
    send(node, "old.fifo", "second").await?;
    send(node, "old.fifo", "third").await?;
    let mut client = node.sqs();
    for body in ["first", "second", "third"] {
        let one = json!({"MaxNumberOfMessages": 1});
        let message = client.receive("old.fifo", one.clone()).await?.pop().context("no message")?;
        ensure!(message.body == body && client.receive("old.fifo", one).await?.is_empty(), "{body}");
        client.delete("old.fifo", &message).await?;
    }
    Ok(())
}

async fn is_public(node: &Node, path: &str) -> Result<bool> {
    Ok(node.s3().call_anonymously(&format!("GET {path}"), &[], b"").await?.success().is_ok())
}

/// Closes one bucket and deletes another. Returns what is public after their restore.
async fn restore_closed_buckets(cluster: &Cluster, selections: &[&str]) -> Result<Vec<&'static str>> {
    let node = &cluster.nodes()[0];
    cluster.allow_public_data().await?;
    let paths = ["/closed", "/closed/secret", "/closed/logo", "/gone", "/gone/secret"];
    for path in paths {
        node.s3().run(&format!("PUT {path}"), "").await?;
        node.s3().call(&format!("PUT {path}?acl"), &PUBLIC, "").await?.success()?;
    }
    let open = wait_until_covered(cluster).await?;
    for line in ["PUT /closed?acl", "PUT /closed/secret?acl", "DELETE /gone/secret", "DELETE /gone"] {
        node.s3().call(line, &[("x-amz-acl", "private")], "").await?.success()?;
    }
    for selection in selections {
        run_on(cluster, &format!("backup restore {selection} --at {open} {YES}")).await?;
    }
    let mut public = Vec::new();
    for path in paths {
        public.extend(is_public(node, path).await?.then_some(path));
    }
    node.s3().run("DELETE /gone?publicAccessBlock", "").await?;
    ensure!(is_public(node, "/gone/secret").await?, "the bucket cannot be opened again");
    Ok(public)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_restore_makes_nothing_public_and_begins_a_new_stream() -> Result<()> {
    let cluster = start(config("restore-effects")).await?;
    for selections in [&["--bucket closed", "--bucket gone"][..], &[""]] {
        let public = restore_closed_buckets(&cluster, selections).await?;
        ensure!(public == ["/closed/logo"], "{selections:?}: {public:?}");
    }
    let node = &cluster.nodes()[0];
    let private = wait_until_covered(&cluster).await?;
    node.s3().call("PUT /closed?acl", &PUBLIC, "").await?.success()?;
    run_on(&cluster, &format!("backup restore --bucket closed --at {private} {YES}")).await?;
    ensure!(!is_public(node, "/closed").await?, "the names of private objects are public");

    let mut table = simple_table("events");
    table["StreamSpecification"] = json!({"StreamEnabled": true, "StreamViewType": "KEYS_ONLY"});
    node.dynamodb().create_table(table).await?;
    put_item(node, "events", "first").await?;
    for selection in ["--table events", ""] {
        check_streams(&cluster, selection).await.with_context(|| format!("restore {selection}"))?;
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_a_restore_of_the_access_settings_opens_closed_buckets() -> Result<()> {
    let cluster = start(config("restored-access").setting("testing-without", "restored-access")).await?;
    ensure!(restore_closed_buckets(&cluster, &[""]).await?.len() == 5);
    cluster.finish().await
}

async fn latest_stream(node: &Node) -> Result<Value> {
    Ok(node.dynamodb().run("DescribeTable", json!({"TableName": "events"})).await?["Table"]["LatestStreamArn"].take())
}

/// The status of a stream, and the number of its records.
async fn read_stream(node: &Node, arn: &Value) -> Result<(Value, usize)> {
    let mut client = node.dynamodb();
    let mut stream =
        client.run("DescribeStream", json!({"StreamArn": arn})).await?["StreamDescription"].take();
    let start = json!({"StreamArn": arn, "ShardId": stream["Shards"][0]["ShardId"], "ShardIteratorType": "TRIM_HORIZON"});
    let iterator = client.run("GetShardIterator", start).await?;
    Ok((stream["StreamStatus"].take(), items(&client.run("GetRecords", iterator).await?["Records"]).len()))
}

/// The stream has one record at the start, and so has the new one at the end.
async fn check_streams(cluster: &Cluster, selection: &str) -> Result<()> {
    let node = &cluster.nodes()[0];
    let old = latest_stream(node).await?;
    let at = wait_until_covered(cluster).await?;
    put_item(node, "events", "undone").await?;
    node.dynamodb()
        .run("UpdateTable", json!({"TableName": "events", "DeletionProtectionEnabled": true}))
        .await?;
    let restored = run_on(cluster, &format!("backup restore {selection} --at {at} {YES}")).await?;
    for effect in ["a new stream begins", "DeletionProtection changes from true to false"] {
        ensure!(restored["effects"].to_string().contains(effect), "{restored}");
    }
    put_item(node, "events", &at.to_string()).await?;
    let streams = [read_stream(node, &old).await?, read_stream(node, &latest_stream(node).await?).await?];
    ensure!(streams == [(json!("DISABLED"), 2), (json!("ENABLED"), 1)], "{streams:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn restores_and_drills_report_what_they_have_done() -> Result<()> {
    let cluster = start(config("restore-plan")).await?;
    for key in ["k/same", "k/changed", "k/deleted"] {
        put(&cluster, key, "good").await?;
    }
    let at = wait_until_covered(&cluster).await?;
    for line in ["kv put k/changed bad", "kv put k/new bad", "kv put k/newer bad", "kv delete k/deleted"] {
        run_on(&cluster, line).await?;
    }
    admin_on_cluster(&cluster, &format!("backup restore --prefix k/ {YES}"))
        .await?
        .expect_error(2, "Usage")?;
    let restore = |prefix| format!("backup restore --prefix {prefix} --at {at} {YES}");
    admin_on_cluster(&cluster, &restore("typo/")).await?.expect_error(3, "RestoreRefused")?;
    for flags in ["k/ --dry-run", "k/"] {
        let report = run_on(&cluster, &restore(flags)).await?;
        ensure!(counts(&report)? == [1, 1, 2, 1], "{report}");
    }
    let again = admin_on_cluster(&cluster, &restore("k/")).await?.expect_status(0)?;
    ensure!(again["changed"] == false, "{again}");

    let drill = format!(
        "backup drill {} --kek file:{} --server {} --endpoint 127.0.0.1:1 --deadline 200ms",
        cluster.scratch().join("backups").display(),
        cluster.kek_file().display(),
        elastickv_tests::workspace::testing_server()?.display()
    );
    elastickv_tests::operator::admin(&drill).await?.expect_error(7, "DrillInconclusive")?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_bucket_of_the_cluster_itself_is_no_target() -> Result<()> {
    let variables = [("AWS_ACCESS_KEY_ID", "any"), ("AWS_SECRET_ACCESS_KEY", "any"), ("NO_PROXY", "*")];
    let environment = variables.map(|(name, value)| (name.to_owned(), value.into()));
    let cluster = config("own-target").environment(environment).start().await?;
    let node = &cluster.nodes()[0];
    node.s3().run("PUT /backups", "").await?;
    for command in ["schedule", "create"] {
        let line = format!("backup {command} s3://backups/a/b?endpoint=http://{}", node.s3_address);
        let refusal = admin_on_cluster(&cluster, &line).await?.expect_error(2, "BadTarget")?;
        ensure!(refusal.to_string().contains("a bucket of this cluster"), "{refusal}");
    }
    ensure!(node.s3().list("backups", "").await?.is_empty());
    cluster.finish().await
}
