//! A user whose resources are full repeats every command of every protocol on large values. The disks are small, and the
//! writes of another user must never fail.
//!
//! The commands come from the tables of the server. Their arguments are generic, so a new command needs no change here.

mod aws;
mod grpc;
mod new_resources;
mod redis;

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use elastickv_tests::test_slots;
use elastickv_tests::tmpfs::Tmpfs;
use elastickv_tests::wait::{self, TIMEOUT};
use rand::distr::{Alphanumeric, SampleString};
use tokio::time::sleep;

use super::{Protocol, SharedCluster, Tenant};

const DISK_BYTES: u64 = 256 << 20;
const RESOURCES: [&str; 5] = ["kv:noisy*", "redis/1", "table:noisy", "queue:noisy", "bucket:noisy"];
/// A command is repeated until it reaches one of these limits.
const MAX_REPETITIONS: u32 = 1000;
const MAX_REFUSALS_IN_A_ROW: u32 = 10;
const MAX_TIME_PER_COMMAND: Duration = Duration::from_secs(1);

/// It does not compress.
fn text(bytes: usize) -> String {
    Alphanumeric.sample_string(&mut rand::rng(), bytes)
}

/// `attempt` gets the number of the repetition, and returns whether the command was accepted.
async fn repeat(mut attempt: impl AsyncFnMut(u32) -> Result<bool>) -> Result<u32> {
    let began = Instant::now();
    let mut accepted = 0;
    let mut refusals = 0;
    for number in 0..MAX_REPETITIONS {
        if refusals == MAX_REFUSALS_IN_A_ROW || began.elapsed() > MAX_TIME_PER_COMMAND {
            break;
        }
        let is_accepted = attempt(number).await?;
        accepted += u32::from(is_accepted);
        refusals = if is_accepted { 0 } else { refusals + 1 };
    }
    Ok(accepted)
}

/// The commands that remove the values, or the resource itself, come last.
fn by_destructiveness(name: &str) -> (bool, bool) {
    let is_deletion = name.starts_with("Delete") || name.starts_with("Purge");
    (is_deletion, ["Table", "Queue", "Bucket"].iter().any(|resource| name.ends_with(resource)))
}

fn small_disks() -> Result<Vec<Tmpfs>> {
    (0..3).map(|_| Tmpfs::mount("full-user", DISK_BYTES)).collect()
}

async fn start(disks: &[Tmpfs], flags: &[&str]) -> Result<SharedCluster> {
    let cluster = SharedCluster::start("full-user").await?;
    for (number, (node, disk)) in (1..).zip(cluster.trial.nodes.iter().zip(disks)) {
        ensure!(node.terminate(TIMEOUT).await?.success());
        let data = cluster.trial.node_dir(number).join("data");
        elastickv_tests::process::run(std::process::Command::new("mv").arg(data).arg(disk.dir()))?;
        node.change(|config| {
            config.arguments.push(format!("--data-dir={}/data", disk.dir().display()).into());
            config.arguments.extend(["--gc-retention=10m"].iter().chain(flags).map(Into::into));
        });
        node.start()?;
    }
    cluster.wait_until_ready().await?;
    Ok(cluster)
}

async fn make_full(cluster: &SharedCluster, noisy: &Tenant<'_>) -> Result<()> {
    for resource in RESOURCES {
        cluster.trial.run(&format!("quota set {resource} 1KiB"))?;
    }
    // Consecutive numbers use different nodes.
    for (protocol, number) in
        Protocol::ALL.into_iter().flat_map(|protocol| [0, 1, 2].map(|node| (protocol, node)))
    {
        let is_refused = async || noisy.put(protocol, 100 + number, 2048).await.is_err();
        wait::until_true("a refusal", TIMEOUT, is_refused).await?;
    }
    Ok(())
}

async fn attack(flags: &[&str]) -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let disks = small_disks()?;
    let cluster = start(&disks, flags).await?;
    let noisy = cluster
        .add_user("noisy", "all=kv:noisy* all=redis/1:* all=table:noisy all=queue:noisy all=bucket:noisy")?;
    let quiet = cluster.add_user("quiet", "all=*")?;
    noisy.create_resources().await?;
    quiet.create_resources().await?;
    let redis_commands = redis::prepare(&noisy).await?;
    let receipt = aws::prepare(&noisy).await?;
    make_full(&cluster, &noisy).await?;

    let least_free = Cell::new(DISK_BYTES);
    let other_user = async {
        for (number, protocol) in (0..).zip(Protocol::ALL.into_iter().cycle()) {
            quiet.put(protocol, number % 7, 1024).await.context("a write of the other user has failed")?;
            least_free.set(least_free.get().min(disks[0].free()?));
            sleep(Duration::from_millis(50)).await;
        }
        anyhow::Ok(())
    };
    let attacks = async {
        tokio::try_join!(
            grpc::attack(&noisy),
            redis::attack(&noisy, &redis_commands),
            aws::attack_table(&noisy),
            aws::attack_queue(&noisy, &receipt),
            aws::attack_bucket(&noisy),
        )
    };
    let accepted: [u32; 5] = tokio::select! {
        accepted = attacks => accepted?.into(),
        failed = other_user => return failed,
    };
    println!("Accepted requests of {:?}: {accepted:?}.", Protocol::ALL);
    println!("At least {} of {} MiB were free.", least_free.get() >> 20, DISK_BYTES >> 20);
    ensure!(accepted.iter().all(|count| *count > 10), "an attack has had no effect: {accepted:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn no_command_of_a_full_user_stops_the_writes_of_another() -> Result<()> {
    attack(&[]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_without_write_budgets_a_full_user_fills_the_disks() -> Result<()> {
    let error = format!("{:?}", attack(&["--testing-without=write-budgets"]).await);
    ensure!(error.contains("a write of the other user has failed"), "{error}");
    Ok(())
}
