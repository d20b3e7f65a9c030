//! Compare two running clusters in short alternating measurements (*turns*).
//!
//! Each pair of consecutive turns gives one ratio. The two turns are at most a second or two apart, so a change in
//! machine speed affects both. The spread of many ratios shows how reliable their median is.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use elastickv_tests::process::cpu_seconds;
use serde::Serialize;

use crate::load::{Caller, run_clients};
use crate::report;

/// Warm-up time before each turn. All clients start together, so their first calls are not representative.
const WARM_UP: Duration = Duration::from_millis(100);
pub const TURN: Duration = Duration::from_millis(500);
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

/// Measure in the order A B B A. Each pair has the turn of `a` first.
pub async fn alternate<T>(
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

impl Turn {
    /// `servers` are the ids of the server processes.
    pub async fn measure(clients: impl IntoIterator<Item = impl Caller>, servers: &[u32]) -> Result<Self> {
        let (load, before, after) =
            run_clients(clients, WARM_UP, TURN, async || cpu_seconds(servers)).await?;
        ensure!(load.errors == 0, "call failed: {}", load.first_error.unwrap_or_default());
        ensure!(load.operations > 0, "no call completed within a turn");
        Ok(Self {
            per_second: load.per_second,
            p50_us: load.p50_us,
            p99_us: load.p99_us,
            servers_cpu_us: (after - before) * 1e6 / load.operations as f64,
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
