//! The LSM tree of one keyspace, and its files.
//!
//! ```text
//! current       version u64 | xxh3-128 of v<version> u128 | 00        little-endian
//! v<version>    the list of tables
//! tables/<id>   blocks … | toc | "SFA!" 01 00 | xxh3-128 of the toc u128 | its offset u64 | length u64
//! large/<n>     one large value
//! ```

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use elastickv_sys::files::{Files, OpenMode, SharedFiles};
use lsm_tree::compaction::CompactionStrategy;
use lsm_tree::config::{BloomConstructionPolicy, CompressionPolicy, FilterPolicy, FilterPolicyEntry};
use lsm_tree::merge::Merger;
use lsm_tree::mvcc_stream::MvccStream;
use lsm_tree::table::filter::standard_bloom::Builder as BloomBuilder;
use lsm_tree::{AbstractTree, AnyTree, DescriptorTable, Memtable, SeqNo, SequenceNumberCounter, Table};
use parking_lot::{Mutex, RwLock};
use xxhash_rust::xxh3::xxh3_128;

use super::compaction_filter::ControlFilterFactory;
use super::gaps::Gaps;
use super::incremental_sync::{IncrementalSync, TableDir};
use super::levels::TableIds;
use super::manifest::{self, ManifestEntry, TableList};
use super::store::LsmStore;
use super::value_files::{FlushedValues, StoredValue, ValueFileList, ValueFiles};
use super::view::OpenViews;
use crate::{KeyspaceName, Result};

pub(super) const KEYSPACES: &str = "keyspaces";
const TABLES: &str = "tables";
/// This name must not start with `v`, like the lists of tables.
pub(super) const VALUES: &str = "large";
const CURRENT: &str = "current";
const CURRENT_BYTES: u64 = 25;
const MAX_LIST_BYTES: u64 = 64 * 1024 * 1024;
const MAX_TOC_BYTES: u64 = 64 * 1024;
const TRAILER_BYTES: u64 = 4 + 1 + 1 + 16 + 8 + 8;

pub(super) type TreesByName = BTreeMap<KeyspaceName, Arc<KeyspaceTree>>;

pub(super) struct KeyspaceTree {
    pub(super) id: u64,
    pub(super) name: KeyspaceName,
    pub(super) lsm: AnyTree,
    pub(super) values: ValueFiles,
    /// Only one task compacts a keyspace at a time. That task may also compact newly flushed tables in parallel.
    pub(super) compaction_lock: Mutex<()>,
    /// Whether the keyspace was dropped. Its directory is then removed together with the last reference to this tree.
    pub(super) dropped: Arc<AtomicBool>,
    /// Each flush and compaction holds a read lock, because its new tables are not listed yet.
    writing_tables: RwLock<()>,
    /// Whether a failed flush or compaction may have left tables that are not listed.
    has_orphans: AtomicBool,
    /// The open scans of this tree, each with the sequence number of its view.
    pub(super) scans: Mutex<OpenViews>,
    pub(super) gaps: Mutex<Gaps>,
    /// The active memtable, and then those that wait for a flush, newest first. lsm-tree does not export its list.
    /// Only the holder of the checkpoint lock changes it.
    memtables: Mutex<Arc<[Arc<Memtable>]>>,
    tables: TableDir,
    dir: PathBuf,
    files: SharedFiles,
}

/// A tree at a checkpoint. lsm-tree does not delete the file of a table while `tables` refers to it.
pub(super) struct PinnedTree {
    pub(super) tree: Arc<KeyspaceTree>,
    pub(super) entry: ManifestEntry,
    pub(super) tables: Vec<Table>,
}

impl LsmStore {
    pub(super) fn tree_dir(&self, id: u64) -> PathBuf {
        self.dir.join(KEYSPACES).join(id.to_string())
    }

    /// Opens a tree, or creates it if its directory does not exist.
    pub(super) fn open_tree(
        &self,
        id: u64,
        name: KeyspaceName,
        values: &ValueFileList,
    ) -> lsm_tree::Result<Arc<KeyspaceTree>> {
        let (dir, dropped) = (self.tree_dir(id), Arc::<AtomicBool>::default());
        let filter_tables = Arc::new(OnceLock::new());
        let filter = ControlFilterFactory {
            control: self.control.clone(),
            keyspace: name.clone(),
            dropped: dropped.clone(),
            tables: filter_tables.clone(),
        };
        // A read may have to ask each table of level 0, so these tables get more precise filters.
        let blooms =
            [BloomConstructionPolicy::FalsePositiveRate(0.0001), BloomConstructionPolicy::BitsPerKey(10.0)];
        // Encrypted values do not shrink. Compression would also hide old values from a search that verifies their
        // erasure.
        let lsm = lsm_tree::Config::new(&dir, self.sequence.clone(), SequenceNumberCounter::default())
            .data_block_compression_policy(CompressionPolicy::disabled())
            .filter_policy(FilterPolicy::new(blooms.map(FilterPolicyEntry::Bloom)))
            .use_cache(self.options.caches.blocks.clone())
            .use_descriptor_table(Some(Arc::new(DescriptorTable::new(self.options.open_files))))
            .with_compaction_filter_factory(Some(Arc::new(filter)))
            .open()?;
        self.sequence.fetch_max(lsm.get_highest_persisted_seqno().map_or(0, |highest| highest + 1));
        let (compaction_lock, writing_tables, has_orphans, scans, gaps) = Default::default();
        let memtables = Mutex::new([lsm.active_memtable()].into());
        let files = self.options.files.clone();
        let AnyTree::Standard(standard) = &lsm else { return Err(lsm_tree::Error::Unrecoverable) };
        let next_id = standard.table_id_counter.clone();
        let tables = filter_tables
            .get_or_init(|| TableDir { files: files.clone(), path: dir.join(TABLES), next_id })
            .clone();
        Ok(Arc::new(KeyspaceTree {
            id,
            name,
            lsm,
            values: ValueFiles::open(files.clone(), dir.join(VALUES), values)?,
            compaction_lock,
            dropped,
            writing_tables,
            has_orphans,
            scans,
            gaps,
            memtables,
            tables,
            dir,
            files,
        }))
    }

    /// Returns a tree to the state in the manifest, opens it and verifies its tables. `budget` limits the verification
    /// of large tables and of value files, in bytes.
    pub(super) fn restore_tree(&self, entry: &ManifestEntry, budget: &mut u64) -> Result<Arc<KeyspaceTree>> {
        let (files, dir) = (&*self.options.files, self.tree_dir(entry.id));
        let part = format!("{KEYSPACES}/{}", entry.id);
        let failed = |error: io::Error| self.context.opening(&part, error);
        for name in files.list(&dir.join(TABLES)).map_err(failed)? {
            // An unfinished table can end with any bytes of a value. lsm-tree removes unlisted tables unread.
            if let Err(error) = check_toc(files, &dir.join(TABLES).join(&name))
                && name.parse().is_ok_and(|id| may_list(&entry.list, id))
            {
                return Err(self.context.opening(format!("{part}/{TABLES}/{name}"), error));
            }
        }
        if read_current_list(files, &dir).ok().as_ref() != Some(&entry.list) {
            write_current_list(files, &dir, &entry.list).map_err(failed)?;
        }
        let tree = self
            .open_tree(entry.id, entry.name.clone(), &entry.values)
            .map_err(|error| self.context.opening(&part, error))?;
        match super::table_checksums::first_damaged(files, &tree.lsm, budget).map_err(failed)? {
            None => tree.values.verify(budget).map(|()| tree).map_err(failed),
            Some(damage) => Err(self.context.unopenable(damage)),
        }
    }
}

impl KeyspaceTree {
    /// Starts a new memtable. The next flush writes the previous one.
    pub(super) fn seal_memtable(&self) {
        if self.lsm.rotate_memtable().is_some() {
            let all = [&[self.lsm.active_memtable()], &*self.memtables()].concat();
            *self.memtables.lock() = all.into();
        }
    }

    pub(super) fn memtables(&self) -> Arc<[Arc<Memtable>]> {
        self.memtables.lock().clone()
    }

    /// Writes the sealed memtables to tables. No view is older than `watermark`.
    ///
    /// lsm-tree's own flush has no place for an [`IncrementalSync`]. Only the newest value of each key is written,
    /// because the open views keep reading the memtables.
    pub(super) fn flush(&self, watermark: SeqNo, value_file_bytes: usize) -> lsm_tree::Result<()> {
        let memtables = self.memtables();
        let Some((active, sealed @ [_, ..])) = memtables.split_first() else { return Ok(()) };
        let (mut sync, mut values) = (IncrementalSync::new(self.tables.clone()), FlushedValues::default());
        let has_value_files = self.values.bytes() > 0;
        let ids: Vec<_> = sealed.iter().map(|memtable| memtable.id()).collect();
        let flushed = self.write_tables(|| {
            let merged = Merger::new(sealed.iter().map(|memtable| memtable.iter().map(Ok)).collect());
            let newest = MvccStream::new(merged).map(|item| {
                let mut item = item?;
                let key = &item.key.user_key;
                if has_value_files && let Some(replaced) = self.value_file_in_tables(key)? {
                    values.dead.push((replaced, item.key.seqno));
                }
                if item.value.len() >= value_file_bytes {
                    let value = self.values.resolve(item.value.into())?;
                    item.value =
                        StoredValue::File(self.values.add(&mut values, key, &value)?).encode().into();
                }
                sync.count(key, &item.value)?;
                Ok(item)
            });
            let (tables, _) = self.lsm.flush_to_tables(newest)?.ok_or(lsm_tree::Error::Unrecoverable)?;
            self.values.sync(&values)?;
            self.lsm.register_tables(&tables, None, None, &ids, watermark)
        });
        if flushed.is_err() {
            self.values.abandon(&values)?;
            return flushed;
        }
        self.values.finish(values);
        *self.memtables.lock() = [active.clone()].into();
        Ok(())
    }

    /// The file of the newest flushed value of a key. lsm-tree has no lookup that skips the memtables.
    fn value_file_in_tables(&self, key: &[u8]) -> lsm_tree::Result<Option<u64>> {
        let (version, hash) = (self.lsm.current_version(), BloomBuilder::get_hash(key));
        let runs = version.iter_levels().flat_map(|level| level.iter());
        for table in runs.filter_map(|run| run.get_for_key(key)) {
            // The value of a tombstone is empty.
            match table
                .get(key, SeqNo::MAX, hash)?
                .map(|item| StoredValue::decode(item.value.into()))
                .transpose()?
            {
                Some(StoredValue::File(number)) => return Ok(Some(number)),
                Some(StoredValue::Inline(_)) => break,
                None => {}
            }
        }
        Ok(None)
    }

    /// Runs a compaction on the current thread. lsm-tree does nothing if one of the tables is already being compacted.
    pub(super) fn compact(
        &self,
        strategy: Arc<dyn CompactionStrategy>,
        watermark: SeqNo,
    ) -> lsm_tree::Result<()> {
        self.write_tables(|| self.lsm.compact(strategy, watermark))
    }

    fn write_tables(&self, work: impl FnOnce() -> lsm_tree::Result<()>) -> lsm_tree::Result<()> {
        let _writing = self.writing_tables.read();
        work().inspect_err(|_| self.has_orphans.store(true, Ordering::Release))
    }

    pub(super) fn pin(self: &Arc<Self>) -> io::Result<PinnedTree> {
        loop {
            let version = self.lsm.current_version();
            match self.files.read(&self.dir.join(format!("v{}", version.id())), MAX_LIST_BYTES) {
                // A compaction has replaced the version and removed its file.
                Err(_) if self.lsm.current_version().id() != version.id() => {}
                bytes => {
                    let list = TableList { version: version.id(), bytes: bytes? };
                    let entry = ManifestEntry {
                        id: self.id,
                        name: self.name.clone(),
                        list,
                        values: self.values.list(),
                    };
                    return Ok(PinnedTree {
                        tree: self.clone(),
                        entry,
                        tables: version.iter_tables().cloned().collect(),
                    });
                }
            }
        }
    }

    /// Removes the tables and value files that neither a view nor the last checkpoint needs.
    pub(super) fn remove_unused_files(
        &self,
        watermark: SeqNo,
        checkpoint: Option<&PinnedTree>,
    ) -> lsm_tree::Result<()> {
        if let Some(checkpoint) = checkpoint {
            let oldest_scan = self.scans.lock().oldest().unwrap_or(SeqNo::MAX);
            self.values.remove_dead(&checkpoint.entry.values, watermark.min(oldest_scan))?;
        }
        let pinned = checkpoint.map_or(&[][..], |checkpoint| &checkpoint.tables);
        if self.lsm.version_free_list_len() > 0 {
            self.lsm.get_version_history_lock().maintenance(&self.dir, watermark)?;
        }
        let Some(_idle) = self.writing_tables.try_write() else { return Ok(()) };
        // An unlisted table may belong to the older version of a view or a scan. A scan opens before its view closes,
        // so the scans are checked last.
        if self.has_orphans.load(Ordering::Acquire)
            && self.lsm.version_free_list_len() == 0
            && self.scans.lock().oldest().is_none()
        {
            for id in self.unlisted_tables()?.difference(&pinned.iter().map(Table::id).collect()) {
                ignore_missing(self.files.remove(&self.table_path(*id)))?;
            }
            self.has_orphans.store(false, Ordering::Release);
        }
        Ok(())
    }

    pub(super) fn table_path(&self, id: u64) -> PathBuf {
        self.tables.path.join(id.to_string())
    }

    /// The table files that do not belong to the current version of the tree.
    pub(super) fn unlisted_tables(&self) -> io::Result<TableIds> {
        let names = self.files.list(&self.tables.path)?;
        let listed: TableIds = self.lsm.current_version().iter_tables().map(Table::id).collect();
        Ok(names.iter().filter_map(|name| name.parse().ok()).filter(|id| !listed.contains(id)).collect())
    }

    pub(super) fn is_dropped(&self) -> bool {
        self.dropped.load(Ordering::Acquire)
    }
}

impl Drop for KeyspaceTree {
    fn drop(&mut self) {
        if self.is_dropped()
            && let Err(error) = self.files.remove_dir_all(&self.dir)
        {
            tracing::warn!(%error, dir = %self.dir.display(), "the files of a dropped keyspace stay until the next start");
        }
    }
}

fn ignore_missing(removed: io::Result<()>) -> io::Result<()> {
    removed.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Reads the list of tables that lsm-tree would use, and verifies its checksum.
fn read_current_list(files: &dyn Files, dir: &Path) -> io::Result<TableList> {
    let current = files.read(&dir.join(CURRENT), CURRENT_BYTES)?;
    let version = u64::from_le_bytes(*current.first_chunk().ok_or_else(|| invalid(CURRENT))?);
    let list = TableList { version, bytes: files.read(&dir.join(format!("v{version}")), MAX_LIST_BYTES)? };
    if current == current_file(&list) { Ok(list) } else { Err(invalid(CURRENT)) }
}

/// Makes lsm-tree use this list. If a crash interrupts this function, the next start repeats it.
fn write_current_list(files: &dyn Files, dir: &Path, list: &TableList) -> io::Result<()> {
    let name = format!("v{}", list.version);
    // The other lists are removed first, because the disk may be full.
    for other in files.list(dir)?.iter().filter(|other| other.starts_with('v') && **other != name) {
        files.remove(&dir.join(other))?;
    }
    manifest::overwrite(files, &dir.join(name), &list.bytes)?;
    manifest::overwrite(files, &dir.join(CURRENT), &current_file(list))
}

fn current_file(list: &TableList) -> Vec<u8> {
    [&list.version.to_le_bytes()[..], &xxh3_128(&list.bytes).to_le_bytes(), &[0]].concat()
}

/// lsm-tree does not export its parser, so this function searches for the encoded id. It never misses a listed table.
fn may_list(list: &TableList, id: u64) -> bool {
    list.bytes.windows(size_of::<u64>()).any(|bytes| bytes == id.to_le_bytes())
}

/// Verifies the table of contents (toc) of a table file. lsm-tree trusts the number of sections in the toc, and
/// allocates memory for them before it verifies the checksum.
///
/// A file without a valid trailer was never completed, and is skipped here. When lsm-tree opens the tree, it removes
/// the file or reports the table as missing.
fn check_toc(files: &dyn Files, path: &Path) -> io::Result<()> {
    let file = files.open(path, OpenMode::Read)?;
    let mut trailer = [0; TRAILER_BYTES as usize];
    let Some(end) = file.len()?.checked_sub(TRAILER_BYTES) else { return Ok(()) };
    file.read_exact_at(&mut trailer, end)?;
    let [b'S', b'F', b'A', b'!', _, _, rest @ ..] = trailer else { return Ok(()) };
    let Some((checksum, rest)) = rest.split_first_chunk() else { return Err(invalid("toc")) };
    let Some((start, _)) = rest.split_first_chunk() else { return Err(invalid("toc")) };
    let toc = end.checked_sub(u64::from_le_bytes(*start)).filter(|toc| *toc <= MAX_TOC_BYTES);
    let mut bytes = vec![0; toc.ok_or_else(|| invalid("toc"))? as usize];
    file.read_exact_at(&mut bytes, u64::from_le_bytes(*start))?;
    if xxh3_128(&bytes) == u128::from_le_bytes(*checksum) { Ok(()) } else { Err(invalid("toc")) }
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the checksum of {what} does not match"))
}
