//! The table of the histories. Each item holds a list, and the indexes depend on its last element.

use std::collections::BTreeSet;

use crate::dynamodb::{DynamoClient, simple_table};
use crate::endpoint::Endpoint;
use crate::wait::{self, TIMEOUT};
use anyhow::{Result, ensure};
use elastickv_check::lists::Element;
use serde_json::{Value as Json, json};

pub const TABLE: &str = "lists";

/// The name of each index, and the attributes that it projects.
const INDEXES: [(&str, &[&str]); 2] =
    [("by-colour", &["pk", "colour", "newest", "numbers"]), ("by-newest", &["pk", "newest", "numbers"])];

pub async fn create(client: &mut DynamoClient) -> Result<()> {
    let mut table = simple_table(TABLE);
    table["AttributeDefinitions"] = json!([
        {"AttributeName": "pk", "AttributeType": "S"},
        {"AttributeName": "colour", "AttributeType": "S"},
        {"AttributeName": "newest", "AttributeType": "N"},
    ]);
    table["GlobalSecondaryIndexes"] = json!([{
        "IndexName": "by-colour",
        "KeySchema": [
            {"AttributeName": "colour", "KeyType": "HASH"},
            {"AttributeName": "newest", "KeyType": "RANGE"},
        ],
        "Projection": {"ProjectionType": "ALL"},
    }]);
    client.create_table(table).await
}

pub async fn add_second_index(node: &Endpoint) -> Result<()> {
    let request = json!({
        "TableName": TABLE,
        "AttributeDefinitions": [{"AttributeName": "newest", "AttributeType": "N"}],
        "GlobalSecondaryIndexUpdates": [{"Create": {
            "IndexName": "by-newest",
            "KeySchema": [{"AttributeName": "newest", "KeyType": "HASH"}],
            "Projection": {"ProjectionType": "INCLUDE", "NonKeyAttributes": ["numbers"]},
        }}],
    });
    // The outcome of a request is unknown if the leader changes, so the description decides.
    wait::until("the second index to exist", TIMEOUT, || async {
        let response = DynamoClient::new(node.clone()).call("UpdateTable", &request).await?;
        let table = DynamoClient::new(node.clone()).run("DescribeTable", json!({"TableName": TABLE})).await?;
        ensure!(table["Table"]["GlobalSecondaryIndexes"][1].is_object(), "{}", response.body);
        Ok(())
    })
    .await
}

pub fn key(name: &str) -> Json {
    json!({"pk": {"S": name}})
}

/// The list must not be empty.
pub fn item(name: &str, list: &[Element]) -> Json {
    let newest = list[list.len() - 1];
    let numbers: Vec<_> = list.iter().map(|element| json!({"N": element.to_string()})).collect();
    json!({
        "pk": {"S": name},
        "colour": {"S": (["red", "green", "blue"][newest.0 as usize % 3])},
        "newest": {"N": newest.to_string()},
        "numbers": {"L": numbers},
    })
}

/// A missing item is an empty list. An invalid element becomes 0. No client writes 0, so the checker reports the read.
pub fn list_of(item: &Json) -> Vec<Element> {
    let number = |element: &Json| element["N"].as_str()?.parse().ok();
    let elements = item["numbers"]["L"].as_array().into_iter().flatten();
    elements.map(|element| Element(number(element).unwrap_or(0))).collect()
}

/// Wait until both indexes contain exactly the projected items. A write with an unknown outcome may still change the
/// table between two scans.
pub async fn check_indexes(node: &Endpoint) -> Result<()> {
    DynamoClient::new(node.clone()).wait_until_active(TABLE).await?;
    for (index, attributes) in INDEXES {
        let project =
            |item: &Json| Json::from_iter(attributes.iter().map(|name| (*name, item[name].clone())));
        let compare = || async {
            let mut client = DynamoClient::new(node.clone());
            let items = client.all_items("Scan", json!({"TableName": TABLE})).await?;
            let entries = client.all_items("Scan", json!({"TableName": TABLE, "IndexName": index})).await?;
            let expected: BTreeSet<_> = items.iter().map(|item| project(item).to_string()).collect();
            let found: BTreeSet<_> = entries.iter().map(Json::to_string).collect();
            let (missing, stale) = (&expected - &found, &found - &expected);
            ensure!(missing.is_empty() && stale.is_empty(), "missing: {missing:?}, stale: {stale:?}");
            ensure!(entries.len() == items.len(), "{} entries for {} items", entries.len(), items.len());
            Ok(entries.len())
        };
        let entries = wait::until(&format!("{index} to match the table"), TIMEOUT, compare).await?;
        println!("{index}: all {entries} entries match the table");
    }
    Ok(())
}
