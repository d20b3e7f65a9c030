//! Finds damaged files before a client needs them, and lists the lost values (ADR 93).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use elastickv_sys::files::is_damage;
use lsm_tree::SeqNo;
use parking_lot::Mutex;

use super::entries::Entry;
use super::levels::{Levels, Table};
use super::store::{DAMAGE_MARK, LsmStore};
use super::tree::{KeyspaceTree, TreeVersion};
use super::value_files::StoredValue;
use super::view::LsmView;
use super::{entries, manifest};
use crate::{
    DamageSummary, Direction, KeyRange, KeyValue, KeyspaceName, LOST_VALUE, Result, ScrubPosition, ScrubStep,
};

/// One search for value files reads about this much.
const BYTES_PER_SEARCH: u64 = 1 << 20;

#[derive(Default)]
pub(super) struct DamagedFiles {
    found: Mutex<DamageSummary>,
    /// The tables whose keys are unknown.
    without_keys: Mutex<BTreeSet<PathBuf>>,
    /// Whether [`DAMAGE_MARK`] exists.
    is_marked: Mutex<bool>,
}

impl DamagedFiles {
    pub(super) fn record(&self, file: &Path) {
        tracing::error!(file = %file.display(), "a file of the store is damaged or unreadable; check the disk");
        let mut summary = self.found.lock();
        summary.files += 1;
        summary.last_file = Some(PathBuf::from(file));
    }

    pub(super) fn record_lost_keys(&self, table: &Path) {
        if self.without_keys.lock().insert(table.to_owned()) {
            self.record(table);
        }
    }

    /// The keys of the table are known again, or are no longer needed.
    pub(super) fn record_readable(&self, table: &Path) {
        self.without_keys.lock().remove(table);
    }

    pub(super) fn summary(&self) -> DamageSummary {
        let has_lost_keys = !self.without_keys.lock().is_empty();
        DamageSummary { has_lost_keys, ..self.found.lock().clone() }
    }
}

impl Levels {
    /// Whether no compaction has written a lost value since `earlier`.
    fn has_same_losses(&self, earlier: &Self) -> bool {
        let known = BTreeSet::from_iter(earlier.tables().map(Table::id));
        self.tables().all(|table| !table.file.info.has_lost_values || known.contains(&table.id()))
    }

    /// Searches the next value file after a key. Returns the last visited key and its file, or `None` at the end.
    fn next_value_file(&self, after: &Bytes, end: u64) -> Result<Option<(Bytes, Option<u64>)>> {
        let rest = KeyRange { start: Bound::Excluded(after.clone()), end: Bound::Unbounded };
        let mut last = None;
        let mut bytes = 0;
        for entry in
            entries::newest(entries::merge(self.sources(&rest, Direction::Forward), Direction::Forward))
        {
            let entry = entry?;
            bytes += entry.bytes();
            let file = entry.value.and_then(StoredValue::file_of).filter(|number| *number < end);
            last = Some((entry.key, file));
            if file.is_some() || bytes >= BYTES_PER_SEARCH {
                break;
            }
        }
        Ok(last)
    }
}

impl LsmStore {
    /// Calls `visit` with the key, the number and the content of the next value file, if that is near. Returns the key
    /// after which to continue. Skips the files from the number `end` on.
    pub(super) fn visit_value_file(
        self: &Arc<Self>,
        tree: &KeyspaceTree,
        after: &Bytes,
        end: u64,
        visit: impl FnOnce(&Bytes, u64, Bytes) -> Result<()>,
    ) -> Result<Option<Bytes>> {
        if end == 0 {
            return Ok(None);
        }
        // The view prevents the removal of the file.
        let _view = LsmView::open(self);
        let Some((key, file)) = self.levels_of(tree).next_value_file(after, end)? else { return Ok(None) };
        if let Some(number) = file {
            visit(&key, number, tree.read_value_file(&key, number)?)?;
        }
        Ok(Some(key))
    }

    /// Verifies one file. The ids descend, so that new keyspaces and tables cannot prolong a pass.
    pub(super) fn scrub(self: &Arc<Self>, at: &ScrubPosition) -> Result<ScrubStep> {
        let trees = self.trees();
        let next = trees
            .values()
            .filter(|version| version.tree.id <= at.keyspace)
            .max_by_key(|version| version.tree.id);
        let Some(TreeVersion { tree, levels, .. }) = next else {
            return self.verify_manifest().map(|()| ScrubStep { bytes: 0, next: None });
        };
        let has_begun = tree.id == at.keyspace && at.value_files != u64::MAX;
        let mut at = if has_begun {
            at.clone()
        } else {
            ScrubPosition {
                keyspace: tree.id,
                value_files: tree.values.next_number(),
                ..ScrubPosition::START
            }
        };
        let mut bytes;
        if let Some(table) =
            levels.tables().filter(|table| table.id() < at.table).max_by_key(|table| table.id())
        {
            table.file.verify()?;
            at.table = table.id();
            bytes = table.file.info.bytes;
        } else {
            bytes = if at.value_files == 0 { 0 } else { BYTES_PER_SEARCH };
            let count = |_: &Bytes, _, value: Bytes| {
                bytes = value.len() as u64;
                Ok(())
            };
            at = match self.visit_value_file(tree, &at.key, at.value_files, count)? {
                Some(key) => ScrubPosition { key, ..at },
                None => ScrubPosition { keyspace: tree.id - 1, ..ScrubPosition::START },
            };
        }
        self.replace_damaged_tables();
        Ok(ScrubStep { bytes, next: Some(at) })
    }

    fn verify_manifest(&self) -> Result<()> {
        match manifest::read(&*self.options.files, &self.dir) {
            Ok((_, true)) => return Ok(()),
            Err(error) if !is_damage(&error) => {
                return Err(self.context.unreadable(format!("its manifest: {error}")));
            }
            _ => self.damage.record(&self.dir.join(manifest::FILE)),
        }
        self.change(|| self.commit(|_| {}))
    }

    fn replace_damaged_tables(self: &Arc<Self>) {
        if self
            .trees()
            .values()
            .flat_map(|version| version.levels.tables())
            .any(|table| table.file.is_damaged())
        {
            self.start_compaction();
        }
    }

    pub(super) fn review_damage(self: &Arc<Self>) -> Result<()> {
        let trees = self.trees();
        trees
            .values()
            .flat_map(|version| version.levels.tables())
            .for_each(|table| table.file.review_damage());
        self.update_damage_mark();
        for TreeVersion { tree, levels, .. } in trees.values() {
            if levels.kept.is_empty() || !self.lost_values(&tree.name, &Bytes::new(), 1)?.is_empty() {
                continue;
            }
            // The repairs may be only in the memtables.
            self.flush()?;
            self.change(|| {
                self.commit(|trees| {
                    // After another step, a table may have the only copy of further values.
                    let unchanged =
                        trees.get_mut(&tree.name).filter(|now| now.levels.has_same_losses(levels));
                    unchanged.into_iter().for_each(|now| Arc::make_mut(&mut now.levels).kept.clear());
                })
            })?;
        }
        Ok(())
    }

    /// With the mark, the next start verifies all tables, and fails if one is still unusable. A later call repeats a
    /// change that has failed.
    pub(super) fn update_damage_mark(&self) {
        let mut is_marked = self.damage.is_marked.lock();
        let is_needed = self.damage.summary().has_lost_keys;
        let (files, path) = (&self.options.files, self.dir.join(DAMAGE_MARK));
        let changed = match (*is_marked, is_needed) {
            (false, true) => files.overwrite(&path, &[]).map(drop),
            (true, false) => files.remove_file(&path),
            _ => return,
        };
        if changed.is_ok() {
            *is_marked = is_needed;
        }
    }

    pub(super) fn find_lost_values(&self, keyspace: &KeyspaceName, keys: &[Bytes]) -> Result<Vec<KeyValue>> {
        let trees = self.trees();
        let version = trees.get(keyspace).ok_or_else(|| self.context.no_keyspace(keyspace))?;
        let mut found = BTreeMap::new();
        for file in &version.levels.kept {
            if !keys.iter().any(|key| (&file.info.first..=&file.info.last).contains(&key)) {
                continue;
            }
            for Entry { key, value, .. } in file.remaining_entries()? {
                if let Some(StoredValue::Inline(value)) = value.map(StoredValue::decode)
                    && value != LOST_VALUE
                    && keys.binary_search(&key).is_ok()
                {
                    found.insert(key, value);
                }
            }
        }
        Ok(found.into_iter().collect())
    }

    pub(super) fn lost_values(
        self: &Arc<Self>,
        keyspace: &KeyspaceName,
        after: &Bytes,
        limit: usize,
    ) -> Result<Vec<Bytes>> {
        self.replace_damaged_tables();
        let trees = self.trees();
        let version = trees.get(keyspace).ok_or_else(|| self.context.no_keyspace(keyspace))?;
        let mut keys = Vec::new();
        for (number, key) in version.tree.values.list().damaged {
            if key > *after && version.get(&key, SeqNo::MAX)?.and_then(StoredValue::file_of) == Some(number) {
                if version.tree.values.read(number, &key).is_ok() {
                    version.tree.values.mark_intact(number);
                } else {
                    keys.push(key);
                }
            }
        }
        for table in
            version.levels.tables().filter(|table| table.file.may_have_lost_values.load(Ordering::Acquire))
        {
            let mut has_any = false;
            for entry in table.file.load()? {
                if entry.value.as_deref() == Some(LOST_VALUE)
                    && version.get(&entry.key, SeqNo::MAX)? == entry.value
                {
                    has_any = true;
                    keys.extend((entry.key > *after).then(|| Bytes::copy_from_slice(&entry.key)));
                }
            }
            table.file.may_have_lost_values.store(has_any, Ordering::Release);
            keep_first(&mut keys, limit);
        }
        keep_first(&mut keys, limit);
        // Otherwise a lookup would find a value that scans report as lost, and nobody could delete it as lost.
        keys.iter().for_each(|key| self.row_cache.remove(version.tree.id, key));
        Ok(keys)
    }
}

fn keep_first(keys: &mut Vec<Bytes>, limit: usize) {
    keys.sort();
    keys.dedup();
    keys.truncate(limit);
}
