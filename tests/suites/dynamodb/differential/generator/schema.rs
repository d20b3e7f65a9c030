//! Requests that create, change and describe tables.

use serde_json::{Value as Json, json};

use super::tables::{self, ONLINE};
use super::{Random, Request};

/// These tables are created and deleted, and never hold items.
const TEMPORARY_TABLES: &str = "temporary-1 Temporary_2 temporary.3";

pub fn request(random: &Random) -> Request {
    let name = random.word(TEMPORARY_TABLES);
    let arn = format!("arn:aws:dynamodb:us-east-1:123456789012:table/{name}");
    let (operation, body) = match random.range(0..=19) {
        0..=4 => ("CreateTable", create_table(random, name)),
        5..=7 => ("DeleteTable", json!({"TableName": name})),
        8 => ("DescribeTable", json!({"TableName": name})),
        9 => ("DescribeTable", json!({"TableName": tables::pick(random).name})),
        10 | 11 => ("UpdateTable", update_table(random, name)),
        12 | 13 => ("UpdateTable", update_index(random)),
        14 if random.percent(30) => ("ListTables", json!({})),
        14 => (
            "ListTables",
            json!({"Limit": random.range(1..=6), "ExclusiveStartTableName": random.word("aaa large zzz")}),
        ),
        15 => ("TagResource", json!({"ResourceArn": arn, "Tags": tags(random)})),
        16 => ("UntagResource", json!({"ResourceArn": arn, "TagKeys": [random.word("team stage cost")]})),
        17 => ("ListTagsOfResource", json!({"ResourceArn": arn})),
        18 => ("DescribeTimeToLive", json!({"TableName": name})),
        _ => {
            let setting =
                json!({"Enabled": random.percent(60), "AttributeName": random.word("expires expires ttl")});
            ("UpdateTimeToLive", json!({"TableName": name, "TimeToLiveSpecification": setting}))
        }
    };
    Request::new(operation, body)
}

fn tags(random: &Random) -> Json {
    let keys = random.sample(&["team", "stage", "cost"], 1..=2);
    keys.into_iter().map(|key| json!({"Key": key, "Value": random.pick(&["", "a", "b c"])})).collect()
}

fn throughput(random: &Random) -> Json {
    json!({"ReadCapacityUnits": random.range(1..=2), "WriteCapacityUnits": random.range(1..=2)})
}

fn create_table(random: &Random, name: &str) -> Json {
    let mut body = tables::pick(random).definition();
    body["TableName"] = name.into();
    if random.percent(50) {
        body["BillingMode"] = "PROVISIONED".into();
        body["ProvisionedThroughput"] = throughput(random);
        for index in body.get_mut("GlobalSecondaryIndexes").and_then(Json::as_array_mut).into_iter().flatten()
        {
            index["ProvisionedThroughput"] = throughput(random);
        }
    }
    if random.percent(25) {
        body["Tags"] = tags(random);
    }
    if random.percent(10) {
        body["DeletionProtectionEnabled"] = random.percent(50).into();
    }
    body
}

fn update_table(random: &Random, name: &str) -> Json {
    let mut body = match random.range(0..=5) {
        0 | 1 => json!({"DeletionProtectionEnabled": random.percent(20)}),
        2 => json!({"BillingMode": "PAY_PER_REQUEST"}),
        3 => json!({"BillingMode": "PROVISIONED", "ProvisionedThroughput": throughput(random)}),
        4 => json!({"TableClass": random.word("STANDARD STANDARD_INFREQUENT_ACCESS")}),
        _ => json!({"ProvisionedThroughput": throughput(random)}),
    };
    body["TableName"] = name.into();
    body
}

fn update_index(random: &Random) -> Json {
    let index = &ONLINE.indexes[0];
    if random.percent(30) {
        let updates = json!([{"Delete": {"IndexName": index.name}}]);
        return json!({"TableName": ONLINE.name, "GlobalSecondaryIndexUpdates": updates});
    }
    json!({
        "TableName": ONLINE.name,
        "AttributeDefinitions": tables::attribute_definitions(index.key.iter().copied()),
        "GlobalSecondaryIndexUpdates": [{"Create": index.definition()}],
    })
}
