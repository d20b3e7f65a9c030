//! The effect of a rate-limited rewrite on clients, and how accurate the rate is.
//!
//! The rewrite re-encrypts rows after a key rotation, while clients write other rows. For the latency, the rewrite is
//! paused and resumed in short [`turns`]. So the compactions of the clients' rows affect both sides equally. For the
//! rate, the rewrite then runs without a pause.

use std::cell::Cell;
use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use elastickv_proto::{DekPurpose, v1};
use elastickv_tests::wait::{self, TIMEOUT};
use serde::Serialize;
use v1::change_job_request::Change;

use super::job::{self, RewriteJobClient};
use super::{IDLE_TIMEOUT, RewriteOptions};
use crate::load::{LoadGenerator, LoadResult, LoadShape};
use crate::medium::Medium;
use crate::resource_usage::mib;
use crate::store::StoreKind;
use crate::turns::TURN;
use crate::{elastickv, probe, turns};

/// The rate limit of the rewrite, per second.
pub const RATE_MIB: u64 = 10;
/// Long enough for all members to pause or resume.
const TURN_WARM_UP: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, Serialize)]
pub struct RewriteUnderLoad {
    /// All turns with the rewrite, compared with all turns without it.
    throughput_ratio: f64,
    pub p99_ratio: f64,
    /// The largest deviation from the rate limit in any measurement, as a fraction of the limit.
    pub rate_error: f64,
    paused: Vec<LoadResult>,
    running: Vec<LoadResult>,
    /// The speed of each member during the turns, as a fraction of the rate limit. A slow rewrite flatters `p99_ratio`.
    turn_rates: Vec<f64>,
    /// The same for each measurement without a pause.
    rates: Vec<Vec<f64>>,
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
    let rewrite_seconds = options.pairs as u64 + 2 * options.rounds * (options.warm_up + options.seconds + 2);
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
    let leader = elastickv::leader(&cluster).await?.address.to_string();
    let load = LoadGenerator::connect(StoreKind::Encrypted, &leader, LoadShape::default()).await?;
    let turn = async |change| {
        job.change(change).await?;
        let (result, (), ()) = load.run(TURN_WARM_UP, TURN, async || Ok(())).await?;
        ensure!(result.errors == 0, "calls failed: {result}");
        Ok(result)
    };
    let (pause, resume) = (Change::Pause(v1::PauseJob {}), Change::Resume(v1::ResumeJob {}));
    let running_time = Cell::new(Duration::ZERO);
    let running_turn = async || {
        let began = Instant::now();
        turn(resume).await.inspect(|_| running_time.update(|time| time + began.elapsed()))
    };
    let before = job.parts().await?;
    let pairs = turns::alternate_with(running_turn, async || turn(pause).await, options.pairs).await?;
    let turn_rates = relative_rates(&before, &job.parts().await?, running_time.get())?;
    eprintln!("speed of each member in its turns / rate limit: {turn_rates:.2?}");
    job.change(resume).await?;
    let mut rates = Vec::new();
    for _ in 0..2 * options.rounds {
        rates.push(measure_rates(&load, &job, options).await?);
    }
    job.change(Change::Cancel(v1::CancelJob {})).await?;
    cluster.finish().await?;

    let (running, paused): (Vec<_>, Vec<_>) = pairs.into_iter().unzip();
    let (with, without) = (LoadResult::all_latencies(&running)?, LoadResult::all_latencies(&paused)?);
    Ok(RewriteUnderLoad {
        throughput_ratio: with.len() as f64 / without.len() as f64,
        p99_ratio: with.value_at_quantile(0.99) as f64 / without.value_at_quantile(0.99) as f64,
        rate_error: rates.iter().flatten().map(|rate| (rate - 1.0).abs()).fold(0.0, f64::max),
        paused,
        running,
        turn_rates,
        rates,
    })
}

async fn measure_rates(
    load: &LoadGenerator,
    job: &RewriteJobClient,
    options: &RewriteOptions,
) -> Result<Vec<f64>> {
    let (warm_up, measured) = (Duration::from_secs(options.warm_up), Duration::from_secs(options.seconds));
    let read_progress = async || Ok((job.parts().await?, Instant::now()));
    let (load, (before, began), (after, ended)) = load.run(warm_up, measured, read_progress).await?;
    ensure!(load.errors == 0, "calls failed: {load}");
    let rates = relative_rates(&before, &after, ended - began)?;
    eprintln!("{load}; speed of each member / rate limit: {rates:.2?}");
    Ok(rates)
}

/// The speed of each member, as a fraction of the rate limit.
fn relative_rates(before: &[v1::JobPart], after: &[v1::JobPart], time: Duration) -> Result<Vec<f64>> {
    let expected_mib = RATE_MIB as f64 * time.as_secs_f64();
    let rewritten_mib =
        before.iter().zip(after).map(|(before, after)| mib(after.bytes.saturating_sub(before.bytes)));
    let rates: Vec<_> = rewritten_mib.map(|actual| actual / expected_mib).collect();
    ensure!(!rates.is_empty(), "no member reports its rate");
    Ok(rates)
}
