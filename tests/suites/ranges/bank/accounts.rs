//! The accounts of the bank, and transfers between them.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_tests::client::{CallResult, NodeClient, request_id};

pub const ACCOUNTS: usize = 24;
const INITIAL_BALANCE: i64 = 100;
pub const TOTAL: i64 = ACCOUNTS as i64 * INITIAL_BALANCE;

/// Pages end within ranges, so that a scan continues after its range has moved.
const PAGE_SIZE: u32 = 7;

pub fn key_of(account: usize) -> Bytes {
    format!("bank/{account:04}").into()
}

fn put(account: usize, balance: i64) -> v1::Mutation {
    let change = Some(v1::mutation::Change::Put(Bytes::copy_from_slice(&balance.to_be_bytes())));
    v1::Mutation { key: key_of(account), change, ..Default::default() }
}

fn balance(value: &[u8]) -> Result<i64> {
    Ok(i64::from_be_bytes(value.try_into().context("an account has no balance")?))
}

/// Returns the commit timestamp.
pub async fn open(client: &NodeClient) -> Result<u64> {
    let mutations = (0..ACCOUNTS).map(|account| put(account, INITIAL_BALANCE)).collect();
    Ok(client.commit(v1::CommitRequest { mutations, ..Default::default() }).await?.commit_ts)
}

/// Returns the commit timestamp, or `None` after a conflict.
pub async fn transfer(client: &NodeClient, [from, to]: [usize; 2], amount: i64) -> Result<Option<u64>> {
    let (start_ts, read_keys) = (client.begin().await?, vec![key_of(from), key_of(to)]);
    let found = client.read(start_ts, read_keys.clone()).await?.results;
    let mutations =
        vec![put(from, balance(&found[0].value)? - amount), put(to, balance(&found[1].value)? + amount)];
    let request =
        v1::CommitRequest { start_ts, read_keys, mutations, request_id: request_id(), ..Default::default() };
    match client.commit(request).await {
        Ok(committed) => Ok(Some(committed.commit_ts)),
        Err(error) if error.is("Conflict") || error.is("KeyLocked") => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Reads all accounts at a timestamp, or at the current one if `ts` is zero. Fails if the total has changed.
pub async fn audit(client: &NodeClient, ts: u64) -> Result<Vec<v1::Pair>> {
    let pairs = scan(client, ts).await?;
    let total = pairs.iter().map(|pair| balance(&pair.value)).sum::<Result<i64>>()?;
    ensure!((pairs.len(), total) == (ACCOUNTS, TOTAL), "at {ts}, {} accounts have {total}", pairs.len());
    Ok(pairs)
}

async fn scan(client: &NodeClient, ts: u64) -> CallResult<Vec<v1::Pair>> {
    let range = Some(v1::KeyRange { start: "bank/".into(), end: "bank0".into() });
    let (mut pairs, mut request) =
        (Vec::new(), v1::ScanRequest { ts, range, limit: PAGE_SIZE, ..Default::default() });
    loop {
        let page = client.scan(request.clone()).await?;
        pairs.extend(page.pairs);
        (request.ts, request.token) = (page.ts, page.next_token);
        if request.token.is_empty() {
            return Ok(pairs);
        }
    }
}

/// The commit timestamps of all stored versions.
pub async fn commit_timestamps(client: &NodeClient) -> Result<BTreeSet<u64>> {
    let mut timestamps = BTreeSet::new();
    for account in 0..ACCOUNTS {
        let history = client.history(key_of(account)).await?;
        ensure!(history.next_from == 0, "the history of account {account} has several pages");
        timestamps.extend(history.versions.iter().map(|version| version.commit_ts));
    }
    Ok(timestamps)
}
