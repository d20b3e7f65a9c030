//! Callers without credentials try to exhaust the memory of a node, to fill its log, or to overload it.
//!
//! The node's memory and log must stay within their limits, and the node must serve other callers. A control run
//! disables the node's protections and must exceed the limits for memory and latency.
//!
//! The long version runs for ten minutes with TLS and ten minutes without. It needs an idle
//! machine, because it also checks the latency of other callers.

mod attacks;
mod cpu;

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::{Consistency, NodeClient};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{process, scale, test_slots};
use futures_util::FutureExt;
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
const CONTROL_DURATION: Duration = Duration::from_secs(15);
const MIB: u64 = 1 << 20;
const MAX_GROWTH_WITH_TLS: u64 = 100 * MIB;
/// Without TLS, the node admits the calls of [`Attack::RefusedCalls`], at 47 MiB a run. Two runs can overlap.
const MAX_MEMORY_GROWTH: u64 = 130 * MIB;
/// The memtables of two nodes can differ by 32 MiB, and the allocator keeps some freed memory for later use.
const MAX_MEMORY_KEPT: u64 = 41 * MIB;
/// Attacks end early at this growth, to protect the machine.
const RUNAWAY_GROWTH: u64 = 2048 * MIB;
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

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: measures time"]
async fn control_without_limits_unauthenticated_callers_exhaust_memory_and_delay_others() -> Result<()> {
    let _slot = test_slots::acquire_all().await?;
    let twins = Twins::start(config().setting("testing-without", "request-limits")).await?;
    let effects = twins.run_attacks(ROUND_TRIP, CONTROL_DURATION).await?;
    ensure!(effects.memory_growth >= MAX_MEMORY_GROWTH, "memory stayed below the limit");
    ensure!(effects.slowdown > MAX_SLOWDOWN, "other callers stayed fast");
    twins.finish().await
}

async fn attack_beside_a_twin(config: ClusterConfig) -> Result<()> {
    let _slot = test_slots::acquire_all().await?;
    let twins = Twins::start(config).await?;
    let node = &twins.attacked.nodes()[0];
    twins.serve_quietly("before the attacks").await?;
    println!("memory is locked: {}", node.process.log().contains("memory=locked"));
    let log = node.process.log().len();
    let memory_limit =
        if twins.attacked.authority().is_ok() { MAX_GROWTH_WITH_TLS } else { MAX_MEMORY_GROWTH };
    let steady = twins.run_attacks(ROUND_TRIP, seconds(ATTACK_SECONDS)).await?;
    ensure!(steady.memory_growth < memory_limit, "the attacks took too much memory");
    let flood = twins.run_attacks(Duration::ZERO, seconds(FLOOD_SECONDS)).await?;
    ensure!(flood.memory_growth < memory_limit, "the flood took too much memory");
    let memory_kept = twins.serve_quietly("after the attacks").await?;
    let log_growth = node.process.log().len() - log;
    println!("{} KiB of log", log_growth >> 10);
    ensure!(log_growth < MAX_LOG_GROWTH, "the log grew too much");
    // The short run has too few calls for a p99 latency. It also does not wait for the allocator to release memory.
    if scale::is_full() {
        ensure!(steady.slowdown <= MAX_SLOWDOWN, "other callers were too slow");
        ensure!(memory_kept < MAX_MEMORY_KEPT, "the memory was not released");
    }
    twins.finish().await
}

/// Use encryption, because it is the harder case. An encrypted node locks its memory, which makes releasing it harder.
fn config() -> ClusterConfig {
    ClusterConfig::new("strangers").nodes(1).encrypted()
}

fn seconds((short, full): (u64, u64)) -> Duration {
    Duration::from_secs(scale::pick(short, full))
}

/// Two nodes with the same regular client, of which one is attacked.
///
/// The client also increases the memory of a node. And the attackers share the machine with the client, so they slow
/// it down even if they attack another node. The twin has both effects, so only the difference counts.
struct Twins {
    attacked: Cluster,
    twin: Cluster,
}

/// How the attacked node differs from its twin.
struct Effects {
    /// The largest difference to the twin's peak, in bytes.
    memory_growth: u64,
    /// The ratio of the p99 latencies.
    slowdown: f64,
}

impl Twins {
    async fn start(config: ClusterConfig) -> Result<Self> {
        Ok(Self { attacked: config.clone().start().await?, twin: config.start().await? })
    }

    async fn finish(self) -> Result<()> {
        self.attacked.finish().await?;
        self.twin.finish().await
    }

    /// Returns by how many bytes the attacked node is larger afterwards.
    async fn serve_quietly(&self, when: &str) -> Result<u64> {
        let (p99, twin_p99) = self.p99_during(tokio::time::sleep(seconds(QUIET_SECONDS))).await?;
        let (memory, twin_memory) = self.resident_bytes()?;
        println!(
            "{when}: {} MiB (twin: {} MiB), p99 {p99:.1?} (twin: {twin_p99:.1?})",
            memory / MIB,
            twin_memory / MIB
        );
        Ok(memory.saturating_sub(twin_memory))
    }

    /// Runs all attacks for `duration`.
    async fn run_attacks(&self, pause: Duration, duration: Duration) -> Result<Effects> {
        let authority = self.attacked.authority().ok();
        let config = authority.map(|authority| authority.http_client_config(None)).transpose()?;
        let target = AttackTarget::new(self.attacked.nodes()[0].address, config);
        let running = Arc::new(AtomicBool::new(true));
        let attackers = start_attackers(&target, pause, &running);
        let mut growth = Ok(0);
        let latencies = self.p99_during(async { growth = self.watch_memory(duration).await }).await;
        running.store(false, Ordering::Relaxed);
        for AttackCounts { attack, runs, terminated } in attackers.await?? {
            ensure!(runs > 0, "{attack:?} never ran");
            println!("  {attack:?}: ran {runs} times, {terminated} of them terminated by the node");
        }
        wait::until("the node to serve unauthenticated callers again", TIMEOUT, || target.check_health())
            .await?;
        let (memory_growth, (p99, twin_p99)) = (growth?, latencies?);
        println!(
            "pauses of {pause:?}: up to {} MiB more than the twin, p99 {p99:.1?} (twin: {twin_p99:.1?})",
            memory_growth / MIB
        );
        Ok(Effects { memory_growth, slowdown: p99.div_duration_f64(twin_p99) })
    }

    async fn watch_memory(&self, duration: Duration) -> Result<u64> {
        let (started_at, mut twin_peak, mut growth) = (Instant::now(), 0, 0);
        while started_at.elapsed() < duration && growth < RUNAWAY_GROWTH {
            tokio::time::sleep(SAMPLING_INTERVAL).await;
            let (memory, twin_memory) = self.resident_bytes()?;
            twin_peak = twin_peak.max(twin_memory);
            growth = growth.max(memory.saturating_sub(twin_peak));
        }
        Ok(growth)
    }

    fn resident_bytes(&self) -> Result<(u64, u64)> {
        let of = |cluster: &Cluster| cluster.nodes()[0].process.resident_bytes();
        Ok((of(&self.attacked)?, of(&self.twin)?))
    }

    async fn p99_during(&self, workload: impl Future<Output = ()>) -> Result<(Duration, Duration)> {
        let workload = workload.shared();
        let of = async |cluster: &Cluster| p99_during(&cluster.nodes()[0].client(), workload.clone()).await;
        tokio::try_join!(of(&self.attacked), of(&self.twin))
    }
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

/// The p99 latency of a write followed by a read, until `workload` has finished.
async fn p99_during(client: &NodeClient, workload: impl Future<Output = ()>) -> Result<Duration> {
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
    Ok(Duration::from_micros(latencies.value_at_quantile(0.99)))
}
