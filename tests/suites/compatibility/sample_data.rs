//! Data of all five protocols. Released samples contain it, so only add to it, and check additions only in later samples.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use elastickv_tests::client::Consistency;
use elastickv_tests::dynamodb::simple_table;
use elastickv_tests::s3::sha256;
use serde_json::{Value, json};

use crate::artifacts::setup::Account;

/// A write, a read, and the reply to the read. `@` stands for the name of the set.
const REDIS: [[&str; 3]; 6] = [
    ["SET @-string text EX 864000", "GET @-string", "text"],
    ["HSET @-hash colour blue", "HGET @-hash colour", "blue"],
    ["RPUSH @-list a b c", "LINDEX @-list 1", "b"],
    ["SADD @-set member", "SRANDMEMBER @-set", "member"],
    ["ZADD @-sorted 1.5 a 2 b", "ZSCORE @-sorted a", "1.5"],
    [
        "XADD @-stream 7-1 event born",
        "EVAL return(redis.call('XRANGE',KEYS[1],7,7)[1][2][2]) 1 @-stream",
        "born",
    ],
];
/// Enough for a tree of several pages.
const LARGE_SET_MEMBERS: usize = 1500;

fn item() -> Value {
    json!({
        "pk": {"S": "ada"}, "city": {"S": "London"}, "balance": {"N": "-12.5"}, "photo": {"B": "AAEC"}, "tags": {"SS": ["a"]},
        "more": {"M": {"list": {"L": [{"BOOL": true}, {"NULL": true}]}}},
    })
}

/// It is stored as a chunk, not in the row of the object.
fn large_object() -> String {
    "0123456789".repeat(7 << 10)
}

/// It has two chunks, and does not compress. The store keeps the first chunk in a value file.
fn huge_object() -> String {
    (0..8200_u32).map(|number| sha256(&number.to_be_bytes())).collect()
}

fn message_attributes() -> Value {
    json!({"priority": {"DataType": "Number", "StringValue": "3"}})
}

/// Writes one set of data. Its keys, table, queues and bucket have this name.
pub async fn write(account: &Account, name: &str) -> Result<()> {
    // A request id would contain the real time, which is not that of the node.
    for key in ["a", "z"] {
        account.grpc(0)?.put(format!("{key}/{name}").into(), "value".into(), Bytes::new()).await?;
    }

    let mut redis = account.redis(0).await?;
    for [write, ..] in REDIS {
        redis.run(&write.replace('@', name)).await?;
    }
    redis.run(&format!("XGROUP CREATE {name}-stream workers 0")).await?;
    redis.run(&format!("XREADGROUP GROUP workers ada STREAMS {name}-stream >")).await?;
    let members =
        String::from_iter((0..LARGE_SET_MEMBERS).map(|number| format!(" {number} member-{number}")));
    redis.run(&format!("ZADD {name}-large{members}")).await?;

    let mut table = simple_table(name);
    table["AttributeDefinitions"] =
        json!(["pk", "city"].map(|name| json!({"AttributeName": name, "AttributeType": "S"})));
    table["GlobalSecondaryIndexes"] = json!([{
        "IndexName": "cities", "KeySchema": [{"AttributeName": "city", "KeyType": "HASH"}], "Projection": {"ProjectionType": "ALL"},
    }]);
    table["StreamSpecification"] = json!({"StreamEnabled": true, "StreamViewType": "NEW_IMAGE"});
    account.dynamodb(0).create_table(table).await?;
    account.dynamodb(0).run("PutItem", json!({"TableName": name, "Item": item()})).await?;

    let mut sqs = account.sqs(0);
    sqs.create(name, json!({})).await?;
    sqs.run("SendMessage", name, json!({"MessageBody": "job", "MessageAttributes": message_attributes()}))
        .await?;
    let fifo = format!("{name}.fifo");
    sqs.create(&fifo, json!({"ContentBasedDeduplication": "true"})).await?;
    for body in ["first", "second"] {
        sqs.run("SendMessage", &fifo, json!({"MessageBody": body, "MessageGroupId": "group"})).await?;
    }

    let mut s3 = account.s3(0);
    s3.run(&format!("PUT /{name}"), "").await?;
    s3.run(
        &format!("PUT /{name}?versioning"),
        "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>",
    )
    .await?;
    for body in ["old", "new"] {
        s3.call(&format!("PUT /{name}/small"), &[("x-amz-meta-owner", "ada")], body).await?.success()?;
    }
    let upload = s3.run(&format!("POST /{name}/unfinished?uploads"), "").await?.first("UploadId")?;
    s3.run(&format!("PUT /{name}/unfinished?uploadId={upload}&partNumber=3"), "part").await?;
    s3.run(&format!("PUT /{name}/large"), large_object()).await.map(drop)
}

/// Only one set has this object, to keep the sample small.
pub async fn write_huge_object(account: &Account, name: &str) -> Result<()> {
    account.s3(0).run(&format!("PUT /{name}/huge"), huge_object()).await.map(drop)
}

pub async fn check_huge_object(account: &Account, name: &str) -> Result<()> {
    let mut s3 = account.s3(0);
    let path = format!("GET /{name}/huge");
    let expected = huge_object().into_bytes();
    ensure!(s3.run(&path, "").await?.body == expected, "the huge object differs");
    // The server finds this part by the size of a chunk.
    let part = s3.call(&path, &[("range", "bytes=524300-")], "").await?.success()?;
    ensure!(part.body == expected[524_300..], "the end of the huge object differs");
    Ok(())
}

/// A restore begins a new stream, so only the data directory has this record.
pub async fn check_stream(account: &Account, name: &str) -> Result<()> {
    let mut dynamodb = account.dynamodb(0);
    let arn =
        dynamodb.run("DescribeTable", json!({"TableName": name})).await?["Table"]["LatestStreamArn"].take();
    let stream = dynamodb.run("DescribeStream", json!({"StreamArn": arn})).await?;
    let mut images = Vec::new();
    for shard in stream["StreamDescription"]["Shards"].as_array().context("no shards")? {
        let start =
            json!({"StreamArn": arn, "ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"});
        let iterator = dynamodb.run("GetShardIterator", start).await?;
        let page = dynamodb.run("GetRecords", iterator).await?;
        let records = page["Records"].as_array().context("no records")?;
        images.extend(records.iter().map(|record| record["dynamodb"]["NewImage"].clone()));
    }
    ensure!(images == [item()], "the stream has {images:?}");
    Ok(())
}

pub async fn check(account: &Account, name: &str) -> Result<()> {
    for key in ["a", "z"] {
        let value = account.grpc(0)?.get(format!("{key}/{name}").into(), Consistency::Linearizable).await?;
        ensure!(value == Some("value".into()));
    }

    let mut redis = account.redis(0).await?;
    for [_, read, reply] in REDIS {
        ensure!(redis.run(&read.replace('@', name)).await?.text()? == reply, "{read}");
    }
    ensure!(redis.run(&format!("TTL {name}-string")).await?.integer()? > 0);
    ensure!(redis.run(&format!("ZRANK {name}-large member-1234")).await?.integer()? == 1234);
    let pending = redis.run(&format!("XPENDING {name}-stream workers - + 9")).await?;
    let entry = pending.items()?.first().context("no pending entry")?.items()?;
    let [id, consumer, _idle, deliveries] = entry else { bail!("{pending:?}") };
    ensure!(id.text()? == "7-1" && consumer.text()? == "ada" && deliveries.integer()? == 1, "{pending:?}");

    let mut dynamodb = account.dynamodb(0);
    ensure!(
        dynamodb.run("GetItem", json!({"TableName": name, "Key": {"pk": {"S": "ada"}}})).await?["Item"]
            == item()
    );
    let query = json!({
        "TableName": name, "IndexName": "cities", "KeyConditionExpression": "city = :city",
        "ExpressionAttributeValues": {":city": {"S": "London"}},
    });
    ensure!(dynamodb.all_items("Query", query).await? == [item()]);

    let mut sqs = account.sqs(0);
    let options = json!({"MaxNumberOfMessages": 10, "WaitTimeSeconds": 20, "MessageAttributeNames": ["All"]});
    let message = sqs.receive(name, options.clone()).await?.pop().context("no message")?;
    ensure!(message.body == "job" && message.json["MessageAttributes"] == message_attributes());
    let messages = sqs.receive(&format!("{name}.fifo"), options).await?;
    ensure!(Vec::from_iter(messages.iter().map(|message| &message.body)) == ["first", "second"]);

    let mut s3 = account.s3(0);
    let versions = s3.run(&format!("GET /{name}?versions&prefix=small"), "").await?.all("VersionId");
    ensure!(versions.len() == 2);
    for (version, body) in versions.iter().zip([b"new", b"old"]) {
        let object = s3.run(&format!("GET /{name}/small?versionId={version}"), "").await?;
        ensure!(object.body == body && object.header("x-amz-meta-owner") == "ada");
    }
    ensure!(
        s3.run(&format!("GET /{name}/large"), "").await?.body == large_object().as_bytes(),
        "the large object differs"
    );
    let upload = s3.run(&format!("GET /{name}?uploads"), "").await?.first("UploadId")?;
    let parts = s3.run(&format!("GET /{name}/unfinished?uploadId={upload}"), "").await?;
    ensure!(parts.all("PartNumber") == ["3"] && parts.all("Size") == ["4"]);
    Ok(())
}
