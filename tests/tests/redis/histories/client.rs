//! One client, and the state that all clients share.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;
use elastickv_check::lists::Transaction;
use elastickv_check::registers::RegisterOperation;
use elastickv_check::{ClientCall, CommitOutcome, ElapsedNanos};
use elastickv_tests::client::{CallError, Client};
use elastickv_tests::cluster::Cluster;
use elastickv_tests::redis::{Connection, Reply};
use elastickv_tests::workload::{RequestOutcome, TimedCall, WorkloadProgress};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::lists::{Method, SLOTS};

/// The pause after an error, so that the history does not fill up with errors while there is no leader.
const BACKOFF: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub struct History {
    pub calls: Vec<TimedCall>,
    pub transactions: Vec<Transaction>,
    pub registers: Vec<RegisterOperation>,
    pub committed_appends: BTreeMap<Method, usize>,
}

#[derive(Debug)]
pub struct SharedState {
    pub progress: WorkloadProgress,
    /// When a list gets too long, clients start a new list with the next generation.
    pub generations: [AtomicU64; SLOTS],
    nodes: Vec<(SocketAddr, Client)>,
    origin: Instant,
    last_number: AtomicU64,
    history: Mutex<History>,
}

impl SharedState {
    pub fn new(cluster: &Cluster) -> Self {
        let nodes = cluster.nodes().iter().map(|node| (node.redis_address, node.client())).collect();
        let (progress, generations, last_number, history) = Default::default();
        Self { progress, generations, nodes, origin: Instant::now(), last_number, history }
    }

    pub fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn unique_number(&self) -> u64 {
        self.last_number.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// The error of an optimistic transaction that had no effect.
#[derive(Debug, thiserror::Error)]
#[error("conflict")]
pub struct Conflict;

/// A client uses one node, and switches to the next node after an error. It never retries.
#[derive(Debug)]
pub struct HistoryClient {
    pub random: StdRng,
    pub shared: Arc<SharedState>,
    id: u32,
    node: usize,
    connection: Option<Connection>,
}

impl HistoryClient {
    pub fn new(id: u32, seed: u64, shared: Arc<SharedState>) -> Self {
        let random = StdRng::seed_from_u64(seed ^ (u64::from(id) << 32));
        Self { random, id, node: id as usize % shared.nodes.len(), connection: None, shared }
    }

    pub async fn run(mut self) -> Self {
        while !self.shared.progress.is_stopped() {
            let result = match self.random.random_ratio(1, 5) {
                true => self.use_register().await,
                false => self.use_lists().await,
            };
            if result.is_err_and(|error| !error.is::<Conflict>()) {
                (self.connection, self.node) = (None, (self.node + 1) % self.shared.nodes.len());
                tokio::time::sleep(BACKOFF).await;
            }
        }
        // The connection may lead to a process that was killed while this client used gRPC.
        Self { connection: None, ..self }
    }

    pub fn grpc(&self) -> Client {
        self.shared.nodes[self.node].1.clone()
    }

    /// Send the commands as a pipeline. An error reply is an error.
    pub async fn pipeline(&mut self, commands: &[Vec<String>]) -> Result<Vec<Reply>> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::open(self.shared.nodes[self.node].0).await?,
        };
        self.connection.insert(connection).pipeline(commands).await?.into_iter().map(Reply::success).collect()
    }

    pub async fn call(&mut self, words: Vec<String>) -> Result<Reply> {
        Ok(self.pipeline(&[words]).await?.remove(0))
    }

    /// Record an operation that began at `begun` and ends now.
    pub fn record_call<T>(&self, begun: Instant, result: &Result<T>) -> ClientCall {
        let ended = Instant::now();
        let (outcome, commit_outcome) = match result {
            Ok(_) => (RequestOutcome::Acknowledged, CommitOutcome::Committed),
            Err(error) if error.is::<Conflict>() => {
                (RequestOutcome::Refused(error.to_string()), CommitOutcome::Aborted)
            }
            Err(error) => {
                let kind =
                    error.downcast_ref().map_or_else(|| error.root_cause().to_string(), CallError::kind);
                (RequestOutcome::Unknown(kind), CommitOutcome::Unknown)
            }
        };
        self.shared.progress.count(&outcome);
        self.shared.history().calls.push(TimedCall { begun, ended, outcome });
        let elapsed = |at: Instant| ElapsedNanos(at.duration_since(self.shared.origin).as_nanos() as u64);
        ClientCall { client: self.id, begun: elapsed(begun), ended: elapsed(ended), outcome: commit_outcome }
    }
}

pub fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}
