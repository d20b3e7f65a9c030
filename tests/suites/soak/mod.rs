//! A cluster runs unattended while its nodes are killed, slowed, damaged and replaced.
//!
//! The long version takes 90 minutes, uses the programs of the release archive, and requires that no measurement grows.
//! `ELASTICKV_ARCHIVE` names an existing archive. The short version takes six minutes. Both write `target/soak.svg`.
//! The gate has each fault once, and does not judge the measurements.

mod faults;
pub mod load;
mod measurements;
mod memory;

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv_tests::{process, scale, test_slots, workspace};
use futures_util::future::try_join_all;
use serde_json::Value;
use tokio::time::{Instant, sleep_until};

use self::faults::{Fault, Faults};
use self::load::{Load, Ring};
use self::measurements::{Measurements, Sampler};
use crate::artifacts::setup::{Account, Trial, YES};

/// With these, all periodic work happens several times in each third of the long version.
const FLAGS: [&str; 5] = [
    "--memory=512MiB",
    "--gc-retention=1m",
    "--scrub-interval=30s",
    "--snapshot-log-size=16MiB",
    "--keep-log-entries=1000",
];
const BACKUP_PERIODS: &str = "--every 5s --full-every 3m --keep 5m";
const KEY_AGE: &str = "5m";

struct Soak {
    /// If the faults need longer, they follow each other without a pause.
    duration: Duration,
    /// Each round has every kind of fault.
    rounds: usize,
    /// The number of live values of each protocol.
    slots: u64,
    /// For each protocol.
    writes_per_second: u32,
}

struct SoakResult {
    user: Value,
    account: Account,
    rings: Vec<Ring>,
    measurements: Measurements,
    reported_damage: i64,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_cluster_heals_from_each_fault_without_an_operator() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let soak = Soak { duration: Duration::ZERO, rounds: 1, slots: 50, writes_per_second: 3 };
    let mut trial = Trial::new("each-fault")?;
    let result = soak.run(&mut trial).await?;
    check_writes(&trial, &result).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: measures time"]
async fn a_cluster_heals_and_stays_level_without_an_operator() -> Result<()> {
    let _slots = test_slots::acquire_all().await?;
    let mut trial = Trial::new("soak")?;
    if scale::is_full() {
        let programs = install_archive(&trial)?;
        trial.server = programs.join("elastickv");
        trial.operator.program = programs.join("elastickv-admin");
    }
    let soak = Soak {
        duration: Duration::from_mins(scale::pick(6, 90)),
        rounds: scale::pick(1, 6),
        slots: 1000,
        writes_per_second: 10,
    };
    let result = soak.run(&mut trial).await?;
    let measurements = &result.measurements;
    fs::write(workspace::target_dir().join("soak.svg"), measurements.chart())?;
    println!("{measurements}");
    memory::check_peak(&trial)?;
    check_writes(&trial, &result).await?;
    ensure!(result.reported_damage > 0, "no node has noticed its damage");
    if scale::is_full() {
        check_key_policy(&trial)?;
        measurements.check_level()?;
    }
    Ok(())
}

impl Soak {
    async fn run(&self, trial: &mut Trial) -> Result<SoakResult> {
        start(trial).await?;
        let user = trial.add_user("application", "all=* monitor")?;
        let account = trial.account(&user)?;
        let mut load = Load::start(&account, trial.nodes.len(), self.slots, self.writes_per_second).await?;

        let sampler = Sampler::start(trial)?;
        let mut faults = Faults::new(trial, &account, load.nodes.clone());
        load.during(self.cause(&mut faults)).await?;
        let reported_damage = faults.reported_damage;
        let rings = load.stop().await?;
        let measurements = sampler.stop(&rings).await?;
        Ok(SoakResult { user, account, rings, measurements, reported_damage })
    }

    async fn cause(&self, faults: &mut Faults<'_>) -> Result<()> {
        let began = Instant::now();
        let schedule = Fault::ALL.repeat(self.rounds);
        let period = self.duration / schedule.len() as u32;
        for (number, fault) in (0..).zip(schedule) {
            sleep_until(began + period * number + period / 4).await;
            faults.cause_and_await_healing(fault).await?;
        }
        sleep_until(began + self.duration).await;
        Ok(())
    }
}

async fn start(trial: &mut Trial) -> Result<()> {
    trial.flags = FLAGS.map(Into::into).into();
    trial.run(&trial.init_line("trial"))?;
    trial.start_nodes().await?;
    trial.run(&format!("cluster rebalance --range-size 4MiB --dead-after 30s {YES}"))?;
    trial.create_data_group()?;
    trial.run(&format!("backup schedule {} {BACKUP_PERIODS} {YES}", backups(trial)))?;
    trial.run(&format!("encryption policy --max-age {KEY_AGE} {YES}")).map(drop)
}

fn install_archive(trial: &Trial) -> Result<PathBuf> {
    let archive =
        std::env::var_os("ELASTICKV_ARCHIVE").map_or_else(crate::builds::archive, |path| Ok(path.into()))?;
    let prefix = trial.operator.home().join("installed");
    let mut install = Command::new(workspace::root().join("install.sh"));
    process::run(
        install.current_dir(workspace::root()).arg("--archive").arg(archive).arg("--prefix").arg(&prefix),
    )?;
    Ok(prefix.join("bin"))
}

fn backups(trial: &Trial) -> String {
    format!("file://{}/backups", trial.operator.home().display())
}

async fn check_writes(trial: &Trial, result: &SoakResult) -> Result<()> {
    let SoakResult { user, account, rings, .. } = result;
    trial.finish_backups().await?;
    try_join_all(rings.iter().map(|ring| ring.check(account))).await?;
    check_restore(trial, user, rings).await.context("the restored cluster")?;
    let writes: usize = rings.iter().map(|ring| ring.writes.len()).sum();
    println!(
        "All {writes} acknowledged writes were read back. The last backup restores those that are live."
    );
    trial.run("cluster digest").map(drop)
}

async fn check_restore(original: &Trial, user: &Value, rings: &[Ring]) -> Result<()> {
    let mut trial = Trial::new("soak-restored")?;
    trial.server = original.server.clone();
    trial.operator.program = original.operator.program.clone();
    let kek = format!("--kek file:{}/trial/kek", original.operator.home().display());
    trial.run(&trial.init_line_with("trial", 3, &kek))?;
    trial.start_nodes().await?;
    trial.run(&format!("backup restore {} {YES}", backups(original)))?;
    let account = trial.account(user)?;
    try_join_all(rings.iter().map(|ring| ring.check(&account))).await.map(drop)
}

/// Without faults, the policy would replace both keys 18 times.
fn check_key_policy(trial: &Trial) -> Result<()> {
    let listed = trial.run("encryption keys list --all")?;
    let keys = listed["keys"].as_array().context("no keys")?;
    let retired = keys.iter().filter(|key| key["state"] == "retired").count();
    println!("The policy has retired {retired} keys.");
    ensure!(retired >= 24, "{listed}");
    Ok(())
}
