//! An open store: its trees, and the checkpoints that make them durable.
//!
//! Locks are taken in this order: `erasing`, `flushing` or the compaction lock of a tree, `committing`, `trees`, the
//! gaps of a tree, `views`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use elastickv_sys::file_encryption::{FilesByKey, count_files};
use elastickv_sys::files::FileLock;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::task;
use lsm_tree::{InternalValue, SequenceNumberCounter, ValueType};
use parking_lot::{Mutex, RwLock};

use super::POLL_INTERVAL;
use super::background::BackgroundWork;
use super::disk_reserve::DiskReserve;
use super::error_context::ErrorContext;
use super::levels::Levels;
use super::manifest::{self, ManifestEntry};
use super::options::LsmOptions;
use super::prefix_lookup::WantedFilters;
use super::row_cache::RowCache;
use super::scrub::DamagedFiles;
use super::tree::{KEY_LISTS, KEYSPACES, KeyspaceTree, SealedTree, TABLES, TreeVersion, Trees, VALUES};
use super::value_files::{FlushedValues, StoredValue};
use super::view::OpenViews;
use super::write_pacing::WritePacing;
use crate::{Batch, BatchOp, EngineError, KeyspaceName, Result};

pub(super) const LOCK_FILE: &str = "lock";
/// This file exists while a table cannot be salvaged. The next start then verifies all tables.
pub(super) const DAMAGE_MARK: &str = "damaged";
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);
/// The memory that a change needs in addition to its key and value.
const OP_BYTES: u64 = 80;
/// How many bytes of tables a start verifies, beginning with the smallest. Reads and the scrub verify the rest.
const VERIFY_BUDGET_BYTES: u64 = 256 * 1024 * 1024;

/// The changes of a flush, by the id of each tree.
type FlushedValuesByTree = BTreeMap<u64, FlushedValues>;

pub(super) struct LsmStore {
    pub(super) dir: PathBuf,
    pub(super) context: ErrorContext,
    pub(super) options: LsmOptions,
    pub(super) disk_reserve: DiskReserve,
    pub(super) pacing: WritePacing,
    pub(super) damage: Arc<DamagedFiles>,
    pub(super) background: BackgroundWork,
    pub(super) row_cache: RowCache,
    pub(super) wanted_filters: WantedFilters,
    /// Numbers the changes in the memtables.
    pub(super) sequence: SequenceNumberCounter,
    /// A writer holds the write lock during a batch. So views and checkpoints never contain a part of a batch.
    pub(super) trees: RwLock<Arc<Trees>>,
    pub(super) views: Mutex<OpenViews>,
    flushing: Mutex<()>,
    /// Held while `trees` is replaced.
    committing: Mutex<()>,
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
            pacing: WritePacing::new(&options),
            background: BackgroundWork::default(),
            row_cache: RowCache::new(options.caches.rows.clone()),
            // lsm-tree gives the sequence number zero a special meaning.
            sequence: SequenceNumberCounter::new(1),
            wanted_filters: Mutex::default(),
            damage: Arc::default(),
            trees: RwLock::default(),
            views: Mutex::default(),
            flushing: Mutex::default(),
            committing: Mutex::default(),
            memtable_bytes: AtomicU64::new(0),
            erasing: Mutex::default(),
            highest_id: AtomicU64::new(0),
            fault: OnceLock::new(),
            context,
            options,
        };
        store.context.guard_opening(|| store.load())?;
        store.highest_id.store(
            store.trees().values().map(|version| version.tree.id).max().unwrap_or(0),
            Ordering::Relaxed,
        );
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
        let mut trees = Trees::new();
        for entry in manifest::read(files, &self.dir).map_err(failed)?.0 {
            let version = self.open_tree(entry, true)?;
            trees.insert(version.tree.name.clone(), version);
        }
        let is_suspect = names.iter().any(|name| name == DAMAGE_MARK);
        verify_tables(&trees, if is_suspect { u64::MAX } else { VERIFY_BUDGET_BYTES })?;
        *self.trees.write() = Arc::new(trees);
        if is_suspect {
            files.remove_file(&self.dir.join(DAMAGE_MARK)).map_err(failed)?;
        }
        self.remove_leftovers().map_err(|error| self.context.system("removing unused files", &error))
    }

    /// Removes the files that are not in the manifest.
    fn remove_leftovers(&self) -> io::Result<()> {
        let files = &*self.options.files;
        files.create_dir(&self.dir.join(KEYSPACES))?;
        for version in self.trees().values() {
            version.unlisted_files()?.iter().try_for_each(|path| files.remove_file(path))?;
            version.tree.values.remove_leftovers()?;
        }
        self.unlisted_keyspaces()?.iter().try_for_each(|dir| files.remove_dir_all(dir))
    }

    /// The directories of keyspaces that do not exist.
    pub(super) fn unlisted_keyspaces(&self) -> io::Result<Vec<PathBuf>> {
        let names = self.options.files.list(&self.dir.join(KEYSPACES))?;
        let trees = self.trees();
        let ids = names.iter().filter_map(|name| name.parse().ok());
        Ok(ids
            .filter(|id| trees.values().all(|version| version.tree.id != *id))
            .map(|id| self.tree_dir(id))
            .collect())
    }

    /// Also counts the files that the manifest does not list.
    pub(super) fn count_files(&self) -> io::Result<FilesByKey> {
        let files = &*self.options.files;
        let mut counts = FilesByKey::new();
        count_files(
            files,
            [manifest::FILE, manifest::TEMPORARY_FILE].map(|name| self.dir.join(name)),
            &mut counts,
        )?;
        let keyspaces = self.dir.join(KEYSPACES);
        for keyspace in files.list(&keyspaces)? {
            for dir in [TABLES, KEY_LISTS, VALUES].map(|name| keyspaces.join(&keyspace).join(name)) {
                match files.list(&dir) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    names => count_files(files, names?.iter().map(|name| dir.join(name)), &mut counts)?,
                }
            }
        }
        Ok(counts)
    }

    pub(super) fn trees(&self) -> Arc<Trees> {
        self.trees.read().clone()
    }

    /// Unlike [`Self::trees`], the result keeps no table on the disk.
    pub(super) fn keyspace_trees(&self) -> Vec<Arc<KeyspaceTree>> {
        self.trees.read().values().map(|version| version.tree.clone()).collect()
    }

    /// A dropped keyspace has no tables.
    pub(super) fn levels_of(&self, tree: &KeyspaceTree) -> Arc<Levels> {
        let trees = self.trees.read();
        trees
            .get(&tree.name)
            .filter(|version| version.tree.id == tree.id)
            .map_or_default(|version| version.levels.clone())
    }

    /// Runs a change. A failure becomes a permanent fault, unless the cause is a full disk or a failed read.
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
            self.pacing.record_write(&batch);
            for op in batch.into_ops() {
                let TreeVersion { tree, active, .. } = tree_of(&op)?;
                let number = self.sequence.next();
                let (BatchOp::Put { key, .. } | BatchOp::Delete { key, .. }) = &op;
                self.row_cache.record_write(tree.id, key, number);
                active.insert(match op {
                    BatchOp::Put { key, value, .. } => {
                        tree.gaps.lock().record_put(&key, number);
                        InternalValue::from_components(
                            key,
                            StoredValue::Inline(value).encode(),
                            number,
                            ValueType::Value,
                        )
                    }
                    BatchOp::Delete { key, .. } => InternalValue::new_tombstone(key, number),
                });
            }
            Ok(())
        })
    }

    pub(super) fn create_keyspace(&self, name: &KeyspaceName) -> Result<()> {
        let _flushing = self.flushing.lock();
        if self.trees().contains_key(name) {
            return Ok(());
        }
        self.disk_reserve.require_unused()?;
        self.checkpoint(None)?;
        let id = self.highest_id.fetch_add(1, Ordering::Relaxed) + 1;
        self.change(|| {
            let created = self
                .open_tree(ManifestEntry { id, name: name.to_string(), ..ManifestEntry::default() }, false)?;
            self.commit(|trees| drop(trees.insert(name.clone(), created)))
        })
    }

    pub(super) fn drop_keyspace(&self, name: &KeyspaceName) -> Result<()> {
        let _flushing = self.flushing.lock();
        let exists = self.trees().contains_key(name);
        if exists { self.checkpoint(Some(name)) } else { self.check_fault() }
    }

    /// Makes all earlier batches durable.
    pub(super) fn flush(&self) -> Result<()> {
        let _flushing = self.flushing.lock();
        self.checkpoint(None)
    }

    /// Flushes all trees at the same batch. The caller holds `flushing`.
    fn checkpoint(&self, dropped: Option<&KeyspaceName>) -> Result<()> {
        self.change(|| {
            let (trees, bytes) = self.seal_memtables();
            if bytes == 0 && dropped.is_none() {
                return Ok(());
            }
            let mut values = FlushedValuesByTree::new();
            let flushed = self.flush_trees(&trees, dropped, &mut values);
            // After a fault, the manifest may list the new files.
            if matches!(flushed, Err(EngineError::Full { .. } | EngineError::Unreadable { .. })) {
                for (tree, values) in
                    trees.iter().filter_map(|SealedTree { tree, .. }| Some((tree, values.get(&tree.id)?)))
                {
                    tree.values
                        .abandon(values)
                        .map_err(|error| self.context.system("removing a value file", &error))?;
                }
            }
            flushed?;
            self.memtable_bytes.fetch_sub(bytes, Ordering::Relaxed);
            Ok(())
        })?;
        self.remove_dead_values()
    }

    /// Starts new memtables for all trees at the same batch. Returns the trees, and the size of the old memtables.
    pub(super) fn seal_memtables(&self) -> (Vec<SealedTree>, u64) {
        let _committing = self.committing.lock();
        let mut trees = self.trees.write();
        let sealed = Arc::make_mut(&mut trees).values_mut().map(TreeVersion::seal_memtable).collect();
        (sealed, self.memtable_bytes.load(Ordering::Relaxed))
    }

    fn flush_trees(
        &self,
        trees: &[SealedTree],
        dropped: Option<&KeyspaceName>,
        values: &mut FlushedValuesByTree,
    ) -> Result<()> {
        let mut runs = BTreeMap::new();
        for sealed in trees.iter().filter(|sealed| Some(&sealed.tree.name) != dropped) {
            runs.insert(&sealed.tree.name, sealed.flush(self, values.entry(sealed.tree.id).or_default())?);
        }
        self.commit_with_values(values, |trees| {
            trees.retain(|name, _| Some(name) != dropped);
            for (name, version) in trees {
                version.sealed.clear();
                if let Some(run) = runs.remove(name).filter(|run| !run.0.is_empty()) {
                    Arc::make_mut(&mut version.levels).flushed.insert(0, run);
                }
            }
        })
    }

    /// Changes the trees: first in the manifest, and then for new views. An error leaves the trees unchanged.
    pub(super) fn commit(&self, change: impl FnOnce(&mut Trees)) -> Result<()> {
        self.commit_with_values(&FlushedValuesByTree::new(), change)
    }

    fn commit_with_values(
        &self,
        values: &FlushedValuesByTree,
        change: impl FnOnce(&mut Trees),
    ) -> Result<()> {
        let committing = self.committing.lock();
        self.check_fault()?;
        let old = self.trees();
        let mut new = Trees::clone(&old);
        change(&mut new);
        new.values().for_each(TreeVersion::assert_invariants);
        let mut entries = Vec::from_iter(new.values().map(TreeVersion::manifest_entry));
        for entry in &mut entries {
            values.get(&entry.id).inspect(|flushed| entry.values.add(flushed));
        }
        let files = &*self.options.files;
        manifest::replace(files, &self.dir, &entries)
            .map_err(|error| self.context.system("writing its manifest", &error))?;
        // Until the directory is synced, either manifest may survive a crash.
        keep_files(&new);
        if !SafetyRule::ManifestSync.is_disabled() {
            files
                .sync_dir(&self.dir)
                .map_err(|error| self.context.fault(format!("syncing its directory: {error}")))?;
        }
        release_files(&old, &new);
        *self.trees.write() = Arc::new(new);
        for TreeVersion { tree, .. } in old.values() {
            values.get(&tree.id).inspect(|flushed| tree.values.finish(flushed, self.sequence.next()));
        }
        // Dropping `old` removes files, for which the next commit need not wait.
        drop(committing);
        Ok(())
    }

    /// Removes the dead value files that no view can read.
    pub(super) fn remove_dead_values(&self) -> Result<()> {
        let trees = self.trees();
        let last_replaced = trees.values().filter_map(|version| version.tree.values.last_replaced()).max();
        let watermark = {
            let mut views = self.views.lock();
            let watermark = views.oldest().unwrap_or_else(|| self.sequence.get());
            views.awaited = last_replaced.filter(|replaced| *replaced >= watermark);
            watermark
        };
        let removed = trees.values().try_for_each(|version| version.tree.values.remove_dead(watermark));
        removed.map_err(|error| self.context.system("removing a value file", &error))
    }
}

fn keep_files(trees: &Trees) {
    for version in trees.values() {
        version.tree.is_listed.store(true, Ordering::Release);
        version.levels.files().for_each(|file| file.is_listed.store(true, Ordering::Release));
    }
}

fn release_files(old: &Trees, new: &Trees) {
    let listed = BTreeSet::from_iter(
        new.values().flat_map(|version| version.levels.files()).map(|file| file.cache_key()),
    );
    for (name, version) in old {
        version.tree.is_listed.store(new.contains_key(name), Ordering::Release);
        for file in version.levels.files() {
            file.is_listed.store(listed.contains(&file.cache_key()), Ordering::Release);
        }
    }
}

/// The checksums of blocks cannot show that a file was replaced with another valid table.
fn verify_tables(trees: &Trees, mut budget: u64) -> Result<()> {
    let mut tables = Vec::from_iter(trees.values().flat_map(|version| version.levels.tables()));
    tables.sort_by_key(|table| table.file.info.bytes);
    for table in tables {
        let Some(rest) = budget.checked_sub(table.file.info.bytes) else { break };
        budget = rest;
        table.file.verify()?;
    }
    Ok(())
}

pub(super) fn memory_of(batch: &Batch) -> u64 {
    batch.bytes() as u64 + batch.len() as u64 * OP_BYTES
}

/// A store that was just closed may still be locked for a moment, if a forked process has not called `exec` yet.
fn lock_dir(dir: &Path, context: &ErrorContext, options: &LsmOptions) -> Result<FileLock> {
    let failed = |error: io::Error| context.system("locking it", &error);
    options.files.create_dir(dir).map_err(failed)?;
    let deadline = options.clock.now().after(LOCK_TIMEOUT);
    loop {
        if let Some(lock) = options.files.lock(&dir.join(LOCK_FILE)).map_err(failed)? {
            return Ok(lock);
        }
        if options.clock.now() >= deadline || task::is_simulated() {
            return Err(EngineError::Locked { dir: context.0.to_string() });
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
