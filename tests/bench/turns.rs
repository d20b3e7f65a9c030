//! Compare two running clusters in short alternating measurements (*turns*).
//!
//! Each pair of consecutive turns gives one ratio. The two turns are at most a second or two apart, so a change in
//! machine speed affects both. The spread of many ratios shows how reliable their median is.
//!
//! Flushes and compactions change the speed of single turns by a third or more. To resolve a few percent,
//! [`interleave`] divides each turn into *slices* that are shorter than this background work.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde::Serialize;

use crate::load::{Caller, LoadGenerator, LoadResult, LoadShape, run_clients};
use crate::report;
use crate::resource_usage::cpu_seconds;
use crate::store::{StoreCluster, StoreKind};

/// Warm-up time before each turn. All clients start together, so their first calls are not representative.
const WARM_UP: Duration = Duration::from_millis(100);
pub const TURN: Duration = Duration::from_millis(500);
const SLICES_PER_TURN: u32 = 6;
/// The servers count as idle if they use less than a third of a core for this time.
const IDLE_TIME: Duration = Duration::from_millis(50);
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, Serialize)]
pub struct Turn {
    pub per_second: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    /// CPU time of all servers per operation.
    pub servers_cpu_us: f64,
}

/// The median over all pairs, with its 95% confidence interval.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Ratio {
    pub median: f64,
    pub low: f64,
    pub high: f64,
}

/// A part of a turn, or a whole turn.
struct Slice {
    load: LoadResult,
    servers_cpu_seconds: f64,
}

#[derive(Debug)]
pub struct StoreUnderLoad {
    servers: Vec<u32>,
    client_count: usize,
    pub load: LoadGenerator,
}

/// Measure in the order A B B A. Each pair has the turn of `a` first.
pub async fn alternate(
    a: &StoreUnderLoad,
    b: &StoreUnderLoad,
    pair_count: usize,
) -> Result<Vec<(Turn, Turn)>> {
    alternate_with(async || a.turn().await, async || b.turn().await, pair_count).await
}

/// Like [`alternate`], but the two turns of a pair alternate in slices. Background work then slows down both turns
/// equally. So this function does not show which cluster has more background work.
pub async fn interleave(
    a: &StoreUnderLoad,
    b: &StoreUnderLoad,
    pair_count: usize,
) -> Result<Vec<(Turn, Turn)>> {
    let mut pairs = Vec::new();
    for _ in 0..pair_count {
        let slices =
            alternate_with(async || a.slice().await, async || b.slice().await, SLICES_PER_TURN as usize);
        let (of_a, of_b): (Vec<_>, Vec<_>) = slices.await?.into_iter().unzip();
        pairs.push((Turn::of(&of_a)?, Turn::of(&of_b)?));
    }
    Ok(pairs)
}

/// Like [`alternate`], for any two functions that measure a turn.
pub async fn alternate_with<T>(
    a: impl AsyncFn() -> Result<T>,
    b: impl AsyncFn() -> Result<T>,
    pair_count: usize,
) -> Result<Vec<(T, T)>> {
    let mut pairs = Vec::new();
    for number in 0..pair_count {
        if number.is_multiple_of(2) {
            pairs.push((a().await?, b().await?));
        } else {
            let turn_of_b = b().await?;
            pairs.push((a().await?, turn_of_b));
        }
    }
    Ok(pairs)
}

impl StoreUnderLoad {
    pub async fn connect(kind: StoreKind, store: &StoreCluster, shape: LoadShape) -> Result<Self> {
        let load = LoadGenerator::connect(kind, &store.leader().await?, shape).await?;
        Ok(Self { servers: store.processes(), client_count: shape.clients, load })
    }

    async fn turn(&self) -> Result<Turn> {
        Turn::measure(self.load.clients(self.client_count), &self.servers).await
    }

    async fn slice(&self) -> Result<Slice> {
        Slice::measure(self.load.clients(self.client_count), &self.servers, SLICES_PER_TURN).await
    }
}

impl Slice {
    async fn measure(
        clients: impl IntoIterator<Item = impl Caller>,
        servers: &[u32],
        per_turn: u32,
    ) -> Result<Self> {
        let (load, before, after) =
            run_clients(clients, WARM_UP / per_turn, TURN / per_turn, async || cpu_seconds(servers)).await?;
        ensure!(load.errors == 0, "call failed: {}", load.first_error.unwrap_or_default());
        Ok(Self { load, servers_cpu_seconds: after - before })
    }
}

impl Turn {
    /// `servers` are the ids of the server processes.
    pub async fn measure(clients: impl IntoIterator<Item = impl Caller>, servers: &[u32]) -> Result<Self> {
        Self::of(&[Slice::measure(clients, servers, 1).await?])
    }

    fn of(slices: &[Slice]) -> Result<Self> {
        let latency_us = LoadResult::all_latencies(slices.iter().map(|slice| &slice.load))?;
        ensure!(!latency_us.is_empty(), "no call completed within a turn");
        let sum = |of: fn(&Slice) -> f64| slices.iter().map(of).sum::<f64>();
        Ok(Self {
            per_second: sum(|slice| slice.load.per_second) / slices.len() as f64,
            p50_us: latency_us.value_at_quantile(0.5) as f64,
            p99_us: latency_us.value_at_quantile(0.99) as f64,
            servers_cpu_us: sum(|slice| slice.servers_cpu_seconds) * 1e6 / latency_us.len() as f64,
        })
    }

    /// Waits for the flushes and compactions that this turn has started, and adds their CPU time to it. Otherwise, they
    /// would slow down the turn of the other cluster.
    pub async fn finish_background_work(mut self, servers: &[u32]) -> Result<Self> {
        let (deadline, operations) = (Instant::now() + IDLE_TIMEOUT, self.per_second * TURN.as_secs_f64());
        loop {
            let before = cpu_seconds(servers)?;
            tokio::time::sleep(IDLE_TIME).await;
            let used = cpu_seconds(servers)? - before;
            if used < IDLE_TIME.as_secs_f64() / 3.0 || Instant::now() > deadline {
                return Ok(self);
            }
            self.servers_cpu_us += used * 1e6 / operations;
        }
    }
}

impl Ratio {
    /// The confidence interval of a median, from the ranks of the sorted values.
    pub fn of(ratios: impl Iterator<Item = f64>) -> Result<Self> {
        let mut ratios: Vec<_> = ratios.collect();
        ratios.sort_by(f64::total_cmp);
        let (middle, margin) = (ratios.len() as f64 / 2.0, 0.98 * (ratios.len() as f64).sqrt());
        let at = |rank: f64| ratios.get((rank.max(0.0) as usize).min(ratios.len().saturating_sub(1)));
        let (low, high) = (at(middle - margin).copied(), at(middle + margin).copied());
        let (low, high) = low.zip(high).context("`--pairs` must be at least 1")?;
        Ok(Self { median: report::median(ratios), low, high })
    }

    pub fn text(self) -> String {
        format!("{:.3} ({:.2}..{:.2})", self.median, self.low, self.high)
    }
}
