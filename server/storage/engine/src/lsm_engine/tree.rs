//! The LSM tree of one keyspace, and its files.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use elastickv_sys::files::{File, Files, is_damage};
use lsm_tree::{Memtable, SeqNo};
use parking_lot::{Mutex, MutexGuard};

use super::entries::{self, Entry};
use super::error_context::ErrorContext;
use super::gaps::Gaps;
use super::levels::{LEVELS, Levels, Run, Table};
use super::manifest::{ListedTable, ManifestEntry};
use super::options::LsmOptions;
use super::scrub::DamagedFiles;
use super::store::LsmStore;
use super::table::{TableFile, TableInfo};
use super::value_files::{FlushedValues, StoredValue, ValueFiles};
use crate::{Direction, EngineError, KeyRange, KeyspaceName, LOST_VALUE, Result};

pub(super) const KEYSPACES: &str = "keyspaces";
pub(super) const TABLES: &str = "tables";
pub(super) const KEY_LISTS: &str = "keys";
pub(super) const VALUES: &str = "large";

static NEXT_CACHE_ID: AtomicU64 = AtomicU64::new(0);

pub(super) type Trees = BTreeMap<KeyspaceName, TreeVersion>;

/// The content of a tree. Flushes and compactions create new versions, so a view can keep reading its own.
#[derive(Clone)]
pub(super) struct TreeVersion {
    pub(super) active: Arc<Memtable>,
    /// The memtables that wait for a flush, newest first.
    pub(super) sealed: Vec<Arc<Memtable>>,
    pub(super) levels: Arc<Levels>,
    pub(super) tree: Arc<KeyspaceTree>,
}

/// The input of a flush. It has no levels, because a slow flush would keep the tables that compactions replace.
pub(super) struct SealedTree {
    memtables: Vec<Arc<Memtable>>,
    pub(super) tree: Arc<KeyspaceTree>,
}

/// What all versions of a tree share.
pub(super) struct KeyspaceTree {
    pub(super) id: u64,
    /// Unique among the trees of all stores, which share their caches.
    pub(super) cache_id: u64,
    pub(super) name: KeyspaceName,
    pub(super) dir: PathBuf,
    pub(super) options: LsmOptions,
    pub(super) context: ErrorContext,
    pub(super) damage: Arc<DamagedFiles>,
    pub(super) values: ValueFiles,
    pub(super) gaps: Mutex<Gaps>,
    /// By the id of the table.
    pub(super) open_files: quick_cache::sync::Cache<u64, Arc<dyn File>>,
    pub(super) next_table_id: AtomicU64,
    /// The size of all tables, including the replaced ones that views still read.
    pub(super) table_bytes: AtomicU64,
    /// The size of their files.
    pub(super) disk_bytes: AtomicU64,
    /// The entries of damaged tables, by their ids.
    pub(super) salvaged: Mutex<VecDeque<(u64, Arc<[Entry]>)>>,
    /// Whether the manifest lists the keyspace. If not, its directory is removed with the last reference.
    pub(super) is_listed: AtomicBool,

    compacting: Mutex<()>,
    waiting_compactions: AtomicUsize,
}

impl LsmStore {
    pub(super) fn tree_dir(&self, id: u64) -> PathBuf {
        self.dir.join(KEYSPACES).join(id.to_string())
    }

    /// Opens or creates a tree. Its unlisted files stay.
    pub(super) fn open_tree(&self, entry: ManifestEntry, is_listed: bool) -> Result<TreeVersion> {
        let dir = self.tree_dir(entry.id);
        let tree = Arc::new(KeyspaceTree {
            id: entry.id,
            cache_id: NEXT_CACHE_ID.fetch_add(1, Ordering::Relaxed),
            name: KeyspaceName::new(&entry.name).map_err(|error| self.context.unopenable(error))?,
            options: self.options.clone(),
            context: self.context.clone(),
            damage: self.damage.clone(),
            values: ValueFiles::new(self.options.files.clone(), dir.join(VALUES), entry.values),
            gaps: Mutex::default(),
            open_files: quick_cache::sync::Cache::new(self.options.open_files),
            next_table_id: entry.next_table_id.into(),
            table_bytes: AtomicU64::new(0),
            disk_bytes: AtomicU64::new(0),
            salvaged: Mutex::default(),
            is_listed: is_listed.into(),

            compacting: Mutex::default(),
            waiting_compactions: AtomicUsize::new(0),
            dir,
        });
        tree.create_directories().map_err(|error| self.context.system("creating a keyspace", &error))?;
        let open = |ListedTable { info, moved_before }| {
            let start = moved_before.unwrap_or_else(|| info.first.clone());
            Ok(Table { start, file: Arc::new(TableFile::open(&tree, info)?) })
        };
        let runs =
            entry.runs.into_iter().map(|run| run.into_iter().map(open).collect::<Result<_>>().map(Run));
        let mut flushed = runs.collect::<Result<Vec<_>>>()?;
        let levels = flushed.split_off(flushed.len().saturating_sub(LEVELS)).try_into().unwrap_or_default();
        let kept = entry.kept.into_iter().map(|info| Arc::new(TableFile::open_kept(&tree, info))).collect();
        Ok(TreeVersion {
            active: new_memtable(),
            sealed: Vec::new(),
            levels: Arc::new(Levels { flushed, levels, kept }),
            tree,
        })
    }
}

fn new_memtable() -> Arc<Memtable> {
    Arc::new(Memtable::new(0))
}

impl TreeVersion {
    /// From the newest to the oldest.
    pub(super) fn memtables(&self) -> impl Iterator<Item = &Memtable> {
        std::iter::once(&self.active).chain(&self.sealed).map(Arc::as_ref)
    }

    /// Starts a new memtable. The next flush writes the previous one.
    pub(super) fn seal_memtable(&mut self) -> SealedTree {
        if !self.active.is_empty() {
            self.sealed.insert(0, std::mem::replace(&mut self.active, new_memtable()));
        }
        SealedTree { memtables: self.sealed.clone(), tree: self.tree.clone() }
    }

    /// The encoded value of a key before `sequence`.
    pub(super) fn get(&self, key: &[u8], sequence: SeqNo) -> Result<Option<Bytes>> {
        match self.memtables().find_map(|memtable| memtable.get(key, sequence)) {
            Some(change) => Ok((!change.is_tombstone()).then(|| change.value.into())),
            None => Ok(self.levels.get(key)?.and_then(|entry| entry.value)),
        }
    }

    /// Called before each manifest. A violation stops the store, and leaves the last manifest in place.
    pub(super) fn assert_invariants(&self) {
        let next_id = self.tree.next_table_id.load(Ordering::Relaxed);
        let mut ids = BTreeSet::new();
        for run in self.levels.runs() {
            assert!(
                run.0.is_sorted_by(|left, right| *left.last() < right.start),
                "the tables of a run must not overlap"
            );
            for table in &run.0 {
                assert!(table.id() < next_id && ids.insert(table.id()), "the id of a table must be unique");
                let TableInfo { first, last, .. } = &table.file.info;
                assert!(
                    (first..=last).contains(&&table.start),
                    "a table must have the key at which it starts"
                );
            }
        }
        assert!(self.levels.flushed.iter().all(|run| !run.0.is_empty()), "a flushed run must have a table");
    }

    pub(super) fn manifest_entry(&self) -> ManifestEntry {
        let listed = |table: &Table| ListedTable {
            info: table.file.info.clone(),
            moved_before: table.is_partly_moved().then(|| table.start.clone()),
        };
        ManifestEntry {
            id: self.tree.id,
            name: self.tree.name.to_string(),
            next_table_id: self.tree.next_table_id.load(Ordering::Relaxed),
            runs: self.levels.runs().map(|run| run.0.iter().map(listed).collect()).collect(),
            values: self.tree.values.list(),
            kept: self.levels.kept.iter().map(|file| file.info.clone()).collect(),
        }
    }

    /// The tables and key lists on the disk that do not belong to this version.
    pub(super) fn unlisted_files(&self) -> io::Result<Vec<PathBuf>> {
        let listed = BTreeSet::from_iter(self.levels.files().map(|file| file.info.id));
        let mut unlisted = Vec::new();
        for dir in [TABLES, KEY_LISTS].map(|name| self.tree.dir.join(name)) {
            let names = self.tree.files().list(&dir)?.into_iter();
            unlisted.extend(
                names
                    .filter(|name| !name.parse().is_ok_and(|id| listed.contains(&id)))
                    .map(|name| dir.join(name)),
            );
        }
        Ok(unlisted)
    }
}

impl SealedTree {
    /// Writes the memtables to a run, and their large values to files.
    pub(super) fn flush(&self, store: &LsmStore, values: &mut FlushedValues) -> Result<Run> {
        let tree = &self.tree;
        let failed = |error: io::Error| tree.context.system("writing a value file", &error);
        let has_value_files = tree.values.next_number() > 0;
        let sealed = self
            .memtables
            .iter()
            .map(|memtable| entries::of_memtable(memtable, SeqNo::MAX, &KeyRange::ALL, Direction::Forward));
        let mut flushed = Vec::new();
        for entry in entries::newest(entries::merge(sealed, Direction::Forward)) {
            let mut entry = entry?;
            // A put rarely replaces a value, so its lookup is only worth a file.
            if (entry.value.is_none() || has_value_files)
                && let Some(hidden) =
                    store.levels_of(tree).get(&entry.key)?.filter(|hidden| hidden.value.is_some())
            {
                entry.hidden_bytes = hidden.bytes();
                values.dead.extend(hidden.value.and_then(StoredValue::file_of));
            }
            if let Some(value) = entry.value.take_if(|value| tree.is_large(value)) {
                let number =
                    tree.values.add(values, &entry.key, &tree.resolve(&entry.key, value)?).map_err(failed)?;
                entry.value = Some(StoredValue::File(number).encode());
            }
            if entry.value.is_some() || entry.hidden_bytes > 0 {
                flushed.push(entry);
            }
        }
        tree.values.sync(values).map_err(failed)?;
        tree.write_run(&flushed)
    }
}

impl KeyspaceTree {
    pub(super) fn files(&self) -> &dyn Files {
        &*self.options.files
    }

    fn create_directories(&self) -> io::Result<()> {
        let dirs = [TABLES, KEY_LISTS, VALUES].map(|name| self.dir.join(name));
        if dirs.iter().all(|dir| self.files().exists(dir).unwrap_or(false)) {
            return Ok(());
        }
        self.files().create_dir(&self.dir)?;
        dirs.iter().try_for_each(|dir| self.files().create_dir(dir))?;
        self.dir.ancestors().take(2).try_for_each(|dir| self.files().sync_dir(dir))
    }

    pub(super) fn is_mirrored(&self) -> bool {
        (self.options.is_mirrored)(&self.name)
    }

    /// Whether a flush writes this value to a file of its own.
    pub(super) fn is_large(&self, value: &[u8]) -> bool {
        value.len() >= self.options.value_file_bytes && !self.is_mirrored()
    }

    /// Writes tables of about equal size.
    pub(super) fn write_run(self: &Arc<Self>, entries: &[Entry]) -> Result<Run> {
        if entries.is_empty() {
            return Ok(Run::default());
        }
        let total: u64 = entries.iter().map(Entry::bytes).sum();
        let table_bytes = total.div_ceil(total.div_ceil(self.options.table_bytes));
        let mut written = 0;
        let ends_table = |entry: &Entry| {
            let before = written;
            written += entry.bytes();
            before / table_bytes != written / table_bytes
        };
        let mut tables = Vec::new();
        for part in entries.split_inclusive(ends_table) {
            let file = TableFile::create(self, part).map_err(|error| self.context.runtime_error(&error))?;
            tables.push(Table { start: file.info.first.clone(), file: Arc::new(file) });
        }
        for directory in [TABLES, KEY_LISTS] {
            let synced = self.files().sync_dir(&self.dir.join(directory));
            synced.map_err(|error| self.context.system("syncing the names of its tables", &error))?;
        }
        Ok(Run(tables))
    }

    /// Decodes a stored value, and reads its file if it has one.
    pub(super) fn resolve(&self, key: &[u8], stored: Bytes) -> Result<Bytes> {
        match StoredValue::decode(stored) {
            StoredValue::Inline(value) => Ok(value),
            StoredValue::File(number) => self.read_value_file(key, number),
        }
    }

    pub(super) fn read_value_file(&self, key: &[u8], number: u64) -> Result<Bytes> {
        match self.values.read(number, key) {
            Err(error) if is_damage(&error) => {
                if self.values.mark_damaged(number, key) {
                    self.damage.record(&self.values.path(number));
                }
                Ok(Bytes::from_static(LOST_VALUE))
            }
            read => read.map_err(|error| {
                self.context.unreadable(format!("{}: {error}", self.values.path(number).display()))
            }),
        }
    }

    /// The store cannot tell which keys a table has.
    pub(super) fn report_lost_keys(&self, table: &Path) -> EngineError {
        self.damage.record_lost_keys(table);

        self.context.unopenable(format!(
            "{} and its key list are both unreadable, damaged or missing",
            table.display()
        ))
    }

    /// Only one step of a compaction runs at a time.
    pub(super) fn lock_for_compaction(&self) -> MutexGuard<'_, ()> {
        self.waiting_compactions.fetch_add(1, Ordering::Relaxed);
        let guard = super::lock_for_long(&self.compacting);
        self.waiting_compactions.fetch_sub(1, Ordering::Relaxed);
        guard
    }

    pub(super) fn has_waiting_compaction(&self) -> bool {
        self.waiting_compactions.load(Ordering::Relaxed) > 0
    }
}

impl Drop for KeyspaceTree {
    fn drop(&mut self) {
        if !*self.is_listed.get_mut()
            && let Err(error) = self.files().remove_dir_all(&self.dir)
        {
            tracing::warn!(%error, dir = %self.dir.display(), "the files of a dropped keyspace stay until the next start");
        }
    }
}
