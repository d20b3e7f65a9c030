//! Writes, deletions and reads of single strings.

use std::time::Instant;

use crate::redis::Reply;
use anyhow::Result;
use elastickv_check::registers::{RegisterAction, RegisterOperation, Value};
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
        let result = self.act(format!("register:{key}"), planned).await;
        let call = self.record_call(begun, &result);
        // A failed read says nothing about consistency.
        if result.is_ok() || planned != RegisterAction::Get(None) {
            let action = *result.as_ref().unwrap_or(&planned);
            self.shared.history().registers.push(RegisterOperation { call, key, action });
        }
        result.map(drop)
    }

    async fn act(&mut self, key: String, action: RegisterAction) -> Result<RegisterAction> {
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
}

/// An invalid value becomes 0. No client writes 0, so the checker reports the read.
fn decode(value: &[u8]) -> Value {
    Value(String::from_utf8_lossy(value).parse().unwrap_or(0))
}
