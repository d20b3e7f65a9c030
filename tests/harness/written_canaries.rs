//! Write canaries (unique byte strings) with every kind of write: puts, overwrites, deletes and transactions.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1;
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::canaries::{BYTES, Canary};
use crate::client::{CallResult, KeyValue, NodeClient, request_id};
use crate::scale;
use crate::wait::{self, TIMEOUT};

/// The size of a large value, in the short run and in the full run. The canary is in the middle of the value.
const LARGE_VALUE_BYTES: (usize, usize) = (4 << 10, 16 << 10);
/// Canaries that are written at the same time.
const CONCURRENCY: usize = 32;
const NEW_VALUE: &[u8] = b"written over";

#[derive(Clone, Copy, Debug)]
enum WriteMethod {
    Small,
    Large,
    Overwritten,
    Deleted,
    Committed,
}

const WRITE_METHODS: [WriteMethod; 5] = [
    WriteMethod::Small,
    WriteMethod::Large,
    WriteMethod::Overwritten,
    WriteMethod::Deleted,
    WriteMethod::Committed,
];

/// The canaries that were written, and the values that their keys should have.
#[derive(Debug)]
pub struct WrittenCanaries {
    prefix: &'static str,
    pub canaries: Vec<Canary>,
    expected: BTreeMap<Bytes, Option<Bytes>>,
}

impl WrittenCanaries {
    pub fn of(prefix: &'static str) -> Self {
        Self { prefix, canaries: Vec::new(), expected: BTreeMap::new() }
    }

    /// Write more canaries, alternating between all write methods. Returns when all of them are acknowledged.
    pub async fn write(&mut self, clients: &[NodeClient], more: usize) -> Result<()> {
        let first = self.canaries.len();
        let fresh: Vec<Canary> = (0..more).map(|_| rand::random()).collect();
        let written: Vec<_> = stream::iter(fresh.iter().zip(first..))
            .map(|(canary, number)| write_one(clients, self.prefix, canary, number))
            .buffer_unordered(CONCURRENCY)
            .try_collect()
            .await?;
        self.expected.extend(written);
        self.canaries.extend(fresh);
        Ok(())
    }

    /// Check that all keys have the expected values.
    pub fn check(&self, content: &[KeyValue]) -> Result<()> {
        let content: BTreeMap<&Bytes, &Bytes> = content.iter().map(|(key, value)| (key, value)).collect();
        for (key, expected) in &self.expected {
            let matches = content.get(key).copied() == expected.as_ref();
            ensure!(matches, "{} has an unexpected value", String::from_utf8_lossy(key));
        }
        Ok(())
    }
}

async fn write_one(
    clients: &[NodeClient],
    prefix: &str,
    canary: &Canary,
    number: usize,
) -> Result<(Bytes, Option<Bytes>)> {
    let method = *WRITE_METHODS.get(number % WRITE_METHODS.len()).context("there are no methods")?;
    let key = Bytes::from(format!("{prefix}/{method:?}/{number:06}"));
    let value = match method {
        WriteMethod::Large => large(canary),
        _ => Bytes::copy_from_slice(canary),
    };
    let expected = match method {
        WriteMethod::Small | WriteMethod::Large => {
            put(clients, &key, &value).await?;
            Some(value)
        }
        WriteMethod::Overwritten => {
            let new_value = Bytes::from_static(NEW_VALUE);
            put(clients, &key, &value).await?;
            put(clients, &key, &new_value).await?;
            Some(new_value)
        }
        WriteMethod::Deleted => {
            put(clients, &key, &value).await?;
            delete(clients, &key).await?;
            None
        }
        WriteMethod::Committed => {
            commit(clients, &key, &value).await?;
            Some(value)
        }
    };
    Ok((key, expected))
}

async fn put(clients: &[NodeClient], key: &Bytes, value: &Bytes) -> Result<()> {
    let id = request_id();
    let put = async |client: &NodeClient| client.put(key.clone(), value.clone(), id.clone()).await;
    retry_until_acknowledged(clients, put).await
}

async fn delete(clients: &[NodeClient], key: &Bytes) -> Result<()> {
    let id = request_id();
    retry_until_acknowledged(clients, async |client| client.delete(key.clone(), id.clone()).await).await
}

async fn commit(clients: &[NodeClient], key: &Bytes, value: &Bytes) -> Result<()> {
    let change = Some(v1::mutation::Change::Put(value.clone()));
    let mutations = vec![v1::Mutation { key: key.clone(), change, ..Default::default() }];
    let request = v1::CommitRequest { mutations, request_id: request_id(), ..Default::default() };
    retry_until_acknowledged(clients, async |client| client.commit(request.clone()).await).await
}

/// Send the same write to each node in turn until the write is acknowledged.
async fn retry_until_acknowledged<T>(
    clients: &[NodeClient],
    write: impl AsyncFn(&NodeClient) -> CallResult<T>,
) -> Result<()> {
    let attempt = AtomicUsize::new(0);
    wait::until("a canary to be written", TIMEOUT, || async {
        let client =
            clients.get(attempt.fetch_add(1, Ordering::Relaxed) % clients.len()).context("no clients")?;
        Ok(write(client).await.map(|_| ())?)
    })
    .await
}

fn large(canary: &Canary) -> Bytes {
    let bytes = scale::pick(LARGE_VALUE_BYTES.0, LARGE_VALUE_BYTES.1);
    let mut value: Vec<u8> = (0..bytes).map(|_| rand::random()).collect();
    value.splice(bytes / 2..bytes / 2 + BYTES, *canary);
    value.into()
}

#[test]
fn missing_changed_and_restored_values_are_detected() {
    let (kept, gone) = (Bytes::from_static(b"kept"), Bytes::from_static(b"gone"));
    let value = Bytes::from_static(b"value");
    let mut written = WrittenCanaries::of("canary");
    written.expected.extend([(kept.clone(), Some(value.clone())), (gone.clone(), None)]);
    written.check(&[(kept.clone(), value.clone())]).expect("the values are as written");
    assert!(written.check(&[]).is_err());
    assert!(written.check(&[(kept.clone(), kept.clone())]).is_err());
    assert!(written.check(&[(kept, value.clone()), (gone, value)]).is_err());
}
