//! Puts, deletes and gets of single keys.

use std::time::Instant;

use bytes::Bytes;
use elastickv_check::registers::{RegisterAction, RegisterOperation, Value};
use rand::RngExt;

use super::history_client::HistoryClient;
use super::retry::CallFailure;
use crate::client::{Consistency, NodeClient, request_id};

/// There are only a few keys, so that calls for the same key overlap.
const KEYS: u64 = 8;

fn key_of(register: u64) -> Bytes {
    format!("register/{register:04}").into()
}

fn decode(value: Option<Bytes>) -> Option<Value> {
    // An invalid value becomes 0. No client writes 0, so the checker reports the read.
    value.map(|value| Value(value.as_ref().try_into().map_or(0, u64::from_be_bytes)))
}

impl HistoryClient {
    pub(super) async fn use_register(&mut self) {
        let register = self.caller.random.random_range(0..KEYS);
        match self.caller.random.random_range(0..20) {
            0 => self.change(register, RegisterAction::Delete).await,
            1..9 => self.change(register, RegisterAction::Put(Value(self.unique_number()))).await,
            // Ignore a failed read, because it says nothing about consistency.
            _ => drop(self.get(register).await),
        }
    }

    async fn change(&mut self, register: u64, action: RegisterAction) {
        let id = &request_id();
        let begun = Instant::now();
        let result = match action {
            RegisterAction::Put(Value(value)) => {
                let value = &Bytes::copy_from_slice(&value.to_be_bytes());
                let put = |node: NodeClient| async move {
                    node.put(key_of(register), value.clone(), id.clone()).await
                };
                self.caller.write(put).await.map(|response| (response.commit_ts, response.already_applied))
            }
            RegisterAction::Delete | RegisterAction::Get(_) => {
                let delete =
                    |node: NodeClient| async move { node.delete(key_of(register), id.clone()).await };
                self.caller.write(delete).await.map(|response| (response.commit_ts, response.already_applied))
            }
        };
        let call = self.record_call(begun, &result);
        if let Ok((commit_ts, already_applied)) = result {
            self.record_timestamp(call, commit_ts, already_applied);
        }
        self.record().registers.push(RegisterOperation { call, key: register, action });
    }

    async fn get(&mut self, register: u64) -> Result<(), CallFailure> {
        let begun = Instant::now();
        let get =
            |node: NodeClient| async move { node.get(key_of(register), Consistency::Linearizable).await };
        let result = self.caller.read(get).await;
        let call = self.record_call(begun, &result);
        let action = RegisterAction::Get(decode(result?));
        self.record().registers.push(RegisterOperation { call, key: register, action });
        Ok(())
    }

    pub(super) async fn read_registers(&mut self) -> Result<(), CallFailure> {
        for register in 0..KEYS {
            self.get(register).await?;
        }
        Ok(())
    }
}
