//! Tests of erasure. They write unique values (*canaries*), and later search the files for these values.

use std::collections::HashMap;
use std::io;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::TryRecvError;

use rand::RngExt;

use super::*;

type Canary = [u8; 32];

const KEPT: usize = 60;
const ERASABLE: usize = 240;
const LARGE_VALUE: usize = 64 << 10;

/// Ignores `NotFound`, because the store may remove a file or a directory during the search.
fn unless_removed<T>(read: io::Result<T>) -> Option<T> {
    read.inspect_err(|error| assert_eq!(error.kind(), io::ErrorKind::NotFound, "{error}")).ok()
}

/// Searches all files below a directory, and returns how many of the canaries were found.
fn found(dir: &Path, canaries: &[Canary]) -> usize {
    let mut missing: HashMap<&[u8], &Canary> = canaries.iter().map(|canary| (&canary[..8], canary)).collect();
    let mut paths = vec![dir.to_owned()];
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            let entries = unless_removed(std::fs::read_dir(path)).into_iter().flatten();
            paths.extend(entries.map(|entry| entry.unwrap().path()));
            continue;
        }
        let bytes = unless_removed(std::fs::read(path)).unwrap_or_default();
        for (at, window) in bytes.windows(8).enumerate() {
            if window[0] != 0
                && let Some(&canary) = missing.get(window)
                && bytes[at..].starts_with(canary)
            {
                missing.remove(&canary[..8]);
            }
        }
    }
    canaries.len() - missing.len()
}

fn random_canaries(count: usize) -> Vec<Canary> {
    let mut canaries: Vec<Canary> = (0..count).map(|_| rand::rng().random()).collect();
    // No canary begins with a zero byte, so that the search can skip the zeroed parts of files.
    canaries.iter_mut().for_each(|canary| canary[0] |= 1);
    canaries
}

fn write(engine: &dyn Engine, keyspace: &str, first: usize, canaries: &[Canary]) {
    for (index, canary) in canaries.iter().enumerate() {
        put(engine, keyspace, format!("{:05}", first + index), canary);
    }
}

/// Asserts that the first keys of the keyspace `rows` have these values.
fn assert_holds(engine: &dyn Engine, values: &[impl AsRef<[u8]>]) {
    let view = engine.view().unwrap();
    for (index, value) in values.iter().enumerate() {
        assert_eq!(get(&*view, "rows", format!("{index:05}")).unwrap(), value.as_ref(), "{index}");
    }
}

/// Generates rows with a total size of `mib` MiB. The keys are in pseudo-random order, because sequential keys would
/// never need compaction.
fn large_rows(mib: usize) -> impl Iterator<Item = (String, Vec<u8>)> {
    let rows = (mib << 20) / LARGE_VALUE;
    (0..rows).map(move |number| (format!("x{:05}", number * 7919 % rows), vec![number as u8; LARGE_VALUE]))
}

/// Writes canaries. Then overwrites or deletes most of them, or drops their keyspace. Returns the canaries that must
/// stay and the canaries that must be erased.
fn write_canaries(subject: &mut TempLsmEngine) -> (Vec<Canary>, Vec<Canary>) {
    let (kept, erasable) = (random_canaries(KEPT), random_canaries(ERASABLE));
    let third = ERASABLE / 3;
    create(subject.engine(), &["rows", "dropped"]);
    write(subject.engine(), "rows", 0, &erasable[..third]);
    write(subject.engine(), "dropped", 0, &erasable[2 * third..]);
    subject.reopen();
    write(subject.engine(), "rows", third, &erasable[third..2 * third]);
    subject.engine().persist().unwrap();
    // The search can miss values that a compaction moves to a new file.
    subject.wait_for_background_work();
    assert_eq!(found(subject.dir.path(), &erasable), ERASABLE);
    write(subject.engine(), "rows", 0, &kept);
    let mut batch = Batch::default();
    for index in KEPT..2 * third {
        batch.delete(&name("rows"), format!("{index:05}"));
    }
    subject.engine().write(batch).unwrap();
    subject.engine().drop_keyspace(&name("dropped")).unwrap();
    (kept, erasable)
}

/// Without an erasure, at least `min_remaining` old values stay on the disk.
fn assert_erases_only_old_values(options: LsmOptions, min_remaining: usize) {
    let mut subject = TempLsmEngine::with(options);
    let (kept, erasable) = write_canaries(&mut subject);
    subject.engine().persist().unwrap();
    let before = found(subject.dir.path(), &erasable);
    assert!(before >= min_remaining, "without erasing, only {before} of {ERASABLE} are found");

    subject.engine().erase().unwrap();
    assert_eq!(found(subject.dir.path(), &erasable), 0);
    assert_eq!(found(subject.dir.path(), &kept), KEPT);

    // A second erasure removes values that were written later, and keeps all current values.
    let later = random_canaries(10);
    write(subject.engine(), "rows", 90_000, &later);
    subject.reopen();
    assert_ne!(found(subject.dir.path(), &later), 0);
    write(subject.engine(), "rows", 90_000, &kept[..10]);
    subject.engine().erase().unwrap();
    subject.reopen();
    assert_eq!(found(subject.dir.path(), &later), 0);
    assert_holds(subject.engine(), &kept);
}

#[test]
fn bytes_are_erased_during_frequent_compactions() {
    assert_erases_only_old_values(small_options(), 0);
}

#[test]
fn bytes_in_tables_are_erased() {
    assert_erases_only_old_values(options_with_memtable(8 << 20), ERASABLE / 2);
}

/// Compression must be off: it would hide existing values from the search.
#[test]
fn compressible_values_are_found_in_tables_until_they_are_erased() {
    let subject = TempLsmEngine::new();
    // The canary consists of a repeated pattern, so that compression would change its bytes.
    let canary: Canary = random_canaries(1)[0][..8].repeat(4).try_into().unwrap();
    subject.engine().create_keyspace(&name("rows")).unwrap();
    put(subject.engine(), "rows", "00000", canary.repeat(1000));
    subject.engine().erase().unwrap();
    assert_eq!(found(&subject.dir.path().join("keyspaces"), &[canary]), 1);
    write(subject.engine(), "rows", 0, &random_canaries(1));
    subject.engine().erase().unwrap();
    assert_eq!(found(subject.dir.path(), &[canary]), 0);
}

#[test]
fn values_are_erased_after_their_view_is_closed() {
    let subject = store_with_short_erase_deadline();
    let erasable = random_canaries(20);
    subject.engine().create_keyspace(&name("rows")).unwrap();
    write(subject.engine(), "rows", 0, &erasable);
    let view = subject.engine().view().unwrap();
    write(subject.engine(), "rows", 0, &random_canaries(20));
    let error = subject.engine().erase().unwrap_err();
    assert!(matches!(error, EngineError::TimedOut { .. }), "{error}");
    assert_eq!(get(&*view, "rows", "00000").unwrap(), erasable[0]);
    drop(view);
    subject.wait_for_background_work();
    subject.engine().erase().unwrap();
    assert_eq!(found(subject.dir.path(), &erasable), 0);
}

#[test]
fn erasing_does_not_block_readers_and_writers() {
    let mut subject = TempLsmEngine::with(LsmOptions { erase_deadline: TIMEOUT, ..small_options() });
    let (kept, erasable) = write_canaries(&mut subject);
    subject.engine().create_keyspace(&name("busy")).unwrap();
    let (stop, written) = (AtomicBool::new(false), AtomicUsize::new(0));
    let engine = subject.engine();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                let number = written.load(Ordering::Relaxed);
                put(engine, "busy", format!("{:03}", number % 100), number.to_be_bytes());
                written.store(number + 1, Ordering::Relaxed);
            }
        });
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                assert_holds(engine, &kept[..1]);
            }
        });
        let more = |than: usize| {
            while written.load(Ordering::Relaxed) <= than {
                std::thread::yield_now();
            }
        };
        more(0);
        let erased = engine.erase();
        more(written.load(Ordering::Relaxed));
        stop.store(true, Ordering::Relaxed);
        erased.unwrap();
    });
    assert_eq!(found(subject.dir.path(), &erasable), 0);
    assert_eq!(found(subject.dir.path(), &kept), KEPT);
    subject.reopen();
    let last = written.into_inner() - 1;
    let view = subject.engine().view().unwrap();
    assert_eq!(get(&*view, "busy", format!("{:03}", last % 100)).unwrap(), last.to_be_bytes());
}

/// Inverts the bits of each canary exactly once.
#[derive(Debug, Default)]
struct BitInverter(AtomicUsize);

fn inverted(canary: &[u8]) -> Vec<u8> {
    canary.iter().map(|byte| !byte).collect()
}

impl ValueRewriter for BitInverter {
    fn rewrite(&self, keyspace: &str, key: &[u8], value: &Bytes) -> Option<Bytes> {
        let is_canary = keyspace == "rows" && !key.starts_with(b"x") && value[0] % 2 == 1;
        is_canary.then(|| {
            self.0.fetch_add(1, Ordering::Relaxed);
            inverted(value).into()
        })
    }

    fn throttle_delay(&self) -> Duration {
        Duration::ZERO
    }
}

/// Other threads write during the test, so background compactions move the values too.
#[test]
fn rewritten_values_replace_the_old_ones_everywhere() {
    for _ in 0..5 {
        let (dir, engine, erasable) = store_to_erase();
        let current = random_canaries(ERASABLE);
        write(&*engine, "rows", 0, &current);
        let stop = AtomicBool::new(false);
        let inverter = BitInverter::default();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for number in (0..200).cycle().take_while(|_| !stop.load(Ordering::Relaxed)) {
                    put(&*engine, "rows", format!("x{number:05}"), [1; 8 << 10]);
                }
            });
            let rewritten = engine.rewrite_values(&|| false, &inverter);
            stop.store(true, Ordering::Relaxed);
            rewritten.unwrap();
        });
        assert_eq!(found(dir.path(), &erasable), 0);
        assert_eq!(found(dir.path(), &current), 0);
        assert_eq!(inverter.0.load(Ordering::Relaxed), ERASABLE);
        assert_holds(&*engine, &current.iter().map(|canary| inverted(canary)).collect::<Vec<_>>());
    }
}

/// A store that flushes every 512 KiB, with canaries to erase.
fn store_to_erase() -> (tempfile::TempDir, Arc<LsmEngine>, Vec<Canary>) {
    let dir = temp_dir();
    let options = LsmOptions { erase_deadline: TIMEOUT, ..options_with_memtable(512 << 10) };
    let engine = open_with(dir.path(), options, &["rows"]);
    let erasable = random_canaries(ERASABLE);
    write(&engine, "rows", 0, &erasable);
    write(&engine, "rows", 0, &random_canaries(ERASABLE));
    (dir, Arc::new(engine), erasable)
}

fn table_files(dir: &Path) -> usize {
    let keyspaces = std::fs::read_dir(dir.join("keyspaces")).unwrap();
    let tables = keyspaces.map(|keyspace| keyspace.unwrap().path().join("tables"));
    tables.map(|tables| std::fs::read_dir(tables).unwrap().count()).sum()
}

/// Writers must not be blocked during a very long compaction. The test writes ten times the memory limit. That creates
/// more flushed runs than the engine allows, so they must be compacted meanwhile. With `ELASTICKV_SCALE=full`,
/// the test writes 256 MiB, so that the upper levels grow large.
#[test]
fn a_long_compaction_does_not_block_writers() {
    let full = std::env::var("ELASTICKV_SCALE").is_ok_and(|scale| scale == "full");
    let mib = if full { 256 } else { 20 };
    let (dir, engine, erasable) = store_to_erase();
    let (rewrite, erasing) = PausedRewrite::start(&engine);
    let writer = engine.clone();
    let writing = in_background(move || {
        for (key, value) in large_rows(mib) {
            put(&*writer, "rows", &key, &value);
            assert_eq!(get(&*writer.view().unwrap(), "rows", key), Some(value));
        }
    });
    let in_time = writing.recv_timeout(TIMEOUT);
    assert!(matches!(erasing.try_recv(), Err(TryRecvError::Empty)), "the compaction ended before the writes");
    rewrite.is_resumed.store(true, Ordering::SeqCst);
    in_time.expect("the compaction blocks writers");
    erasing.recv().unwrap().unwrap();
    assert_eq!(found(dir.path(), &erasable), 0);
    let view = engine.view().unwrap();
    for (key, value) in large_rows(mib) {
        assert_eq!(get(&*view, "rows", key), Some(value));
    }
}

#[test]
fn cancelled_erasing_aborts_its_compaction() {
    let (dir, engine, erasable) = store_to_erase();
    let (rewrite, erasing) = PausedRewrite::start(&engine);
    rewrite.is_cancelled.store(true, Ordering::SeqCst);
    let error = erasing.recv_timeout(TIMEOUT).unwrap().unwrap_err();
    assert!(matches!(error, EngineError::Cancelled { .. }), "{error}");
    engine.wait_for_background_work();
    assert_eq!(table_files(dir.path()), engine.known_tables());
    engine.erase().unwrap();
    assert_eq!(found(dir.path(), &erasable), 0);
}

#[test]
fn writes_continue_after_erasing_is_cancelled() {
    let write =
        |engine: &LsmEngine, mib| large_rows(mib).for_each(|(key, value)| put(engine, "rows", key, value));
    let (_dir, engine, _) = store_to_erase();
    write(&engine, 5);
    let rewriter = BitInverter::default();
    engine.rewrite_values(&|| rewriter.0.load(Ordering::Relaxed) >= 10, &rewriter).unwrap_err();
    let writing = in_background(move || write(&engine, 20));
    writing.recv_timeout(TIMEOUT).expect("writers wait for a compaction that never starts");
}

#[test]
fn an_interrupted_rewrite_keeps_its_work_across_a_restart() {
    let mut store = TempLsmEngine::new();
    let canaries = random_canaries(1000);
    create(store.engine(), &["rows"]);
    write(store.engine(), "rows", 0, &canaries);
    let first = BitInverter::default();
    store.engine().rewrite_values(&|| first.0.load(Ordering::Relaxed) >= 600, &first).unwrap_err();
    store.reopen();
    let second = BitInverter::default();
    store.engine().rewrite_values(&|| false, &second).unwrap();
    assert_eq!(first.0.into_inner() + second.0.into_inner(), canaries.len());
    assert_eq!(found(store.dir.path(), &canaries), 0);
}
