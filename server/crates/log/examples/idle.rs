//! Measures memory and CPU of idle logs: `cargo run --release -p elastickv-log --example idle [logs]
//! [directory]`.

#![allow(clippy::print_stdout, clippy::disallowed_methods, reason = "a benchmark that prints its results")]

use std::path::PathBuf;
use std::time::{Duration, Instant};

use elastickv_log::{Log, LogEntry, LogOptions};
use elastickv_sys::files::SystemFiles;
use elastickv_types::{GroupId, LogId, LogIndex, Term};

const MEASURED: Duration = Duration::from_secs(5);

type Failure = Box<dyn std::error::Error + Send + Sync>;

fn main() -> Result<(), Failure> {
    let mut args = std::env::args().skip(1);
    let count: u64 = args.next().map_or(Ok(128), |count| count.parse())?;
    let dir = args.next().map_or(PathBuf::from("."), PathBuf::from);
    let logs_dir = dir.join(format!("idle-logs-{}", std::process::id()));
    let before = resident_kib()?;
    let started = Instant::now();
    let mut logs = Vec::new();
    for group in (1..=count).filter_map(GroupId::from_u64) {
        let dir = logs_dir.join(group.to_string());
        let log = Log::open(SystemFiles::shared(), &dir, group, LogOptions::default())?;
        let id = LogId::new(Term::new(1), LogIndex::new(0));
        log.append(vec![LogEntry::new(id, vec![0; 100])], Box::new(|_| ()))?;
        logs.push(log);
    }
    println!("{count} logs made in {:?}", started.elapsed());
    std::thread::sleep(Duration::from_secs(1));
    let busy = cpu_ticks()?;
    std::thread::sleep(MEASURED);
    let busy = cpu_ticks()? - busy;
    let each = resident_kib()?.saturating_sub(before) as f64 / count as f64;
    println!("{each:.1} KiB of memory each, {busy} ticks of processor time in {MEASURED:?}");
    drop(logs);
    std::fs::remove_dir_all(logs_dir)?;
    Ok(())
}

fn resident_kib() -> Result<u64, Failure> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).ok_or("no VmRSS")?;
    Ok(line.trim().trim_end_matches(" kB").parse()?)
}

/// CPU time of this process, in hundredths of a second.
fn cpu_ticks() -> Result<u64, Failure> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let ticks = fields.get(11..13).ok_or("no times")?;
    Ok(ticks.iter().map(|ticks| ticks.parse::<u64>()).sum::<Result<u64, _>>()?)
}
