//! One measurement of a comparison: one store, one medium and one load, on a new cluster.

use std::time::Duration;

use anyhow::Result;
use serde::Serialize;

use crate::compare::CompareOptions;
use crate::load::{LoadGenerator, LoadOperation, LoadResult, LoadShape};
use crate::medium::Medium;
use crate::metrics::{self, Timings};
use crate::probe::{self, MachineProbe};
use crate::report;
use crate::resource_usage::ResourceUsage;
use crate::store::{StoreCluster, StoreKind};

#[derive(Clone, Debug, Serialize)]
pub struct Measurement {
    pub store: StoreKind,
    pub probe: MachineProbe,
    pub load: LoadResult,
    /// Disk syncs of all three nodes.
    pub syncs: u64,
    pub usage: ResourceUsage,
    /// The leader's time per step, from its metrics.
    pub timings: Timings,
}

pub async fn run(
    kind: StoreKind,
    medium: Medium,
    shape: LoadShape,
    options: &CompareOptions,
) -> Result<Measurement> {
    let dir = medium.dir()?;
    let (probe_seconds, idle_seconds) = if options.quick { (0.25, 5) } else { (2.0, 60) };
    let idle_timeout = Duration::from_secs(if options.crowded { 0 } else { idle_seconds });
    let probe = probe::measure(&dir, probe_seconds, idle_timeout).await?;
    let store = StoreCluster::start(kind, medium, |_| {}).await?;
    let generator = LoadGenerator::connect(kind, &store.leader().await?, shape).await?;
    if shape.operation == LoadOperation::Get {
        generator.fill().await?;
    }
    let read_counters = async || {
        let (syncs, timings) = (store.syncs().await?, store.timings().await.unwrap_or_default());
        Ok((syncs, timings, ResourceUsage::read(&store.processes(), &dir)?))
    };
    let (warm_up, measured) = (Duration::from_secs(options.warm_up), Duration::from_secs(options.seconds));
    let (load, (syncs_before, timings_before, usage_before), (syncs, timings, usage)) =
        generator.run(warm_up, measured, read_counters).await?;
    store.end().await?;
    eprintln!("{kind:?}, {medium:?}, {:?}, {} clients: {load}; {probe:.0?}", shape.operation, shape.clients);
    Ok(Measurement {
        store: kind,
        probe,
        load,
        syncs: syncs - syncs_before,
        usage: usage.since(&usage_before),
        timings: metrics::since(&timings_before, &timings),
    })
}

/// One store under one load: medians over all measurements.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct StoreSummary {
    pub per_second: f64,
    pub per_second_low: f64,
    pub per_second_high: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub syncs_per_operation: f64,
    pub device_flushes_per_operation: f64,
    pub device_bytes_per_operation: f64,
    pub context_switches_per_operation: f64,
    /// CPU time of all servers per operation.
    pub servers_cpu_us: f64,
    pub load_cpu_us: f64,
    pub errors: u64,
}

impl StoreSummary {
    pub fn of(store: StoreKind, measurements: &[Measurement]) -> Self {
        let all = || measurements.iter().filter(|one| one.store == store);
        let rates = || all().map(|one| one.load.per_second);
        let per_operation = |total: fn(&Measurement) -> f64| {
            report::median(all().map(|one| total(one) / one.load.operations.max(1) as f64))
        };
        Self {
            per_second: report::median(rates()),
            per_second_low: rates().fold(f64::MAX, f64::min),
            per_second_high: rates().fold(0.0, f64::max),
            p50_us: report::median(all().map(|one| one.load.p50_us)),
            p99_us: report::median(all().map(|one| one.load.p99_us)),
            syncs_per_operation: per_operation(|one| one.syncs as f64),
            device_flushes_per_operation: per_operation(|one| one.usage.device_flushes as f64),
            device_bytes_per_operation: per_operation(|one| one.usage.device_written as f64),
            context_switches_per_operation: per_operation(|one| one.usage.context_switches as f64),
            servers_cpu_us: per_operation(|one| one.usage.servers_cpu * 1e6),
            load_cpu_us: per_operation(|one| one.usage.load_cpu * 1e6),
            errors: all().map(|one| one.load.errors).sum(),
        }
    }
}
