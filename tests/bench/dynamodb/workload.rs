//! The table, and the requests that the clients send.

use anyhow::{Result, ensure};
use elastickv_tests::dynamodb::DynamoClient;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value as Json, json};

use super::server::DynamoServer;
use crate::comparison::Contender;
use crate::load::{Caller, VALUE_BYTES, random_value};
use crate::turns::Turn;

pub const CLIENTS: u64 = 64;
const TABLE: &str = "bench";
const ITEMS_PER_PARTITION: u64 = 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DynamoOperation {
    GetItem,
    /// Reads one partition.
    Query,
    /// Replaces an item.
    PutItem,
    /// Replaces two items, each under a condition.
    TransactWriteItems,
}

#[derive(Clone, Copy, Debug)]
pub struct DynamoLoad<'a> {
    pub server: &'a DynamoServer,
    pub operation: DynamoOperation,
    pub partitions: u64,
}

#[derive(Debug)]
struct DynamoCaller {
    client: DynamoClient,
    operation: DynamoOperation,
    partitions: u64,
    random: StdRng,
}

impl Contender for DynamoLoad<'_> {
    fn name(&self) -> &'static str {
        self.server.name
    }

    /// Each round has different random requests. Repeated requests would hit caches, or change nothing.
    async fn turn(&self, round: u32) -> Result<Turn> {
        let Self { server, operation, partitions } = *self;
        let caller = |number| {
            let random = StdRng::seed_from_u64(u64::from(round) << 32 | (operation as u64) << 16 | number);
            DynamoCaller { client: DynamoClient::new(server.address), operation, partitions, random }
        };
        Turn::measure((0..CLIENTS).map(caller), &server.process_ids()).await
    }
}

impl Caller for DynamoCaller {
    /// Fails if a read does not find its items.
    async fn call(&mut self) -> Result<()> {
        let (operation, request) = (self.operation, self.next_request());
        let response = self.client.run(&format!("{operation:?}"), request).await?;
        let is_complete = match operation {
            DynamoOperation::GetItem => response.get("Item").is_some(),
            DynamoOperation::Query => response.get("Count") == Some(&json!(ITEMS_PER_PARTITION)),
            DynamoOperation::PutItem | DynamoOperation::TransactWriteItems => true,
        };
        ensure!(is_complete, "items are missing in {response}");
        Ok(())
    }
}

impl DynamoCaller {
    fn next_request(&mut self) -> Json {
        let random = &mut self.random;
        let (partition, sort) =
            (random.random_range(0..self.partitions), random.random_range(0..ITEMS_PER_PARTITION));
        match self.operation {
            DynamoOperation::GetItem => {
                let key = json!({"pk": partition_key(partition), "sk": {"N": sort.to_string()}});
                json!({"TableName": TABLE, "Key": key, "ConsistentRead": true})
            }
            DynamoOperation::Query => json!({
                "TableName": TABLE,
                "KeyConditionExpression": "pk = :pk",
                "ExpressionAttributeValues": {":pk": partition_key(partition)},
                "ConsistentRead": true,
            }),
            DynamoOperation::PutItem => json!({"TableName": TABLE, "Item": item(partition, sort, random)}),
            DynamoOperation::TransactWriteItems => {
                let puts = [partition, (partition + 1) % self.partitions].map(|partition| {
                    let item = item(partition, sort, random);
                    json!({"Put": {"TableName": TABLE, "Item": item, "ConditionExpression": "attribute_exists(pk)"}})
                });
                json!({"TransactItems": puts})
            }
        }
    }
}

/// Create the table and write all its items.
pub async fn fill(server: &DynamoServer, partitions: u64) -> Result<()> {
    let (mut client, mut random) = (DynamoClient::new(server.address), StdRng::seed_from_u64(partitions));
    let table = json!({
        "TableName": TABLE,
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": [{"AttributeName": "pk", "KeyType": "HASH"}, {"AttributeName": "sk", "KeyType": "RANGE"}],
        "AttributeDefinitions": [
            {"AttributeName": "pk", "AttributeType": "S"},
            {"AttributeName": "sk", "AttributeType": "N"},
        ],
    });
    client.create_table(table).await?;
    for partition in 0..partitions {
        let put = |sort| json!({"PutRequest": {"Item": item(partition, sort, &mut random)}});
        let puts = Json::from_iter((0..ITEMS_PER_PARTITION).map(put));
        client.run("BatchWriteItem", json!({"RequestItems": {TABLE: puts}})).await?;
    }
    Ok(())
}

fn partition_key(partition: u64) -> Json {
    json!({"S": format!("partition-{partition:08}")})
}

fn item(partition: u64, sort: u64, random: &mut StdRng) -> Json {
    let text = hex::encode(random_value(VALUE_BYTES / 2, random));
    json!({"pk": partition_key(partition), "sk": {"N": sort.to_string()}, "text": {"S": text}})
}
