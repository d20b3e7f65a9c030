//! The memory of the nodes during frequent backups and key changes. The long version takes 30 minutes.

use std::time::Duration;

use anyhow::{Result, ensure};
use elastickv_tests::{scale, test_slots};
use tokio::time::{Instant, sleep};

use super::load::Load;
use crate::artifacts::setup::{Trial, YES};

const MEMORY_MIB: u64 = 512;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const MAX_GROWTH: f64 = 1.1;

/// Fails if a node has ever used more than `--memory` and the quarter for peaks.
pub(super) fn check_peak(trial: &Trial) -> Result<()> {
    for node in trial.nodes.iter().filter(|node| node.ended().is_none()) {
        let peak_mib = node.peak_resident_bytes()? >> 20;
        println!("{} has used at most {peak_mib} MiB.", node.config().name);
        ensure!(peak_mib <= MEMORY_MIB + MEMORY_MIB / 4, "{} has used {peak_mib} MiB", node.config().name);
    }
    Ok(())
}

/// The mean memory of the largest node, in MiB.
async fn mean_memory(trial: &Trial, duration: Duration) -> Result<f64> {
    let began = Instant::now();
    let mut samples = Vec::new();
    while began.elapsed() < duration {
        sleep(SAMPLE_INTERVAL).await;
        let nodes = trial.nodes.iter().map(|node| node.resident_bytes()).collect::<Result<Vec<_>>>()?;
        samples.extend(nodes.into_iter().max());
    }
    Ok((samples.iter().sum::<u64>() >> 20) as f64 / samples.len() as f64)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: slow"]
async fn backups_and_key_changes_stay_within_the_memory() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let mut trial = Trial::new("memory")?;
    trial.flags = vec![format!("--memory={MEMORY_MIB}MiB").into(), "--gc-retention=30s".into()];
    trial.run(&trial.init_line("trial"))?;
    trial.start_nodes().await?;
    trial.run(&format!("cluster rebalance {YES}"))?;
    trial.create_data_group()?;
    let account = trial.account(&trial.add_user("application", "all=* monitor")?)?;
    let mut load = Load::start(&account, trial.nodes.len(), 3000, 100).await?;
    trial.run(&format!(
        "backup schedule {} --every 2s --full-every 30s --keep 1m {YES}",
        super::backups(&trial)
    ))?;
    trial.run(&format!("encryption policy --max-age 2m {YES}"))?;

    let mut quarters = [0.0; 4];
    for quarter in &mut quarters {
        *quarter = load.during(mean_memory(&trial, Duration::from_mins(scale::pick(6, 30)) / 4)).await?;
        println!("The largest node has used {quarter:.0} MiB on average.");
    }
    let writes: usize = load.stop().await?.iter().map(|ring| ring.writes.len()).sum();
    println!("{writes} writes were acknowledged.");
    check_peak(&trial)?;
    let [.., third, fourth] = quarters;
    ensure!(quarters.iter().all(|mib| *mib <= MEMORY_MIB as f64), "{quarters:.0?}");
    ensure!(!scale::is_full() || fourth <= MAX_GROWTH * third, "the memory grows: {quarters:.0?}");
    Ok(())
}
