//! Tests on real files and on simulated disks that lose data or fail.

#![allow(clippy::disallowed_methods, reason = "tests access the files directly")]

mod basics;
mod concurrent_reads;
mod crash;
mod damage;
mod disk_full;
mod format;
mod fuzzing;
mod io_errors;
mod model;
mod salvage;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use elastickv_sys::files::{SharedFiles, SystemFiles};
use elastickv_sys::latency::Stopwatch;
use elastickv_test_support::failing_files::{EIO, ENOSPC, FailingFiles, FailureRule, FailureRules, FileCall};
use elastickv_test_support::lossy_files::{LossyFiles, SyncBehavior};
use elastickv_test_support::memory_files::MemoryFiles;
use elastickv_test_support::random::SeededRandom;
use elastickv_types::{FullNodeId, GroupId, LogId, LogIndex, Term};
use proptest::prelude::ProptestConfig;
use tempfile::TempDir;

use crate::{Log, LogCallback, LogEntry, LogError, LogOptions, LogSpace, Vote};
use model::{Model, payload};

/// A test fails if one step takes longer than this.
const TIMEOUT: Duration = Duration::from_secs(60);
/// A delay that is long enough to turn off mark records and allocation retries.
const NEVER: Duration = Duration::from_secs(1_000_000);

fn group() -> GroupId {
    GroupId::from_u64(7).unwrap()
}

fn id(term: u64, index: u64) -> LogId {
    LogId::new(Term::new(term), LogIndex::new(index))
}

fn at(index: u64) -> LogIndex {
    LogIndex::new(index)
}

fn vote(term: u64) -> Vote {
    Vote { term: Term::new(term), voted_for: Some(FullNodeId::of_name("n1")), committed: false }
}

fn entry(term: u64, index: u64, payload: &[u8]) -> LogEntry {
    LogEntry::new(id(term, index), payload.to_vec())
}

/// Options with very small segments.
fn small() -> LogOptions {
    LogOptions {
        reserve_bytes: 0,
        first_segment_bytes: 2048,
        max_segment_bytes: 4096,
        cache_bytes: 1024,
        max_payload_bytes: 16 * 1024,
        mark_after_idle: NEVER,
        retry_allocation_after: NEVER,
        wait_when_full: false,
        random: SeededRandom::shared(1),
        stopwatch: Stopwatch::disabled(),
    }
}

/// The number of test cases: `usual`, or the value of `PROPTEST_CASES`.
fn cases(usual: u32) -> ProptestConfig {
    let cases = std::env::var("PROPTEST_CASES").ok().and_then(|cases| cases.parse().ok());
    ProptestConfig { cases: cases.unwrap_or(usual), ..ProptestConfig::default() }
}

/// A temporary directory, in memory if possible, for tests that sync often.
fn temp_dir() -> TempDir {
    let memory = Path::new("/dev/shm");
    let created = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() };
    created.unwrap()
}

fn open(dir: &Path, options: LogOptions) -> Result<Log, LogError> {
    open_on(SystemFiles::shared(), dir, options)
}

fn open_on(files: SharedFiles, dir: &Path, options: LogOptions) -> Result<Log, LogError> {
    Log::open(files, &dir.join("log"), group(), options)
}

fn new_log(options: LogOptions) -> (TempDir, Log) {
    let dir = temp_dir();
    let log = open(dir.path(), options).unwrap();
    (dir, log)
}

fn reopen(dir: &TempDir) -> Log {
    open(dir.path(), small()).unwrap()
}

/// A new log on files that fail on request.
fn failing_log_on(files: SharedFiles, options: LogOptions) -> (TempDir, Log, FailureRules) {
    let (dir, (files, failures)) = (temp_dir(), FailingFiles::over(files));
    let log = open_on(files, dir.path(), options).unwrap();
    (dir, log, failures)
}

fn lossy_files() -> Arc<LossyFiles> {
    LossyFiles::over(SystemFiles::shared(), SyncBehavior::Honoured).unwrap()
}

/// An entry whose payload is derived from its term and index, so that a test can verify it later.
fn written(term: u64, index: u64) -> LogEntry {
    entry(term, index, &payload(term, index, (index * 37 % 400) as usize))
}

/// A callback, and a receiver for its outcome.
fn outcome() -> (LogCallback, Outcome) {
    let (sender, receiver) = channel();
    (Box::new(move |outcome| drop(sender.send(outcome))), Outcome(receiver))
}

struct Outcome(Receiver<Result<(), LogError>>);

impl Outcome {
    fn wait(self) -> Result<(), LogError> {
        self.0.recv_timeout(TIMEOUT).expect("the callback was not called")
    }
}

/// Blocks the writer thread in a callback until the sender is used or dropped.
fn block_writer(log: &Log) -> std::sync::mpsc::Sender<()> {
    let (go, wait) = channel();
    let (started, busy) = channel();
    let done = move |outcome: Result<(), LogError>| {
        outcome.unwrap();
        started.send(()).unwrap();
        let _ = wait.recv_timeout(TIMEOUT);
    };
    log.save_vote(vote(1), Box::new(done));
    busy.recv_timeout(TIMEOUT).unwrap();
    go
}

fn wait_until(mut holds: impl FnMut() -> bool) {
    for _ in 0..TIMEOUT.as_millis() {
        if holds() {
            return;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    panic!("the condition did not become true in time");
}

/// Makes a call, and returns the receiver for its outcome.
fn start(call: impl FnOnce(LogCallback)) -> Outcome {
    let (done, outcome) = outcome();
    call(done);
    outcome
}

/// The methods named `_now` wait for their outcome.
impl Log {
    fn append_now(&self, entries: Vec<LogEntry>) -> Result<(), LogError> {
        let (done, outcome) = outcome();
        self.append(entries, done)?;
        outcome.wait()
    }

    fn truncate_now(&self, last_kept: Option<LogIndex>) -> Result<(), LogError> {
        start(|done| self.truncate_after(last_kept, done)).wait()
    }

    fn purge_now(&self, upto: LogId) -> Result<(), LogError> {
        start(|done| self.purge(upto, done)).wait()
    }

    fn vote_now(&self, vote: Vote) -> Result<(), LogError> {
        start(|done| self.save_vote(vote, done)).wait()
    }

    fn roll_now(&self) -> Result<(), LogError> {
        start(|done| self.roll(done)).wait()
    }

    fn everything(&self) -> Vec<LogEntry> {
        self.read(self.first_index(), at(u64::MAX), usize::MAX).unwrap()
    }

    fn next_index(&self) -> u64 {
        self.last_id().map_or(0, |last| last.index.get() + 1)
    }
}

fn segment_files(dir: &Path) -> Vec<PathBuf> {
    let names = std::fs::read_dir(dir.join("log")).unwrap();
    let mut paths: Vec<_> = names.map(|name| name.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
    paths.sort();
    paths
}

fn copy_of(dir: &Path) -> TempDir {
    let copy = temp_dir();
    elastickv_sys::dir_tree::copy(dir, copy.path()).unwrap();
    copy
}
