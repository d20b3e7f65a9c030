//! The background work on tables: index backfill, backups, restores, TTL, and the removal of deleted rows.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::Consistency::Stale;
use elastickv_tests::cluster::Node;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_types::key_spaces::is_bookkeeping;
use jiff::Timestamp;
use serde_json::{Value as Json, json};

use crate::dynamodb::common::{item_row, simple_table, steady_config};

/// The server handles 200 items per step.
const ITEMS: usize = 2_000;
const SECONDS_PER_YEAR: i64 = 365 * 24 * 3600;

/// Items by their key.
type Items = BTreeMap<String, Json>;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn background_work_survives_the_leader_and_leaves_nothing_behind() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = steady_config("dynamodb-tables").setting("gc-retention", "27h").start().await?;
    let [leader, node, _] = cluster.leader_and_followers().await?;
    let (mut client, mut items) = (node.dynamodb(), Items::new());
    check_expiry_skips_junk_rows(leader).await?;
    client.create_table(simple_table("source")).await?;
    check_missing_features_are_refused(node).await?;
    write(node, &mut items, (0..ITEMS).map(|number| (number, Some(item(number, "old"))))).await?;
    let (original, original_time) = (items.clone(), enable_recovery(node).await?);

    let created = client.run("CreateBackup", json!({"TableName": "source", "BackupName": "backup"})).await?;
    ensure!(created["BackupDetails"]["BackupStatus"] == "CREATING", "{created}");
    let backup = json!({"BackupArn": created["BackupDetails"]["BackupArn"]});
    add_index(node).await?;
    // The items change, and the leader dies, as soon as the first steps are done.
    for first in (0..ITEMS).step_by(10) {
        let changes =
            (first..first + 10).map(|number| (number, (number % 3 > 0).then(|| item(number, "new"))));
        write(node, &mut items, changes).await?;
        let details = &repeat(node, "DescribeBackup", &backup).await?["BackupDescription"]["BackupDetails"];
        if details["BackupSizeBytes"] != 0 && cluster.kill(&[leader.index])? > 0 {
            println!("the leader was killed while the backup was {}", details["BackupStatus"]);
        }
        if details["BackupStatus"] == "AVAILABLE" {
            break;
        }
    }
    client.wait_until_active("source").await?;
    check_contents(node, "source", &items).await?;
    wait::until("the backup", TIMEOUT, || async {
        let body = node.dynamodb().run("DescribeBackup", backup.clone()).await?;
        ensure!(body["BackupDescription"]["BackupDetails"]["BackupStatus"] == "AVAILABLE", "{body}");
        Ok(())
    })
    .await?;

    let from_backup = json!({"BackupArn": backup["BackupArn"], "TargetTableName": "from-backup"});
    let from_past = json!({"SourceTableName": "source", "TargetTableName": "from-past", "RestoreDateTime": original_time});
    client.run("RestoreTableFromBackup", from_backup).await?;
    client.run("RestoreTableToPointInTime", from_past).await?;
    client.run("DeleteBackup", backup).await?;
    for table in ["from-backup", "from-past"] {
        client.wait_until_active(table).await?;
        check_contents(node, table, &original).await?;
        client.run("DeleteTable", json!({"TableName": table})).await?;
    }

    check_expiry(node, items).await?;
    ensure!(count_rows(node).await? > ITEMS, "the test does not find the rows");
    client.run("DeleteTable", json!({"TableName": "source"})).await?;
    wait::until("all rows to be deleted", TIMEOUT, || async {
        let left = count_rows(node).await?;
        ensure!(left == 0, "{left} rows are left");
        Ok(())
    })
    .await?;
    cluster.finish().await
}

async fn check_missing_features_are_refused(node: &Node) -> Result<()> {
    let (arn, policy) =
        ("arn:aws:dynamodb:us-east-1:123456789012:table/source", json!({"Statement": {"Effect": "Deny"}}));
    for (operation, request) in [
        (
            "UpdateTable",
            json!({"TableName": arn, "ReplicaUpdates": [{"Create": {"RegionName": "eu-west-1"}}]}),
        ),
        ("PutResourcePolicy", json!({"ResourceArn": arn, "Policy": policy.to_string()})),
    ] {
        let error =
            node.dynamodb().run(operation, request).await.err().context("the request was accepted")?;
        ensure!(format!("{error:#}").contains("elastickv does not"), "{error:#}");
    }
    Ok(())
}

fn item(number: usize, color: &str) -> Json {
    json!({"pk": {"S": number.to_string()}, "color": {"S": color}})
}

/// Run an idempotent operation until the cluster has a leader that executes it.
async fn repeat(node: &Node, operation: &str, body: &Json) -> Result<Json> {
    wait::until(operation, TIMEOUT, || async { node.dynamodb().run(operation, body.clone()).await }).await
}

/// Put or delete items, both in the table and in `items`.
async fn write(
    node: &Node,
    items: &mut Items,
    changes: impl Iterator<Item = (usize, Option<Json>)>,
) -> Result<()> {
    let request = |(number, item): (usize, Option<Json>)| match item {
        Some(item) => {
            items.insert(number.to_string(), item.clone());
            json!({"PutRequest": {"Item": item}})
        }
        None => {
            items.remove(&number.to_string());
            json!({"DeleteRequest": {"Key": {"pk": {"S": number.to_string()}}}})
        }
    };
    for batch in changes.map(request).collect::<Vec<_>>().chunks(25) {
        repeat(node, "BatchWriteItem", &json!({"RequestItems": {"source": batch}})).await?;
    }
    Ok(())
}

/// Returns a time that is after all earlier writes and before all later writes.
async fn enable_recovery(node: &Node) -> Result<f64> {
    let request = json!({"TableName": "source", "PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": true}});
    let body = repeat(node, "UpdateContinuousBackups", &request).await?;
    let recovery = &body["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"];
    let time = recovery["EarliestRestorableDateTime"].as_f64().context("no earliest time")?;
    let has_passed = || async { Timestamp::now().as_millisecond() > (time * 1000.0).round() as i64 };
    wait::until_true("the next millisecond", TIMEOUT, has_passed).await?;
    Ok(time)
}

async fn add_index(node: &Node) -> Result<()> {
    let request = json!({
        "TableName": "source",
        "AttributeDefinitions": [{"AttributeName": "color", "AttributeType": "S"}],
        "GlobalSecondaryIndexUpdates": [{"Create": {
            "IndexName": "by-color",
            "KeySchema": [{"AttributeName": "color", "KeyType": "HASH"}],
            "Projection": {"ProjectionType": "ALL"},
        }}],
    });
    let body = node.dynamodb().run("UpdateTable", request).await?;
    ensure!(body["TableDescription"]["GlobalSecondaryIndexes"][0]["Backfilling"] == true, "{body}");
    Ok(())
}

/// The table and each of its indexes must contain exactly these items, and must report their number.
async fn check_contents(node: &Node, table: &str, expected: &Items) -> Result<()> {
    let mut client = node.dynamodb();
    let description = &client.run("DescribeTable", json!({"TableName": table})).await?["Table"];
    let indexes = description["GlobalSecondaryIndexes"].as_array().into_iter().flatten();
    for part in indexes.chain([description]) {
        let request = json!({"TableName": table, "IndexName": part["IndexName"]});
        let mut found = client.all_items("Scan", request.clone()).await?;
        found.sort_by(|left, right| left["pk"]["S"].as_str().cmp(&right["pk"]["S"].as_str()));
        ensure!(
            found.iter().eq(expected.values()),
            "{request}: {} wrong items instead of {}",
            found.len(),
            expected.len()
        );
        ensure!(part["ItemCount"] == expected.len(), "{request}: {part}");
    }
    Ok(())
}

async fn check_expiry(node: &Node, mut items: Items) -> Result<()> {
    let now = Timestamp::now().as_second();
    let expired = json!({"N": format!("{}.5", now - 60)});
    let future = json!({"N": (now + 3600).to_string()});
    let too_old = json!({"N": (now - 6 * SECONDS_PER_YEAR).to_string()});
    let times = [&expired, &future, &too_old, &json!({"S": (now - 60).to_string()})];
    let changes = (0..200).map(|number| {
        let mut item = item(number, "expiring");
        item["expiry"] = times[number % times.len()].clone();
        (number, Some(item))
    });
    write(node, &mut items, changes).await?;

    let request = json!({"TableName": "source", "TimeToLiveSpecification": {"Enabled": true, "AttributeName": "expiry"}});
    repeat(node, "UpdateTimeToLive", &request).await?;
    items.retain(|_, item| item["expiry"] != expired);
    wait::until("the expired items to be deleted", TIMEOUT, || check_contents(node, "source", &items)).await
}

async fn check_expiry_skips_junk_rows(leader: &Node) -> Result<()> {
    let (mut client, grpc) = (leader.dynamodb(), leader.client().as_internal());
    client.create_table(simple_table("junk")).await?;
    let expired = json!({"pk": {"S": "1"}, "expiry": {"N": (Timestamp::now().as_second() - 60).to_string()}});
    client.run("PutItem", json!({"TableName": "junk", "Item": expired})).await?;
    let (item_row, _) = item_row(leader).await?;
    // Both keys sort before the valid rows of their kind.
    let junk_table = Bytes::from_static(b"\xff\xffdt\0");
    for key in [junk_table.clone(), item_row.slice(..item_row.len() - 1)] {
        grpc.put(key, "junk".into(), Bytes::new()).await?;
    }
    let request =
        json!({"TableName": "junk", "TimeToLiveSpecification": {"Enabled": true, "AttributeName": "expiry"}});
    client.run("UpdateTimeToLive", request).await?;
    wait::until("the item behind the junk to be deleted", TIMEOUT, || async {
        let found =
            repeat(leader, "GetItem", &json!({"TableName": "junk", "Key": {"pk": {"S": "1"}}})).await?;
        ensure!(found["Item"].is_null(), "{found}");
        Ok(())
    })
    .await?;
    grpc.delete(junk_table, Bytes::new()).await?;
    client.run("DeleteTable", json!({"TableName": "junk"})).await.map(drop)
}

/// The stored responses to forwarded requests expire by themselves.
async fn count_rows(node: &Node) -> Result<usize> {
    let rows = node.client().as_internal().scan_all(Stale).await?;
    Ok(rows.iter().filter(|(key, _)| !is_bookkeeping(key)).count())
}
