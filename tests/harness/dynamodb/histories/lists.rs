//! Transactions that read lists and append to them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use crate::dynamodb::DynamoClient;
use crate::endpoint::Endpoint;
use crate::histories::recorder::{Lists, SLOTS, Step};
use crate::wait::{self, TIMEOUT};
use anyhow::{Context, Result, ensure};
use elastickv_check::lists::{Element, Key};
use rand::RngExt;
use rand::seq::IndexedRandom;
use serde_json::{Value as Json, json};

use super::client::HistoryClient;
use super::table::{self, TABLE};

/// Keys from here on are written only once.
const FIRST_FRESH_KEY: u64 = 1 << 32;
const BATCH_ITEMS: usize = 5;

/// How a transaction is executed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Method {
    /// `GetItem`, or an `UpdateItem` that returns the old item.
    Single,
    /// `GetItem`, and then a conditional `PutItem`.
    ConditionalPut,
    /// `GetItem`, and then a conditional `UpdateItem`.
    ConditionalUpdate,
    /// `TransactWriteItems` without conditions.
    BlindTransaction,
    /// `TransactGetItems`, and then `TransactWriteItems` with a condition for each item that was read.
    Transaction,
    /// `BatchWriteItem` with new items.
    Batch,
}

impl Method {
    pub const ALL: [Self; 6] = [
        Self::Single,
        Self::ConditionalPut,
        Self::ConditionalUpdate,
        Self::BlindTransaction,
        Self::Transaction,
        Self::Batch,
    ];
}

impl HistoryClient {
    pub async fn use_lists(&mut self) -> Result<()> {
        let method = *Method::ALL.choose(&mut self.random).unwrap_or(&Method::Single);
        let steps = self.plan(method);
        self.execute(method, &steps).await
    }

    /// Scan the table, and record a read of each list that exists or that a client has tried to write.
    pub async fn read_all_lists(&self, node: &Endpoint) -> Result<()> {
        let (begun, request) = (Instant::now(), json!({"TableName": TABLE, "ConsistentRead": true}));
        let scan = || async { DynamoClient::new(node.clone()).all_items("Scan", request.clone()).await };
        let items = wait::until("a scan of the table", TIMEOUT, scan).await;
        let call = self.record_call(begun, &items);
        let key_of = |item: &Json| item["pk"]["S"].as_str()?.strip_prefix("list:")?.parse().ok().map(Key);
        let found: BTreeMap<_, _> =
            items?.iter().filter_map(|item| Some((key_of(item)?, table::list_of(item)))).collect();
        let mut keys: BTreeSet<_> = found.keys().copied().collect();
        keys.extend(self.recorder.history().transactions.iter().flat_map(|it| &it.appends).map(|it| it.0));
        for key in keys {
            let list = found.get(&key).cloned().unwrap_or_default();
            self.recorder.record_transaction(call, Method::Single, &[(key, None)], vec![list]);
        }
        Ok(())
    }

    fn plan(&mut self, method: Method) -> Vec<Step> {
        if method == Method::Batch {
            let numbers = (0..BATCH_ITEMS).map(|_| self.recorder.unique_number());
            return numbers.map(|number| (Key(FIRST_FRESH_KEY + number), Some(Element(number)))).collect();
        }
        let is_transaction = matches!(method, Method::BlindTransaction | Method::Transaction);
        let count = if is_transaction { self.random.random_range(2..=3) } else { 1 };
        let slots = rand::seq::index::sample(&mut self.random, SLOTS, count);
        let step = |slot| {
            let appends = !matches!(method, Method::Single | Method::Transaction) || self.random.random();
            (self.recorder.current_key(slot), appends.then(|| Element(self.recorder.unique_number())))
        };
        slots.into_iter().map(step).collect()
    }

    pub async fn execute(&mut self, method: Method, steps: &[Step]) -> Result<()> {
        let begun = Instant::now();
        let result = match method {
            Method::Single => self.run_single(steps[0]).await,
            Method::ConditionalPut | Method::ConditionalUpdate => {
                self.run_conditional(method, steps[0]).await
            }
            Method::BlindTransaction => self.run_blind_transaction(steps).await,
            Method::Transaction => self.run_transaction(steps).await,
            Method::Batch => self.run_batch(steps).await,
        };
        let call = self.record_call(begun, &result);
        self.recorder.record_transaction(call, method, steps, result.as_ref().cloned().unwrap_or_default());
        result.map(drop)
    }

    async fn run_single(&mut self, (key, element): Step) -> Result<Lists> {
        let Some(element) = element else { return Ok(vec![self.get(&name(key)).await?]) };
        let mut request = update(key, element);
        request["ReturnValues"] = json!("ALL_OLD");
        Ok(vec![table::list_of(&self.call("UpdateItem", request).await?["Attributes"])])
    }

    async fn run_conditional(&mut self, method: Method, (key, element): Step) -> Result<Lists> {
        let (element, list) = (element.context("nothing to append")?, self.get(&name(key)).await?);
        let (operation, request) = match method {
            Method::ConditionalPut => ("PutItem", put(key, &list, element)),
            _ => ("UpdateItem", update(key, element)),
        };
        self.call(operation, if_unchanged(request, &list)).await?;
        Ok(vec![list])
    }

    async fn run_blind_transaction(&mut self, steps: &[Step]) -> Result<Lists> {
        let actions =
            steps.iter().filter_map(|&(key, element)| Some(json!({"Update": update(key, element?)})));
        self.call("TransactWriteItems", json!({"TransactItems": Json::from_iter(actions)})).await?;
        Ok(Vec::new())
    }

    async fn run_transaction(&mut self, steps: &[Step]) -> Result<Lists> {
        let gets = Json::from_iter(steps.iter().map(|(key, _)| json!({"Get": target(*key)})));
        let read = self.call("TransactGetItems", json!({"TransactItems": gets})).await?;
        let lists: Lists =
            (0..steps.len()).map(|at| table::list_of(&read["Responses"][at]["Item"])).collect();
        if steps.iter().any(|(_, element)| element.is_some()) {
            let actions = steps.iter().zip(&lists).map(|(&(key, element), list)| match element {
                None => json!({"ConditionCheck": if_unchanged(target(key), list)}),
                Some(new) if new.0 % 2 == 0 => json!({"Put": if_unchanged(put(key, list, new), list)}),
                Some(new) => json!({"Update": if_unchanged(update(key, new), list)}),
            });
            let request = json!({"TransactItems": Json::from_iter(actions)});
            self.call("TransactWriteItems", request).await?;
        }
        Ok(lists)
    }

    async fn run_batch(&mut self, steps: &[Step]) -> Result<Lists> {
        let puts = steps.iter().map(
            |(key, element)| json!({"PutRequest": {"Item": table::item(&name(*key), element.as_slice())}}),
        );
        let request = json!({"RequestItems": {TABLE: Json::from_iter(puts)}});
        let response = self.call("BatchWriteItem", request).await?;
        ensure!(response["UnprocessedItems"] == json!({}), "some items were not processed");
        Ok(Vec::new())
    }
}

fn name(key: Key) -> String {
    format!("list:{}", key.0)
}

fn target(key: Key) -> Json {
    json!({"TableName": TABLE, "Key": table::key(&name(key))})
}

fn put(key: Key, list: &[Element], element: Element) -> Json {
    json!({"TableName": TABLE, "Item": table::item(&name(key), &[list, &[element]].concat())})
}

fn update(key: Key, element: Element) -> Json {
    let (mut request, new) = (target(key), table::item("", &[element]));
    request["UpdateExpression"] = json!(
        "SET numbers = list_append(if_not_exists(numbers, :empty), :more), newest = :newest, colour = :colour"
    );
    request["ExpressionAttributeValues"] = json!({
        ":empty": {"L": []},
        ":more": new["numbers"],
        ":newest": new["newest"],
        ":colour": new["colour"],
    });
    request
}

fn if_unchanged(mut request: Json, list: &[Element]) -> Json {
    request["ConditionExpression"] = json!("attribute_not_exists(pk) OR size(numbers) = :length");
    request["ExpressionAttributeValues"][":length"] = json!({"N": list.len().to_string()});
    request
}
