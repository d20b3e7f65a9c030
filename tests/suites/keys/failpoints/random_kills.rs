//! Nodes are killed at random times while an operator runs commands.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::Cluster;
use elastickv_tests::summary::{InjectedFault, RequiredMinimums};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{nemesis, scale, test_slots};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::cluster_under_load::ClusterUnderLoad;
use super::command::{KeyCommand, register_all};
use super::encryption_state::wait_for_same_state;

/// One in this many rounds kills all nodes together.
const KILL_ALL_INTERVAL: usize = 10;
/// At least one command must finish within this number of rounds. On a slow machine, the test waits for the command.
const MAX_ROUNDS_PER_COMMAND: usize = 4;
/// The number of rounds in which nodes are killed. The first rounds interrupt the creation of keys and the cutovers,
/// because these steps happen only once in a cluster.
const KILLS: usize = 20;
const CLUSTERS: (usize, usize) = (1, 10);
/// The longest time between the restart of the last node and the next kill.
const MAX_DELAY_MS: u64 = 250;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn commands_can_be_finished_despite_random_kills() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let mut random = StdRng::seed_from_u64(nemesis::seed());
    for _ in 0..scale::pick(CLUSTERS.0, CLUSTERS.1) {
        run_one_cluster(&mut random).await?;
    }
    Ok(())
}

async fn run_one_cluster(random: &mut StdRng) -> Result<()> {
    let mut running = ClusterUnderLoad::start("random-kills").await?;
    let (stop, done) = (AtomicBool::new(false), AtomicUsize::new(0));
    let cluster = &running.cluster;
    let killing = async {
        let killed = kill(&running, random, &done).await;
        stop.store(true, Ordering::Relaxed);
        killed
    };
    let (killed, operated) = tokio::join!(killing, operate(cluster, &stop, &done));
    let (failures, commands) = (killed?, done.load(Ordering::Relaxed));
    operated?;
    cluster.settle(TIMEOUT).await?;
    let keys = wait_for_same_state(cluster).await?;
    keys.check_no_installed_key()?;
    running.failures = failures;
    let summary = running.finish().await?;
    println!("{commands} commands were finished, and there are {} keys; {summary}", keys.keys.len());
    ensure!(commands >= KILLS / MAX_ROUNDS_PER_COMMAND, "only {commands} commands were finished");
    summary.require(&RequiredMinimums {
        effective_failures: KILLS,
        acknowledged: KILLS * 5,
        acknowledged_share: 30.0,
        ..Default::default()
    })
}

/// In each round, kill one node, or sometimes all nodes. The next round begins shortly after the restarted nodes
/// respond.
async fn kill(
    running: &ClusterUnderLoad,
    random: &mut StdRng,
    done: &AtomicUsize,
) -> Result<Vec<InjectedFault>> {
    let cluster = &running.cluster;
    let mut failures = Vec::new();
    let mut finished = 0;
    for round in 0..KILLS {
        if round % MAX_ROUNDS_PER_COMMAND == MAX_ROUNDS_PER_COMMAND - 1 {
            let has_progressed = async || done.load(Ordering::Relaxed) > finished;
            wait::until_true("one more command to be finished", TIMEOUT * 2, has_progressed).await?;
            finished = done.load(Ordering::Relaxed);
        }
        running.wait_for_progress().await?;
        tokio::time::sleep(Duration::from_millis(random.random_range(0..MAX_DELAY_MS))).await;
        let mut victims = cluster.node_indexes();
        if round % KILL_ALL_INTERVAL != KILL_ALL_INTERVAL - 1 {
            victims = vec![*victims.choose(random).context("there are no nodes")?];
        }
        let begun = Instant::now();
        let hits = cluster.kill(&victims)?;
        for victim in &victims {
            cluster.start(*victim)?;
        }
        for victim in &victims {
            cluster.wait_for_answer(*victim, TIMEOUT).await?;
        }
        let what = format!("kill {victims:?}");
        failures.push(InjectedFault { what, hits, begun, ended: Instant::now() });
    }
    Ok(failures)
}

/// Simulates an operator who does not know about the kills and repeats each command until it is done.
async fn operate(cluster: &Cluster, stop: &AtomicBool, done: &AtomicUsize) -> Result<()> {
    use KeyCommand::*;
    for command in KeyCommand::ONCE {
        command.run_until_done(cluster).await?;
        done.fetch_add(1, Ordering::Relaxed);
    }
    for command in [RotateStorage, Rewrap, RotateRaft, Rewrap].into_iter().cycle() {
        if stop.load(Ordering::Relaxed) {
            return Ok(());
        }
        command.run_until_done(cluster).await?;
        register_all(cluster).await?;
        done.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}
