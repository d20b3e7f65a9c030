//! The disk of a node: its files and its stores, in memory.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use elastickv_engine::model::ModelEngine;
use elastickv_engine::{Batch, Direction, Engine, EngineError, KeyRange, LOST_VALUE};
use elastickv_sys::files::{Files, OpenMode, SharedFiles};
use elastickv_test_support::lossy_files::{LossyFiles, SyncBehavior};
use elastickv_test_support::memory_files::MemoryFiles;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;

/// The size limits the segments of the logs, which are allocated in full.
const DISK_BYTES: u64 = 256 << 20;
/// The only file in the directory of a store. It contains the number of the store, so a node can rename or delete it.
const STORE_FILE: &str = "model";

#[derive(Debug)]
pub struct Disk {
    synced: Arc<MemoryFiles>,
    files: Arc<LossyFiles>,
    stores: Mutex<Vec<Arc<ModelEngine>>>,
}

impl Disk {
    pub fn new() -> io::Result<Self> {
        Self::over(MemoryFiles::with_size(DISK_BYTES), Vec::new())
    }

    fn over(synced: Arc<MemoryFiles>, stores: Vec<Arc<ModelEngine>>) -> io::Result<Self> {
        let files = LossyFiles::over(synced.clone(), SyncBehavior::Honoured)?;
        Ok(Self { synced, files, stores: Mutex::new(stores) })
    }

    /// A crash ends this.
    pub fn set_sync_time(&self, time: Duration) {
        *self.synced.sync_time.lock() = time;
    }

    /// The disk then reports less free space than the reserve. A crash ends this.
    pub fn set_full(&self, is_full: bool) {
        *self.synced.free_bytes.lock() = is_full.then_some(12 << 20);
    }

    /// Destroys the values of some rows. Returns their number.
    pub fn damage_rows(&self, is_chosen: impl Fn(&[u8]) -> bool) -> Result<usize, EngineError> {
        let mut damaged = 0;
        for store in self.stores.lock().iter() {
            let view = store.view()?;
            let mut batch = Batch::default();
            for rows in store.keyspaces()?.iter().filter(|name| name.as_str().contains(".rows.")) {
                for (key, _) in view
                    .range(rows, KeyRange::ALL, Direction::Forward)?
                    .flatten()
                    .filter(|(key, _)| is_chosen(key))
                {
                    batch.put(rows, key, LOST_VALUE);
                }
            }
            damaged += batch.len();
            store.write(batch)?;
        }
        Ok(damaged)
    }

    pub fn files(&self) -> SharedFiles {
        self.files.clone()
    }

    /// The disk after a crash. It has everything that was synced, and a random share of the other writes.
    pub fn after_crash(&self, random: &mut StdRng) -> io::Result<Self> {
        let surviving_share = f64::from(random.random_range(0..=2)) / 2.0;
        let synced = self.synced.copy();
        for range in self.files.unsynced() {
            if random.random_bool(surviving_share) {
                synced.open(&range.path, OpenMode::Write)?.write_all_at(&range.bytes, range.offset)?;
            }
        }
        let crash =
            |store: &Arc<ModelEngine>| Arc::new(store.crash(random.random_range(0..=store.unpersisted())));
        Self::over(synced, self.stores.lock().iter().map(crash).collect())
    }

    pub fn open_store(&self, dir: &Path) -> Arc<ModelEngine> {
        self.store(dir).unwrap_or_else(|| {
            let store = Arc::new(ModelEngine::new());
            let mut stores = self.stores.lock();
            self.synced.put(&dir.join(STORE_FILE), stores.len().to_be_bytes().to_vec());
            stores.push(store.clone());
            store
        })
    }

    pub fn is_store_in_use(&self, dir: &Path) -> bool {
        // The list and this function have one reference each.
        self.store(dir).is_some_and(|store| Arc::strong_count(&store) > 2)
    }

    fn store(&self, dir: &Path) -> Option<Arc<ModelEngine>> {
        let number = usize::from_be_bytes(self.synced.get(&dir.join(STORE_FILE))?.try_into().ok()?);
        self.stores.lock().get(number).cloned()
    }
}
