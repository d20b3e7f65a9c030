//! Measures the cost of idle groups. `ELASTICKV_GROUPS` sets the number of groups.
//!
//! `cargo test --release -p elastickv-engine --test idle_groups -- --ignored --nocapture` prints the measurements.

#![cfg(target_os = "linux")]
#![allow(clippy::print_stdout, clippy::unwrap_used, clippy::indexing_slicing, reason = "a measurement")]
#![allow(clippy::disallowed_methods, reason = "it looks into /proc itself")]

use std::time::Duration;

use elastickv_engine::{Batch, Engine, KeyspaceName, LsmEngine, LsmOptions};

const IDLE: Duration = Duration::from_secs(2);
const TICKS_PER_SECOND: f64 = 100.0;

#[test]
#[ignore = "release: measures time"]
fn idle_groups_use_few_resources() {
    let groups: u32 = std::env::var("ELASTICKV_GROUPS").map_or(128, |text| text.parse().unwrap());
    let (dir, options) = (tempfile::tempdir().unwrap(), LsmOptions::default());
    let open = |group: u32| LsmEngine::open(&dir.path().join(group.to_string()), options.clone()).unwrap();
    (0..groups).for_each(|group| fill(&open(group)));
    let engines: Vec<_> = (0..groups).map(open).collect();
    let disk_bytes: u64 = engines.iter().map(|engine| engine.disk_bytes().unwrap()).sum();
    let before = ticks();
    std::thread::sleep(IDLE);
    let groups = f64::from(groups);
    for (what, figure, limit) in [
        ("threads", status("Threads:"), 8.0),
        ("open files", std::fs::read_dir("/proc/self/fd").unwrap().count() as f64, 64.0 + groups),
        ("disk, MiB", disk_bytes as f64 / f64::from(1 << 20), groups),
        ("resident memory, MiB", status("VmRSS:") / 1024.0, 64.0 + groups),
        ("idle, % of a core", (ticks() - before) / TICKS_PER_SECOND / IDLE.as_secs_f64() * 100.0, 5.0),
    ] {
        println!("{what:24}{figure:.2}");
        assert!(figure <= limit, "{what}: {figure}");
    }
}

fn fill(engine: &LsmEngine) {
    let mut batch = Batch::default();
    for keyspace in ["rows", "locks", "meta"].map(|name| KeyspaceName::new(name).unwrap()) {
        engine.create_keyspace(&keyspace).unwrap();
        (0..20).for_each(|row| batch.put(&keyspace, vec![row; 20], vec![row; 100]));
    }
    engine.write(batch).unwrap();
}

fn status(field: &str) -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    line.split_whitespace().next().unwrap().parse().unwrap()
}

/// CPU time of this process so far.
fn ticks() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    let fields = stat.rsplit(')').next().unwrap();
    fields.split_whitespace().skip(11).take(2).map(|field| field.parse::<f64>().unwrap()).sum()
}
