//! An open store: its trees, and the checkpoints that make them durable.
//!
//! Locks are taken in this order: `erasing`, the compaction lock of a tree, `checkpoint`, `trees`, the memtables or the
//! gaps of a tree, `views`.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use elastickv_sys::files::FileLock;
use lsm_tree::{AbstractTree, SeqNo, SequenceNumberCounter};
use parking_lot::{Mutex, RwLock};

use super::background::BackgroundWork;
use super::compaction_filter::CompactionControl;
use super::disk_reserve::DiskReserve;
use super::error_context::ErrorContext;
use super::options::LsmOptions;
use super::prefix_lookup::WantedFilters;
use super::row_cache::RowCache;
use super::tree::{KEYSPACES, KeyspaceTree, PinnedTree, TreesByName};
use super::value_files::{StoredValue, ValueFileList};
use super::view::OpenViews;
use super::{POLL_INTERVAL, manifest};
use crate::{Batch, BatchOp, EngineError, KeyspaceName, Result};

pub(super) const LOCK_FILE: &str = "lock";
/// If this file exists, a read has found damage. The next start then verifies all files.
pub(super) const DAMAGE_MARK: &str = "damaged";
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);
/// The memory that a change needs in addition to its key and value.
const OP_BYTES: u64 = 80;
/// How many bytes of large tables to verify at startup, in addition to all small tables. Verifying everything would
/// take too long. The other tables are verified block by block when they are read.
const VERIFY_BUDGET_BYTES: u64 = 256 * 1024 * 1024;

pub(super) struct LsmStore {
    pub(super) dir: PathBuf,
    pub(super) context: ErrorContext,
    pub(super) options: LsmOptions,
    pub(super) disk_reserve: DiskReserve,
    pub(super) control: Arc<CompactionControl>,
    pub(super) background: BackgroundWork,
    pub(super) row_cache: RowCache,
    pub(super) wanted_filters: WantedFilters,
    /// Numbers the changes, and the versions of the trees.
    pub(super) sequence: SequenceNumberCounter,
    /// A writer holds the write lock during a batch. So views and checkpoints never contain a part of a batch.
    pub(super) trees: RwLock<Arc<TreesByName>>,
    pub(super) views: Mutex<OpenViews>,
    /// The trees in the manifest.
    pub(super) checkpoint: Mutex<Vec<PinnedTree>>,
    /// The size of all memtables, including those that are being flushed.
    pub(super) memtable_bytes: AtomicU64,
    /// Ensures that only one task erases at a time.
    pub(super) erasing: Mutex<()>,
    /// The highest id of a keyspace since the store was opened. Ids are not reused, because a dropped tree deletes its
    /// files by name, possibly much later.
    highest_id: AtomicU64,
    /// Why the store accepts no more changes. A full disk is not such a fault.
    fault: OnceLock<String>,
    /// This field comes last, so that the lock is released after the trees have removed their old files.
    _lock: FileLock,
}

impl LsmStore {
    pub(super) fn open(dir: &Path, options: LsmOptions) -> Result<Self> {
        let context = ErrorContext(dir.display().to_string().into());
        let store = Self {
            _lock: lock_dir(dir, &context, &options)?,
            dir: dir.to_owned(),
            disk_reserve: DiskReserve::new(dir.to_owned(), context.clone(), &options),
            background: BackgroundWork::default(),
            row_cache: RowCache::new(options.caches.rows.clone()),
            // lsm-tree gives the sequence number zero a special meaning.
            sequence: SequenceNumberCounter::new(1),
            wanted_filters: Mutex::default(),
            control: Arc::default(),
            trees: RwLock::default(),
            views: Mutex::default(),
            checkpoint: Mutex::default(),
            memtable_bytes: AtomicU64::new(0),
            erasing: Mutex::default(),
            highest_id: AtomicU64::new(0),
            fault: OnceLock::new(),
            context,
            options,
        };
        store.context.guard_opening(|| store.load())?;
        store
            .highest_id
            .store(store.trees().values().map(|tree| tree.id).max().unwrap_or(0), Ordering::Relaxed);
        Ok(store)
    }

    fn load(&self) -> Result<()> {
        let files = &*self.options.files;
        let failed = |error: io::Error| self.context.opening(manifest::FILE, error);
        let names = files.list(&self.dir).map_err(failed)?;
        if names.iter().all(|name| name == LOCK_FILE || name == manifest::TEMPORARY_FILE) {
            manifest::replace(files, &self.dir, &[])
                .and_then(|()| files.sync_dir(&self.dir))
                .map_err(failed)?;
        }
        let is_suspect = names.iter().any(|name| name == DAMAGE_MARK);
        let (mut budget, mut trees) =
            (if is_suspect { u64::MAX } else { VERIFY_BUDGET_BYTES }, TreesByName::new());
        for entry in manifest::read(files, &self.dir).map_err(failed)? {
            let tree = self.restore_tree(&entry, &mut budget)?;
            self.checkpoint.lock().push(tree.pin().map_err(failed)?);
            trees.insert(entry.name, tree);
        }
        *self.trees.write() = Arc::new(trees);
        if is_suspect {
            files.remove(&self.dir.join(DAMAGE_MARK)).map_err(failed)?;
        }
        self.remove_leftovers().map_err(failed)
    }

    /// Removes the keyspaces that are not in the manifest.
    fn remove_leftovers(&self) -> io::Result<()> {
        let files = &*self.options.files;
        files.create_dir_all(&self.dir.join(KEYSPACES))?;
        for id in self.unlisted_keyspaces()? {
            files.remove_dir_all(&self.tree_dir(id))?;
        }
        Ok(())
    }

    fn keyspace_dirs(&self) -> io::Result<Vec<u64>> {
        Ok(self
            .options
            .files
            .list(&self.dir.join(KEYSPACES))?
            .iter()
            .filter_map(|name| name.parse().ok())
            .collect())
    }

    /// The ids of keyspaces that no longer exist but still have a directory.
    pub(super) fn unlisted_keyspaces(&self) -> io::Result<Vec<u64>> {
        // While a keyspace is created, its directory exists before its tree is listed.
        let _checkpoint = self.checkpoint.lock();
        let trees = self.trees();
        Ok(self.keyspace_dirs()?.into_iter().filter(|id| trees.values().all(|tree| tree.id != *id)).collect())
    }

    pub(super) fn trees(&self) -> Arc<TreesByName> {
        self.trees.read().clone()
    }

    /// Runs a change. A failure becomes a permanent fault, unless the cause is a full disk.
    pub(super) fn change<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        self.check_fault()?;
        self.context.guard(work).inspect_err(|error| {
            if let EngineError::Fault { reason, .. } = error {
                self.fault.get_or_init(|| reason.clone());
            }
        })
    }

    pub(super) fn check_fault(&self) -> Result<()> {
        self.fault.get().map_or(Ok(()), |reason| Err(self.context.fault(reason)))
    }

    pub(super) fn insert(&self, batch: Batch) -> Result<()> {
        let trees = self.trees.write();
        let tree_of = |op: &BatchOp| {
            let (BatchOp::Put { keyspace, .. } | BatchOp::Delete { keyspace, .. }) = op;
            trees.get(keyspace).ok_or_else(|| self.context.no_keyspace(keyspace))
        };
        self.change(|| {
            batch.ops().iter().try_for_each(|op| tree_of(op).map(drop))?;
            self.memtable_bytes.fetch_add(memory_of(&batch), Ordering::Relaxed);
            for op in batch.into_ops() {
                let (KeyspaceTree { id, lsm, gaps, .. }, number) = (&**tree_of(&op)?, self.sequence.next());
                let (BatchOp::Put { key, .. } | BatchOp::Delete { key, .. }) = &op;
                self.row_cache.record_write(*id, key, number);
                match op {
                    BatchOp::Put { key, value, .. } => {
                        gaps.lock().record_put(&key, number);
                        lsm.insert(key, StoredValue::Inline(value).encode(), number)
                    }
                    BatchOp::Delete { key, .. } => lsm.remove(key, number),
                };
            }
            Ok(())
        })
    }

    pub(super) fn create_keyspace(&self, name: &KeyspaceName) -> Result<()> {
        let mut checkpoint = self.checkpoint.lock();
        let existing = self.trees().get(name).cloned();
        if existing
            .as_ref()
            .is_some_and(|tree| checkpoint.iter().any(|pinned| Arc::ptr_eq(&pinned.tree, tree)))
        {
            return Ok(());
        }
        if existing.is_none() {
            self.disk_reserve.require(0)?;
            let tree =
                self.change(|| self.create_tree(name).map_err(|error| self.context.runtime_error(&error)))?;
            Arc::make_mut(&mut self.trees.write()).insert(name.clone(), tree);
        }
        self.flush_locked(&mut checkpoint)
    }

    fn create_tree(&self, name: &KeyspaceName) -> lsm_tree::Result<Arc<KeyspaceTree>> {
        let files = &*self.options.files;
        let id = self.highest_id.fetch_add(1, Ordering::Relaxed) + 1;
        let created = self.open_tree(id, name.clone(), &ValueFileList::default()).and_then(|tree| {
            files.sync_dir(&self.dir.join(KEYSPACES))?;
            Ok(tree)
        });
        created.inspect_err(|_| drop(files.remove_dir_all(&self.tree_dir(id))))
    }

    pub(super) fn drop_keyspace(&self, name: &KeyspaceName) -> Result<()> {
        let mut checkpoint = self.checkpoint.lock();
        self.check_fault()?;
        let removed = Arc::make_mut(&mut self.trees.write()).remove(name);
        if let Some(tree) = &removed {
            tree.dropped.store(true, Ordering::Release);
        }
        // If an earlier attempt has failed, the keyspace is only in the manifest.
        let is_needed = removed.is_some() || checkpoint.iter().any(|pinned| pinned.tree.name == *name);
        if is_needed { self.flush_locked(&mut checkpoint) } else { Ok(()) }
    }

    /// Makes all earlier batches durable.
    pub(super) fn flush(&self) -> Result<()> {
        self.flush_locked(&mut self.checkpoint.lock())
    }

    fn flush_locked(&self, checkpoint: &mut Vec<PinnedTree>) -> Result<()> {
        let flushed = self.change(|| {
            // A failed flush may have left files that use the space that this flush needs.
            self.remove_unused_files(checkpoint)?;
            let (trees, bytes) = self.seal_memtables();
            let watermark = self.watermark();
            for tree in trees.values() {
                tree.flush(watermark, self.options.value_file_bytes)
                    .map_err(|error| self.flush_error(tree, &error))?;
            }
            self.write_manifest(&trees, checkpoint)?;
            self.memtable_bytes.fetch_sub(bytes, Ordering::Relaxed);
            Ok(())
        });
        flushed.and(self.change(|| self.remove_unused_files(checkpoint)))
    }

    /// Starts new memtables for all trees at the same batch. Returns the trees, and the size of the old memtables.
    fn seal_memtables(&self) -> (Arc<TreesByName>, u64) {
        let trees = self.trees.write();
        trees.values().for_each(|tree| tree.seal_memtable());
        (trees.clone(), self.memtable_bytes.load(Ordering::Relaxed))
    }

    /// Records the results of compactions in the manifest, and removes their input tables. Flushes nothing.
    pub(super) fn record_compactions(&self) -> Result<()> {
        let mut checkpoint = self.checkpoint.lock();
        self.change(|| {
            let trees = self.trees();
            // After a failed flush, the tables of the trees end at different batches. After a failed removal of a
            // keyspace, the batches before the removal are not in tables. Only a flush can then write the manifest.
            let is_consistent = trees.values().all(|tree| tree.lsm.sealed_memtable_count() == 0)
                && trees.values().map(|tree| tree.id).eq(checkpoint.iter().map(|pinned| pinned.tree.id));
            let written = if is_consistent { self.write_manifest(&trees, &mut checkpoint) } else { Ok(()) };
            self.remove_unused_files(&checkpoint).and(written)
        })
    }

    fn write_manifest(&self, trees: &TreesByName, checkpoint: &mut Vec<PinnedTree>) -> Result<()> {
        if is_unchanged(trees, checkpoint) {
            return Ok(());
        }
        let failed = |error: io::Error| self.context.system("writing its manifest", &error);
        let pinned = trees.values().map(KeyspaceTree::pin).collect::<io::Result<Vec<_>>>().map_err(failed)?;
        let entries: Vec<_> = pinned.iter().map(|pinned| pinned.entry.clone()).collect();
        manifest::replace(&*self.options.files, &self.dir, &entries).map_err(failed)?;
        if let Err(error) = self.options.files.sync_dir(&self.dir) {
            // Either manifest may survive a crash, so the tables of both must stay.
            checkpoint.extend(pinned);
            return Err(self.context.fault(format!("syncing its directory: {error}")));
        }
        // lsm-tree releases old tables under a lock that blocks all reads and writes. If `replaced` has the last
        // references, the files are deleted after that lock. The caller repeats the removal and reports any error.
        let replaced = std::mem::replace(checkpoint, pinned);
        let _ = self.remove_unused_files(checkpoint);
        drop(replaced);
        Ok(())
    }

    fn remove_unused_files(&self, checkpoint: &[PinnedTree]) -> Result<()> {
        let trees = self.trees();
        let last_replaced = trees.values().filter_map(|tree| tree.values.last_replaced()).max();
        let watermark = {
            let mut views = self.views.lock();
            let watermark = views.oldest().unwrap_or_else(|| self.sequence.get());
            views.awaited = last_replaced.filter(|replaced| *replaced >= watermark);
            watermark
        };
        trees.values().try_for_each(|tree| {
            let pinned = checkpoint.iter().find(|pinned| pinned.tree.id == tree.id);
            let removed = tree.remove_unused_files(watermark, pinned);
            removed.map_err(|error| self.context.runtime_error(&error))
        })
    }

    /// No view can see a value that was overwritten before this sequence number.
    pub(super) fn watermark(&self) -> SeqNo {
        let views = self.views.lock();
        views.oldest().unwrap_or_else(|| self.sequence.get())
    }
}

impl Drop for LsmStore {
    /// If the last checkpoint has failed, the manifest lists tables and keyspaces that were replaced since then.
    /// Releasing them would delete their files.
    fn drop(&mut self) {
        let checkpoint = std::mem::take(self.checkpoint.get_mut());
        if self.fault.get().is_some() || !is_unchanged(self.trees.get_mut(), &checkpoint) {
            std::mem::forget(checkpoint);
        }
    }
}

fn is_unchanged(trees: &TreesByName, checkpoint: &[PinnedTree]) -> bool {
    let versions = trees.values().map(|tree| (tree.id, tree.lsm.current_version().id()));
    versions.eq(checkpoint.iter().map(|pinned| (pinned.entry.id, pinned.entry.list.version)))
}

pub(super) fn memory_of(batch: &Batch) -> u64 {
    batch.bytes() as u64 + batch.len() as u64 * OP_BYTES
}

/// A store that was just closed may still be locked for a moment, if a forked process has not called `exec` yet.
fn lock_dir(dir: &Path, context: &ErrorContext, options: &LsmOptions) -> Result<FileLock> {
    let failed = |error: io::Error| context.opening("locking it", error);
    options.files.create_dir_all(dir).map_err(failed)?;
    let deadline = options.clock.now().after(LOCK_TIMEOUT);
    loop {
        if let Some(lock) = options.files.lock(&dir.join(LOCK_FILE)).map_err(failed)? {
            return Ok(lock);
        }
        if options.clock.now() >= deadline {
            return Err(EngineError::Locked { dir: context.0.to_string() });
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
