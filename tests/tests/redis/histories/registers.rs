//! Writes, deletions and reads of single strings, through Redis and through gRPC.

use std::time::Instant;

use anyhow::Result;
use elastickv_check::registers::{RegisterAction, RegisterOperation, Value};
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::client::request_id;
use elastickv_tests::redis::Reply;
use rand::RngExt;

use super::client::{HistoryClient, words};

const REGISTERS: u64 = 4;

impl HistoryClient {
    pub async fn use_register(&mut self) -> Result<()> {
        let (key, begun) = (self.random.random_range(0..REGISTERS), Instant::now());
        let planned = match self.random.random_range(0..20) {
            0 => RegisterAction::Delete,
            1..9 => RegisterAction::Put(Value(self.shared.unique_number())),
            _ => RegisterAction::Get(None),
        };
        let name = format!("register:{key}");
        let result = match self.random.random_ratio(1, 4) {
            true => self.act_through_grpc(name, planned).await,
            false => self.act_through_redis(name, planned).await,
        };
        let call = self.record_call(begun, &result);
        // A failed read says nothing about consistency.
        if result.is_ok() || planned != RegisterAction::Get(None) {
            let action = *result.as_ref().unwrap_or(&planned);
            self.shared.history().registers.push(RegisterOperation { call, key, action });
        }
        result.map(drop)
    }

    async fn act_through_redis(&mut self, key: String, action: RegisterAction) -> Result<RegisterAction> {
        let line = match action {
            RegisterAction::Put(Value(value)) => format!("SET {key} {value}"),
            RegisterAction::Delete => format!("DEL {key}"),
            RegisterAction::Get(_) => format!("GET {key}"),
        };
        Ok(match self.call(words(&line)).await? {
            Reply::Bulk(value) => RegisterAction::Get(Some(decode(&value))),
            _ => action,
        })
    }

    async fn act_through_grpc(&mut self, key: String, action: RegisterAction) -> Result<RegisterAction> {
        let (grpc, key) = (self.grpc(), key.into());
        Ok(match action {
            RegisterAction::Put(value) => {
                grpc.put(key, value.0.to_string().into(), request_id()).await.map(|_| action)?
            }
            RegisterAction::Delete => grpc.delete(key, request_id()).await.map(|_| action)?,
            RegisterAction::Get(_) => {
                RegisterAction::Get(grpc.get(key, Linearizable).await?.as_deref().map(decode))
            }
        })
    }
}

/// An invalid value becomes 0. No client writes 0, so the checker reports the read.
fn decode(value: &[u8]) -> Value {
    Value(String::from_utf8_lossy(value).parse().unwrap_or(0))
}
