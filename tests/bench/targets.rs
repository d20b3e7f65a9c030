//! Check all performance targets in one run, with short versions of the other benchmarks.
//!
//! A missed target does not change the exit code. If a measurement fails, the other measurements still run. The command
//! then prints their results and ends with an error.

use std::num::NonZeroUsize;
use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};
use clap::{Parser, ValueEnum};
use elastickv_tests::{test_slots, workspace};
use serde::Serialize;
use serde_json::json;

use crate::compare::{self, CompareOptions, ComparisonCell};
use crate::encryption_cost::{self, CostCell, MAX_P99_RATIO};
use crate::key_count::{self, FEW_KEYS, KeyCountCell, MANY_KEYS};
use crate::load::{LoadOperation, LoadShape};
use crate::medium::Medium;
use crate::rewrite::RewriteOptions;
use crate::rewrite::single_node::{self, RewriteSpeed};
use crate::rewrite::under_load::{self, RATE_MIB, RewriteUnderLoad};
use crate::store::StoreKind;
use crate::verdict::Limit::{AtLeast, AtMost};
use crate::verdict::Verdict;
use crate::{failover, report};

const GET_CLIENTS: usize = 64;
const COST_PAIRS_PER_ROUND: usize = 50;
const KEY_COUNT_PAIRS_PER_ROUND: usize = 16;
const KILLS_PER_ROUND: usize = 5;

#[derive(clap::Args, Clone, Debug, Serialize)]
pub struct TargetsOptions {
    /// Seconds per measurement in the part `compare`, and for the rate in the part `rewrite`
    #[arg(long, default_value_t = 6)]
    seconds: u64,
    /// Rounds of measurements in each part
    #[arg(long, default_value_t = NonZeroUsize::MIN)]
    rounds: NonZeroUsize,
    /// Run only these parts
    #[arg(long, value_enum, value_delimiter = ',', value_name = "PARTS")]
    only: Vec<TargetPart>,
    /// Size of the initial values in the part `keys`
    #[arg(long, default_value_t = 64)]
    fill_bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
enum TargetPart {
    /// PUT and GET compared with etcd
    Compare,
    /// Encrypted PUTs compared with plaintext ones
    Cost,
    /// The speed of a rewrite, and its effect on clients
    Rewrite,
    /// The first write after the leader is killed
    Failover,
    /// Ten million keys compared with one million
    Keys,
}

#[derive(Debug, Default, Serialize)]
struct TargetResults {
    versions: Vec<String>,
    compare: Vec<ComparisonCell>,
    cost: Option<CostCell>,
    rewrite_in_memory: Option<[RewriteSpeed; 2]>,
    rewrite_under_load: Option<RewriteUnderLoad>,
    /// One duration per kill, in election timeouts.
    failovers: Vec<f64>,
    keys: Vec<KeyCountCell>,
    errors: Vec<String>,
}

pub async fn run(options: TargetsOptions, file: &Path) -> Result<()> {
    ensure!(
        workspace::profile() == "release",
        "use a release build: cargo run --release -p bench -- targets"
    );
    let _slot = test_slots::acquire_all().await?;
    let (mut results, begun) = (TargetResults::default(), Instant::now());
    for &part in TargetPart::value_variants() {
        if options.only.is_empty() || options.only.contains(&part) {
            eprintln!("== {part:?} ({} s since the start)", begun.elapsed().as_secs());
            Box::pin(results.measure(part, &options)).await;
            // Save after each part, so that the results survive if the run is interrupted.
            let verdicts = results.verdicts(&options);
            let saved =
                report::save(file, json!({ "settings": options, "verdicts": verdicts, "results": results }));
            results.record_error("saving the results", saved);
        }
    }
    eprintln!("== finished after {} s", begun.elapsed().as_secs());
    let verdicts = results.verdicts(&options);
    println!("{}", results.versions.join(", "));
    report::print_table(results.compare.iter().flat_map(ComparisonCell::rows));
    println!();
    report::print_table(verdicts.iter().map(Verdict::columns));
    ensure!(results.errors.is_empty(), "these measurements failed:\n{}", results.errors.join("\n"));
    Ok(())
}

impl TargetResults {
    async fn measure(&mut self, part: TargetPart, options: &TargetsOptions) {
        let rounds = options.rounds.get();
        let flags = format!("bench --seconds {} --warm-up 1 --rounds {rounds}", options.seconds);
        match part {
            TargetPart::Compare => {
                // `--quick` shortens the probes and does not repeat rounds, so that the total time is predictable.
                self.measure_stores(&CompareOptions::parse_from(flags.split(' ').chain(["--quick"]))).await;
            }
            TargetPart::Cost => {
                // On a tmpfs, PUTs are limited by the CPU. So the cost is not hidden by the varying speed of the disk.
                let pairs = COST_PAIRS_PER_ROUND * rounds;
                let cost = encryption_cost::measure(Medium::Tmpfs, LoadOperation::Put, pairs).await;
                self.cost = self.record_error("cost", cost);
            }
            TargetPart::Rewrite => {
                let options = RewriteOptions::parse_from(flags.split(' '));
                let in_memory = single_node::measure_rewrites(Medium::Tmpfs, options.rows).await;
                self.rewrite_in_memory = self.record_error("rewrite in memory", in_memory);
                let under_load = under_load::measure(&options).await;
                self.rewrite_under_load = self.record_error("rewrite under load", under_load);
            }
            TargetPart::Failover => {
                let failovers =
                    async { failover::measure(workspace::plain_server()?, KILLS_PER_ROUND * rounds).await }
                        .await;
                self.failovers = self.record_error("failover", failovers).unwrap_or_default();
            }
            TargetPart::Keys => {
                let cells = key_count::measure(options.fill_bytes, KEY_COUNT_PAIRS_PER_ROUND * rounds).await;
                self.keys = self.record_error("keys", cells).unwrap_or_default();
            }
        }
    }

    async fn measure_stores(&mut self, options: &CompareOptions) {
        let Some(versions) = self.record_error("compare", options.versions()) else { return };
        self.versions = versions;
        let puts = options.media.iter().flat_map(|&medium| {
            options.clients.iter().map(move |&clients| (medium, LoadOperation::Put, clients))
        });
        for (medium, operation, clients) in puts.chain([(Medium::Tmpfs, LoadOperation::Get, GET_CLIENTS)]) {
            let cell = compare::measure(medium, options.shape(operation, clients), options).await;
            let cell = self.record_error(&workload_name(medium, operation, clients), cell);
            self.compare.extend(cell);
        }
    }

    fn record_error<T>(&mut self, measurement: &str, result: Result<T>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(error) => {
                eprintln!("{measurement} failed: {error:#}");
                self.errors.push(format!("{measurement}: {error:#}"));
                None
            }
        }
    }

    fn verdicts(&self, options: &TargetsOptions) -> Vec<Verdict> {
        let mut verdicts: Vec<_> = self.compare.iter().flat_map(etcd_verdicts).collect();
        if let Some(cost) = &self.cost {
            let workload = workload_name(Medium::Tmpfs, LoadOperation::Put, LoadShape::default().clients);
            let target = |figure: &str| format!("{workload}: {figure}, encrypted / clear");
            verdicts.push(AtLeast(0.97).check_median(target("throughput"), cost.throughput));
            verdicts.push(AtMost(MAX_P99_RATIO).check_median(target("p99"), cost.p99));
        }
        for job in self.rewrite_in_memory.iter().flatten() {
            let target = format!("Rewrite of {} rows in memory: MiB/s per core", job.rows_were);
            verdicts.push(AtLeast(200.0).check(target, job.mib_per_core_second));
        }
        if let Some(rewrite) = &self.rewrite_under_load {
            let target = |figure: &str| format!("Rewrite at {RATE_MIB} MiB/s: {figure}");
            verdicts.push(AtMost(1.15).check(target("client p99, running / paused"), rewrite.p99_ratio));
            verdicts.push(AtMost(10.0).check(target("rate error in %"), rewrite.rate_error * 100.0));
        }
        if let Some(worst) = self.failovers.iter().copied().reduce(f64::max) {
            let kills = self.failovers.len();
            let target = format!("First write after a leader kill, worst of {kills}: election timeouts");
            verdicts.push(AtMost(2.0).check(target, worst));
        }
        for cell in &self.keys {
            let (operation, bytes) = (cell.operation, options.fill_bytes);
            let cache = if cell.is_preloaded { ", preloaded" } else { "" };
            let target =
                format!("{operation:?} p50, {MANY_KEYS} / {FEW_KEYS} keys ({bytes}-byte values{cache})");
            verdicts.push(AtMost(1.2).check_median(target, cell.p50));
        }
        verdicts
    }
}

fn workload_name(medium: Medium, operation: LoadOperation, clients: usize) -> String {
    format!("{operation:?}, {medium:?}, {clients} {}", if clients == 1 { "client" } else { "clients" })
}

fn etcd_verdicts(cell: &ComparisonCell) -> Vec<Verdict> {
    let Some((encrypted, etcd)) = cell.sides.get(&StoreKind::Encrypted).zip(cell.sides.get(&StoreKind::Etcd))
    else {
        return Vec::new();
    };
    let LoadShape { operation, clients, .. } = cell.shape;
    let workload = workload_name(cell.medium, operation, clients);
    let target = |figure: &str| format!("{workload}: {figure}, encrypted / etcd");
    let min_throughput = match (operation, clients) {
        (LoadOperation::Get, _) => 3.0,
        (LoadOperation::Put, 1) => 1.5,
        (LoadOperation::Put, _) => 2.0,
    };
    let throughput = encrypted.per_second / etcd.per_second;
    let mut verdicts = vec![AtLeast(min_throughput).check(target("throughput"), throughput)];
    if operation == LoadOperation::Put {
        if clients == 1 {
            verdicts.push(AtMost(0.7).check(target("p50"), encrypted.p50_us / etcd.p50_us));
        }
        verdicts.push(AtMost(1.0).check(target("p99"), encrypted.p99_us / etcd.p99_us));
        if cell.medium == Medium::Disk {
            let bytes = encrypted.device_bytes_per_operation / etcd.device_bytes_per_operation;
            verdicts.push(AtMost(1.0).check(target("device bytes"), bytes));
        }
    }
    verdicts
}
