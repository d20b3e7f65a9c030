//! After the cutovers and a rewrite, no file contains the name of a table or an attribute value, except for sort keys.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use elastickv_tests::canaries::{self, Canary, CanarySearch};
use elastickv_tests::cluster::Cluster;
use elastickv_tests::dynamodb::DynamoClient;
use elastickv_tests::operator::admin_on_cluster;
use elastickv_tests::test_slots;
use elastickv_tests::wait::TIMEOUT;
use serde_json::{Value as Json, json};

use crate::dynamodb::common::steady_config;
use crate::ranges::back_up_with_small_ranges;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn only_sort_keys_stay_readable_after_encryption_is_enabled() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = steady_config("dynamodb-leaks").encrypted().start().await?;
    let before = Secrets::write(&cluster).await?;
    stop_all(&cluster).await?;
    for node in cluster.nodes() {
        let (found, all) = (before.found_below(&node.data_dir)?, before.canaries.len());
        println!("{}, before the cutovers: {} of {all} canaries", node.name, found.len());
        ensure!(found.len() == all, "the search must find all plaintext, but has found only {found:?}");
    }

    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    cluster.encrypt().await?;
    admin_on_cluster(&cluster, "encryption rewrite").await?.expect_status(0)?;
    // The rewrite would also erase plaintext that newer writes have leaked, so these come after it.
    let after = Secrets::write(&cluster).await?;
    for secrets in [&before, &after] {
        secrets.check_readable(&mut cluster.nodes()[0].dynamodb()).await?;
    }
    for node in cluster.nodes() {
        node.client().snapshot(false).await?;
    }
    back_up_with_small_ranges(&cluster).await?;
    stop_all(&cluster).await?;
    for (time, secrets) in [("before", &before), ("after", &after)] {
        // This directory also contains the logs.
        let found = secrets.found_below(cluster.scratch())?;
        println!("all nodes, written {time} the cutovers: {found:?} of {} canaries", secrets.canaries.len());
        ensure!(found == ["sort key", "sort key of an index"], "the files contain {found:?}");
    }
    cluster.finish().await
}

pub async fn stop_all(cluster: &Cluster) -> Result<()> {
    cluster.settle(TIMEOUT).await?;
    for index in cluster.node_indexes() {
        ensure!(cluster.terminate(index).await?.success(), "a node has failed");
    }
    Ok(())
}

/// Random data in one table, and in its indexes, stream, backup and tags.
#[derive(Debug, Default)]
struct Secrets {
    table: String,
    /// Each canary with the place where it was written.
    canaries: Vec<(&'static str, Canary)>,
    item: Json,
    /// Only the stream and the backup still contain this string.
    deleted: String,
    stream_arn: Json,
    backup_arn: Json,
}

impl Secrets {
    async fn write(cluster: &Cluster) -> Result<Self> {
        let (mut secrets, mut client) = (Self::default(), cluster.nodes()[0].dynamodb());
        secrets.table = secrets.text("table name");
        let table = &secrets.table.clone();
        let created = client.run("CreateTable", secrets.table_definition()).await?;
        secrets.stream_arn = created["TableDescription"]["LatestStreamArn"].clone();
        client.wait_until_active(table).await?;
        let tags = json!([{"Key": secrets.text("tag key"), "Value": secrets.text("tag value")}]);
        client
            .run("TagResource", json!({"ResourceArn": created["TableDescription"]["TableArn"], "Tags": tags}))
            .await?;

        secrets.item = secrets.new_item();
        let put = json!({"TableName": table, "Item": secrets.item});
        // The leader stores its responses to writes that the other nodes forward.
        for node in cluster.nodes() {
            let mut changed = put.clone();
            changed["Item"]["changed"] = json!({"BOOL": true});
            node.dynamodb().run("PutItem", changed).await?;
            node.dynamodb()
                .run("PutItem", json!({"TableName": table, "Item": secrets.item, "ReturnValues": "ALL_OLD"}))
                .await?;
        }
        // Errors must not bring values into the logs.
        for condition in ["attribute_not_exists(pk) AND pk = :value", "pk = = :value"] {
            let mut request = put.clone();
            request["ConditionExpression"] = json!(condition);
            request["ExpressionAttributeValues"] = json!({":value": secrets.item["string"]});
            request["ReturnValuesOnConditionCheckFailure"] = json!("ALL_OLD");
            ensure!(client.call("PutItem", &request).await?.status == 400, "{condition} must fail");
        }
        secrets.write_deleted_item(&mut client).await?;
        Ok(secrets)
    }

    fn table_definition(&self) -> Json {
        let schema = |partition, sort| {
            json!([
                {"AttributeName": partition, "KeyType": "HASH"},
                {"AttributeName": sort, "KeyType": "RANGE"},
            ])
        };
        let keys = ["pk", "sk", "index_pk", "index_sk"]
            .map(|name| json!({"AttributeName": name, "AttributeType": "S"}));
        json!({
            "TableName": self.table,
            "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": schema("pk", "sk"),
            "AttributeDefinitions": keys,
            "GlobalSecondaryIndexes": [{
                "IndexName": "global",
                "KeySchema": schema("index_pk", "index_sk"),
                "Projection": {"ProjectionType": "ALL"},
            }],
            "LocalSecondaryIndexes": [{
                "IndexName": "local",
                "KeySchema": schema("pk", "index_sk"),
                "Projection": {"ProjectionType": "INCLUDE", "NonKeyAttributes": ["string", "map"]},
            }],
            "StreamSpecification": {"StreamEnabled": true, "StreamViewType": "NEW_AND_OLD_IMAGES"},
        })
    }

    fn new_item(&mut self) -> Json {
        json!({
            "pk": {"S": self.text("partition key")},
            "sk": {"S": self.text("sort key")},
            "index_pk": {"S": self.text("partition key of an index")},
            "index_sk": {"S": self.text("sort key of an index")},
            "string": {"S": self.text("string")},
            "number": {"N": self.number("number")},
            "binary": {"B": self.binary("binary")},
            "strings": {"SS": [self.text("string set")]},
            "numbers": {"NS": [self.number("number set")]},
            "binaries": {"BS": [self.binary("binary set")]},
            "list": {"L": [{"S": self.text("list")}]},
            "map": {"M": {self.text("map key"): {"S": self.text("map value")}}},
            self.text("attribute name"): {"BOOL": true},
        })
    }

    async fn write_deleted_item(&mut self, client: &mut DynamoClient) -> Result<()> {
        self.deleted = self.text("deleted item");
        let key = json!({"pk": {"S": self.deleted}, "sk": {"S": "deleted"}});
        let update = json!({
            "TableName": self.table,
            "Key": key,
            "UpdateExpression": "SET secret = :value",
            "ExpressionAttributeValues": {":value": {"S": self.text("update in a transaction")}},
        });
        client
            .run(
                "TransactWriteItems",
                json!({"ClientRequestToken": self.table, "TransactItems": [{"Update": update}]}),
            )
            .await?;
        let backup =
            client.run("CreateBackup", json!({"TableName": self.table, "BackupName": self.table})).await?;
        self.backup_arn = backup["BackupDetails"]["BackupArn"].clone();
        client.run("DeleteItem", json!({"TableName": self.table, "Key": key})).await.map(drop)
    }

    /// Prove that the cluster really stores the secrets in all these places.
    async fn check_readable(&self, client: &mut DynamoClient) -> Result<()> {
        let indexed =
            client.all_items("Scan", json!({"TableName": self.table, "IndexName": "global"})).await?;
        ensure!(indexed == [self.item.clone()], "the index contains {indexed:?}");

        let stream = client.run("DescribeStream", json!({"StreamArn": self.stream_arn})).await?;
        let mut records = String::new();
        for shard in stream["StreamDescription"]["Shards"].as_array().context("no shards")? {
            let start = json!({
                "StreamArn": self.stream_arn,
                "ShardId": shard["ShardId"],
                "ShardIteratorType": "TRIM_HORIZON",
            });
            let iterator = client.run("GetShardIterator", start).await?;
            records += &client.run("GetRecords", iterator).await?.to_string();
        }
        ensure!(records.contains(&self.deleted), "the stream contains {records}");

        let restored = format!("{}-restored", self.table);
        client
            .run("RestoreTableFromBackup", json!({"BackupArn": self.backup_arn, "TargetTableName": restored}))
            .await?;
        client.wait_until_active(&restored).await?;
        let items = client.all_items("Scan", json!({"TableName": restored})).await?;
        ensure!(items.iter().any(|item| item["pk"]["S"] == self.deleted), "the backup contains {items:?}");
        Ok(())
    }

    /// The places whose canaries are in a file.
    fn found_below(&self, dir: &Path) -> Result<Vec<&'static str>> {
        let canaries: Vec<_> = self.canaries.iter().map(|(_, canary)| *canary).collect();
        let found = CanarySearch::of(&canaries)?.below(dir)?;
        Ok(found.canaries.iter().map(|number| self.canaries[*number].0).collect())
    }

    fn text(&mut self, place: &'static str) -> String {
        let canary = [(); canaries::BYTES].map(|()| rand::random_range(b'a'..=b'z'));
        self.canaries.push((place, canary));
        String::from_utf8_lossy(&canary).into_owned()
    }

    fn binary(&mut self, place: &'static str) -> String {
        let canary: Canary = rand::random();
        self.canaries.push((place, canary));
        STANDARD.encode(canary)
    }

    /// A number has two canaries: a response contains its digits, and an item contains it as a LEB128 integer.
    fn number(&mut self, place: &'static str) -> String {
        let number = rand::random_range(10_u128.pow(37)..10_u128.pow(38)) | 1;
        let digits = number.to_string();
        let leb128 = |at: usize| number.checked_shr(7 * at as u32).unwrap_or(0) as u8 | 0x80;
        self.canaries.push((place, std::array::from_fn(|at| digits.as_bytes()[at])));
        // The search uses only the first 16 bytes.
        self.canaries.push((place, std::array::from_fn(leb128)));
        digits
    }
}
