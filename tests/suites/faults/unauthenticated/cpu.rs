//! Attackers cannot burn the CPU of a node.
//!
//! The latency of other callers cannot show this, because the attackers share the machine with them. So this test
//! divides the node's CPU time by the number of the attackers' requests. The unit is the cost of a read that the node
//! serves, which makes the limits independent of the machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv_tests::client::Consistency;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{process, test_slots};

use super::attacks::{Attack, AttackTarget};
use super::config;

const READS: u32 = 5000;

/// Returns how many requests an attack makes, and how many served reads each request may cost. The limits are about
/// three times the highest cost that was seen, because the costs vary with the load of the machine.
fn requests_and_limit(attack: Attack) -> (u64, f64) {
    match attack {
        // The node does not even read most of these calls.
        Attack::AnnouncedLengths => (3000, 0.1),
        Attack::RefusedCalls | Attack::ManyHeaders | Attack::Resets => (3000, 0.4),
        // Each call has 80 KB.
        Attack::CompressedBombs => (500, 4.0),
        // Each request is a connection, without or with a TLS handshake.
        Attack::SlowHandshakes | Attack::BrokenHandshakes => (500, 7.0),
        Attack::MalformedFrames => (500, 20.0),
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_refused_request_costs_little_cpu_time() -> Result<()> {
    let expensive = expensive_attacks(config().with_tls()).await?;
    ensure!(expensive.is_empty(), "these attacks burn the node's CPU: {expensive:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_without_limits_attackers_burn_cpu_time() -> Result<()> {
    let expensive =
        expensive_attacks(config().with_tls().setting("testing-without", "request-limits")).await?;
    ensure!(!expensive.is_empty(), "all attacks stayed cheap");
    Ok(())
}

async fn expensive_attacks(config: ClusterConfig) -> Result<Vec<Attack>> {
    let _slot = test_slots::acquire().await?;
    let cluster = config.start().await?;
    let node = &cluster.nodes()[0];
    let reads = async {
        for _ in 0..READS {
            node.client().get("key".into(), Consistency::Linearizable).await?;
        }
        Ok(())
    };
    let read_seconds = cpu_seconds_of(&cluster, reads).await? / f64::from(READS);
    println!("a served read costs {:.0} µs", read_seconds * 1e6);
    let mut expensive = Vec::new();
    for attack in Attack::ALL {
        let (wanted, limit) = requests_and_limit(attack);
        let target = AttackTarget::new(node.address, Some(cluster.authority()?.http_client_config(None)?));
        let seconds = cpu_seconds_of(&cluster, run(attack, &target, wanted)).await?;
        let requests = target.requests.load(Ordering::Relaxed);
        let cost = seconds / requests as f64 / read_seconds;
        println!("{attack:?}: {requests} requests, each costs {cost:.3} reads; the limit is {limit}");
        if cost > limit {
            expensive.push(attack);
        }
    }
    cluster.finish().await?;
    Ok(expensive)
}

async fn run(attack: Attack, target: &AttackTarget, requests: u64) -> Result<()> {
    let running = Arc::new(AtomicBool::new(true));
    let stop = async {
        let is_enough = async || target.requests.load(Ordering::Relaxed) >= requests;
        let result = wait::until_true("the requests of the attack", TIMEOUT, is_enough).await;
        running.store(false, Ordering::Relaxed);
        result
    };
    tokio::join!(stop, attack.repeat(target.clone(), Duration::from_millis(1), running.clone())).0
}

async fn cpu_seconds_of(cluster: &Cluster, work: impl Future<Output = Result<()>>) -> Result<f64> {
    let node = [cluster.nodes()[0].process.id().context("the node has ended")?];
    let before = process::cpu_seconds(&node)?;
    work.await?;
    Ok(process::cpu_seconds(&node)? - before)
}
