//! The effect of a rate-limited rewrite on clients, and how accurate the rate is.
//!
//! The rewrite re-encrypts rows after a key rotation, while clients write other rows. The rewrite is paused and resumed
//! between the measurements, in this order: paused, running, running, paused.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use elastickv_proto::{DekPurpose, v1};
use elastickv_tests::cluster::Cluster;
use serde::Serialize;
use serde_json::{Value, json};
use v1::change_job_request::Change;

use super::RewriteOptions;
use super::job::{self, RewriteJobClient};
use crate::load::{LoadGenerator, LoadResult, LoadShape};
use crate::medium::Medium;
use crate::resource_usage::mib;
use crate::store::StoreKind;
use crate::{elastickv, report};

/// The rate limit of the rewrite, per second.
const RATE_MIB: u64 = 10;

#[derive(Clone, Debug, Serialize)]
struct LoadMeasurement {
    load: LoadResult,
    /// The largest deviation of a member from the rate limit, as a fraction of the limit.
    rate_error: f64,
}

pub async fn measure(options: &RewriteOptions) -> Result<Value> {
    let cluster = elastickv::cluster_config(Medium::Disk)?.encrypted().start().await?;
    elastickv::enable_encryption(&cluster).await?;
    let client = elastickv::leader(&cluster).await?.client();
    // Write enough rows to keep the rewrite running until the last measurement.
    let rewrite_seconds = 2 * options.rounds * (options.warm_up + options.seconds + 2);
    job::fill(&client, rewrite_seconds * RATE_MIB * 12 / 10).await?;
    client.rotate(DekPurpose::Storage).await?;
    let job = RewriteJobClient::of(&client);
    job.start(RATE_MIB << 20).await?;
    // Wait until the members have counted their rows. The rate limit does not apply to this first phase.
    while job.parts().await?.iter().any(|part| part.total_rows == 0) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    job.change(Change::Pause(v1::PauseJob {})).await?;
    let (mut paused, mut running) = (Vec::new(), Vec::new());
    for _ in 0..options.rounds {
        paused.push(measure_once(&cluster, &job, options).await?.load);
        for _ in 0..2 {
            job.change(Change::Resume(v1::ResumeJob {})).await?;
            running.push(measure_once(&cluster, &job, options).await?);
            job.change(Change::Pause(v1::PauseJob {})).await?;
        }
        paused.push(measure_once(&cluster, &job, options).await?.load);
    }
    job.change(Change::Cancel(v1::CancelJob {})).await?;
    cluster.finish().await?;

    let ratio = |of: fn(&LoadResult) -> f64| {
        report::median(running.iter().map(|one| of(&one.load))) / report::median(paused.iter().map(of))
    };
    let (throughput, p99) = (ratio(|load| load.per_second), ratio(|load| load.p99_us));
    let rate_error = running.iter().map(|one| one.rate_error).fold(0.0, f64::max);
    println!(
        "clients during a rewrite at {RATE_MIB} MiB/s: throughput ×{throughput:.3}, p99 ×{p99:.2}; \
         deviation from the rate {:.1} %",
        rate_error * 100.0
    );
    Ok(json!({ "throughput_ratio": throughput, "p99_ratio": p99, "paused": paused, "running": running }))
}

async fn measure_once(
    cluster: &Cluster,
    job: &RewriteJobClient,
    options: &RewriteOptions,
) -> Result<LoadMeasurement> {
    let leader = elastickv::leader(cluster).await?.address.to_string();
    let generator = LoadGenerator::connect(StoreKind::Sealed, &leader, LoadShape::default()).await?;
    let (warm_up, measured) = (Duration::from_secs(options.warm_up), Duration::from_secs(options.seconds));
    let read_progress = async || Ok((job.parts().await?, Instant::now()));
    let (load, (before, began), (after, ended)) = generator.run(warm_up, measured, read_progress).await?;
    eprintln!("{load}");
    let expected_mib = RATE_MIB as f64 * (ended - began).as_secs_f64();
    let rewritten_mib = before.iter().zip(&after).map(|(before, after)| mib(after.bytes - before.bytes));
    let errors = rewritten_mib.map(|actual| (actual / expected_mib - 1.0).abs());
    Ok(LoadMeasurement { load, rate_error: errors.reduce(f64::max).context("no member reports its rate")? })
}
