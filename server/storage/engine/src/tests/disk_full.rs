//! Tests with a full disk. Each test mounts its own small file system.

use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use elastickv_sys::files::{Files, SystemFiles};

use super::*;

const MIB: u64 = 1024 * 1024;
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

pub(super) struct SmallFileSystem {
    dir: tempfile::TempDir,
}

impl SmallFileSystem {
    pub(super) fn new(bytes: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let size = format!("size={bytes}");
        let mut mount = Command::new("mount");
        let mounted = mount.args(["-t", "tmpfs", "-o", &size, "elastickv-test"]).arg(dir.path()).output();
        assert!(mounted.as_ref().is_ok_and(|output| output.status.success()), "cannot mount: {mounted:?}");
        Self { dir }
    }

    pub(super) fn open_store(&self, options: LsmOptions) -> LsmEngine {
        open_with(&self.dir.path().join("store"), options, &["rows"])
    }

    pub(super) fn free_bytes(&self) -> u64 {
        SystemFiles.space(self.dir.path()).unwrap().free
    }

    fn foreign(&self) -> PathBuf {
        self.dir.path().join("foreign")
    }

    /// Fills the disk with an unrelated file, until at most `leave` bytes are free. First waits until the store has
    /// released all space that it does not need. Otherwise, the free space could grow again.
    pub(super) fn fill(&self, engine: &LsmEngine, leave: u64) {
        engine.wait_for_background_work();

        let mut file = std::fs::OpenOptions::new().create(true).append(true).open(self.foreign()).unwrap();
        // A child process of another test keeps deleted files open until it calls `exec`.
        wait_for("the space of deleted files", || {
            let files = elastickv_sys::dir_tree::list(self.dir.path()).ok()?;
            let blocks = files.iter().filter_map(|file| Some(file.path.metadata().ok()?.blocks()));
            let in_files = blocks.sum::<u64>() * BLOCK_BYTES;
            let space = SystemFiles.space(self.dir.path()).unwrap();
            (space.total - space.free <= in_files).then_some(())
        });
        while self.free_bytes() > leave {
            let len = (self.free_bytes() - leave).min(MIB) as usize;
            if file.write_all(&vec![1; len]).is_err() {
                break;
            }
        }
    }

    /// Truncates the file that `fill` wrote. This frees the space at once, even if a child process has the file open.
    fn free(&self) {
        std::fs::write(self.foreign(), b"").unwrap();
    }
}

impl Drop for SmallFileSystem {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.dir.path()).status();
    }
}

fn options(reserve: u64) -> LsmOptions {
    LsmOptions { reserve_bytes: reserve, ..options_with_memtable(MIB) }
}

fn write(engine: &LsmEngine, number: u64, bytes: usize) -> crate::Result<()> {
    let mut batch = Batch::default();
    batch.put(&name("rows"), number.to_be_bytes().to_vec(), vec![number as u8; bytes]);
    batch.put(&name("rows"), "last", number.to_be_bytes().to_vec());
    engine.write(batch)
}

/// Asserts that the store holds exactly the batches `0..below`.
fn assert_holds(engine: &LsmEngine, below: u64, bytes: usize) {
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
fn write_until_full(engine: &LsmEngine, from: u64, bytes: usize) -> u64 {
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
#[ignore = "gate: needs root"]
fn below_the_reserve_only_writes_are_refused() {
    let small = SmallFileSystem::new(64 * MIB);
    let engine = small.open_store(options(24 * MIB));
    let full = write_until_full(&engine, 0, 100_000);
    assert!(full > 50);
    small.fill(&engine, 20 * MIB);
    assert_holds(&engine, full, 100_000);
    engine.persist().unwrap();
    // `persist` may have started a compaction, which could use the space that `drop_keyspace` needs.
    engine.wait_for_background_work();
    let error = engine.create_keyspace(&name("more")).unwrap_err();
    assert!(matches!(error, EngineError::Full { .. }), "{error}");
    engine.drop_keyspace(&name("rows")).unwrap();
    assert_eq!(engine.keyspaces().unwrap(), []);
}

#[test]
#[ignore = "gate: needs root"]
fn writes_resume_when_there_is_free_space() {
    let small = SmallFileSystem::new(64 * MIB);
    let engine = small.open_store(options(16 * MIB));
    write(&engine, 0, 1000).unwrap();
    small.fill(&engine, 17 * MIB);
    let full = write_until_full(&engine, 1, 100_000);
    small.free();
    write(&engine, full, 100_000).unwrap();
    drop(engine);
    let engine = small.open_store(options(16 * MIB));
    assert!(engine.view().unwrap().get(&name("rows"), &full.to_be_bytes()).unwrap().is_some());
}

/// The store has no reserve here, so its flushes start and then find the disk full.
#[test]
#[ignore = "gate: needs root"]
fn a_full_disk_during_a_flush_loses_nothing() {
    fill_the_disk_during_flushes(options(0));
    fill_the_disk_during_flushes(LsmOptions { value_file_bytes: 512, ..options(0) });
}

fn fill_the_disk_during_flushes(store_options: LsmOptions) {
    const BYTES: usize = 9_000;
    let small = SmallFileSystem::new(96 * MIB);
    let engine = small.open_store(store_options);
    let mut next = 0;
    for leave in [0, 20_000, 600_000] {
        (next..next + 300).for_each(|number| write(&engine, number, BYTES).unwrap());
        small.fill(&engine, leave);
        let view = engine.view().unwrap();
        next = write_until_full(&engine, next + 300, BYTES);
        assert!(matches!(engine.persist(), Err(EngineError::Full { .. })));
        assert_holds(&engine, next, BYTES);
        small.free();
        write(&engine, next, BYTES).unwrap();
        next += 1;
        drop(view);
    }
    engine.wait_for_background_work();
    engine.erase().unwrap();
    drop(engine);
    assert_holds(&small.open_store(options(0)), next, BYTES);
}

/// A node must be able to start on a full disk, and to apply the lost batches again from its log.
#[test]
#[ignore = "gate: needs root"]
fn a_store_that_closes_on_a_full_disk_returns_to_its_last_checkpoint() {
    let small = SmallFileSystem::new(48 * MIB);
    let engine = small.open_store(options(4 * MIB));
    write(&engine, 0, 30_000).unwrap();
    engine.persist().unwrap();
    small.fill(&engine, 0);
    let refused = write_until_full(&engine, 1, 30_000);
    assert!(matches!(engine.erase(), Err(EngineError::Full { .. })));
    drop(engine);
    let engine = small.open_store(options(4 * MIB));
    assert_holds(&engine, 1, 30_000);
    assert_eq!(write_until_full(&engine, 1, 30_000), refused);
}

#[test]
fn a_failure_without_a_full_disk_is_permanent() {
    let dir = temp_dir();
    let engine = open_with(dir.path(), options(0), &["rows"]);
    write(&engine, 0, 10).unwrap();
    let tables = dir.path().join("keyspaces/1/tables");
    std::fs::remove_dir(&tables).unwrap();
    assert!(matches!(engine.persist(), Err(EngineError::Fault { .. })));
    std::fs::create_dir(&tables).unwrap();
    assert!(matches!(engine.persist(), Err(EngineError::Fault { .. })));
    assert!(matches!(write(&engine, 1, 10), Err(EngineError::Fault { .. })));
    assert_holds(&engine, 1, 10);
}

#[test]
#[ignore = "gate: needs root"]
fn writes_resume_after_a_full_disk_during_a_compaction() {
    let small = SmallFileSystem::new(48 * MIB);
    let engine = Arc::new(small.open_store(options(MIB)));
    (0..8).for_each(|number| write(&engine, number, 400_000).unwrap());

    engine.wait_for_background_work();
    let (rewrite, erasing) = PausedRewrite::start(&engine);
    small.fill(&engine, 0);
    let next = write_until_full(&engine, 8, 400_000);
    rewrite.is_resumed.store(true, Ordering::SeqCst);
    let error = erasing.recv_timeout(TIMEOUT).unwrap().unwrap_err();
    assert!(matches!(error, EngineError::Full { .. }), "{error}");
    small.free();
    wait_for("writes to resume", || write(&engine, next, 400_000).ok());
    assert_holds(&engine, next + 1, 400_000);

    engine.erase().unwrap();
    assert_holds(&engine, next + 1, 400_000);
}

#[test]
#[ignore = "gate: needs root"]
fn a_refused_batch_does_not_appear_after_a_reopening() {
    let small = SmallFileSystem::new(48 * MIB);
    for leave in [0, 4096, 20_000, 29_000] {
        let engine = small.open_store(options(0));
        write(&engine, 0, 30_000).unwrap();
        small.fill(&engine, leave);
        let refused = write_until_full(&engine, 1, 30_000);
        small.free();
        drop(engine);
        let engine = small.open_store(options(0));
        assert_holds(&engine, refused, 30_000);
        engine.drop_keyspace(&name("rows")).unwrap();
    }
}

#[test]
#[ignore = "gate: needs root"]
fn reads_are_not_affected_by_a_full_disk() {
    let small = SmallFileSystem::new(48 * MIB);
    let engine = small.open_store(options(0));
    (0..10).for_each(|number| write(&engine, number, 50_000).unwrap());
    let (stop, reads) = (AtomicBool::new(false), AtomicU64::new(0));
    let next = std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                let view = engine.view().unwrap();
                assert_eq!(get(&*view, "rows", 3_u64.to_be_bytes()).unwrap().len(), 50_000);
                reads.fetch_add(1, Ordering::SeqCst);
            }
        });
        // The first read that ends may have started before this call.
        let wait_for_new_read = || {
            let goal = reads.load(Ordering::SeqCst) + 2;
            wait_for("a read", || {
                (reads.load(Ordering::SeqCst) >= goal || reader.is_finished()).then_some(())
            });
        };
        let mut next = 10;
        let written = catch_unwind(AssertUnwindSafe(|| {
            for _ in 0..3 {
                // An old view of the reader would keep replaced tables on the disk.
                engine.wait_for_background_work();
                wait_for_new_read();
                small.fill(&engine, 500_000);
                next = write_until_full(&engine, next, 50_000);
                wait_for_new_read();
                small.free();
                wait_for("writes to resume", || write(&engine, next, 50_000).ok());
                next += 1;
            }
        }));
        stop.store(true, Ordering::Relaxed);
        written.unwrap();
        reader.join().unwrap();
        next
    });
    assert_holds(&engine, next, 50_000);
}

/// The number of values of 64 KiB that are written until a flush starts.
fn values_until_a_flush(engine: &LsmEngine) -> u64 {
    wait_for_flush(engine);
    let tables = engine.known_tables();
    for written in 1..=32_u64 {
        put(engine, "rows", written.to_be_bytes(), vec![0; 64 * 1024]);
        if engine.is_flushing() || engine.known_tables() > tables {
            return written;
        }
    }
    panic!("nothing is flushed");
}

#[test]
#[ignore = "gate: needs root"]
fn a_flush_starts_earlier_if_less_space_is_free() {
    for (mib, values) in [(32, 16), (13, 8), (4, 1)] {
        let disk = SmallFileSystem::new(mib * MIB);
        let engine = disk.open_store(options_with_memtable(MIB));
        assert_eq!(values_until_a_flush(&engine), values, "{mib} MiB");
    }
}
