//! Measures disk usage and reads while all keys are overwritten repeatedly, with and without garbage collection.
//!
//! There is one run with garbage collection and one without. Both runs write the same data at the same rate. The
//! measurement of reads begins when each key has the configured number of versions. The writes continue during the
//! measurement.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use elastickv_proto::v1;
use elastickv_tests::cluster::Cluster;
use elastickv_tests::test_slots;
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde::Serialize;
use serde_json::json;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::load::{self, LoadGenerator, LoadOperation, LoadResult, LoadShape};
use crate::medium::Medium;
use crate::resource_usage::{disk_usage, mib};
use crate::store::StoreKind;
use crate::{elastickv, metrics, report};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
const VALUE_BYTES: usize = 64;
const KEYS_PER_TRANSACTION: u64 = 500;
const WRITERS: u64 = 8;
const READERS: usize = 8;
/// One error in every 20 is printed.
const PRINT_ERROR_ONE_IN: u64 = 20;

#[derive(clap::Args, Clone, Debug, Serialize)]
pub struct CollectOptions {
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Versions to write per key before reads are measured
    #[arg(long, default_value_t = 20)]
    versions: u64,
    /// Rows to write per second
    #[arg(long, default_value_t = 40_000)]
    pace: u64,
    /// Rows to write per second while reads are measured
    #[arg(long, default_value_t = 20_000)]
    measured_pace: u64,
    /// Seconds during which reads are measured
    #[arg(long, default_value_t = 30)]
    measured: u64,
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// The server's `--gc-rate` in the run with garbage collection
    #[arg(long, default_value_t = 200_000)]
    gc_rate: u64,
    #[arg(long, value_enum, default_value_t = Medium::Disk)]
    medium: Medium,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct Sample {
    seconds: f64,
    rows_written: u64,
    rows_collected: u64,
    store_mib: f64,
    log_mib: f64,
}

#[derive(Debug, Serialize)]
struct CollectionRun {
    curve: Vec<Sample>,
    writes_failed: u64,
    reads: LoadResult,
}

/// The state that all writers of a run share.
#[derive(Default)]
struct WriteProgress {
    rows: AtomicU64,
    failed: AtomicU64,
    pace: AtomicU64,
}

pub async fn run(options: CollectOptions, file: &Path) -> Result<()> {
    let _slot = test_slots::acquire_all().await?;
    let (on, off) = (run_once(&options, options.gc_rate).await?, run_once(&options, 0).await?);
    for (name, run) in [("with", &on), ("without", &off)] {
        println!(
            "{name} garbage collection: {} transactions failed; reads: {}",
            run.writes_failed, run.reads
        );
        report::print_table(run.curve.iter().map(|at| {
            vec![
                ("SECONDS", format!("{:.0}", at.seconds)),
                ("WRITTEN", at.rows_written.to_string()),
                ("COLLECTED", at.rows_collected.to_string()),
                ("STORE MIB", format!("{:.0}", at.store_mib)),
                ("LOG MIB", format!("{:.0}", at.log_mib)),
            ]
        }));
    }
    println!("read p99 with/without garbage collection: {:.2}", on.reads.p99_us / off.reads.p99_us);
    report::save(file, json!({ "settings": options, "on": on, "off": off }))
}

async fn run_once(options: &CollectOptions, gc_rate: u64) -> Result<CollectionRun> {
    let config = elastickv::cluster_config(options.medium)?.nodes(options.nodes);
    // Keep the log small, so that it is truncated several times.
    let config = config.setting("snapshot-log-size", "256MiB");
    let cluster = config.setting("gc-retention", "5s").setting("gc-rate", gc_rate).start().await?;
    let leader = elastickv::leader(&cluster).await?;
    let channel = leader.client().channel();
    let progress = Arc::new(WriteProgress { pace: options.pace.into(), ..Default::default() });
    let mut writers = JoinSet::new();
    for number in 0..WRITERS {
        writers.spawn(write(channel.clone(), options.keys, Arc::clone(&progress), number));
    }
    let (began, mut curve) = (Instant::now(), Vec::new());
    while progress.rows.load(Ordering::Relaxed) < options.keys * options.versions {
        curve.push(next_sample(&cluster, &progress, began).await?);
    }

    progress.pace.store(options.measured_pace, Ordering::Relaxed);
    let shape = LoadShape {
        operation: LoadOperation::Get,
        clients: READERS,
        connections: 1,
        keys: options.keys,
        value_bytes: VALUE_BYTES,
    };
    let readers = LoadGenerator::connect(StoreKind::Elastickv, &leader.address.to_string(), shape).await?;
    let measured = Duration::from_secs(options.measured);
    let sampling = async {
        let until = Instant::now() + measured;
        while Instant::now() < until {
            curve.push(next_sample(&cluster, &progress, began).await?);
        }
        anyhow::Ok(())
    };
    let ((reads, (), ()), ()) =
        tokio::try_join!(readers.run(Duration::ZERO, measured, async || Ok(())), sampling)?;
    writers.shutdown().await;
    cluster.finish().await?;
    Ok(CollectionRun { curve, writes_failed: progress.failed.load(Ordering::Relaxed), reads })
}

async fn write(channel: Channel, keys: u64, progress: Arc<WriteProgress>, seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut service = v1::txn_client::TxnClient::new(channel);
    loop {
        let pace = progress.pace.load(Ordering::Relaxed).max(1);
        let next =
            Instant::now() + Duration::from_secs_f64((KEYS_PER_TRANSACTION * WRITERS) as f64 / pace as f64);
        let first = progress.rows.fetch_add(KEYS_PER_TRANSACTION, Ordering::Relaxed);
        let put = |row| elastickv::random_put(load::key(row % keys), VALUE_BYTES, &mut random);
        let mutations = (first..first + KEYS_PER_TRANSACTION).map(put).collect();
        if let Err(status) = service.commit(v1::CommitRequest { mutations, ..Default::default() }).await {
            // Errors come in groups, so print only some of them.
            if progress.failed.fetch_add(1, Ordering::Relaxed).is_multiple_of(PRINT_ERROR_ONE_IN) {
                eprintln!("transaction failed: {:?}, {}", status.code(), status.message());
            }
        }
        tokio::time::sleep_until(next.into()).await;
    }
}

async fn next_sample(cluster: &Cluster, progress: &WriteProgress, began: Instant) -> Result<Sample> {
    tokio::time::sleep(SAMPLE_INTERVAL).await;
    let node = cluster.nodes().first().context("no nodes")?;
    let collected = metrics::value(&node.http("/metrics").await?.body, "elastickv_gc_collected_rows")
        .context("the server has no metric `elastickv_gc_collected_rows`")?;
    let log = disk_usage(&node.data_dir.join("groups/1/log"));
    let sample = Sample {
        seconds: began.elapsed().as_secs_f64(),
        rows_written: progress.rows.load(Ordering::Relaxed),
        rows_collected: collected as u64,
        store_mib: mib(disk_usage(&node.data_dir).saturating_sub(log)),
        log_mib: mib(log),
    };
    eprintln!("{sample:?}");
    Ok(sample)
}
