//! Tests of the pauses of compactions and scans.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{OnceLock, Weak};

use elastickv_sys::clock::{Clock, MonotonicTime};
use elastickv_sys::files::{Files, SystemFiles};
use parking_lot::Mutex;

use super::*;
use crate::lsm_engine::StoreLoad;

const TICK: Duration = Duration::from_micros(1);
const FULL_PAUSE: Duration = Duration::from_micros(3);

/// Each reading takes one tick, and can count as a write to the store. Pauses are only recorded.
#[derive(Debug, Default)]
struct RecordingClock {
    ticks: AtomicU64,
    bytes_per_tick: AtomicU64,
    load: OnceLock<Weak<StoreLoad>>,
    pauses: Mutex<Vec<Duration>>,
}

impl Clock for RecordingClock {
    fn now(&self) -> MonotonicTime {
        if let Some(load) = self.load.get().and_then(Weak::upgrade) {
            load.record_write(self.bytes_per_tick.load(Ordering::Relaxed));
        }
        MonotonicTime::default().after(TICK * self.ticks.fetch_add(1, Ordering::Relaxed) as u32)
    }

    fn unix_ms(&self) -> u64 {
        0
    }

    fn sleep(&self, duration: Duration) {
        self.pauses.lock().push(duration);
    }
}

struct PacedStore {
    engine: LsmEngine,
    clock: Arc<RecordingClock>,
    _dir: tempfile::TempDir,
}

impl PacedStore {
    fn new(reserve_bytes: u64) -> Self {
        let (dir, clock) = (temp_dir(), Arc::<RecordingClock>::default());
        let options = LsmOptions { clock: clock.clone(), ..options_with_memtable(64 << 20) };
        let engine = open_with(dir.path(), options.clone(), &["rows"]);
        write_run(&engine);
        drop(engine);
        let engine = open_store(dir.path(), LsmOptions { reserve_bytes, ..options });
        clock.load.set(Arc::downgrade(engine.load())).unwrap();
        Self { engine, clock, _dir: dir }
    }

    /// Whether `work` pauses while the store receives writes.
    fn pauses(&self, bytes_per_tick: u64, work: impl FnOnce(&LsmEngine)) -> bool {
        self.clock.bytes_per_tick.store(bytes_per_tick, Ordering::Relaxed);
        work(&self.engine);
        self.clock.bytes_per_tick.store(0, Ordering::Relaxed);
        std::mem::take(&mut *self.clock.pauses.lock()).iter().any(|pause| *pause >= FULL_PAUSE)
    }
}

/// Adds a sorted run to level 0. It overlaps all other runs.
fn write_run(engine: &LsmEngine) {
    (0..64_u8).for_each(|row| put(engine, "rows", [row], [0; 1024]));
    engine.persist().unwrap();
}

fn scan(engine: &LsmEngine, is_urgent: bool) {
    assert_eq!(engine.view().unwrap().scan(&name("rows"), &|| is_urgent).unwrap().count(), 64);
}

#[test]
fn a_scan_pauses_only_while_it_is_ahead_of_the_writes() {
    let store = PacedStore::new(0);
    assert!(store.pauses(1, |engine| scan(engine, false)));
    assert!(!store.pauses(0, |engine| scan(engine, false)), "no writes");
    assert!(!store.pauses(1 << 20, |engine| scan(engine, false)), "fast writes");
    assert!(!store.pauses(1, |engine| scan(engine, true)), "urgent");
}

#[test]
fn a_write_to_the_store_causes_a_pause() {
    assert!(PacedStore::new(0).pauses(0, |engine| {
        let rows = engine.view().unwrap().scan(&name("rows"), &|| false).unwrap();
        rows.for_each(|_| put(engine, "rows", "key", "value"));
    }));
}

#[test]
fn a_scan_does_not_pause_if_disk_space_is_low() {
    let total = SystemFiles.space(temp_dir().path()).unwrap().total;
    assert!(!PacedStore::new(total).pauses(1, |engine| scan(engine, false)));
}

#[test]
fn a_scan_does_not_pause_while_an_erasure_waits_for_it() {
    let store = PacedStore::new(0);
    let rows = store.engine.view().unwrap().scan(&name("rows"), &|| false).unwrap();
    std::thread::scope(|scope| {
        let erasing = scope.spawn(|| store.engine.erase());
        while !store.engine.load().is_urgent() {
            assert!(!erasing.is_finished());
            std::thread::yield_now();
        }
        assert!(!store.pauses(1, |_| assert_eq!(rows.count(), 64)));
    });
}

#[test]
fn a_compaction_pauses_unless_level_0_has_a_backlog() {
    let pauses = |runs, bytes_per_tick| {
        let store = PacedStore::new(0);
        store.pauses(bytes_per_tick, |engine| {
            engine.without_compactions(|| (0..runs).for_each(|_| write_run(engine)));
            engine.wait_for_background_work();
        })
    };
    assert!(pauses(4, 1));
    assert!(!pauses(4, 0), "no writes");
    assert!(!pauses(8, 1), "backlog");
}
