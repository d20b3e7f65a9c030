//! The effect of a rate-limited rewrite on clients, and how accurate the rate is.
//!
//! The rewrite re-encrypts rows after a key rotation, while clients write other rows. The rewrite is paused and resumed
//! between the measurements, in this order: paused, running, running, paused.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use elastickv_proto::{DekPurpose, v1};
use elastickv_tests::cluster::Cluster;
use elastickv_tests::wait::{self, TIMEOUT};
use serde::Serialize;
use v1::change_job_request::Change;

use super::job::{self, RewriteJobClient};
use super::{IDLE_TIMEOUT, RewriteOptions};
use crate::load::{LoadGenerator, LoadResult, LoadShape};
use crate::medium::Medium;
use crate::resource_usage::mib;
use crate::store::StoreKind;
use crate::{elastickv, probe, report};

/// The rate limit of the rewrite, per second.
pub const RATE_MIB: u64 = 10;

#[derive(Clone, Debug, Serialize)]
struct LoadMeasurement {
    load: LoadResult,
    /// The speed of each member, as a fraction of the rate limit.
    rates: Vec<f64>,
}

#[derive(Clone, Debug, Serialize)]
pub struct RewriteUnderLoad {
    /// The median with the rewrite, divided by the median without it.
    throughput_ratio: f64,
    pub p99_ratio: f64,
    /// The largest deviation from the rate limit in any measurement, as a fraction of the limit.
    pub rate_error: f64,
    paused: Vec<LoadResult>,
    running: Vec<LoadMeasurement>,
}

impl fmt::Display for RewriteUnderLoad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "clients during a rewrite at {RATE_MIB} MiB/s: throughput ×{:.3}, p99 ×{:.2}; \
             deviation from the rate {:.1} %",
            self.throughput_ratio,
            self.p99_ratio,
            self.rate_error * 100.0
        )
    }
}

pub async fn measure(options: &RewriteOptions) -> Result<RewriteUnderLoad> {
    let cluster = elastickv::cluster_config(Medium::Disk)?.encrypted().start().await?;
    elastickv::enable_encryption(&cluster).await?;
    let client = elastickv::leader(&cluster).await?.client();
    // Write enough rows to keep the rewrite running until the last measurement.
    let rewrite_seconds = 2 * options.rounds * (options.warm_up + options.seconds + 2);
    job::fill(&client, rewrite_seconds * RATE_MIB * 12 / 10).await?;
    client.rotate(DekPurpose::Storage).await?;
    // Compactions of the new rows must not slow down the first measurement.
    probe::wait_for_idle(IDLE_TIMEOUT).await?;
    let job = RewriteJobClient::of(&client);
    job.start(RATE_MIB << 20).await?;
    // Wait until the members have counted their rows. The rate limit does not apply to this first phase.
    wait::until("the members to count their rows", TIMEOUT, || async {
        ensure!(job.parts().await?.iter().all(|part| part.total_rows > 0), "a member is still counting");
        Ok(())
    })
    .await?;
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
    let (throughput_ratio, p99_ratio) = (ratio(|load| load.per_second), ratio(|load| load.p99_us));
    let rate_error =
        running.iter().flat_map(|one| &one.rates).map(|rate| (rate - 1.0).abs()).fold(0.0, f64::max);
    Ok(RewriteUnderLoad { throughput_ratio, p99_ratio, rate_error, paused, running })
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
    let expected_mib = RATE_MIB as f64 * (ended - began).as_secs_f64();
    let rewritten_mib =
        before.iter().zip(&after).map(|(before, after)| mib(after.bytes.saturating_sub(before.bytes)));
    let rates: Vec<_> = rewritten_mib.map(|actual| actual / expected_mib).collect();
    ensure!(!rates.is_empty(), "no member reports its rate");
    eprintln!("{load}; speed of each member / rate limit: {rates:.2?}");
    Ok(LoadMeasurement { load, rates })
}
