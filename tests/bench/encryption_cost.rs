//! Compare encrypted operations with plaintext operations, in short alternating measurements (*turns*).
//!
//! Encryption costs a few percent, but the speed of a shared machine varies by more than that within a minute. So an
//! encrypted cluster and a plaintext cluster both run all the time, and the load alternates between them. Each pair of
//! consecutive turns gives one ratio. The two turns are at most a second or two apart. The spread of many ratios shows
//! how reliable their median is.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv_tests::test_slots;
use serde::Serialize;
use serde_json::json;

use crate::load::{LoadGenerator, LoadOperation, LoadShape};
use crate::medium::Medium;
use crate::report;
use crate::resource_usage::cpu_seconds;
use crate::store::{StoreCluster, StoreKind};

/// Warm-up time before each turn. All clients start together, so their first calls are not representative.
const WARM_UP: Duration = Duration::from_millis(100);
const TURN: Duration = Duration::from_millis(500);
/// Limit for the p99 latency with encryption, divided by the p99 latency without encryption.
const MAX_P99_RATIO: f64 = 1.05;

#[derive(clap::Args, Clone, Debug)]
pub struct EncryptionCostOptions {
    /// Pairs of turns, one encrypted and one plaintext
    #[arg(long, default_value_t = 120)]
    pairs: usize,
    /// Media for the data directories
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Medium::Disk, Medium::Tmpfs])]
    media: Vec<Medium>,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct Turn {
    per_second: f64,
    p99_us: f64,
    /// CPU time of all servers per operation.
    servers_cpu_us: f64,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct Pair {
    sealed: Turn,
    clear: Turn,
}

/// The median over all pairs, with its 95% confidence interval.
#[derive(Clone, Copy, Debug, Serialize)]
struct Ratio {
    median: f64,
    low: f64,
    high: f64,
}

#[derive(Clone, Debug, Serialize)]
struct CostCell {
    medium: Medium,
    operation: LoadOperation,
    /// Encrypted throughput divided by plaintext throughput.
    throughput: Ratio,
    p99: Ratio,
    servers_cpu: Ratio,
    pairs: Vec<Pair>,
}

struct StoreUnderLoad {
    store: StoreCluster,
    load: LoadGenerator,
}

pub async fn run(options: EncryptionCostOptions, file: &Path) -> Result<()> {
    let _slot = test_slots::acquire_all().await?;
    let mut cells = Vec::new();
    for &medium in &options.media {
        for operation in [LoadOperation::Put, LoadOperation::Get] {
            eprintln!("measuring {operation:?} on {medium:?}");
            cells.push(measure(medium, operation, options.pairs).await?);
        }
    }
    report::print_table(cells.iter().map(CostCell::columns));
    report::save(file, json!({ "cells": cells }))
}

async fn measure(medium: Medium, operation: LoadOperation, pair_count: usize) -> Result<CostCell> {
    let shape = LoadShape { operation, ..LoadShape::default() };
    let sealed = StoreUnderLoad::start(StoreKind::Sealed, medium, shape).await?;
    let clear = StoreUnderLoad::start(StoreKind::Elastickv, medium, shape).await?;
    let mut pairs = Vec::new();
    for number in 0..pair_count {
        if number.is_multiple_of(2) {
            pairs.push(Pair { sealed: sealed.turn().await?, clear: clear.turn().await? });
        } else {
            pairs.push(Pair { clear: clear.turn().await?, sealed: sealed.turn().await? });
        }
    }
    sealed.store.end().await?;
    clear.store.end().await?;
    let ratio = |of: fn(&Turn) -> f64| Ratio::of(pairs.iter().map(|pair| of(&pair.sealed) / of(&pair.clear)));
    Ok(CostCell {
        medium,
        operation,
        throughput: ratio(|turn| turn.per_second)?,
        p99: ratio(|turn| turn.p99_us)?,
        servers_cpu: ratio(|turn| turn.servers_cpu_us)?,
        pairs,
    })
}

impl StoreUnderLoad {
    /// Write all keys before the first turn, so that the store does not grow during the measurement.
    async fn start(kind: StoreKind, medium: Medium, shape: LoadShape) -> Result<Self> {
        let store = StoreCluster::start(kind, medium, |_| {}).await?;
        let load = LoadGenerator::connect(kind, &store.leader().await?, shape).await?;
        load.fill().await?;
        Ok(Self { store, load })
    }

    async fn turn(&self) -> Result<Turn> {
        let servers = self.store.processes();
        let (outcome, before, after) = self.load.run(WARM_UP, TURN, async || cpu_seconds(&servers)).await?;
        ensure!(outcome.errors == 0, "call failed: {}", outcome.first_error.unwrap_or_default());
        ensure!(outcome.operations > 0, "no call completed within a turn");
        let servers_cpu_us = (after - before) * 1e6 / outcome.operations as f64;
        Ok(Turn { per_second: outcome.per_second, p99_us: outcome.p99_us, servers_cpu_us })
    }
}

impl Ratio {
    /// The confidence interval of a median, from the ranks of the sorted values.
    fn of(ratios: impl Iterator<Item = f64>) -> Result<Self> {
        let mut ratios: Vec<_> = ratios.collect();
        ratios.sort_by(f64::total_cmp);
        let (middle, margin) = (ratios.len() as f64 / 2.0, 0.98 * (ratios.len() as f64).sqrt());
        let at = |rank: f64| ratios.get((rank.max(0.0) as usize).min(ratios.len().saturating_sub(1)));
        let (low, high) = (at(middle - margin).copied(), at(middle + margin).copied());
        let (low, high) = low.zip(high).context("`--pairs` must be at least 1")?;
        Ok(Self { median: report::median(ratios), low, high })
    }

    fn text(self) -> String {
        format!("{:.2} ({:.2}..{:.2})", self.median, self.low, self.high)
    }
}

/// Returns whether a limit is met. The result is `unclear` if the limit lies inside the confidence interval.
fn verdict(is_met: bool, is_missed: bool) -> &'static str {
    match (is_met, is_missed) {
        (true, _) => "met",
        (_, true) => "missed",
        _ => "unclear",
    }
}

impl CostCell {
    fn verdicts(&self) -> String {
        let is_disk_bound = (self.operation, self.medium) == (LoadOperation::Put, Medium::Disk);
        let min_throughput = if is_disk_bound { 0.98 } else { 0.95 };
        format!(
            "{min_throughput} {}, {MAX_P99_RATIO} {}",
            verdict(self.throughput.low >= min_throughput, self.throughput.high < min_throughput),
            verdict(self.p99.high <= MAX_P99_RATIO, self.p99.low > MAX_P99_RATIO)
        )
    }

    fn columns(&self) -> report::Row {
        let median = |of: fn(&Pair) -> f64| report::median(self.pairs.iter().map(of));
        vec![
            ("MEDIUM, OPERATION", format!("{:?} {:?}", self.medium, self.operation)),
            ("ENCRYPTED /S", format!("{:.0}", median(|pair| pair.sealed.per_second))),
            ("PLAINTEXT /S", format!("{:.0}", median(|pair| pair.clear.per_second))),
            ("THROUGHPUT", self.throughput.text()),
            ("P99", self.p99.text()),
            ("SERVER CPU", self.servers_cpu.text()),
            ("PLAINTEXT P99 MS", format!("{:.1}", median(|pair| pair.clear.p99_us) / 1e3)),
            ("LIMITS", self.verdicts()),
        ]
    }
}
