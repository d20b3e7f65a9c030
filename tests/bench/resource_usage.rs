//! Resource usage of processes and of the disk.
//!
//! The number of written bytes comes from the block device, not from the process. The counter of a process is too high:
//! when one byte changes, the kernel counts a whole group of pages (a folio). So a write of one kilobyte to a large
//! file can count as 256 KiB. The device counts only real writes, but it includes the writes of other processes.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result};
use elastickv_tests::process::cpu_seconds;
use serde::Serialize;

const SECTOR: u64 = 512;

#[derive(Clone, Copy, Debug, Serialize)]
pub struct ResourceUsage {
    /// CPU seconds of all servers.
    pub servers_cpu: f64,
    /// CPU seconds of the load generator.
    pub load_cpu: f64,
    /// Completed flushes of the block device; zero on a tmpfs.
    pub device_flushes: u64,
    /// Bytes written by the block device.
    pub device_written: u64,
    /// Context switches of the whole machine. Per-process counters are not used, because they omit finished threads.
    pub context_switches: u64,
}

impl ResourceUsage {
    pub fn read(servers: &[u32], data: &Path) -> Result<Self> {
        let (servers_cpu, load_cpu) = (cpu_seconds(servers)?, cpu_seconds(&[std::process::id()])?);
        let (device_written, device_flushes) = device(data).unwrap_or_default();
        Ok(Self {
            servers_cpu,
            load_cpu,
            device_flushes,
            device_written,
            context_switches: context_switches()?,
        })
    }

    pub fn since(&self, before: &Self) -> Self {
        Self {
            servers_cpu: self.servers_cpu - before.servers_cpu,
            load_cpu: self.load_cpu - before.load_cpu,
            device_flushes: self.device_flushes - before.device_flushes,
            device_written: self.device_written - before.device_written,
            context_switches: self.context_switches - before.context_switches,
        }
    }
}

/// The system calls with which a process has read from files.
pub fn file_reads(process: u32) -> Result<u64> {
    let text = fs::read_to_string(format!("/proc/{process}/io"))?;
    Ok(text.lines().find_map(|line| line.strip_prefix("syscr: ")).context("no count of reads")?.parse()?)
}

fn context_switches() -> Result<u64> {
    let text = fs::read_to_string("/proc/stat")?;
    Ok(text.lines().find_map(|line| line.strip_prefix("ctxt ")).context("no context switches")?.parse()?)
}

/// Bytes written and completed flushes: the 7th and the 16th field of a block device's statistics.
fn device(data: &Path) -> Option<(u64, u64)> {
    let device = fs::metadata(data).ok()?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let text = fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).ok()?;
    let figure = |at: usize| text.split_whitespace().nth(at)?.parse::<u64>().ok();
    Some((figure(6)? * SECTOR, figure(15)?))
}

/// Returns the disk usage of a directory. Files may be deleted while this function runs.
pub fn disk_usage(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_usage(&entry.path()),
        Ok(metadata) => metadata.blocks() * SECTOR,
        Err(_) => 0,
    });
    sizes.sum()
}

pub fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}
