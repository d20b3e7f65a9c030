//! Measures append throughput, latency and syncs per append.
//!
//! `cargo run --release -p elastickv-log --example append [directory …]` runs 1, 64 and 256 clients in each directory.
//! The defaults are the current directory and `/dev/shm`. Each client has one append of 1 KiB in flight.

#![allow(clippy::print_stdout, clippy::disallowed_methods, reason = "a benchmark that prints its results")]

use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use elastickv_log::{Log, LogEntry, LogOptions};
use elastickv_sys::files::SystemFiles;
use elastickv_types::{GroupId, LogId, LogIndex, Term};
use parking_lot::Mutex;

const WARM_UP: Duration = Duration::from_millis(500);
const MEASURED: Duration = Duration::from_secs(4);

type Failure = Box<dyn std::error::Error + Send + Sync>;

fn main() -> Result<(), Failure> {
    let mut dirs: Vec<PathBuf> = std::env::args_os().skip(1).map(PathBuf::from).collect();
    if dirs.is_empty() {
        dirs = vec![PathBuf::from("."), PathBuf::from("/dev/shm")];
    }
    for dir in dirs {
        for clients in [1, 64, 256] {
            let log_dir = dir.join(format!("append-bench-{}", std::process::id()));
            let outcome = measure(&log_dir, clients);
            std::fs::remove_dir_all(&log_dir)?;
            println!("{} {clients:3} clients: {}", dir.display(), outcome?);
        }
    }
    Ok(())
}

/// The log and the index of the next entry. The lock ensures that entries are appended in the order of their indexes.
struct LogAppender {
    log: Log,
    next: Mutex<LogIndex>,
}

fn measure(log_dir: &Path, clients: usize) -> Result<String, Failure> {
    let open = || Log::open(SystemFiles::shared(), log_dir, GroupId::CONTROL, LogOptions::default());
    let appender = LogAppender { log: open()?, next: Mutex::default() };
    let started = Instant::now();
    let (before, after, first, second) = thread::scope(|scope| {
        let first = scope.spawn(|| drive(&appender, clients.div_ceil(2), started));
        let second = scope.spawn(|| drive(&appender, clients / 2, started));
        thread::sleep(WARM_UP);
        let before = appender.log.stats();
        thread::sleep(MEASURED);
        (before, appender.log.stats(), first.join(), second.join())
    });
    let (Ok(first), Ok(second)) = (first, second) else { return Err("a client panicked".into()) };
    let held = appender.log.stats();
    appender.log.close()?;
    let opening = Instant::now();
    let _reopened = open()?;
    let opening = opening.elapsed();
    let mut latencies = [first, second].concat();
    latencies.sort();
    let at = |share: usize| latencies.get(latencies.len() * share / 1000).copied().unwrap_or_default();
    let (appends, fsyncs) = (after.appends - before.appends, after.fsyncs - before.fsyncs);
    let seconds = MEASURED.as_secs_f64();
    Ok(format!(
        "{:8.0} appends/s {:7.0} syncs/s {:.4} syncs an append, p50 {:?} p99 {:?}; {} MiB opened in {:?}",
        appends as f64 / seconds,
        fsyncs as f64 / seconds,
        fsyncs as f64 / appends as f64,
        at(500),
        at(990),
        held.bytes_written >> 20,
        opening,
    ))
}

/// Simulates `clients` clients on one thread. Each client appends again as soon as it gets an answer.
fn drive(appender: &LogAppender, clients: usize, started: Instant) -> Vec<Duration> {
    let payload = Bytes::from(vec![0x5a; 1024]);
    let (sender, answers) = sync_channel(clients);
    (0..clients).for_each(|_| append(appender, &payload, &sender));
    let mut latencies = Vec::new();
    while clients > 0
        && started.elapsed() <= WARM_UP + MEASURED
        && let Ok(sent_at) = answers.recv()
    {
        latencies.push(sent_at.elapsed());
        append(appender, &payload, &sender);
    }
    latencies
}

fn append(appender: &LogAppender, payload: &Bytes, answers: &SyncSender<Instant>) {
    let (sent_at, answers) = (Instant::now(), answers.clone());
    let done = Box::new(move |outcome: Result<(), elastickv_log::LogError>| {
        if outcome.is_ok() {
            let _ = answers.try_send(sent_at);
        }
    });
    let mut next = appender.next.lock();
    let entry = LogEntry { id: LogId::new(Term::new(1), *next), payload: payload.clone() };
    if appender.log.append(vec![entry], done).is_ok() {
        *next = next.next();
    }
}
