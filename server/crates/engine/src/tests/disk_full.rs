//! Tests with a full disk. Each test mounts its own small file system.

use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use elastickv_sys::clock::{Clock, MonotonicTime, SharedClock, SystemClock};
use elastickv_sys::files::{DiskSpace, File, FileLock, Files, OpenMode, SystemFiles};

use super::*;

const MIB: u64 = 1024 * 1024;
const TIMEOUT: Duration = Duration::from_secs(20);

struct SmallFileSystem {
    dir: tempfile::TempDir,
}

impl SmallFileSystem {
    /// Returns `None` if the user may not mount a file system. Panics if mounting fails for root.
    fn new(bytes: u64) -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        let size = format!("size={bytes}");
        let mut mount = Command::new("mount");
        let mounted = mount.args(["-t", "tmpfs", "-o", &size, "elastickv-test"]).arg(dir.path()).output();
        let root = std::fs::metadata("/proc/self").unwrap().uid() == 0;
        match mounted {
            Ok(output) if output.status.success() => Some(Self { dir }),
            failed => {
                assert!(!root, "root could not mount a file system: {failed:?}");
                println!("not tested: only root can mount a small file system");
                None
            }
        }
    }

    fn open_store(&self, options: FjallOptions) -> FjallEngine {
        open_with(&self.dir.path().join("store"), options, &["rows"])
    }

    fn free_bytes(&self) -> u64 {
        SystemFiles.space(self.dir.path()).unwrap().free
    }

    fn foreign(&self) -> PathBuf {
        self.dir.path().join("foreign")
    }

    /// Fills the disk with an unrelated file, until only `leave` bytes are free.
    fn fill(&self, leave: u64) {
        let mut file = std::fs::OpenOptions::new().create(true).append(true).open(self.foreign()).unwrap();
        while self.free_bytes() > leave {
            let len = (self.free_bytes() - leave).min(MIB) as usize;
            if file.write_all(&vec![1; len]).is_err() {
                break;
            }
        }
    }

    /// Removes the file that `fill` wrote, and waits until the space is free.
    fn free(&self) {
        let foreign = std::fs::metadata(self.foreign()).map_or(0, |metadata| metadata.len());
        let _ = std::fs::remove_file(self.foreign());
        wait_for("free space", || (self.free_bytes() >= foreign / 2).then_some(()));
    }
}

impl Drop for SmallFileSystem {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.dir.path()).status();
    }
}

fn options(reserve: u64) -> FjallOptions {
    FjallOptions { memtable_bytes: MIB, reserve_bytes: reserve, ..small_options() }
}

/// Options that hide the real free space, so that the store cannot predict a full disk.
fn without_space_checks() -> FjallOptions {
    FjallOptions { files: Arc::new(AlwaysFreeSpace), ..options(0) }
}

fn write(engine: &FjallEngine, number: u64, bytes: usize) -> crate::Result<()> {
    let mut batch = Batch::default();
    batch.put(&name("rows"), number.to_be_bytes().to_vec(), vec![number as u8; bytes]);
    batch.put(&name("rows"), "last", number.to_be_bytes().to_vec());
    engine.write(batch)
}

/// Asserts that the store holds exactly the batches `0..below`.
fn assert_holds(engine: &FjallEngine, below: u64, bytes: usize) {
    let view = engine.view().unwrap();
    for number in 0..below {
        let value = get(&*view, "rows", number.to_be_bytes()).unwrap();
        assert!(value.len() == bytes && value.iter().all(|byte| *byte == number as u8), "{number}");
    }
    assert_eq!(get(&*view, "rows", below.to_be_bytes()), None);
    let last = view.get(&name("rows"), b"last").unwrap().unwrap();
    assert_eq!(last, (below - 1).to_be_bytes()[..]);
}

fn wait_for<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(start.elapsed() < TIMEOUT, "timed out waiting for {what}");
        std::thread::yield_now();
    }
}

/// Writes until a write is refused, and returns its number.
fn write_until_full(engine: &FjallEngine, from: u64, bytes: usize) -> u64 {
    let mut number = from;
    wait_for("a full disk", || match write(engine, number, bytes) {
        Ok(()) => {
            number += 1;
            None
        }
        Err(EngineError::Full { .. }) => Some(number),
        Err(error) => panic!("{error}"),
    })
}

#[test]
fn below_the_reserve_only_writes_are_refused() {
    let Some(small) = SmallFileSystem::new(64 * MIB) else { return };
    let engine = small.open_store(options(24 * MIB));
    let full = write_until_full(&engine, 0, 100_000);
    assert!(full > 50);
    small.fill(20 * MIB);
    assert_holds(&engine, full, 100_000);
    engine.persist().unwrap();
    let error = engine.create_keyspace(&name("more")).unwrap_err();
    assert!(matches!(error, EngineError::Full { .. }), "{error}");
    engine.drop_keyspace(&name("rows")).unwrap();
    assert_eq!(engine.keyspaces().unwrap(), []);
}

#[test]
fn writes_resume_when_there_is_free_space() {
    let Some(small) = SmallFileSystem::new(64 * MIB) else { return };
    let engine = small.open_store(options(16 * MIB));
    write(&engine, 0, 1000).unwrap();
    small.fill(17 * MIB);
    let full = write_until_full(&engine, 1, 100_000);
    small.free();
    write(&engine, full, 100_000).unwrap();
    drop(engine);
    let engine = small.open_store(options(16 * MIB));
    assert!(engine.view().unwrap().get(&name("rows"), &full.to_be_bytes()).unwrap().is_some());
}

/// The store has no reserve here. So a journal write or a background task of fjall fails on the full disk.
fn survives_a_disk_filled_by_another_process(options: FjallOptions, leave: u64, bytes: usize) {
    let Some(small) = SmallFileSystem::new(48 * MIB) else { return };
    let engine = small.open_store(options.clone());
    let mut next = 0;
    for round in 0..3 {
        for _ in 0..MIB * 5 / 2 / bytes as u64 {
            write(&engine, next, bytes).unwrap();
            next += 1;
        }
        let view = engine.view().unwrap();
        small.fill(leave);
        // While a view is open, the store cannot be reopened, so it keeps refusing writes.
        let failure = wait_for("fjall to fail", || {
            next = write_until_full(&engine, next, bytes);
            let failure = engine.persist().err();
            if failure.is_none() {
                // fjall has not failed, because it did not have to flush. Write more data and try again.
                small.free();
                for _ in 0..10 {
                    match write(&engine, next, bytes) {
                        Ok(()) => next += 1,
                        Err(error) => return Some(error),
                    }
                }
                small.fill(leave);
            }
            failure
        });
        assert!(matches!(failure, EngineError::Full { .. }), "{failure}");
        assert_holds(&engine, next, bytes);
        small.free();
        let error = write(&engine, next, bytes).unwrap_err();
        assert!(error.to_string().contains("1 open views"), "{round}: {error}");
        assert!(matches!(engine.persist(), Err(EngineError::Full { .. })));
        assert_holds(&engine, next, bytes);
        drop(view);
        write(&engine, next, bytes).unwrap();
        next += 1;
        assert_holds(&engine, next, bytes);
    }
    engine.persist().unwrap();
    drop(engine);
    assert_holds(&small.open_store(options), next, bytes);
}

#[test]
fn a_full_disk_during_a_journal_write_loses_nothing() {
    // The memtable is so large that nothing is flushed.
    let options = FjallOptions { memtable_bytes: 64 * MIB, ..without_space_checks() };
    survives_a_disk_filled_by_another_process(options, 100_000, 30_000);
}

#[test]
fn a_full_disk_during_a_flush_loses_nothing() {
    survives_a_disk_filled_by_another_process(options(0), 600_000, 9_000);
}

#[test]
fn on_a_full_disk_persisting_works_but_erasing_does_not() {
    let Some(small) = SmallFileSystem::new(48 * MIB) else { return };
    let engine = small.open_store(options(0));
    write(&engine, 0, 1000).unwrap();
    small.fill(0);
    let next = write_until_full(&engine, 1, 30_000);
    match engine.persist() {
        // Both results are valid while the disk is full.
        Ok(()) | Err(EngineError::Full { .. }) => {}
        Err(error) => panic!("{error}"),
    }
    let error = engine.erase().unwrap_err();
    assert!(matches!(error, EngineError::Full { .. }), "{error}");
    assert_holds(&engine, next, 1000);
    small.free();
    engine.persist().unwrap();
    engine.erase().unwrap();
    write(&engine, next, 1000).unwrap();
    assert_holds(&engine, next + 1, 1000);
}

/// Writes must not wait for the compaction, which may take hours. So the store must cancel the compaction to reopen.
#[test]
fn writes_resume_after_a_full_disk_during_a_compaction() {
    let Some(small) = SmallFileSystem::new(48 * MIB) else { return };
    let engine = Arc::new(small.open_store(without_space_checks()));
    (0..8).for_each(|number| write(&engine, number, 400_000).unwrap());
    let erasing = start_paused_erase(&engine, || Cancellation::NotRequested);
    small.fill(0);
    let next = write_until_full(&engine, 8, 400_000);
    small.free();
    wait_for("writes to resume", || write(&engine, next, 400_000).ok());
    assert_holds(&engine, next + 1, 400_000);
    erasing.recv().unwrap().unwrap_err();
    engine.pause_compactions(false, false);
    engine.erase().unwrap();
    assert_holds(&engine, next + 1, 400_000);
}

#[test]
fn a_refused_batch_does_not_appear_after_a_reopening() {
    let Some(small) = SmallFileSystem::new(48 * MIB) else { return };
    for leave in [0, 4096, 20_000, 29_000] {
        let engine = small.open_store(options(0));
        write(&engine, 0, 30_000).unwrap();
        small.fill(leave);
        let refused = write_until_full(&engine, 1, 30_000);
        // Free the space, so that fjall can write its buffer when it closes.
        small.free();
        drop(engine);
        let engine = small.open_store(options(0));
        assert_holds(&engine, refused, 30_000);
        engine.drop_keyspace(&name("rows")).unwrap();
    }
}

/// A file system that always reports free space.
#[derive(Debug)]
struct AlwaysFreeSpace;

impl Files for AlwaysFreeSpace {
    fn open(&self, path: &Path, how: OpenMode) -> std::io::Result<Arc<dyn File>> {
        SystemFiles.open(path, how)
    }
    fn rename(&self, from: &Path, to: &Path) -> std::io::Result<()> {
        SystemFiles.rename(from, to)
    }
    fn remove(&self, path: &Path) -> std::io::Result<()> {
        SystemFiles.remove(path)
    }
    fn create_dir_all(&self, path: &Path) -> std::io::Result<()> {
        SystemFiles.create_dir_all(path)
    }
    fn remove_dir_all(&self, path: &Path) -> std::io::Result<()> {
        SystemFiles.remove_dir_all(path)
    }
    fn list(&self, dir: &Path) -> std::io::Result<Vec<String>> {
        SystemFiles.list(dir)
    }
    fn exists(&self, path: &Path) -> std::io::Result<bool> {
        SystemFiles.exists(path)
    }
    fn sync_dir(&self, dir: &Path) -> std::io::Result<()> {
        SystemFiles.sync_dir(dir)
    }
    fn lock(&self, path: &Path) -> std::io::Result<Option<FileLock>> {
        SystemFiles.lock(path)
    }
    fn space(&self, _: &Path) -> std::io::Result<DiskSpace> {
        Ok(DiskSpace { free: u64::MAX, total: u64::MAX })
    }
}

#[test]
fn a_background_failure_without_a_shortage_is_permanent() {
    let Some(small) = SmallFileSystem::new(48 * MIB) else { return };
    let engine = small.open_store(without_space_checks());
    (0..10).for_each(|number| write(&engine, number, 100_000).unwrap());
    small.fill(600_000);
    // This write fills the memtable. The flush then needs more space than there is.
    write(&engine, 10, 100_000).unwrap();
    let error = wait_for("a fault", || engine.persist().err());
    assert!(matches!(error, EngineError::Fault { .. }), "{error}");
    small.free();
    assert!(matches!(write(&engine, 0, 10), Err(EngineError::Fault { .. })));
    assert!(matches!(engine.persist(), Err(EngineError::Fault { .. })));
    assert!(engine.view().unwrap().get(&name("rows"), &5_u64.to_be_bytes()).unwrap().is_some());
}

/// A clock that also acts as the disk monitor. It records low disk space whenever the store reads the time. This works
/// because the store reads the time just before it decides whether a failure was caused by a full disk. A monitor on a
/// separate thread could report the shortage too late.
#[derive(Debug)]
struct ShortageRecordingClock {
    clock: SharedClock,
    shortages: DiskShortageCounter,
    watching: AtomicBool,
}

impl Clock for ShortageRecordingClock {
    fn now(&self) -> MonotonicTime {
        if self.watching.load(Ordering::Relaxed) {
            self.shortages.note();
        }
        self.clock.now()
    }

    fn unix_ms(&self) -> u64 {
        self.clock.unix_ms()
    }
}

/// A flush fails as in the previous test, but this time a disk monitor has seen the full disk.
#[test]
fn a_background_failure_is_not_a_fault_if_a_monitor_saw_a_full_disk() {
    let Some(small) = SmallFileSystem::new(48 * MIB) else { return };
    let (clock, shortages) = (SystemClock::shared(), DiskShortageCounter::default());
    let monitor =
        Arc::new(ShortageRecordingClock { clock, shortages: shortages.clone(), watching: false.into() });
    let engine =
        small.open_store(FjallOptions { shortages, clock: monitor.clone(), ..without_space_checks() });
    (0..10).for_each(|number| write(&engine, number, 100_000).unwrap());
    small.fill(600_000);
    monitor.watching.store(true, Ordering::Relaxed);
    write(&engine, 10, 100_000).unwrap();
    let mut failures = 0;
    wait_for("20 background failures", || {
        failures += u32::from(engine.is_poisoned());
        match engine.persist() {
            Ok(()) | Err(EngineError::Full { .. }) => (failures == 20).then_some(()),
            Err(error) => panic!("{error}"),
        }
    });
    small.free();
    wait_for("free space", || write(&engine, 11, 10).ok());
    for number in 0..12_u64 {
        assert!(get(&*engine.view().unwrap(), "rows", number.to_be_bytes()).is_some(), "{number}");
    }
}

#[test]
fn reads_are_not_affected_by_a_full_disk() {
    let Some(small) = SmallFileSystem::new(48 * MIB) else { return };
    let engine = small.open_store(options(0));
    (0..10).for_each(|number| write(&engine, number, 50_000).unwrap());
    let stop = AtomicBool::new(false);
    let next = std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let mut reads = 0_u64;
            while !stop.load(Ordering::Relaxed) {
                let view = engine.view().unwrap();
                assert_eq!(get(&*view, "rows", 3_u64.to_be_bytes()).unwrap().len(), 50_000);
                reads += 1;
            }
            reads
        });
        let mut next = 10;
        let written = catch_unwind(AssertUnwindSafe(|| {
            for _ in 0..3 {
                small.fill(500_000);
                next = write_until_full(&engine, next, 50_000);
                small.free();
                wait_for("writes to resume", || write(&engine, next, 50_000).ok());
                next += 1;
            }
        }));
        stop.store(true, Ordering::Relaxed);
        written.unwrap();
        assert!(reader.join().unwrap() > 0);
        next
    });
    assert_holds(&engine, next, 50_000);
}
