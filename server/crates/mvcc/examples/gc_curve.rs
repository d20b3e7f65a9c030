//! Measures disk usage and read latency under constant overwriting, with and without garbage collection.
//!
//! `cargo run --release -p elastickv-mvcc --example gc_curve -- --keys 1000000 --versions 20` overwrites
//! every key 20 times, in a different order each time, and prints the size of the store after each pass.
//! Store A keeps everything. Store B collects garbage and keeps only the last two passes. Then the program
//! reads random keys while writing and collecting continue. It measures the stores in the order A, B, B, A.
//!
//! `--dir` is the directory of the stores. The defaults give a short run.

#![allow(clippy::print_stdout, clippy::disallowed_methods, reason = "a benchmark that prints its results")]

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use elastickv_engine::{Batch, Engine, KeyspaceName, LsmEngine, LsmOptions};
use elastickv_mvcc::gc::{self, GcBudget, GcCursor};
use elastickv_mvcc::{CleartextSealer, ReadPins, RowDraft, RowKey, RowLatch, RowReader, Sealer};
use elastickv_types::Timestamp;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The number of writes in one batch.
const BATCH: u64 = 256;
const STEP: GcBudget = GcBudget { rows: NonZeroUsize::new(2_000).unwrap(), bytes: 1 << 20 };
/// The pause between two steps of the garbage collector.
const PAUSE: Duration = Duration::from_millis(2);
/// How many passes stay readable.
const KEEP: u64 = 2;
const VALUE_BYTES: usize = 256;
const WRITES_PER_SECOND: u32 = 40_000;
const READ_DURATION: Duration = Duration::from_secs(3);

struct Settings {
    keys: u64,
    versions: u64,
    dir: PathBuf,
}

impl Settings {
    fn from_args() -> Result<Self, Failure> {
        let mut settings = Self { keys: 20_000, versions: 20, dir: ".".into() };
        let mut args = std::env::args().skip(1);
        while let Some(name) = args.next() {
            let value = args.next().ok_or_else(|| format!("{name} needs a value"))?;
            match name.as_str() {
                "--keys" => settings.keys = value.parse()?,
                "--versions" => settings.versions = value.parse()?,
                "--dir" => settings.dir = value.into(),
                _ => return Err(format!("{name} is not a known flag").into()),
            }
        }
        Ok(settings)
    }
}

fn main() -> Result<(), Failure> {
    let settings = Settings::from_args()?;
    let home = settings.dir.join(format!("gc-curve-{}", std::process::id()));
    let outcome = measure(&settings, &home);
    std::fs::remove_dir_all(&home)?;
    outcome
}

fn measure(settings: &Settings, home: &Path) -> Result<(), Failure> {
    let (kept, collected) = (Store::open(&home.join("kept"))?, Store::open(&home.join("collected"))?);
    println!("{} keys of {VALUE_BYTES} bytes, {WRITES_PER_SECOND} writes a second", settings.keys);
    println!("  pass   kept, MiB   collected, MiB   collected, rows   unreadable from");
    for pass in 1..=settings.versions {
        kept.overwrite(settings, pass, &AtomicBool::new(false))?;
        let write = || collected.overwrite(settings, pass, &AtomicBool::new(false));
        let (rows, ()) = alongside(|stop| collected.collect(settings, stop), write)?;
        let oldest = collected.pins.oldest();
        let sizes = (mib(kept.engine.disk_bytes()?), mib(collected.engine.disk_bytes()?));
        println!("{pass:6}{:12.1}{:17.1}{rows:18}{:>18}", sizes.0, sizes.1, oldest.unix_ms());
    }
    let last = settings.versions;
    let kept_leg = |seed| kept.read_while_writing(settings, last + seed);
    let collected_leg = |seed| {
        let read = || collected.read_while_writing(settings, last + seed);
        alongside(|stop| collected.collect(settings, stop), read).map(|(_, latencies)| latencies)
    };
    let legs = (kept_leg(1)?, collected_leg(1)?, collected_leg(2)?, kept_leg(2)?);
    println!("reads while overwriting, everything kept:  {}", percentiles([legs.0, legs.3].concat()));
    println!("reads while overwriting and collecting:    {}", percentiles([legs.1, legs.2].concat()));
    Ok(())
}

/// Runs `background` in another thread, and tells it to stop when `work` is done.
fn alongside<B: Send, W>(
    background: impl FnOnce(&AtomicBool) -> Result<B, Failure> + Send,
    work: impl FnOnce() -> Result<W, Failure>,
) -> Result<(B, W), Failure> {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| background(&stop));
        let done = work();
        stop.store(true, Ordering::Relaxed);
        Ok((thread.join().map_err(|_| "the background thread panicked")??, done?))
    })
}

struct Store {
    engine: LsmEngine,
    rows: KeyspaceName,
    pins: ReadPins,
    latch: RowLatch,
}

impl Store {
    fn open(dir: &Path) -> Result<Self, Failure> {
        std::fs::create_dir_all(dir)?;
        let engine = LsmEngine::open(dir, LsmOptions::default())?;
        let rows = KeyspaceName::new("rows")?;
        engine.create_keyspace(&rows)?;
        Ok(Self { engine, rows, pins: ReadPins::new(Timestamp::ZERO), latch: RowLatch::default() })
    }

    /// Writes every key once at the configured rate. Uses `pass` as the millisecond part of each timestamp. Stops early
    /// when `stop` is set.
    fn overwrite(&self, settings: &Settings, pass: u64, stop: &AtomicBool) -> Result<(), Failure> {
        let begun = Instant::now();
        for first in (0..settings.keys).step_by(BATCH as usize) {
            let mut batch = Batch::default();
            for number in first..settings.keys.min(first + BATCH) {
                let key = key(settings, number + pass * settings.keys / 7);
                let key = RowKey::encode(&key, Timestamp::from_unix_ms(pass));
                let body = value(VALUE_BYTES, number + pass);
                let row =
                    CleartextSealer.seal(&key, RowDraft { tombstone: false, expire_at: 0, body: &body })?;
                batch.put(&self.rows, key, row);
            }
            self.engine.write(batch)?;
            if stop.load(Ordering::Relaxed) {
                break;
            }
            let due = Duration::from_secs(first + BATCH) / WRITES_PER_SECOND;
            std::thread::sleep(due.saturating_sub(begun.elapsed()));
        }
        Ok(())
    }

    fn read_while_writing(&self, settings: &Settings, pass: u64) -> Result<Vec<Duration>, Failure> {
        Ok(alongside(|stop| self.overwrite(settings, pass, stop), || self.read(settings, pass))?.1)
    }

    /// Runs collection rounds until `stop` is set. Returns the number of collected rows.
    fn collect(&self, settings: &Settings, stop: &AtomicBool) -> Result<usize, Failure> {
        let mut deleted = 0;
        while !stop.load(Ordering::Relaxed) {
            let newest = self.newest(settings)?;
            let to = newest.saturating_sub(KEEP);
            let mut next = Some(GcCursor::start(self.pins.raise(Timestamp::from_unix_ms(to))));
            while let Some(cursor) = next.filter(|_| !stop.load(Ordering::Relaxed)) {
                let held = self.latch.hold();
                let step =
                    gc::step(&held, &self.engine, &self.rows, &CleartextSealer, &cursor, STEP, |_, _| {})?;
                drop(held);
                deleted += step.deletions.len();
                next = step.cursor;
                std::thread::sleep(PAUSE);
            }
        }
        Ok(deleted)
    }

    /// The number of the newest pass.
    fn newest(&self, settings: &Settings) -> Result<u64, Failure> {
        let view = self.engine.view()?;
        let found = self.reader(&*view).get(&key(settings, 0), Timestamp::MAX)?;
        Ok(found.map_or(0, |found| found.commit_ts.unix_ms()))
    }

    fn reader<'a>(&'a self, view: &'a dyn elastickv_engine::View) -> RowReader<'a> {
        RowReader { view, keyspace: &self.rows, sealer: &CleartextSealer, oldest: self.pins.oldest() }
    }

    /// Reads random keys and returns the latencies.
    fn read(&self, settings: &Settings, seed: u64) -> Result<Vec<Duration>, Failure> {
        let (begun, mut latencies, mut number) = (Instant::now(), Vec::new(), seed);
        while begun.elapsed() < READ_DURATION {
            number = mixed(number);
            let at = Instant::now();
            let view = self.engine.view()?;
            let found = self.reader(&*view).get(&key(settings, number), Timestamp::MAX)?;
            latencies.push(at.elapsed());
            if found.is_none_or(|found| found.value.len() != VALUE_BYTES) {
                return Err("a key that was written is gone".into());
            }
        }
        Ok(latencies)
    }
}

fn key(settings: &Settings, number: u64) -> [u8; 8] {
    mixed(number % settings.keys).to_be_bytes()
}

fn mixed(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

fn value(len: usize, seed: u64) -> Vec<u8> {
    (0..len as u64).map(|at| mixed(seed.wrapping_add(at << 32)).to_be_bytes()[0]).collect()
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

fn percentiles(mut latencies: Vec<Duration>) -> String {
    latencies.sort_unstable();
    let at = |share: f64| {
        let place = (latencies.len() as f64 * share) as usize;
        latencies.get(place.min(latencies.len().saturating_sub(1))).copied().unwrap_or_default()
    };
    format!("{} reads, p50 {:?}, p99 {:?}, p99.9 {:?}", latencies.len(), at(0.5), at(0.99), at(0.999))
}
