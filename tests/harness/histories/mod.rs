//! Clients that run transactions during faults and record the history for the consistency checkers.
//!
//! Each client runs one operation at a time, and a seed determines its random choices. There are operations on lists
//! ([`lists`]), on bank accounts ([`bank`]) and on single keys ([`registers`]). All clients use the same few keys, so
//! there are many conflicts.
//!
//! The clients of [`HistoryConfig::locking_clients`] only transfer money, mostly with locking transactions
//! ([`locking`]).
//!
//! A call without a response is retried on another node with the same request id ([`retry`]). Some calls are retried
//! without waiting for a response, so that retries also happen without faults. Unknown outcomes are recorded too.
//! `elastickv-check` then decides whether a correct store could have produced the record ([`HistoryRecord::check`]).

mod bank;
mod history_client;
mod lists;
mod locking;
mod record;
pub mod recorder;
mod registers;
mod retry;

use std::sync::Arc;
use std::time::Instant;

use anyhow::Result;
use tokio::task::JoinSet;

use crate::client::NodeClient;
use crate::process::locked;
use crate::workload::WorkloadProgress;
use history_client::{HistoryClient, SharedHistoryState};
pub use locking::LockingOutcomes;
pub use record::HistoryRecord;

#[derive(Clone, Copy, Debug)]
pub struct HistoryConfig {
    pub clients: usize,
    pub seed: u64,
    /// This many of the clients run only transfers, most of them with locking transactions.
    pub locking_clients: usize,
}

impl HistoryConfig {
    pub fn new(seed: u64) -> Self {
        Self { clients: 32, seed, locking_clients: 0 }
    }
}

#[derive(Debug)]
pub struct HistoryClients {
    shared: Arc<SharedHistoryState>,
    running: JoinSet<()>,
    final_reader: HistoryClient,
}

impl HistoryClients {
    /// Create the accounts and start the clients. Each client uses one node and switches to the next node after an
    /// error.
    pub async fn start(nodes: Vec<NodeClient>, config: HistoryConfig) -> Result<Self> {
        let shared = Arc::new(SharedHistoryState::default());
        let origin = Instant::now();
        let client = |id| HistoryClient::new(id, &nodes, config.seed, origin, Arc::clone(&shared));
        client(0).open_accounts().await?;
        let running =
            (1..=config.clients).map(|id| client(id as u32).run(id <= config.locking_clients)).collect();
        Ok(Self { running, final_reader: client(u32::MAX), shared })
    }

    pub fn progress(&self) -> &WorkloadProgress {
        &self.shared.progress
    }

    /// Let every client finish its operation, read all data once more, and return the complete record.
    pub async fn finish(self) -> HistoryRecord {
        self.shared.progress.stop();
        self.running.join_all().await;
        self.final_reader.read_all().await;
        std::mem::take(&mut *locked(&self.shared.record))
    }
}
