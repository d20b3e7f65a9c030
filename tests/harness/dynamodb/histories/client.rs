//! One client, and its conditional writes of single items.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::dynamodb::DynamoClient;
use crate::endpoint::Endpoint;
use crate::histories::recorder::{Conflict, Recorder};
use anyhow::{Result, bail};
use elastickv_check::ClientCall;
use elastickv_check::lists::Element;
use elastickv_check::registers::{RegisterAction, RegisterOperation, Value};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value as Json, json};

use super::lists::Method;
use super::table::{self, TABLE};

/// The pause after an error, so that the history does not fill up with errors while there is no leader.
const BACKOFF: Duration = Duration::from_millis(50);
const REGISTERS: u64 = 4;

/// A client uses one node, and switches to the next node after an error and at random. It never retries.
#[derive(Debug)]
pub struct HistoryClient {
    pub random: StdRng,
    pub recorder: Arc<Recorder<Method>>,
    id: u32,
    /// The first node is in use.
    nodes: Vec<DynamoClient>,
}

impl HistoryClient {
    pub fn new(id: u32, seed: u64, nodes: &[Endpoint], recorder: Arc<Recorder<Method>>) -> Self {
        let random = StdRng::seed_from_u64(seed ^ (u64::from(id) << 32));
        let nodes = nodes
            .iter()
            .cycle()
            .skip(id as usize)
            .take(nodes.len())
            .cloned()
            .map(DynamoClient::new)
            .collect();
        Self { random, recorder, id, nodes }
    }

    pub async fn run(mut self) {
        while !self.recorder.progress.is_stopped() {
            let result = match self.random.random_ratio(1, 6) {
                true => self.compare_and_swap().await,
                false => self.use_lists().await,
            };
            let has_failed = result.is_err_and(|error| !error.is::<Conflict>());
            // Without random switches, all clients would end up at a node that never fails.
            if has_failed || self.random.random_ratio(1, 20) {
                self.nodes.rotate_left(1);
            }
            if has_failed {
                tokio::time::sleep(BACKOFF).await;
            }
        }
    }

    /// A failed condition is a [`Conflict`].
    pub async fn call(&mut self, operation: &str, request: Json) -> Result<Json> {
        let response = self.nodes[0].call(operation, &request).await?;
        match response.exception() {
            Some("ConditionalCheckFailedException" | "TransactionCanceledException") => bail!(Conflict),
            Some(exception) => bail!("{exception}: {:.60}", response.message().unwrap_or_default()),
            None => response.success(),
        }
    }

    pub async fn get(&mut self, name: &str) -> Result<Vec<Element>> {
        let request = json!({"TableName": TABLE, "Key": table::key(name), "ConsistentRead": true});
        Ok(table::list_of(&self.call("GetItem", request).await?["Item"]))
    }

    /// Record an operation that began at `begun` and ends now.
    pub fn record_call<T>(&self, begun: Instant, result: &Result<T>) -> ClientCall {
        self.recorder.record_call(self.id, begun, result)
    }

    /// Read a register, and then replace or delete it if it has not changed.
    async fn compare_and_swap(&mut self) -> Result<()> {
        let (key, begun) = (self.random.random_range(0..REGISTERS), Instant::now());
        let name = format!("register:{key}");
        let read = self.get(&name).await;
        let call = self.record_call(begun, &read);
        let old = read?.first().map(|element| Value(element.0));
        self.record_register(call, key, RegisterAction::Get(old));

        let mut request = json!({"TableName": TABLE, "ConditionExpression": "attribute_not_exists(pk)"});
        if let Some(Value(old)) = old {
            request["ConditionExpression"] = json!("newest = :old");
            request["ExpressionAttributeValues"] = json!({":old": {"N": old.to_string()}});
        }
        let (operation, action) = if old.is_some() && self.random.random_ratio(1, 5) {
            request["Key"] = table::key(&name);
            ("DeleteItem", RegisterAction::Delete)
        } else {
            let new = self.recorder.unique_number();
            request["Item"] = table::item(&name, &[Element(new)]);
            ("PutItem", RegisterAction::Put(Value(new)))
        };
        let begun = Instant::now();
        let written = self.call(operation, request).await;
        let call = self.record_call(begun, &written);
        if written.is_ok() {
            // The condition was true, so the old value was still there.
            self.record_register(call, key, RegisterAction::Get(old));
        }
        self.record_register(call, key, action);
        written.map(drop)
    }

    fn record_register(&self, call: ClientCall, key: u64, action: RegisterAction) {
        self.recorder.history().registers.push(RegisterOperation { call, key, action });
    }
}
