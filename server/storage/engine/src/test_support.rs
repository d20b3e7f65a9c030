//! A common interface to both engines, so that the same test can run on each of them.

use std::path::Path;
use std::time::Duration;

use elastickv_sys::clock::SystemClock;
use elastickv_sys::files::{Files, SystemFiles};

use crate::model::ModelEngine;
use crate::{Engine, EngineError, LsmEngine, LsmOptions, StoreCaches};

/// How long a closed store may keep its lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
/// How long an erasure may wait. A stalled background thread can delay the removal of old files.
const ERASE_DEADLINE: Duration = Duration::from_secs(60);

pub trait TestEngine {
    fn new() -> Self;
    fn engine(&self) -> &dyn Engine;
    /// Closes and reopens the engine. No written batch may be lost.
    fn reopen(&mut self);
}

impl TestEngine for ModelEngine {
    fn new() -> Self {
        Self::default()
    }

    fn engine(&self) -> &dyn Engine {
        self
    }

    fn reopen(&mut self) {
        *self = self.crash(self.unpersisted());
    }
}

/// The real engine, in a temporary directory.
#[derive(Debug)]
pub struct TempLsmEngine {
    engine: Option<LsmEngine>,
    pub options: LsmOptions,
    pub dir: tempfile::TempDir,
}

impl TempLsmEngine {
    pub fn with(options: LsmOptions) -> Self {
        let dir = temp_dir();
        let engine = open_store(dir.path(), options.clone());
        Self { engine: Some(engine), options, dir }
    }

    #[cfg(test)]
    pub(crate) fn wait_for_background_work(&self) {
        self.engine.iter().for_each(LsmEngine::wait_for_background_work);
    }
}

impl TestEngine for TempLsmEngine {
    fn new() -> Self {
        Self::with(small_options())
    }

    fn engine(&self) -> &dyn Engine {
        self.engine.as_ref().expect("the engine is open except during `reopen`")
    }

    fn reopen(&mut self) {
        self.engine = None;
        self.engine = Some(open_store(self.dir.path(), self.options.clone()));
    }
}

/// Opens a store. Retries while the threads of a previous instance still hold the lock.
pub fn open_store(dir: &Path, options: LsmOptions) -> LsmEngine {
    let clock = SystemClock::shared();
    let started = clock.now();
    loop {
        match LsmEngine::open(dir, options.clone()) {
            Err(EngineError::Locked { .. }) if clock.now().since(started) < LOCK_TIMEOUT => {
                std::thread::yield_now()
            }
            opened => return opened.expect("cannot open the store"),
        }
    }
}

/// A temporary directory. It is in memory if enough memory is free, because these tests sync very often.
pub fn temp_dir() -> tempfile::TempDir {
    const MEMORY: &str = "/dev/shm";
    const MIN_FREE_BYTES: u64 = 1 << 30;
    let dir = match SystemFiles.space(MEMORY.as_ref()) {
        Ok(space) if space.free > MIN_FREE_BYTES => tempfile::tempdir_in(MEMORY),
        _ => tempfile::tempdir(),
    };
    dir.expect("cannot create a temporary directory")
}

/// Options with limits so small that a few batches cause flushes and compactions, and that many values get a file.
pub fn small_options() -> LsmOptions {
    LsmOptions { value_file_bytes: 512, ..options_with_memtable(4 * 1024) }
}

pub fn options_with_memtable(memtable_bytes: u64) -> LsmOptions {
    LsmOptions {
        memtable_bytes,
        max_memtable_bytes: 5 * memtable_bytes,
        table_bytes: memtable_bytes / 4,
        caches: StoreCaches::new(256 * 1024, 256 * 1024),
        open_files: 10,
        reserve_bytes: 0,
        erase_deadline: ERASE_DEADLINE,
        ..LsmOptions::default()
    }
}
