//! Measure the idle CPU time and the sync speed of the disk before a benchmark.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde::Serialize;

const BLOCK: [u8; 4096] = [0x5a; 4096];
const MIN_IDLE_PERCENT: f64 = 95.0;

#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct MachineProbe {
    /// Idle time in percent of all cores, over one second.
    pub idle: f64,
    pub syncs_per_second: f64,
}

/// Wait up to `idle_timeout` for the machine to become idle. Then write and sync single blocks for `seconds`.
pub async fn measure(dir: &Path, seconds: f64, idle_timeout: Duration) -> Result<MachineProbe> {
    let idle = wait_for_idle(idle_timeout).await?;
    let file = tempfile::NamedTempFile::new_in(dir).context("cannot create the probe's file")?;
    let (begun, mut syncs) = (Instant::now(), 0);
    while begun.elapsed().as_secs_f64() < seconds {
        // Overwrite the same blocks, as a preallocated log does.
        file.as_file().write_all_at(&BLOCK, (syncs % 256) * BLOCK.len() as u64)?;
        file.as_file().sync_data()?;
        syncs += 1;
    }
    Ok(MachineProbe { idle, syncs_per_second: syncs as f64 / seconds })
}

/// Wait up to `timeout` for the machine to become idle. Returns the idle time of the last second, in percent.
pub async fn wait_for_idle(timeout: Duration) -> Result<f64> {
    let begun = Instant::now();
    let mut idle = idle_share().await?;
    while idle < MIN_IDLE_PERCENT && begun.elapsed() < timeout {
        idle = idle_share().await?;
    }
    Ok(idle)
}

async fn idle_share() -> Result<f64> {
    let (idle_before, all_before) = cpu_ticks()?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let (idle, all) = cpu_ticks()?;
    Ok(100.0 * (idle - idle_before) as f64 / (all - all_before).max(1) as f64)
}

/// Returns the idle ticks (including I/O wait) and the total ticks, summed over all cores.
fn cpu_ticks() -> Result<(u64, u64)> {
    let text = fs::read_to_string("/proc/stat").context("cannot read /proc/stat")?;
    let line = text.lines().next().unwrap_or_default();
    let ticks: Vec<u64> = line.split_whitespace().skip(1).filter_map(|tick| tick.parse().ok()).collect();
    Ok((ticks.iter().skip(3).take(2).sum(), ticks.iter().take(8).sum()))
}
