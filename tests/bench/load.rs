//! The load generator. It runs a fixed number of clients, and each client makes one call at a time.

use std::fmt;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use clap::ValueEnum;
use hdrhistogram::Histogram;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use serde::Serialize;
use tokio::task::JoinSet;

use crate::grpc::GrpcConnection;
use crate::store::StoreKind;

pub const VALUE_BYTES: usize = 1024;
/// Concurrent writers that create the initial data.
const FILL_WRITERS: usize = 64;

static POOL: LazyLock<Bytes> = LazyLock::new(|| {
    let mut pool = vec![0; 16 << 20];
    StdRng::seed_from_u64(0).fill_bytes(&mut pool);
    pool.into()
});

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LoadOperation {
    Put,
    /// Linearizable reads of existing keys
    Get,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub struct LoadShape {
    pub operation: LoadOperation,
    pub clients: usize,
    pub connections: usize,
    pub keys: u64,
    pub value_bytes: usize,
}

impl Default for LoadShape {
    fn default() -> Self {
        Self {
            operation: LoadOperation::Put,
            clients: 64,
            connections: 8,
            keys: 100_000,
            value_bytes: VALUE_BYTES,
        }
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct LoadResult {
    pub operations: u64,
    pub per_second: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub errors: u64,
    pub first_error: Option<String>,
}

impl fmt::Display for LoadResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:.0}/s, p50 {:.2} ms, p99 {:.2} ms",
            self.per_second,
            self.p50_us / 1e3,
            self.p99_us / 1e3
        )?;
        self.first_error.iter().try_for_each(|first| write!(f, ", {} ERRORS, first: {first}", self.errors))
    }
}

const WARMING: u8 = 0;
const MEASURING: u8 = 1;
const FINISHED: u8 = 2;

#[derive(Debug)]
pub struct LoadGenerator {
    store: StoreKind,
    connections: Vec<GrpcConnection>,
    shape: LoadShape,
    /// The number of clients started so far. Each client uses its number as its random seed.
    started_clients: AtomicU64,
}

impl LoadGenerator {
    pub async fn connect(store: StoreKind, leader: &str, shape: LoadShape) -> Result<Self> {
        Self::connect_to_all(store, &[leader.to_owned()], shape).await
    }

    /// Spreads the connections over the nodes.
    pub async fn connect_to_all(store: StoreKind, nodes: &[String], shape: LoadShape) -> Result<Self> {
        let mut connections = Vec::new();
        for address in nodes.iter().cycle().take(shape.connections) {
            connections.push(GrpcConnection::open(address).await?);
        }
        LazyLock::force(&POOL);
        Ok(Self { store, connections, shape, started_clients: AtomicU64::default() })
    }

    pub fn clients(&self, count: usize) -> impl Iterator<Item = LoadClient> {
        self.connections.iter().cycle().take(count).map(|connection| {
            let random = StdRng::seed_from_u64(self.started_clients.fetch_add(1, Ordering::Relaxed));
            LoadClient { store: self.store, connection: connection.clone(), shape: self.shape, random }
        })
    }

    pub async fn fill(&self) -> Result<()> {
        let mut running = JoinSet::new();
        for (first, mut client) in (0..).zip(self.clients(FILL_WRITERS)) {
            running.spawn(async move {
                for index in (first..client.shape.keys).step_by(FILL_WRITERS) {
                    client.put(key(index)).await.context("cannot fill the store")?;
                }
                anyhow::Ok(())
            });
        }
        running.join_all().await.into_iter().collect()
    }

    /// See [`run_clients`].
    pub async fn run<T>(
        &self,
        warm_up: Duration,
        measured: Duration,
        read_counters: impl AsyncFn() -> Result<T>,
    ) -> Result<(LoadResult, T, T)> {
        run_clients(self.clients(self.shape.clients), warm_up, measured, read_counters).await
    }
}

/// A client of any protocol.
pub trait Caller: Send + 'static {
    fn call(&mut self) -> impl Future<Output = Result<()>> + Send;
}

/// Run all clients, and count the calls that start after the warm-up. Also returns the results of `read_counters` from
/// the beginning and from the end of the measurement.
pub async fn run_clients<T>(
    clients: impl IntoIterator<Item = impl Caller>,
    warm_up: Duration,
    measured: Duration,
    read_counters: impl AsyncFn() -> Result<T>,
) -> Result<(LoadResult, T, T)> {
    let phase = Arc::new(AtomicU8::new(WARMING));
    let running: JoinSet<_> =
        clients.into_iter().map(|client| run_client(client, Arc::clone(&phase))).collect();
    tokio::time::sleep(warm_up).await;
    let before = read_counters().await?;
    let begun = Instant::now();
    phase.store(MEASURING, Ordering::Relaxed);
    tokio::time::sleep(measured).await;
    phase.store(FINISHED, Ordering::Relaxed);
    let elapsed = begun.elapsed();
    let after = read_counters().await?;
    Ok((merge(running.join_all().await, elapsed)?, before, after))
}

#[derive(Debug)]
pub struct LoadClient {
    store: StoreKind,
    connection: GrpcConnection,
    shape: LoadShape,
    random: StdRng,
}

struct ClientResult {
    latency_us: Histogram<u64>,
    errors: u64,
    first_error: Option<String>,
}

impl Caller for LoadClient {
    async fn call(&mut self) -> Result<()> {
        let key = key(self.random.random_range(0..self.shape.keys));
        match self.shape.operation {
            LoadOperation::Put => self.put(key).await,
            LoadOperation::Get => {
                self.store.get(&mut self.connection, key).await?.then_some(()).context("no such key")
            }
        }
    }
}

impl LoadClient {
    async fn put(&mut self, key: Bytes) -> Result<()> {
        self.store
            .put(&mut self.connection, key, random_value(self.shape.value_bytes, &mut self.random))
            .await
    }
}

/// Returns bytes that cannot be compressed.
pub fn random_value(bytes: usize, random: &mut StdRng) -> Bytes {
    let at = random.random_range(0..POOL.len() - bytes);
    POOL.slice(at..at + bytes)
}

async fn run_client(mut client: impl Caller, phase: Arc<AtomicU8>) -> Result<ClientResult> {
    let mut result = ClientResult { latency_us: Histogram::new(3)?, errors: 0, first_error: None };
    loop {
        // A call belongs to the phase in which it starts. Otherwise a short measurement would miss the longest calls.
        let (phase, begun) = (phase.load(Ordering::Relaxed), Instant::now());
        if phase == FINISHED {
            return Ok(result);
        }
        match (phase, client.call().await) {
            (WARMING, _) => {}
            (_, Ok(())) => result.latency_us.record(begun.elapsed().as_micros() as u64)?,
            (_, Err(error)) => {
                result.errors += 1;
                result.first_error.get_or_insert_with(|| format!("{error:#}"));
            }
        }
    }
}

fn merge(all: Vec<Result<ClientResult>>, elapsed: Duration) -> Result<LoadResult> {
    let (mut latency_us, mut errors, mut first_error) = (Histogram::<u64>::new(3)?, 0, None);
    for result in all {
        let result = result?;
        latency_us.add(&result.latency_us)?;
        errors += result.errors;
        first_error = first_error.or(result.first_error);
    }
    let [p50_us, p99_us] = [0.5, 0.99].map(|quantile| latency_us.value_at_quantile(quantile) as f64);
    let operations = latency_us.len();
    let per_second = operations as f64 / elapsed.as_secs_f64();
    Ok(LoadResult { operations, per_second, p50_us, p99_us, errors, first_error })
}

pub fn key(index: u64) -> Bytes {
    format!("key-{index:012}").into()
}
