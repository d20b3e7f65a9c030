//! Transfers between accounts. The sum of all balances never changes.

use std::time::Instant;

use anyhow::{Result, anyhow};
use bytes::Bytes;
use elastickv_check::bank::Snapshot;
use elastickv_proto::v1;
use rand::RngExt;

use super::history_client::{HistoryClient, put};
use super::retry::CallFailure;
use crate::client::{KeyValue, request_id};

pub(super) const ACCOUNTS: u64 = 24;
const INITIAL_BALANCE: i64 = 100;
pub(super) const TOTAL: i64 = ACCOUNTS as i64 * INITIAL_BALANCE;

/// Accounts per page. The number is small, so that a read of all accounts needs several pages.
const PAGE_SIZE: u32 = 7;

#[derive(Clone, Copy)]
pub(super) struct Transfer {
    from: u64,
    to: u64,
    amount: i64,
}

impl Transfer {
    pub fn keys(self) -> Vec<Bytes> {
        vec![key_of(self.from), key_of(self.to)]
    }
}

fn key_of(account: u64) -> Bytes {
    format!("bank/{account:04}").into()
}

fn account_of(key: &[u8]) -> Option<u64> {
    std::str::from_utf8(key).ok()?.strip_prefix("bank/")?.parse().ok()
}

fn value_of(balance: i64) -> Bytes {
    Bytes::copy_from_slice(&balance.to_be_bytes())
}

fn balance(value: &[u8]) -> Option<i64> {
    Some(i64::from_be_bytes(value.try_into().ok()?))
}

impl HistoryClient {
    pub(super) async fn open_accounts(&mut self) -> Result<()> {
        let mutations =
            (0..ACCOUNTS).map(|account| put(key_of(account), value_of(INITIAL_BALANCE))).collect();
        let request = v1::CommitRequest { mutations, request_id: request_id(), ..Default::default() };
        let begun = Instant::now();
        let result = self.commit(&request).await;
        self.record_call(begun, &result);
        result.map(drop).map_err(|failure| anyhow!("cannot create the accounts: {failure:?}"))
    }

    pub(super) fn random_transfer(&mut self) -> Transfer {
        let from = self.caller.random.random_range(0..ACCOUNTS);
        let to = (from + self.caller.random.random_range(1..ACCOUNTS)) % ACCOUNTS;
        Transfer { from, to, amount: self.caller.random.random_range(1..10) }
    }

    pub(super) async fn transfer(&mut self) {
        let transfer = self.random_transfer();
        let (begun, mut attempts) = (Instant::now(), 0);
        let result = loop {
            let result = self.try_transfer(transfer).await;
            if !self.caller.should_retry(result.as_ref().err(), &mut attempts).await {
                break result;
            }
        };
        let call = self.record_call(begun, &result);
        if let Ok(commit) = result {
            self.record_timestamp(call, commit.commit_ts, commit.already_applied);
        }
    }

    async fn try_transfer(&mut self, transfer: Transfer) -> Result<v1::CommitResponse, CallFailure> {
        let start_ts = self.begin().await?;
        let values = self.values_after(transfer, start_ts).await?;
        let request = v1::CommitRequest {
            start_ts,
            read_keys: transfer.keys(),
            mutations: values.map(|(key, value)| put(key, value)).to_vec(),
            request_id: request_id(),
            ..Default::default()
        };
        self.commit(&request).await
    }

    /// Read both accounts at `ts`. Returns their keys, and their values after the transfer.
    pub(super) async fn values_after(
        &mut self,
        transfer: Transfer,
        ts: u64,
    ) -> Result<[KeyValue; 2], CallFailure> {
        let response = self.read(ts, &transfer.keys()).await?;
        let balances: Vec<_> = response.results.iter().filter_map(|result| balance(&result.value)).collect();
        let [from, to] = balances[..] else {
            return Err(CallFailure::Refused(format!("{} balances of two accounts", balances.len())));
        };
        let (from, to) = (value_of(from - transfer.amount), value_of(to + transfer.amount));
        Ok([(key_of(transfer.from), from), (key_of(transfer.to), to)])
    }

    pub(super) async fn read_snapshot(&mut self) {
        let range = Some(v1::KeyRange { start: "bank/".into(), end: "bank0".into() });
        let (begun, reverse) = (Instant::now(), self.caller.random.random());
        let result =
            self.scan(v1::ScanRequest { range, limit: PAGE_SIZE, reverse, ..Default::default() }).await;
        let call = self.record_call(begun, &result);
        if let Ok(pairs) = result {
            let balances =
                pairs.iter().filter_map(|pair| Some((account_of(&pair.key)?, balance(&pair.value)?)));
            self.record().snapshots.push(Snapshot { call, balances: balances.collect() });
        }
    }
}
