//! Compare stores in one run.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Result, bail, ensure};
use clap::Parser;
use elastickv_tests::{test_slots, workspace};
use serde::Serialize;
use serde_json::json;

use crate::comparison::TurnSeries;
use crate::load::{LoadOperation, LoadShape, VALUE_BYTES};
use crate::measurement::{self, Measurement, StoreSummary};
use crate::medium::Medium;
use crate::metrics::Timings;
use crate::report;
use crate::store::StoreKind;
use crate::turns::Turn;

const CLIENTS_PER_CONNECTION: usize = 16;
/// How many of the leader's steps are printed. The result file contains all steps.
const SHOWN_STEPS: usize = 8;
/// A round is repeated if the disk speed changes by more than this factor during the round.
const MAX_DRIFT: f64 = 1.15;
const MAX_REPEATS: usize = 2;

#[derive(clap::Parser, Clone, Debug, Serialize)]
pub struct CompareOptions {
    /// Seconds per measurement
    #[arg(long, default_value_t = 20)]
    pub seconds: u64,
    /// Seconds of load before the measurement
    #[arg(long, default_value_t = 3)]
    pub warm_up: u64,
    /// Rounds, each with two measurements per store
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Run one round of short measurements, which takes a few minutes
    #[arg(long)]
    pub quick: bool,
    /// Numbers of clients
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64, 256])]
    pub clients: Vec<usize>,
    /// Media for the data directories
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Medium::Disk, Medium::Tmpfs])]
    pub media: Vec<Medium>,
    /// Operations to measure
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [LoadOperation::Put])]
    operations: Vec<LoadOperation>,
    /// Stores to compare
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [StoreKind::Elastickv, StoreKind::Encrypted, StoreKind::Etcd])]
    stores: Vec<StoreKind>,
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    #[arg(long, default_value_t = VALUE_BYTES)]
    value_bytes: usize,
    /// Also print the processing steps that took each leader the most time
    #[arg(long)]
    steps: bool,
    /// Do not wait until other heavy tests have ended and the machine is idle
    #[arg(long)]
    pub crowded: bool,
}

impl CompareOptions {
    pub fn shape(&self, operation: LoadOperation, clients: usize) -> LoadShape {
        let connections = clients.div_ceil(CLIENTS_PER_CONNECTION);
        LoadShape { operation, clients, connections, keys: self.keys, value_bytes: self.value_bytes }
    }

    pub fn versions(&self) -> Result<Vec<String>> {
        self.stores.iter().map(|store| store.version()).collect()
    }
}

#[derive(Debug, Serialize)]
pub struct ComparisonCell {
    pub medium: Medium,
    #[serde(flatten)]
    pub shape: LoadShape,
    pub sides: BTreeMap<StoreKind, StoreSummary>,
    measurements: Vec<Measurement>,
}

pub async fn run(mut options: CompareOptions, file: &Path) -> Result<()> {
    if options.quick {
        (options.seconds, options.warm_up, options.rounds) =
            (options.seconds.min(5), options.warm_up.min(2), 1);
    } else if workspace::profile() != "release" {
        bail!("use a release build: cargo run --release -p bench -- compare");
    }
    let _slot = if options.crowded { None } else { Some(test_slots::acquire_all().await?) };
    let versions = options.versions()?;
    let mut cells = Vec::new();
    for &medium in &options.media {
        for &operation in &options.operations {
            for &clients in &options.clients {
                cells.push(measure(medium, options.shape(operation, clients), &options).await?);
                // Save after each workload, so that the results survive if the run is interrupted.
                report::save(file, json!({ "settings": options, "versions": versions, "cells": cells }))?;
            }
        }
    }
    println!("{}", versions.join(", "));
    if options.steps {
        cells.iter().for_each(|cell| cell.sides.keys().for_each(|&store| cell.print_steps(store)));
    }
    report::print_table(cells.iter().flat_map(ComparisonCell::rows));
    Ok(())
}

pub async fn measure(medium: Medium, shape: LoadShape, options: &CompareOptions) -> Result<ComparisonCell> {
    let mut measurements = Vec::new();
    for _ in 0..options.rounds {
        measurements.extend(steady_round(medium, shape, options).await?);
    }
    let sides = options.stores.iter().map(|&store| (store, StoreSummary::of(store, &measurements))).collect();
    Ok(ComparisonCell { medium, shape, sides, measurements })
}

/// Run one round. For workloads that depend on the disk, repeat the round if the disk speed has changed.
async fn steady_round(
    medium: Medium,
    shape: LoadShape,
    options: &CompareOptions,
) -> Result<Vec<Measurement>> {
    let is_disk_bound = medium == Medium::Disk && shape.operation == LoadOperation::Put;
    let mut repeats_left = if is_disk_bound && !options.quick { MAX_REPEATS } else { 0 };
    loop {
        let mut measurements = Vec::new();
        // Measure stores A and B in the order A B B A, so that a gradual change in machine speed affects both equally.
        for &store in options.stores.iter().chain(options.stores.iter().rev()) {
            measurements.push(measurement::run(store, medium, shape, options).await?);
        }
        let rates = || measurements.iter().map(|measurement| measurement.probe.syncs_per_second);
        let drift = rates().fold(0.0, f64::max) / rates().fold(f64::MAX, f64::min);
        if repeats_left == 0 || drift <= MAX_DRIFT {
            return Ok(measurements);
        }
        eprintln!("the disk speed changed by a factor of {drift:.2} during the round; repeating it");
        repeats_left -= 1;
    }
}

impl ComparisonCell {
    /// Returns one row per store. The ratios compare each store with the last store.
    pub fn rows(&self) -> impl Iterator<Item = report::Row> {
        self.sides.iter().map(|(store, side)| {
            let last = self.sides.values().last().unwrap_or(side);
            vec![
                ("MEDIUM", format!("{:?}", self.medium)),
                ("OP", format!("{:?}", self.shape.operation)),
                ("CLIENTS", self.shape.clients.to_string()),
                ("STORE", format!("{store:?}")),
                ("/S", format!("{:.0}", side.per_second)),
                ("RATIO", format!("{:.2}", side.per_second / last.per_second)),
                ("LOW..HIGH", format!("{:.0}..{:.0}", side.per_second_low, side.per_second_high)),
                ("P50 MS", format!("{:.2}", side.p50_us / 1e3)),
                ("P99 MS", format!("{:.2}", side.p99_us / 1e3)),
                ("SYNCS/OP", format!("{:.3}", side.syncs_per_operation)),
                ("DISK B/OP", format!("{:.0}", side.device_bytes_per_operation)),
                ("SWITCHES/OP", format!("{:.2}", side.context_switches_per_operation)),
                ("SRV US/OP", format!("{:.0}", side.servers_cpu_us)),
                ("LOAD US/OP", format!("{:.0}", side.load_cpu_us)),
                ("ERRORS", side.errors.to_string()),
            ]
        })
    }

    /// Print the steps on which the leader spent the most time.
    fn print_steps(&self, store: StoreKind) {
        let mut total = Timings::new();
        let measurements = self.measurements.iter().filter(|measurement| measurement.store == store);
        for (step, timing) in measurements.flat_map(|measurement| &measurement.timings) {
            let sum = total.entry(step.clone()).or_default();
            sum.count += timing.count;
            sum.seconds += timing.seconds;
        }
        let mut steps: Vec<_> = total.into_iter().collect();
        steps.sort_by(|a, b| b.1.seconds.total_cmp(&a.1.seconds));
        let LoadShape { operation, clients, .. } = self.shape;
        println!(
            "{store:?}, {:?}, {operation:?}, {clients} clients: time per step on the leader",
            self.medium
        );
        for (step, timing) in steps.iter().take(SHOWN_STEPS) {
            println!("  {step:60} {:>10.0} x {:>9.1} us", timing.count, timing.mean_us());
        }
    }
}

/// Short runs beside etcd, on disk.
pub async fn throughput() -> Result<Vec<TurnSeries>> {
    use LoadOperation::{Get, Put};
    let line = "compare --quick --rounds=1 --seconds=6 --warm-up=1 --keys=20000 --stores=encrypted,etcd";
    let (options, mut series) = (CompareOptions::parse_from(line.split(' ')), Vec::new());
    for (operation, clients) in [(Put, 1), (Put, 64), (Put, 256), (Get, 64)] {
        let cell = measure(Medium::Disk, options.shape(operation, clients), &options).await?;
        report::print_table(cell.rows());
        for (contender, side) in ["elastickv", "etcd"].into_iter().zip(cell.sides.values()) {
            let StoreSummary { per_second, p50_us, p99_us, servers_cpu_us, errors, .. } = *side;
            ensure!(errors == 0, "{errors} calls to {contender} have failed");
            let turns = vec![Turn { per_second, p50_us, p99_us, servers_cpu_us }];
            let workload =
                format!("{operation:?}, {clients} {}", if clients == 1 { "client" } else { "clients" });
            series.push(TurnSeries { workload, contender, turns });
        }
    }
    Ok(series)
}
