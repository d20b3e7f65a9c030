//! One command brings back a Redis database, a table or a prefix, after garbage collection has removed their versions.

use std::cell::Cell;

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::dynamodb::simple_table;
use elastickv_tests::operator::{admin_on_cluster, command, endpoint_flag};
use elastickv_tests::redis::Reply;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_types::Timestamp;
use serde_json::{Value, json};

use super::{YES, content, put, run_on, schedule, wait_until_covered};

const KEYS: i64 = 200;
const FIELDS: i64 = 2000;
const ITEMS: usize = 100;

#[tokio::test(flavor = "multi_thread")]
async fn flushall_and_delete_table_are_undone_while_other_data_is_in_use() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = ClusterConfig::for_ranges("undo").encrypted().with_redis().with_dynamodb();
    let cluster = config.setting("gc-retention", "1s").start().await?;
    cluster.encrypt().await?;
    cluster.divide_adapters().await?;
    let node = &cluster.nodes()[0];
    schedule(&cluster, &cluster.scratch().join("backups"), "").await?;
    wait_until_covered(&cluster).await?;
    fill_redis(node).await?;
    fill_table(node).await?;
    node.dynamodb().create_table(simple_table("other")).await?;
    put(&cluster, "config/a", "good").await?;
    let table = table_state(node).await?;
    let good = wait_until_covered(&cluster).await?;
    let time = jiff::Timestamp::now();
    // A time includes its whole millisecond, so the deletions must get later timestamps than that.
    wait::until_true("the next millisecond", TIMEOUT, || async {
        let now = node.client().begin().await.map(Timestamp::from_u64);
        now.is_ok_and(|now| now.unix_ms() as i64 > time.as_millisecond())
    })
    .await?;

    node.redis().await?.run("FLUSHALL").await?;
    node.redis().await?.run("SET written later").await?;
    node.dynamodb().run("DeleteTable", json!({"TableName": "orders"})).await?;
    put(&cluster, "config/a", "bad").await?;
    put(&cluster, "config/b", "bad").await?;
    wait_until_collected(&cluster, good).await?;
    wait_until_covered(&cluster).await?;

    let is_done = Cell::new(false);
    let restores = async {
        run_on(&cluster, &format!("backup restore --redis-db all --at {time} {YES}")).await?;
        run_on(&cluster, &format!("backup restore --table orders --at {good} {YES}")).await?;
        let ago = format!("{}ms ago", jiff::Timestamp::now().duration_since(time).as_millis() + 500);
        let line = format!("backup restore --prefix config/ --dry-run {}", endpoint_flag(&cluster));
        ensure!(
            command(&line)?.args(["--at", &ago]).output().await?.status.success(),
            "--at '{ago}' is refused"
        );
        run_on(&cluster, &format!("backup restore --prefix config/ --at {good} {YES}")).await?;
        is_done.set(true);
        Ok(())
    };
    let ((), writes) = tokio::try_join!(restores, use_other_data(node, &is_done))?;

    check_redis(node).await?;
    ensure!(table_state(node).await? == table, "the table differs");
    check_table_is_usable(node).await?;
    let expected = [("config/a".into(), "good".into()), ("other".into(), writes.to_string().into())];
    ensure!(content(&cluster).await? == expected, "the gRPC keys differ");
    let others = node.dynamodb().all_items("Scan", json!({"TableName": "other"})).await?;
    ensure!(others.len() == writes, "{} of {writes} items of the other table are left", others.len());
    check_restore_is_backed_up(&cluster).await?;
    cluster.check_group_digests().await?;
    cluster.finish().await
}

async fn wait_until_collected(cluster: &Cluster, at: u64) -> Result<()> {
    wait::until("garbage collection", TIMEOUT, || async {
        put(cluster, "other", "0").await?;
        cluster.nodes()[0].redis().await?.run("MSET a 1 b 2 c 3 d 4").await?;
        let read = admin_on_cluster(cluster, &format!("kv get config/a --at {at}")).await?;
        read.expect_error(3, "ReadTimestampCompacted").map(drop)
    })
    .await
}

/// No request may fail. Returns the number of rounds.
async fn use_other_data(node: &Node, is_done: &Cell<bool>) -> Result<usize> {
    let (mut dynamodb, mut rounds) = (node.dynamodb(), 0);
    while !is_done.get() {
        rounds += 1;
        node.client().put("other".into(), rounds.to_string().into(), Default::default()).await?;
        dynamodb
            .run("PutItem", json!({"TableName": "other", "Item": {"pk": {"S": rounds.to_string()}}}))
            .await?;
    }
    Ok(rounds)
}

pub async fn fill_redis(node: &Node) -> Result<()> {
    let mut redis = node.redis().await?;
    let pairs = |count| Vec::from_iter((0..count).map(|number| format!("k{number} v{number}"))).join(" ");
    redis.run(&format!("MSET {}", pairs(KEYS))).await?;
    redis.run(&format!("HSET large {}", pairs(FIELDS))).await?;
    for line in ["SET expiring soon EX 1000", "SELECT 3", "RPUSH list a b c"] {
        redis.run(line).await?;
    }
    Ok(())
}

async fn check_redis(node: &Node) -> Result<()> {
    let mut redis = node.redis().await?;
    for (line, expected) in [
        ("DBSIZE", Reply::Integer(KEYS + 2)),
        ("GET k17", Reply::bulk("v17")),
        ("GET written", Reply::Nil),
        ("HSET large one more", Reply::Integer(1)),
        ("HLEN large", Reply::Integer(FIELDS + 1)),
        ("PERSIST expiring", Reply::Integer(1)),
        ("SELECT 3", Reply::Status("OK".to_owned())),
        ("LLEN list", Reply::Integer(3)),
    ] {
        let found = redis.run(line).await?;
        ensure!(found == expected, "{line}: {found:?}");
    }
    redis.run("SELECT 0").await?;
    ensure!(redis.run("HGETALL large").await?.items()?.len() as i64 == 2 * (FIELDS + 1));
    Ok(())
}

fn order(number: usize) -> Value {
    json!({"TableName": "orders", "Item": {"pk": {"S": format!("o{number}")}, "customer": {"S": format!("c{}", number % 10)}}})
}

pub async fn fill_table(node: &Node) -> Result<()> {
    let (mut dynamodb, mut table) = (node.dynamodb(), simple_table("orders"));
    table["AttributeDefinitions"] = json!([{"AttributeName": "pk", "AttributeType": "S"}, {"AttributeName": "customer", "AttributeType": "S"}]);
    table["GlobalSecondaryIndexes"] = json!([{
        "IndexName": "by-customer",
        "KeySchema": [{"AttributeName": "customer", "KeyType": "HASH"}],
        "Projection": {"ProjectionType": "ALL"},
    }]);
    dynamodb.create_table(table).await?;
    for number in 0..ITEMS {
        dynamodb.run("PutItem", order(number)).await?;
    }
    wait_for_counts(node, ITEMS).await
}

async fn wait_for_counts(node: &Node, items: usize) -> Result<()> {
    wait::until("the counts of the table and its index", TIMEOUT, || async {
        let table =
            node.dynamodb().run("DescribeTable", json!({"TableName": "orders"})).await?["Table"].take();
        ensure!(
            table["ItemCount"] == items && table["GlobalSecondaryIndexes"][0]["ItemCount"] == items,
            "{table}"
        );
        Ok(())
    })
    .await
}

/// The description with its counts, the items, and the items of the index.
async fn table_state(node: &Node) -> Result<(Value, Vec<Value>, Vec<Value>)> {
    let mut dynamodb = node.dynamodb();
    Ok((
        dynamodb.run("DescribeTable", json!({"TableName": "orders"})).await?,
        dynamodb.all_items("Scan", json!({"TableName": "orders"})).await?,
        dynamodb.all_items("Scan", json!({"TableName": "orders", "IndexName": "by-customer"})).await?,
    ))
}

async fn check_table_is_usable(node: &Node) -> Result<()> {
    node.dynamodb().run("PutItem", order(ITEMS)).await?;
    wait_for_counts(node, ITEMS + 1).await?;
    let query = json!({
        "TableName": "orders",
        "IndexName": "by-customer",
        "KeyConditionExpression": "customer = :c",
        "ExpressionAttributeValues": {":c": {"S": "c0"}},
    });
    let found = node.dynamodb().all_items("Query", query).await?.len();
    ensure!(found == ITEMS / 10 + 1, "the index has {found} items of the customer");
    Ok(())
}

/// The increments contain the restores. The drill proves that with the digest of the running cluster.
async fn check_restore_is_backed_up(cluster: &Cluster) -> Result<()> {
    for node in cluster.nodes() {
        cluster.terminate(node.index).await?;
        node.process.change(|config| config.arguments.retain(|flag| flag != "--gc-retention=1s"));
        cluster.start(node.index)?;
        cluster.settle(TIMEOUT).await?;
    }
    wait_until_covered(cluster).await?;
    let server = elastickv_tests::workspace::testing_server()?;
    let line =
        format!("backup drill --kek file:{} --server {}", cluster.kek_file().display(), server.display());
    let drill = run_on(cluster, &line).await?;
    ensure!(drill["equal"] == true && drill["compared_with"] == "cluster", "{drill}");
    ensure!(super::number(&drill["values"]).context("no values")? > KEYS as u64, "{drill}");
    Ok(())
}
