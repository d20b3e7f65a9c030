//! Callers without credentials try to exhaust the memory of a node, to fill its log, or to overload it.
//!
//! The node's memory and log must stay within their limits, and the node must serve other callers. A control run
//! disables the node's protections and must exceed the memory limit.
//!
//! The release tier runs for ten minutes with TLS and ten minutes without. It needs an idle
//! machine, because it also checks the latency of other callers.

mod attacks;

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::{Client, Consistency};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{process, scale, test_slots};
use futures_util::future::join_all;
use hdrhistogram::Histogram;
use tokio::sync::oneshot;

use attacks::{Attack, AttackCounts, AttackTarget};

/// The durations of the phases, in the short and in the full run.
const QUIET_SECONDS: (u64, u64) = (1, 60);
const ATTACK_SECONDS: (u64, u64) = (4, 600);
const FLOOD_SECONDS: (u64, u64) = (4, 15);
/// The pause between two runs of an attack. It simulates network latency. The flood phase has no pause.
const ROUND_TRIP: Duration = Duration::from_millis(10);
/// Time limit of the control run. The run ends earlier if the node exceeds the memory limit.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(30);
const MIB: u64 = 1 << 20;
const MAX_GROWTH_WITH_TLS: u64 = 100 * MIB;
/// Without TLS, the node admits the calls of [`Attack::RefusedCalls`], at 47 MiB a run. Two runs can overlap.
const MAX_MEMORY_GROWTH: u64 = 130 * MIB;
/// The memtables of two nodes can differ by 32 MiB, and the allocator keeps some freed memory for later use.
const MAX_MEMORY_KEPT: u64 = 41 * MIB;
const MAX_SLOWDOWN: f64 = 2.0;
const MAX_LOG_GROWTH: usize = 1 << 20;
const SAMPLING_INTERVAL: Duration = Duration::from_millis(50);
/// Pause between two calls of the regular client.
const CLIENT_PAUSE: Duration = Duration::from_millis(5);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: measures time"]
async fn unauthenticated_callers_cannot_exhaust_memory_or_fill_the_log() -> Result<()> {
    attack_beside_a_twin(config().with_tls()).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: measures time"]
async fn the_limits_also_hold_without_tls() -> Result<()> {
    attack_beside_a_twin(config()).await
}

async fn attack_beside_a_twin(config: ClusterConfig) -> Result<()> {
    let _slot = test_slots::acquire_all().await?;
    let attacked = config.clone().start().await?;
    let twin = config.start().await?;
    let twin_client = twin.nodes()[0].client();
    let mut result = Ok(());
    latencies_during(&twin_client, async { result = check_attacks(&attacked, &twin).await }).await?;
    result?;
    attacked.finish().await?;
    twin.finish().await
}

/// The regular client also increases the node's memory usage. To measure this increase, a second cluster (`twin`) gets
/// regular writes but no attacks.
async fn check_attacks(cluster: &Cluster, twin: &Cluster) -> Result<()> {
    let node = &cluster.nodes()[0];
    let serve_quietly =
        async || latencies_during(&node.client(), tokio::time::sleep(seconds(QUIET_SECONDS))).await;
    let before = serve_quietly().await?;
    let (memory, log) = (node.process.resident_bytes()?, node.process.log().len());
    println!("before the attacks: {} MiB, p99 {:.1?}", memory / MIB, p99(&before));
    println!("memory is locked: {}", node.process.log().contains("memory=locked"));
    let usual_memory = || twin.nodes()[0].process.resident_bytes();
    let mut p99_under_attack = Duration::ZERO;
    for (pause, duration) in [(ROUND_TRIP, ATTACK_SECONDS), (Duration::ZERO, FLOOD_SECONDS)] {
        let (growth, p99) = run_attacks(cluster, pause, seconds(duration), usual_memory).await?;
        println!("pauses of {pause:?}: up to {} MiB more than the twin, p99 {p99:.1?}", growth / MIB);
        let limit = if cluster.authority().is_ok() { MAX_GROWTH_WITH_TLS } else { MAX_MEMORY_GROWTH };
        ensure!(growth < limit, "the attacks took too much memory");
        if pause == ROUND_TRIP {
            p99_under_attack = p99;
        }
    }
    let after = serve_quietly().await?;
    let (memory, twin_memory) = (node.process.resident_bytes()?, twin.nodes()[0].process.resident_bytes()?);
    println!(
        "after the attacks: {} MiB (twin: {} MiB), p99 {:.1?}",
        memory / MIB,
        twin_memory / MIB,
        p99(&after)
    );
    // The normal latency changes with the size of the store and the speed of the disk. So the baseline includes the
    // periods before and after the attacks.
    let slowdown = p99_under_attack.div_duration_f64(p99(&(before + after)));
    let log_growth = node.process.log().len() - log;
    println!("p99 under attack: {slowdown:.2} times its usual value; {} KiB of log", log_growth >> 10);
    ensure!(log_growth < MAX_LOG_GROWTH, "the log grew too much");
    // The short run has too few calls for a p99 latency. It also does not wait for the allocator to release memory.
    if scale::is_full() {
        ensure!(slowdown <= MAX_SLOWDOWN, "other callers were too slow");
        ensure!(memory < twin_memory + MAX_MEMORY_KEPT, "the memory was not released");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: measures time"]
async fn control_without_limits_unauthenticated_callers_exhaust_memory() -> Result<()> {
    let _slot = test_slots::acquire_all().await?;
    let cluster = config().setting("testing-without", "request-limits").start().await?;
    let before = cluster.nodes()[0].process.resident_bytes()?;
    let (growth, p99) = run_attacks(&cluster, ROUND_TRIP, CONTROL_TIMEOUT, || Ok(before)).await?;
    println!("without the limits: {} MiB more, p99 {p99:.1?}", growth / MIB);
    ensure!(growth >= MAX_MEMORY_GROWTH, "memory stayed below the limit");
    cluster.finish().await
}

/// Use encryption, because it is the harder case. An encrypted node locks its memory, which makes releasing it harder.
fn config() -> ClusterConfig {
    ClusterConfig::new("strangers").nodes(1).encrypted()
}

fn seconds((short, full): (u64, u64)) -> Duration {
    Duration::from_secs(scale::pick(short, full))
}

/// Runs all attacks for `duration`, or until the node's memory reaches the limit. Returns its largest growth beyond
/// the peak of `usual_memory`, and the p99 latency of a regular client.
async fn run_attacks(
    cluster: &Cluster,
    pause: Duration,
    duration: Duration,
    usual_memory: impl Fn() -> Result<u64>,
) -> Result<(u64, Duration)> {
    let node = &cluster.nodes()[0];
    let config = cluster.authority().ok().map(|authority| authority.http_client_config(None)).transpose()?;
    let target = AttackTarget::new(node.address, config);
    let running = Arc::new(AtomicBool::new(true));
    let attackers = start_attackers(&target, pause, &running);
    let watch = async {
        let (started_at, mut usual, mut growth) = (Instant::now(), 0, 0);
        while started_at.elapsed() < duration && growth < MAX_MEMORY_GROWTH {
            tokio::time::sleep(SAMPLING_INTERVAL).await;
            usual = usual.max(usual_memory()?);
            growth = growth.max(node.process.resident_bytes()?.saturating_sub(usual));
        }
        anyhow::Ok(growth)
    };
    let mut growth = Ok(0);
    let latencies = latencies_during(&node.client(), async { growth = watch.await }).await;
    running.store(false, Ordering::Relaxed);
    for AttackCounts { attack, runs, terminated } in attackers.await?? {
        ensure!(runs > 0, "{attack:?} never ran");
        println!("  {attack:?}: ran {runs} times, {terminated} of them terminated by the node");
    }
    wait::until("the node to serve unauthenticated callers again", TIMEOUT, || target.check_health()).await?;
    Ok((growth?, p99(&latencies?)))
}

/// Real attackers use the CPUs of another machine. To simulate this, the attackers get their own thread, which runs
/// only while a CPU is idle.
fn start_attackers(
    target: &AttackTarget,
    pause: Duration,
    running: &Arc<AtomicBool>,
) -> oneshot::Receiver<Result<Vec<AttackCounts>>> {
    let attacks = Attack::ALL.map(|attack| attack.repeat(target.clone(), pause, running.clone()));
    let run = || {
        let thread = rustix::thread::gettid().as_raw_pid().to_string();
        process::run(Command::new("chrt").args(["--idle", "--pid", "0", &thread]))?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(runtime.block_on(join_all(attacks)))
    };
    let (sender, receiver) = oneshot::channel();
    std::thread::spawn(|| drop(sender.send(run())));
    receiver
}

/// The latencies of writes and reads in microseconds, until `workload` has finished.
async fn latencies_during(client: &Client, workload: impl Future<Output = ()>) -> Result<Histogram<u64>> {
    let mut latencies = Histogram::<u64>::new(3)?;
    let calls = async {
        for number in 0_u64.. {
            let (key, started_at) = (Bytes::from(format!("other/{}", number % 1000)), Instant::now());
            client.put(key.clone(), Bytes::from_static(b"value"), Bytes::new()).await?;
            client.get(key, Consistency::Linearizable).await?.context("a written value is missing")?;
            latencies.record(u64::try_from(started_at.elapsed().as_micros())?)?;
            tokio::time::sleep(CLIENT_PAUSE).await;
        }
        anyhow::Ok(())
    };
    tokio::select! {
        failed = calls => failed?,
        () = workload => {}
    }
    Ok(latencies)
}

fn p99(latencies: &Histogram<u64>) -> Duration {
    Duration::from_micros(latencies.value_at_quantile(0.99))
}
