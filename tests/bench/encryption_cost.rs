//! Compare encrypted operations with plaintext operations, in short alternating measurements ([`turns`]).
//!
//! Encryption costs a few percent, but the speed of a shared machine varies by more than that within a minute. So an
//! encrypted cluster and a plaintext cluster both run all the time, and the load alternates between them.

use std::path::Path;

use anyhow::Result;
use elastickv_tests::test_slots;
use serde::Serialize;
use serde_json::json;

use crate::load::{LoadOperation, LoadShape};
use crate::medium::Medium;
use crate::report;
use crate::store::{StoreCluster, StoreKind};
use crate::turns::{self, Ratio, StoreUnderLoad, Turn};

/// Limit for the p99 latency with encryption, divided by the p99 latency without encryption.
pub const MAX_P99_RATIO: f64 = 1.05;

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
struct Pair {
    encrypted: Turn,
    clear: Turn,
}

#[derive(Clone, Debug, Serialize)]
pub struct CostCell {
    medium: Medium,
    operation: LoadOperation,
    /// Encrypted throughput divided by plaintext throughput.
    pub throughput: Ratio,
    pub p99: Ratio,
    servers_cpu: Ratio,
    pairs: Vec<Pair>,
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

pub async fn measure(medium: Medium, operation: LoadOperation, pair_count: usize) -> Result<CostCell> {
    let shape = LoadShape { operation, ..LoadShape::default() };
    let (encrypted_store, encrypted) = start(StoreKind::Encrypted, medium, shape).await?;
    let (clear_store, clear) = start(StoreKind::Elastickv, medium, shape).await?;
    let pairs = turns::interleave(&encrypted, &clear, pair_count).await?;
    let pairs: Vec<_> = pairs.into_iter().map(|(encrypted, clear)| Pair { encrypted, clear }).collect();
    encrypted_store.end().await?;
    clear_store.end().await?;
    let ratio =
        |of: fn(&Turn) -> f64| Ratio::of(pairs.iter().map(|pair| of(&pair.encrypted) / of(&pair.clear)));
    Ok(CostCell {
        medium,
        operation,
        throughput: ratio(|turn| turn.per_second)?,
        p99: ratio(|turn| turn.p99_us)?,
        servers_cpu: ratio(|turn| turn.servers_cpu_us)?,
        pairs,
    })
}

/// Write all keys before the first turn, so that the store does not grow during the measurement.
async fn start(kind: StoreKind, medium: Medium, shape: LoadShape) -> Result<(StoreCluster, StoreUnderLoad)> {
    let store = StoreCluster::start(kind, medium, |_| {}).await?;
    let under_load = StoreUnderLoad::connect(kind, &store, shape).await?;
    under_load.load.fill().await?;
    Ok((store, under_load))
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
            ("ENCRYPTED /S", format!("{:.0}", median(|pair| pair.encrypted.per_second))),
            ("PLAINTEXT /S", format!("{:.0}", median(|pair| pair.clear.per_second))),
            ("THROUGHPUT", self.throughput.text()),
            ("P99", self.p99.text()),
            ("SERVER CPU", self.servers_cpu.text()),
            ("PLAINTEXT P99 MS", format!("{:.1}", median(|pair| pair.clear.p99_us) / 1e3)),
            ("LIMITS", self.verdicts()),
        ]
    }
}
