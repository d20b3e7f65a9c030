//! Writes many rows in batches. Each key has several versions, and one in five versions is a deletion or an expired
//! value.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use elastickv_client::Client;
use elastickv_proto::v1;
use elastickv_tests::client::NodeClient;
use futures_util::{StreamExt, TryStreamExt, stream};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinHandle;

pub const VERSIONS: u64 = 4;
const VALUE_BYTES: usize = 100;
/// The number of keys in a batch.
const BATCH_KEYS: u64 = 2_000;
const CONCURRENCY: usize = 4;
/// The pause between batches gives other clients time to run.
const BATCH_PAUSE: Duration = Duration::from_millis(200);

/// Write all versions of these keys.
pub async fn write(client: &Client, keys: Range<u64>) -> Result<()> {
    for version in 0..VERSIONS {
        let batches = keys.clone().step_by(BATCH_KEYS as usize);
        let batches = batches.map(|first| first..keys.end.min(first + BATCH_KEYS));
        stream::iter(batches.map(|batch| commit(client, batch, version)))
            .buffer_unordered(CONCURRENCY)
            .try_collect::<()>()
            .await?;
    }
    Ok(())
}

/// Overwrites all of these keys repeatedly, one batch at a time.
#[derive(Debug)]
pub struct Overwriter {
    stop: Arc<AtomicBool>,
    task: JoinHandle<Result<()>>,
}

impl Overwriter {
    pub fn start(client: Client, keys: Range<u64>) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let stop_requested = Arc::clone(&stop);
        let task = tokio::spawn(async move {
            for version in VERSIONS.. {
                for first in keys.clone().step_by(BATCH_KEYS as usize) {
                    let batch = first..keys.end.min(first + BATCH_KEYS);
                    commit(&client, batch, version).await?;
                    tokio::time::sleep(BATCH_PAUSE).await;
                }
                if stop_requested.load(Ordering::Relaxed) {
                    break;
                }
            }
            Ok(())
        });
        Self { stop, task }
    }

    /// Finish the current pass.
    pub async fn finish(self) -> Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await?
    }
}

/// The number of readable versions of these keys.
pub async fn versions(client: &NodeClient, keys: Range<u64>) -> Result<usize> {
    let mut found = 0;
    for number in keys {
        found += client.history(key(number)).await?.versions.len();
    }
    Ok(found)
}

async fn commit(client: &Client, keys: Range<u64>, version: u64) -> Result<()> {
    client.write(keys.map(|number| mutation(number, version)).collect()).await?;
    Ok(())
}

fn mutation(number: u64, version: u64) -> v1::Mutation {
    use v1::mutation::Change;
    let put = || Change::Put(value(number, version));
    let (change, ttl_ms) = match (number + 3 * version) % 10 {
        0 => (Change::Delete(v1::Delete {}), 0),
        1 => (put(), 1),
        _ => (put(), 0),
    };
    v1::Mutation { key: key(number), change: Some(change), ttl_ms, ..Default::default() }
}

fn key(number: u64) -> Bytes {
    format!("row/{number:08}").into()
}

fn value(number: u64, version: u64) -> Bytes {
    let mut value = vec![0; VALUE_BYTES];
    StdRng::seed_from_u64((number << 8) | version).fill_bytes(&mut value);
    value.into()
}
