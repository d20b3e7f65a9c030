//! Continuous readers that measure the longest time without a response.
//!
//! A writer increments a counter in one key. A linearizable read must not return less than the last value that was
//! acknowledged before the read. A stale read may return any older value, but every node must answer stale reads.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use tokio::task::JoinSet;

use crate::client::{Consistency, NodeClient};
use crate::process::locked;

const KEY: &str = "witness/count";
const DEADLINE: Duration = Duration::from_secs(5);
/// Pause between two calls, so that the readers do not slow down the cluster under test.
const PAUSE: Duration = Duration::from_millis(5);

#[derive(Debug, Default)]
struct MonitorState {
    /// The highest acknowledged value of the counter.
    acknowledged: AtomicU64,
    stop: AtomicBool,
    linearizable: Mutex<ReadStats>,
    stale: Mutex<ReadStats>,
}

#[derive(Debug)]
pub struct ReadMonitor {
    shared: Arc<MonitorState>,
    tasks: JoinSet<()>,
}

/// The results of all readers with the same consistency.
#[derive(Clone, Debug, Default)]
pub struct ReadStats {
    pub reads: u64,
    /// Reads that missed a write, although that write was acknowledged before the read began.
    pub outdated: u64,
    /// The longest time without a response. `reason` is the last error during that time.
    pub longest_gap: Duration,
    pub reason: String,
}

#[derive(Clone, Debug)]
pub struct ReadReport {
    pub linearizable: ReadStats,
    pub stale: ReadStats,
}

impl ReadMonitor {
    /// Start a linearizable and a stale reader for every node.
    pub fn start(clients: &[NodeClient]) -> Self {
        let shared = Arc::new(MonitorState::default());
        let clients: Vec<_> = clients.iter().map(|client| client.with_deadline(DEADLINE)).collect();
        let mut tasks = JoinSet::new();
        for client in &clients {
            for consistency in [Consistency::Linearizable, Consistency::Stale] {
                tasks.spawn(read(Arc::clone(&shared), client.clone(), consistency));
            }
        }
        tasks.spawn(increment(Arc::clone(&shared), clients));
        Self { shared, tasks }
    }

    pub async fn finish(self) -> Result<ReadReport> {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.tasks.join_all().await;
        let [linearizable, stale] =
            [&self.shared.linearizable, &self.shared.stale].map(|stats| locked(stats).clone());
        Ok(ReadReport { linearizable, stale })
    }
}

impl ReadReport {
    /// Check that no reader waited longer than `longest_gap` for a response. `reads` is the minimum number of reads for
    /// each kind of reader. No linearizable read may be outdated.
    pub fn require(&self, longest_gap: Duration, reads: u64) -> Result<()> {
        for stats in [&self.linearizable, &self.stale] {
            ensure!(stats.longest_gap <= longest_gap, "reads stopped: {self}");
            ensure!(stats.reads >= reads, "too few reads to prove anything: {self}");
        }
        ensure!(self.linearizable.outdated == 0, "linearizable reads returned outdated values: {self}");
        Ok(())
    }
}

impl ReadStats {
    fn gap(&mut self, gap: Duration, reason: &str) {
        if gap > self.longest_gap {
            self.longest_gap = gap;
            reason.clone_into(&mut self.reason);
        }
    }
}

async fn read(shared: Arc<MonitorState>, client: NodeClient, consistency: Consistency) {
    let stats = if consistency == Consistency::Stale { &shared.stale } else { &shared.linearizable };
    let mut last_response = Instant::now();
    let mut reason = String::new();
    while !shared.stop.load(Ordering::Relaxed) {
        let before = shared.acknowledged.load(Ordering::SeqCst);
        match client.get(KEY.into(), consistency).await {
            Ok(found) => {
                let mut stats = locked(stats);
                stats.reads += 1;
                stats.outdated += u64::from(counter_value(found.as_ref()) < before);
                stats.gap(last_response.elapsed(), &reason);
                reason.clear();
                last_response = Instant::now();
            }
            Err(error) => reason = error.to_string(),
        }
        tokio::time::sleep(PAUSE).await;
    }
    locked(stats).gap(last_response.elapsed(), &reason);
}

async fn increment(shared: Arc<MonitorState>, clients: Vec<NodeClient>) {
    // Every write uses a new, higher number, because a failed write may still take effect.
    for (number, client) in (1..).zip(clients.iter().cycle()) {
        if shared.stop.load(Ordering::Relaxed) {
            return;
        }
        let put = client.put(KEY.into(), number.to_string().into(), Bytes::new()).await;
        if put.is_ok() {
            shared.acknowledged.store(number, Ordering::SeqCst);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn counter_value(found: Option<&Bytes>) -> u64 {
    let text = found.and_then(|value| std::str::from_utf8(value).ok());
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}

impl fmt::Display for ReadStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} reads, longest gap {} ms", self.reads, self.longest_gap.as_millis())?;
        if !self.reason.is_empty() {
            write!(f, " ({})", self.reason)?;
        }
        Ok(())
    }
}

impl fmt::Display for ReadReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outdated = self.linearizable.outdated;
        write!(f, "linearizable: {}, {outdated} outdated; stale: {}", self.linearizable, self.stale)
    }
}
