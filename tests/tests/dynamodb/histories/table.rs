//! The table of the histories. Each item holds a list, and the indexes depend on its last element.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_check::lists::Element;
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::cluster::Node;
use elastickv_tests::dynamodb::DynamoClient;
use elastickv_tests::wait::{self, TIMEOUT};
use serde_json::{Value as Json, json};

use crate::dynamodb::common::simple_table;

pub const TABLE: &str = "lists";
/// The row of an item ends with a hash of the partition key.
const HASH_BYTES: usize = 16;
const ITEM_ROWS: &[u8] = b"\xff\xffdi";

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

pub async fn add_second_index(node: &Node) -> Result<()> {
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
        let response = node.dynamodb().call("UpdateTable", &request).await?;
        let table = node.dynamodb().run("DescribeTable", json!({"TableName": TABLE})).await?;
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
pub async fn check_indexes(node: &Node) -> Result<()> {
    node.dynamodb().wait_until_active(TABLE).await?;
    for (index, attributes) in INDEXES {
        let project =
            |item: &Json| Json::from_iter(attributes.iter().map(|name| (*name, item[name].clone())));
        let compare = || async {
            let mut client = node.dynamodb();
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

/// The rows of all items and index entries. The node must lead the only group.
pub async fn rows(node: &Node) -> Result<Vec<(Bytes, Bytes)>> {
    let mut rows = node.client().as_internal().scan_all(Linearizable).await?;
    rows.retain(|(key, _)| key.starts_with(ITEM_ROWS));
    Ok(rows)
}

/// The prefix of the rows of the table's items. The table must be empty.
pub async fn find_row_prefix(node: &Node) -> Result<Bytes> {
    // This item has no index entries.
    node.dynamodb().run("PutItem", json!({"TableName": TABLE, "Item": key("probe")})).await?;
    let [(row, _)] = rows(node).await?.try_into().ok().context("expected one row")?;
    node.dynamodb().run("DeleteItem", json!({"TableName": TABLE, "Key": key("probe")})).await?;
    Ok(row.slice(..row.len() - HASH_BYTES))
}
