//! Concurrent writers that record every answer.
//!
//! Each writer has its own keys and runs one write at a time. So for each key, the order of the requests is
//! always known. Half of the writes create new keys. The others overwrite or delete a few hot keys. Every
//! value is unique: it contains the writer's id and a number, followed by bytes derived from both.
//!
//! A write has one of three outcomes. An *acknowledged* write must be visible until it is overwritten. A *refused*
//! write was not proposed, so it must never be visible. A write with an *unknown* outcome may be visible, and it may
//! take effect even after later writes.

mod history;
mod value;
mod writer;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, anyhow};
use tokio::task::JoinSet;

use crate::client::NodeClient;
use crate::wait;
pub use history::{RequestOutcome, TimedCall, WriteHistory, WriteOperation};
pub use value::{WriteKind, WriterId, fresh_key, is_workload_key};

#[derive(Clone, Debug)]
pub struct WriterConfig {
    pub writers: usize,
    pub value_bytes: usize,
    /// Number of keys that each writer overwrites repeatedly.
    pub hot_keys: u64,
    /// Timeout of a write.
    pub deadline: Duration,
    /// The number of each writer's first write. To join the histories of two runs, set this field above all write
    /// numbers of the earlier run. All values then stay unique.
    pub first: u64,
}

impl Default for WriterConfig {
    fn default() -> Self {
        Self { writers: 32, value_bytes: 128, hot_keys: 4, deadline: Duration::from_secs(5), first: 0 }
    }
}

/// Counters of the running writers.
#[derive(Debug, Default)]
pub struct WorkloadProgress {
    acknowledged: AtomicU64,
    finished: AtomicU64,
    stop: AtomicBool,
}

impl WorkloadProgress {
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// Completed writes, with any outcome.
    pub fn finished(&self) -> u64 {
        self.finished.load(Ordering::Relaxed)
    }

    /// Wait for this many more acknowledged writes.
    pub async fn wait_for_acknowledged(&self, more: u64, limit: Duration) -> Result<()> {
        let target = self.acknowledged() + more;
        wait::until(&format!("{more} more acknowledged writes"), limit, || async {
            let now = self.acknowledged();
            if now >= target { Ok(()) } else { Err(anyhow!("{} are missing", target - now)) }
        })
        .await
    }

    pub fn count(&self, outcome: &RequestOutcome) {
        self.finished.fetch_add(1, Ordering::Relaxed);
        if matches!(outcome, RequestOutcome::Acknowledged) {
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Ask the writers to stop after their current write.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    pub fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }
}

#[derive(Debug)]
pub struct WorkloadWriters {
    progress: Arc<WorkloadProgress>,
    running: JoinSet<Vec<WriteOperation>>,
    config: WriterConfig,
}

impl WorkloadWriters {
    /// Start the writers. Each writer uses one node and switches to the next node after an error.
    pub fn start(clients: &[NodeClient], config: WriterConfig) -> Self {
        let progress = Arc::new(WorkloadProgress::default());
        let mut running = JoinSet::new();
        for id in 0..config.writers {
            let mut clients: Vec<_> =
                clients.iter().map(|client| client.with_deadline(config.deadline)).collect();
            let first = id % clients.len().max(1);
            clients.rotate_left(first);
            running.spawn(writer::run(WriterId(id as u32), clients, config.clone(), Arc::clone(&progress)));
        }
        Self { progress, running, config }
    }

    pub fn progress(&self) -> Arc<WorkloadProgress> {
        Arc::clone(&self.progress)
    }

    /// Stop the writers and return everything that they recorded.
    pub async fn finish(self) -> WriteHistory {
        self.progress.stop();
        let operations = self.running.join_all().await.into_iter().flatten().collect();
        WriteHistory::new(operations, self.config.value_bytes)
    }
}
