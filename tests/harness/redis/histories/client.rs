//! One client.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::endpoint::Endpoint;
use crate::histories::recorder::{Conflict, Recorder};
use crate::redis::{Connection, Reply};
use anyhow::Result;
use elastickv_check::ClientCall;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::lists::Method;

/// The pause after an error, so that the history does not fill up with errors while there is no leader.
const BACKOFF: Duration = Duration::from_millis(50);

/// A client uses one node, and switches to the next node after an error. It never retries.
#[derive(Debug)]
pub struct HistoryClient {
    pub random: StdRng,
    pub shared: Arc<Recorder<Method>>,
    id: u32,
    nodes: Vec<Endpoint>,
    node: usize,
    connection: Option<Connection>,
}

impl HistoryClient {
    pub fn new(id: u32, seed: u64, nodes: Vec<Endpoint>, shared: Arc<Recorder<Method>>) -> Self {
        let random = StdRng::seed_from_u64(seed ^ (u64::from(id) << 32));
        Self { random, id, node: id as usize % nodes.len(), nodes, connection: None, shared }
    }

    pub async fn run(mut self) -> Self {
        while !self.shared.progress.is_stopped() {
            let result = match self.random.random_ratio(1, 5) {
                true => self.use_register().await,
                false => self.use_lists().await,
            };
            if result.is_err_and(|error| !error.is::<Conflict>()) {
                (self.connection, self.node) = (None, (self.node + 1) % self.nodes.len());
                tokio::time::sleep(BACKOFF).await;
            }
        }
        Self { connection: None, ..self }
    }

    /// Send the commands as a pipeline. An error reply is an error.
    pub async fn pipeline(&mut self, commands: &[Vec<String>]) -> Result<Vec<Reply>> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::open(self.nodes[self.node].clone()).await?,
        };
        self.connection.insert(connection).pipeline(commands).await?.into_iter().map(Reply::success).collect()
    }

    pub async fn call(&mut self, words: Vec<String>) -> Result<Reply> {
        Ok(self.pipeline(&[words]).await?.remove(0))
    }

    /// Record an operation that began at `begun` and ends now.
    pub fn record_call<T>(&self, begun: Instant, result: &Result<T>) -> ClientCall {
        self.shared.record_call(self.id, begun, result)
    }
}

pub fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}
