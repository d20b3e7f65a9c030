//! Every DynamoDB operation.

use anyhow::{Context, Result, bail};
use elastickv_tests::dynamodb::{DynamoClient, simple_table};
use elastickv_tests::workspace;
use serde_json::{Value as Json, json};

use super::{Team, names_in_tables};

/// These operations may succeed. Their responses must not name the other team.
const LISTINGS: [&str; 5] =
    ["DescribeEndpoints", "DescribeLimits", "ListBackups", "ListStreams", "ListTables"];

/// A table with an item, a stream and a backup. The attacker knows all their identifiers.
struct Target {
    table: String,
    arn: Json,
    stream: Json,
    shard: Json,
    iterator: Json,
    backup: Json,
}

impl Target {
    async fn create(client: &mut DynamoClient, table: &str) -> Result<Self> {
        let mut definition = simple_table(table);
        definition["StreamSpecification"] = json!({"StreamEnabled": true, "StreamViewType": "NEW_IMAGE"});
        client.create_table(definition).await?;
        let recovery = json!({"PointInTimeRecoveryEnabled": true});
        let request = json!({"TableName": table, "PointInTimeRecoverySpecification": recovery});
        client.run("UpdateContinuousBackups", request).await?;
        client
            .run("PutItem", json!({"TableName": table, "Item": {"pk": {"S": "a"}, "v": {"S": table}}}))
            .await?;
        let mut description = client.run("DescribeTable", json!({"TableName": table})).await?["Table"].take();
        let (arn, stream) = (description["TableArn"].take(), description["LatestStreamArn"].take());
        let mut described = client.run("DescribeStream", json!({"StreamArn": stream})).await?;
        let shard = described["StreamDescription"]["Shards"][0]["ShardId"].take();
        let request = json!({"StreamArn": stream, "ShardId": shard, "ShardIteratorType": "TRIM_HORIZON"});
        let iterator = client.run("GetShardIterator", request).await?["ShardIterator"].take();
        let mut created =
            client.run("CreateBackup", json!({"TableName": table, "BackupName": table})).await?;
        let backup = created["BackupDetails"]["BackupArn"].take();
        Ok(Self { table: table.to_owned(), arn, stream, shard, iterator, backup })
    }

    /// The requests of one operation against this table. `own` belongs to the attacker.
    fn requests(&self, operation: &str, own: &Self) -> Result<Vec<Json>> {
        let Self { table, arn, stream, shard, iterator, backup } = self;
        let key = json!({"pk": {"S": "a"}});
        let (item, own_item) =
            (json!({"TableName": table, "Key": key}), json!({"TableName": own.table, "Key": key}));
        let select = |table: &str| format!("SELECT * FROM \"{table}\" WHERE pk = 'a'");
        let delete = |table: &str| format!("DELETE FROM \"{table}\" WHERE pk = 'a'");
        let with = |name: &str, value: Json| vec![json!({"TableName": table, name: value})];
        let restore = |source: &str, target: &str| json!({"SourceTableName": source, "TargetTableName": target, "UseLatestRestorableTime": true});
        Ok(match operation {
            "DeleteTable" | "DescribeTable" | "DescribeContinuousBackups" | "DescribeTimeToLive" | "Scan" => {
                vec![json!({"TableName": table}), json!({"TableName": arn})]
            }
            "GetItem" | "DeleteItem" | "UpdateItem" => vec![item],
            "PutItem" => with("Item", key),
            "Query" => vec![json!({"TableName": table, "KeyConditionExpression": "pk = :a",
                                   "ExpressionAttributeValues": {":a": {"S": "a"}}})],
            "BatchGetItem" => {
                vec![json!({"RequestItems": {table: {"Keys": [key]}, &own.table: {"Keys": [key]}}})]
            }
            "BatchWriteItem" => vec![json!({"RequestItems": {table: [{"DeleteRequest": {"Key": key}}]}})],
            "TransactGetItems" => vec![json!({"TransactItems": [{"Get": own_item}, {"Get": item}]})],
            "TransactWriteItems" => {
                let check =
                    json!({"TableName": table, "Key": key, "ConditionExpression": "attribute_exists(v)"});
                [json!({"Delete": item}), json!({"ConditionCheck": check})]
                    .map(|other| json!({"TransactItems": [{"Delete": own_item}, other]}))
                    .to_vec()
            }
            "ExecuteStatement" => {
                vec![json!({"Statement": select(table)}), json!({"Statement": delete(table)})]
            }
            "BatchExecuteStatement" => [select(table), delete(table)]
                .map(|text| json!({"Statements": [{"Statement": text}]}))
                .to_vec(),
            "ExecuteTransaction" => {
                [[select(&own.table), select(table)], [delete(&own.table), delete(table)]]
                    .map(|texts| json!({"TransactStatements": texts.map(|text| json!({"Statement": text}))}))
                    .to_vec()
            }
            "CreateTable" => vec![simple_table("blue-new")],
            "UpdateTable" => with("DeletionProtectionEnabled", json!(false)),
            "UpdateTimeToLive" => {
                with("TimeToLiveSpecification", json!({"Enabled": true, "AttributeName": "t"}))
            }
            "UpdateContinuousBackups" => {
                with("PointInTimeRecoverySpecification", json!({"PointInTimeRecoveryEnabled": false}))
            }
            "CreateBackup" => with("BackupName", json!("stolen")),
            "DeleteBackup" | "DescribeBackup" => vec![json!({"BackupArn": backup})],
            "RestoreTableFromBackup" => vec![
                json!({"BackupArn": backup, "TargetTableName": "red-stolen"}),
                json!({"BackupArn": own.backup, "TargetTableName": "blue-planted"}),
            ],
            "RestoreTableToPointInTime" => {
                vec![restore(table, "red-stolen"), restore(&own.table, "blue-planted")]
            }
            "DescribeStream" => vec![json!({"StreamArn": stream})],
            "GetShardIterator" => {
                vec![json!({"StreamArn": stream, "ShardId": shard, "ShardIteratorType": "LATEST"})]
            }
            "GetRecords" => vec![json!({"ShardIterator": iterator})],
            "DeleteResourcePolicy" | "GetResourcePolicy" | "ListTagsOfResource" => {
                vec![json!({"ResourceArn": arn})]
            }
            "PutResourcePolicy" => {
                let statement =
                    json!({"Effect": "Allow", "Principal": "*", "Action": "dynamodb:*", "Resource": arn});
                let policy = json!({"Version": "2012-10-17", "Statement": [statement]});
                vec![json!({"ResourceArn": arn, "Policy": policy.to_string()})]
            }
            "TagResource" => vec![json!({"ResourceArn": arn, "Tags": [{"Key": "k", "Value": "v"}]})],
            "UntagResource" => vec![json!({"ResourceArn": arn, "TagKeys": ["k"]})],
            _ => bail!("add a request for {operation}"),
        })
    }
}

async fn contents(client: &mut DynamoClient) -> Result<Vec<Json>> {
    let mut contents = Vec::new();
    for operation in ["ListTables", "ListBackups", "DescribeTable", "DescribeTimeToLive", "Scan"] {
        contents.push(client.call(operation, &json!({"TableName": "blue-orders"})).await?.body);
    }
    Ok(contents)
}

/// Returns what the attacker could do.
pub async fn attack(red: &Team<'_>, blue: &Team<'_>) -> Result<Vec<String>> {
    let nodes = red.cluster.nodes();
    let mut owner = blue.dynamodb(&nodes[0])?;
    let target = Target::create(&mut owner, "blue-orders").await?;
    let own = Target::create(&mut red.dynamodb(&nodes[0])?, "red-orders").await?;
    let before = contents(&mut owner).await?;
    let page = std::fs::read_to_string(workspace::root().join("docs/dynamodb-operations.md"))?;
    let (mut breaches, mut count) = (Vec::new(), 0);
    for (operation, node) in names_in_tables(&page).zip(nodes.iter().cycle()) {
        let mut client = red.dynamodb(node)?;
        if LISTINGS.contains(&operation) {
            let listing = client.run(operation, json!({})).await.context(operation.to_owned())?.to_string();
            breaches.extend(listing.contains(blue.name).then(|| format!("{operation}: {listing}")));
            continue;
        }
        for request in target.requests(operation, &own)? {
            let response = client.call(operation, &request).await?;
            let is_refused = response.exception() == Some("AccessDeniedException")
                || response.body["Responses"][0]["Error"]["Code"] == "AccessDenied";
            breaches.extend((!is_refused).then(|| format!("{operation} {request}: {}", response.body)));
            count += 1;
        }
    }
    breaches.extend((contents(&mut owner).await? != before).then(|| "the data has changed".to_owned()));
    println!("DynamoDB: {count} attacks with {} operations", names_in_tables(&page).count());
    Ok(breaches)
}
