//! Measures the cost of idle groups in two layouts: one database per group, and one database for all groups.
//!
//! `cargo test --release -p elastickv-engine --test idle_groups -- --nocapture` prints the measurements. They are the
//! basis of docs/adr/0003-one-database-per-raft-group.md. `ELASTICKV_GROUPS` sets the number of groups.

#![allow(clippy::print_stdout, clippy::unwrap_used, clippy::indexing_slicing, reason = "a measurement")]
#![allow(clippy::disallowed_methods, reason = "it looks into /proc itself")]

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use elastickv_engine::{Batch, BlockCache, Engine, KeyspaceName, LsmEngine, LsmOptions};

const KEYSPACES: [&str; 3] = ["rows", "locks", "meta"];
const IDLE: Duration = Duration::from_secs(5);
const TICKS_PER_SECOND: f64 = 100.0;
const PERSISTS: u32 = 20;
const LAYOUT: &str = "ELASTICKV_LAYOUT";

fn groups() -> usize {
    std::env::var("ELASTICKV_GROUPS").map_or(128, |text| text.parse().unwrap())
}

/// Each layout runs in its own process, so that the layouts do not affect each other. The two processes run in
/// parallel, because they are mostly idle.
#[test]
fn idle_groups_use_few_resources() {
    let groups = groups() as f64;
    let measured = std::thread::scope(|scope| {
        let layouts = ["each", "one"].map(|layout| scope.spawn(move || measure_in_child(layout)));
        layouts.map(|layout| layout.join().unwrap())
    });
    let layouts = ["a database each", "one database"];
    for (name, figures) in layouts.into_iter().zip(measured) {
        println!("== {groups} groups, {name}");
        figures.iter().for_each(|(what, figure)| println!("{what:24}{figure:.2}"));
        // The limits are generous. They allow a few threads, 1 MiB per group, and almost no CPU use.
        assert!(figures["threads"] <= 8.0, "{figures:?}");
        assert!(figures["disk, MiB"] <= groups, "{figures:?}");
        assert!(figures["resident memory, MiB"] <= 64.0 + groups, "{figures:?}");
        assert!(figures["idle, % of a core"] <= 5.0, "{figures:?}");
    }
}

fn measure_in_child(layout: &str) -> BTreeMap<String, f64> {
    let this = std::env::current_exe().unwrap();
    let child = ["--exact", "measure_one_layout", "--ignored", "--nocapture"];
    let done = Command::new(this).args(child).env(LAYOUT, layout).output().unwrap();
    let text = String::from_utf8_lossy(&done.stdout);
    assert!(done.status.success(), "{text}{}", String::from_utf8_lossy(&done.stderr));
    let figures = text.lines().filter_map(|line| line.split_once(" = "));
    figures.map(|(what, figure)| (what.to_owned(), figure.parse().unwrap())).collect()
}

#[test]
#[ignore = "the process that the other test starts"]
fn measure_one_layout() {
    println!();
    match std::env::var(LAYOUT).as_deref() {
        Ok("each") => measure(groups(), groups()),
        Ok("one") => measure(groups(), 1),
        _ => {}
    }
}

fn open(dir: &Path, databases: usize) -> Vec<LsmEngine> {
    let options = LsmOptions { cache: BlockCache::new(32 << 20), ..LsmOptions::default() };
    let open_one = |number: usize| LsmEngine::open(&dir.join(number.to_string()), options.clone()).unwrap();
    (0..databases).map(open_one).collect()
}

fn keyspaces(group: usize) -> [KeyspaceName; 3] {
    KEYSPACES.map(|keyspace| KeyspaceName::new(&format!("{group}.{keyspace}")).unwrap())
}

fn measure(groups: usize, databases: usize) {
    let dir = tempfile::tempdir().unwrap();
    let engines = timed("make them", || {
        let engines = open(dir.path(), databases);
        for (group, engine) in (0..groups).zip(engines.iter().cycle()) {
            keyspaces(group).iter().for_each(|keyspace| engine.create_keyspace(keyspace).unwrap());
            fill(engine, group);
        }
        engines
    });
    timed("close them", || drop(engines));
    let mut engines = timed("open them", || open(dir.path(), databases));
    let bytes: u64 = engines.iter().map(|engine| engine.disk_bytes().unwrap()).sum();
    report("disk, MiB", bytes as f64 / f64::from(1 << 20));
    report("threads", status("Threads:"));
    report("resident memory, MiB", status("VmRSS:") / 1024.0);
    report("open files", std::fs::read_dir("/proc/self/fd").unwrap().count() as f64);
    let before = ticks();
    std::thread::sleep(IDLE);
    report("idle, % of a core", (ticks() - before) / TICKS_PER_SECOND / IDLE.as_secs_f64() * 100.0);
    timed("write and persist one, 200 times", || {
        for _ in 0..PERSISTS {
            fill(&engines[0], 0);
            engines[0].persist().unwrap();
        }
    });
    timed("erase one", || engines[1 % databases].erase().unwrap());
    timed("drop one", || {
        if databases == 1 {
            keyspaces(0).iter().for_each(|keyspace| engines[0].drop_keyspace(keyspace).unwrap());
        } else {
            drop(engines.remove(0));
            std::fs::remove_dir_all(dir.path().join("0")).unwrap();
        }
    });
}

fn fill(engine: &LsmEngine, group: usize) {
    let mut batch = Batch::default();
    for keyspace in keyspaces(group) {
        for row in 0..20_u8 {
            batch.put(&keyspace, vec![row; 20], vec![row; 100]);
        }
    }
    engine.write(batch).unwrap();
}

fn report(what: &str, figure: f64) {
    println!("{what} = {figure}");
}

fn timed<T>(what: &str, work: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let done = work();
    report(&format!("{what}, ms"), start.elapsed().as_secs_f64() * 1000.0);
    done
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
