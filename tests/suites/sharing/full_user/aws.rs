//! Each operation gets one large request that has the members of all operations.

use anyhow::{Context, Result, ensure};
use elastickv_tests::sqs;
use serde_json::{Map, Value, json};

use super::{Tenant, by_destructiveness, repeat, text};

const DYNAMODB_OPERATIONS: &str = include_str!("../../../../docs/dynamodb-operations.md");
const SQS_OPERATIONS: &str = include_str!("../../../../server/protocols/sqs/src/api/mod.rs");
const S3_OPERATIONS: &str = include_str!("../../../../server/protocols/s3/src/api/mod.rs");
const ITEMS: u32 = 10;
const ITEM_BYTES: usize = 380 << 10;
const MESSAGE_BYTES: usize = 250 << 10;
/// An object of this size is stored in the row of its metadata.
const OBJECT_BYTES: usize = 60 << 10;

/// The words of each row in the table `OPERATIONS` of a source file.
fn rows(source: &str) -> Vec<Vec<&str>> {
    let table = source.lines().skip_while(|line| !line.contains("OPERATIONS: &[")).skip(1);
    let rows = table.take_while(|line| *line != "];").filter(|line| !line.contains("//"));
    let mut rows = Vec::from_iter(rows.map(|line| Vec::from_iter(line.split_whitespace())));
    rows.sort_by_key(|row| by_destructiveness(row[0]));
    rows
}

/// Writes the large values. Returns the receipt handle of a message.
pub async fn prepare(user: &Tenant<'_>) -> Result<Value> {
    for number in 0..ITEMS {
        let item =
            json!({"pk": {"S": number.to_string()}, "text": {"S": text(ITEM_BYTES)}, "other": {"S": "a"}});
        user.dynamodb(0).run("PutItem", json!({"TableName": "noisy", "Item": item})).await?;
        user.sqs(0).send("noisy", &text(MESSAGE_BYTES)).await?;
    }
    user.s3(0).run("PUT /noisy/object", text(OBJECT_BYTES)).await?;
    let received = user.sqs(0).receive("noisy", json!({"WaitTimeSeconds": 20})).await?;
    Ok(received.first().context("no message")?.json["ReceiptHandle"].clone())
}

fn policy(action: &str, resource: &str) -> String {
    let statement = json!({"Sid": text(7000), "Effect": "Allow", "Principal": {"AWS": "123456789012"}, "Action": action, "Resource": resource});
    json!({"Version": "2012-10-17", "Statement": [statement]}).to_string()
}

fn table_request(number: u32) -> Value {
    let arn = "arn:aws:dynamodb:us-east-1:123456789012:table/noisy";
    let key = json!({"pk": {"S": (number % ITEMS).to_string()}});
    let statement = format!("DELETE FROM noisy WHERE pk = '{}'", text(2000));
    let index = json!({
        "IndexName": format!("index{number}"),
        "KeySchema": [{"AttributeName": "other", "KeyType": "HASH"}],
        "Projection": {"ProjectionType": "ALL"},
    });
    let check =
        json!({"TableName": "noisy", "Key": key, "ConditionExpression": "attribute_not_exists(absent)"});
    json!({
        "TableName": "noisy",
        "ResourceArn": arn,
        "Key": key,
        "Item": {"pk": key["pk"], "text": {"S": text(ITEM_BYTES)}},
        "UpdateExpression": "REMOVE other",
        "Statement": statement,
        "Statements": [{"Statement": statement}],
        "TransactStatements": [{"Statement": statement}],
        "TransactItems": [{"ConditionCheck": check}],
        "ClientRequestToken": text(36),
        "RequestItems": {"noisy": [{"DeleteRequest": {"Key": {"pk": {"S": text(2000)}}}}]},
        "Tags": Vec::from_iter((0..35).map(|tag| json!({"Key": tag.to_string(), "Value": text(256)}))),
        "TagKeys": [number.to_string()],
        "Policy": policy("dynamodb:Scan", arn),
        "BackupName": format!("backup{number}"),
        "TimeToLiveSpecification": {"Enabled": number.is_multiple_of(2), "AttributeName": "ends"},
        "PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": number.is_multiple_of(2)},
        "AttributeDefinitions": [{"AttributeName": "other", "AttributeType": "S"}],
        "GlobalSecondaryIndexUpdates": [{"Create": index}],
    })
}

pub async fn attack_table(user: &Tenant<'_>) -> Result<u32> {
    let mut client = user.dynamodb(0);
    let rows = DYNAMODB_OPERATIONS
        .lines()
        .filter(|row| row.split('|').nth(2).is_some_and(|it| it.contains("write")));
    let mut operations = Vec::from_iter(rows.filter_map(|row| row.split('`').nth(1)));
    ensure!(operations.len() >= 20, "{operations:?}");
    operations.sort_by_key(|name| by_destructiveness(name));
    let refused = client.call("UpdateTable", &table_request(0)).await?;
    ensure!(
        refused.status == 400 && format!("{refused:?}").contains("quota"),
        "a full table gets an index: {refused:?}"
    );
    let mut accepted = 0;
    for operation in operations {
        accepted +=
            repeat(async |number| Ok(client.call(operation, &table_request(number)).await?.status == 200))
                .await?;
    }
    Ok(accepted)
}

fn queue_request(number: u32, receipt: &Value) -> Value {
    let entry = json!({"Id": "a", "ReceiptHandle": receipt, "VisibilityTimeout": number % 2, "MessageBody": text(1000)});
    json!({
        "QueueName": "noisy",
        "MessageBody": text(MESSAGE_BYTES),
        "ReceiptHandle": receipt,
        "VisibilityTimeout": 0,
        "MaxNumberOfMessages": 10,
        "Entries": [entry],
        "Attributes": {"Policy": policy("sqs:ListQueues", &sqs::arn("noisy"))},
        "Tags": Map::from_iter((0..50).map(|tag| (tag.to_string(), text(256).into()))),
        "TagKeys": [number.to_string()],
        "Label": format!("label{}", number % 5),
        "AWSAccountIds": ["123456789012"],
        "Actions": ["*"],
        "SourceArn": sqs::arn("noisy"),
    })
}

pub async fn attack_queue(user: &Tenant<'_>, receipt: &Value) -> Result<u32> {
    let mut client = user.sqs(0);
    let rows = Vec::from_iter(rows(SQS_OPERATIONS).into_iter().filter(|row| row[1] != "Read"));
    ensure!(rows.len() >= 15, "{rows:?}");
    let mut accepted = 0;
    for row in rows {
        let attempt = async |number| {
            Ok(client.call(row[0], "noisy", queue_request(number, receipt)).await?.status == 200)
        };
        accepted += repeat(attempt).await?;
    }
    Ok(accepted)
}

/// S3 has one kind of document for each operation. The repetitions take turns with them.
fn document(number: u32) -> String {
    let many = |count, part: &dyn Fn(u32) -> String| String::from_iter((0..count).map(part));
    let tags = many(10, &|tag| format!("<Tag><Key>{tag}</Key><Value>{}</Value></Tag>", text(256)));
    match number % 6 {
        0 => format!("<Tagging><TagSet>{tags}</TagSet></Tagging>"),
        1 => format!(
            "<Delete>{}</Delete>",
            many(100, &|_| format!("<Object><Key>{}</Key></Object>", text(1000)))
        ),
        2 => {
            let rule = |_| {
                format!(
                    "<CORSRule><AllowedMethod>GET</AllowedMethod><AllowedOrigin>{}</AllowedOrigin></CORSRule>",
                    text(500)
                )
            };
            format!("<CORSConfiguration>{}</CORSConfiguration>", many(100, &rule))
        }
        3 => {
            let action = "<Status>Enabled</Status><Expiration><Days>9</Days></Expiration>";
            let rule = |_| format!("<Rule><Filter><Prefix>{}</Prefix></Filter>{action}</Rule>", text(500));
            format!("<LifecycleConfiguration>{}</LifecycleConfiguration>", many(100, &rule))
        }
        4 => "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>".to_owned(),
        _ => String::new(),
    }
}

pub async fn attack_bucket(user: &Tenant<'_>) -> Result<u32> {
    let mut client = user.s3(0);
    let rows =
        Vec::from_iter(rows(S3_OPERATIONS).into_iter().filter(|row| !matches!(row[1], "GET" | "HEAD")));
    ensure!(rows.len() >= 30, "{rows:?}");
    let mut accepted = 0;
    for row in rows {
        let path = if row[2] == "Object" { "/noisy/object" } else { "/noisy" };
        let line = format!("{} {path}?{}", row[1], row[3].trim_matches('"'));
        let line = line.trim_end_matches('?');
        let mut headers = vec![("x-amz-acl", "private")];
        headers.extend(row[0].contains("Copy").then_some(("x-amz-copy-source", "/noisy/object")));
        accepted += repeat(async |number| {
            // The node may close the connection before it has read a refused body.
            Ok(client
                .call(line, &headers, document(number))
                .await
                .is_ok_and(|response| response.status < 300))
        })
        .await?;
    }
    Ok(accepted)
}
