//! A table: an immutable file with sorted entries, in the format of lsm-tree.
//!
//! ```text
//! blocks … | toc | "SFA!" 01 00 | xxh3-128 of the toc u128 | its offset u64 | length u64        little-endian
//! ```
//!
//! If a read finds damage, it continues with the *salvaged* entries: those that the table and its key list still have.

mod encode;
mod reader;
#[cfg(test)]
mod tests;

use std::io;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use elastickv_sys::file_encryption;
use elastickv_sys::files::OpenMode;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use self::reader::TableReader;
use super::entries::{Entries, Entry, directed};
use super::tree::{KEY_LISTS, KeyspaceTree, TABLES};
use super::{PAGE_BYTES, key_list, manifest};
use crate::{Direction, KeyRange, LOST_VALUE, Result};

/// A new table is synced in steps of this size. Each sync of the Raft log would wait behind one large sync.
const BYTES_PER_SYNC: usize = 512 * 1024;
/// Each tree keeps the salvaged entries of this many tables in memory.
const MAX_SALVAGED_TABLES: usize = 8;

/// What the manifest says about a table.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct TableInfo {
    pub(super) id: u64,
    pub(super) first: Bytes,
    pub(super) last: Bytes,
    pub(super) entries: u64,
    /// The sum of [`Entry::bytes`].
    pub(super) bytes: u64,
    /// The sum of [`Entry::garbage_bytes`].
    pub(super) garbage_bytes: u64,
    pub(super) has_lost_values: bool,
    #[serde(with = "serde_bytes")]
    pub(super) checksum: [u8; 16],
    #[serde(with = "serde_bytes")]
    pub(super) key_list_checksum: [u8; 16],
}

pub(super) struct TableFile {
    pub(super) info: TableInfo,
    /// Empty until the file could be opened.
    reader: OnceLock<TableReader>,
    /// The size of both files.
    disk_bytes: u64,
    /// Whether the manifest lists the table. If not, its files are removed with the last reference.
    pub(super) is_listed: AtomicBool,
    is_damaged: AtomicBool,
    /// Whether a read has ever returned a lost value because of these files.
    pub(super) has_failed_values: AtomicBool,
    /// Cleared when newer entries hide all lost values.
    pub(super) may_have_lost_values: AtomicBool,
    tree: Arc<KeyspaceTree>,
}

fn checksum(bytes: &[u8]) -> [u8; 16] {
    xxh3_128(bytes).to_be_bytes()
}

impl TableFile {
    fn unopened(tree: &Arc<KeyspaceTree>, info: TableInfo, is_listed: bool) -> Self {
        tree.table_bytes.fetch_add(info.bytes, Ordering::Relaxed);
        Self {
            may_have_lost_values: info.has_lost_values.into(),
            info,
            reader: OnceLock::new(),
            disk_bytes: 0,
            is_listed: is_listed.into(),
            is_damaged: false.into(),
            has_failed_values: false.into(),
            tree: tree.clone(),
        }
    }

    /// Opens a table of the manifest.
    pub(super) fn open(tree: &Arc<KeyspaceTree>, info: TableInfo) -> Result<Self> {
        let table = Self::open_kept(tree, info);
        if table.trusted_reader().is_none() {
            table.salvage()?;
        }
        Ok(table)
    }

    /// Reads nothing of the table.
    pub(super) fn open_kept(tree: &Arc<KeyspaceTree>, info: TableInfo) -> Self {
        let mut table = Self::unopened(tree, info, true);
        table.measure();
        table
    }

    /// Writes and syncs a table with at least one entry. The caller must sync the directories of both files.
    pub(super) fn create(tree: &Arc<KeyspaceTree>, entries: &[Entry]) -> lsm_tree::Result<Self> {
        assert!(entries.is_sorted_by(|left, right| left.key < right.key), "the keys of a table must ascend");
        let key_list = key_list::encode(entries, tree.is_mirrored())?;
        let key_of = |entry: Option<&Entry>| entry.map_or_default(|entry| Bytes::copy_from_slice(&entry.key));
        let info = TableInfo {
            id: tree.next_table_id.fetch_add(1, Ordering::Relaxed),
            first: key_of(entries.first()),
            last: key_of(entries.last()),
            entries: entries.len() as u64,
            bytes: entries.iter().map(Entry::bytes).sum(),
            garbage_bytes: entries.iter().map(Entry::garbage_bytes).sum(),
            has_lost_values: entries.iter().any(|entry| entry.value.as_deref() == Some(LOST_VALUE)),
            checksum: [0; 16],
            key_list_checksum: checksum(&key_list),
        };
        let mut table = Self::unopened(tree, info, false);
        let bytes = encode::encode(table.info.id, entries)?;
        table.info.checksum = checksum(&bytes);
        table.write(&bytes)?;
        manifest::overwrite(tree.files(), &table.path(KEY_LISTS), table.label(KEY_LISTS), &key_list)?;
        table.measure();
        Ok(table)
    }

    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        let file = self.tree.files().open_labelled(&self.path(TABLES), OpenMode::New, self.label(TABLES))?;
        for (offset, part) in (0..).step_by(BYTES_PER_SYNC).zip(bytes.chunks(BYTES_PER_SYNC)) {
            file.write_all_at(part, offset)?;
            file.sync_data()?;
        }
        Ok(())
    }

    fn measure(&mut self) {
        let length = |directory| self.tree.files().stored_len(&self.path(directory));
        let lengths = [TABLES, KEY_LISTS].map(length).into_iter().flatten();
        self.disk_bytes = lengths.map(|length| length.next_multiple_of(PAGE_BYTES)).sum();
        self.tree.disk_bytes.fetch_add(self.disk_bytes, Ordering::Relaxed);
    }

    pub(super) fn path(&self, directory: &str) -> PathBuf {
        self.tree.dir.join(directory).join(self.info.id.to_string())
    }

    /// Binds an encrypted file to the manifest, which has its checksum. So no other file can take its place.
    fn label(&self, directory: &str) -> &[u8] {
        if directory == TABLES { &self.info.checksum } else { &self.info.key_list_checksum }
    }

    /// Whether a copy would have another key. Reads both files.
    pub(super) fn is_outdated(&self) -> bool {
        [TABLES, KEY_LISTS].iter().any(|it| file_encryption::is_outdated(self.tree.files(), &self.path(it)))
    }

    pub(super) fn cache_key(&self) -> (u64, u64) {
        (self.tree.cache_id, self.info.id)
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Acquire)
    }

    fn trusted_reader(&self) -> Option<&TableReader> {
        if self.is_damaged() {
            return None;
        }
        self.reader.get().or_else(|| {
            let reader = TableReader::open(&self.tree, &self.info, self.path(TABLES)).ok()?;
            Some(self.reader.get_or_init(|| reader))
        })
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Entry>> {
        if let Some(Ok(found)) = self.trusted_reader().map(|reader| reader.get(key)) {
            return Ok(found);
        }
        let entries = self.salvage()?;
        Ok(entries
            .binary_search_by_key(&key, |entry| &entry.key)
            .ok()
            .and_then(|at| entries.get(at).cloned()))
    }

    pub(super) fn range(&self, mut unread: KeyRange, direction: Direction) -> Entries<'_> {
        let Some(reader) = self.trusted_reader() else { return self.salvaged_range(&unread, direction) };
        let mut items = reader.range(unread.clone(), direction);
        let mut salvaged: Option<Entries<'_>> = None;
        Box::new(std::iter::from_fn(move || {
            if salvaged.is_none()
                && let Ok(entry) = items.next()?
            {
                let bound = if direction == Direction::Forward { &mut unread.start } else { &mut unread.end };
                *bound = Bound::Excluded(entry.key.clone());
                return Some(Ok(entry));
            }
            salvaged.get_or_insert_with(|| self.salvaged_range(&unread, direction)).next()
        }))
    }

    fn salvaged_range(&self, range: &KeyRange, direction: Direction) -> Entries<'_> {
        let entries = match self.salvage() {
            Ok(entries) => entries,
            Err(error) => return Box::new(std::iter::once(Err(error))),
        };
        let first = entries.partition_point(|entry| range.starts_after(&entry.key));
        let end = entries.partition_point(|entry| !range.ends_before(&entry.key));
        directed((first..end).filter_map(move |at| entries.get(at).cloned().map(Ok)), direction)
    }

    /// All entries, without the block cache.
    pub(super) fn load(&self) -> Result<Vec<Entry>> {
        let table = self.read_file(TABLES)?;
        if checksum(&table) == self.info.checksum {
            Ok(key_list::intact_entries(&table))
        } else {
            Ok(self.salvage()?.to_vec())
        }
    }

    /// Reads both files. Fails only if their damage cannot be salvaged.
    pub(super) fn verify(&self) -> Result<()> {
        if self.is_intact()? { Ok(()) } else { self.salvage().map(drop) }
    }

    fn is_intact(&self) -> Result<bool> {
        Ok(checksum(&self.read_file(TABLES)?) == self.info.checksum
            && checksum(&self.read_file(KEY_LISTS)?) == self.info.key_list_checksum)
    }

    /// Reads a damaged table again, and ends the verdict if it is intact now.
    pub(super) fn review_damage(&self) {
        if !self.is_damaged() {
            return;
        }
        self.forget_salvaged();
        if self.is_intact().unwrap_or(false) {
            self.is_damaged.store(false, Ordering::Release);
            self.tree.damage.record_readable(&self.path(TABLES));
        }
    }

    /// The entries that the files have now. This has no effect on the verdict.
    pub(super) fn remaining_entries(&self) -> Result<Vec<Entry>> {
        self.read_remains().map(|(entries, _)| entries)
    }

    /// Also returns the directories of the damaged files.
    fn read_remains(&self) -> Result<(Vec<Entry>, Vec<&'static str>)> {
        let table = self.read_file(TABLES)?;
        let list = self.read_file(KEY_LISTS)?;
        let is_table_intact = checksum(&table) == self.info.checksum;
        let is_list_intact = checksum(&list) == self.info.key_list_checksum;
        let entries = if is_table_intact {
            key_list::intact_entries(&table)
        } else {
            key_list::combine(&table, &list, is_list_intact)
        };
        let damaged = [(!is_table_intact).then_some(TABLES), (!is_list_intact).then_some(KEY_LISTS)];
        Ok((entries, damaged.into_iter().flatten().collect()))
    }

    /// The next read tries the files again. An error of the disk may have been temporary.
    pub(super) fn forget_salvaged(&self) {
        if self.is_damaged() {
            self.tree.salvaged.lock().retain(|(id, _)| *id != self.info.id);
        }
    }

    /// Also marks the table, so that a compaction replaces it.
    fn salvage(&self) -> Result<Arc<[Entry]>> {
        let mut salvaged = self.tree.salvaged.lock();
        if let Some((_, entries)) = salvaged.iter().find(|(id, _)| *id == self.info.id) {
            return Ok(entries.clone());
        }
        let (entries, damaged) = self.read_remains()?;
        let entries = Arc::<[Entry]>::from(entries);
        if damaged.is_empty() && !self.is_damaged() {
            // Only the previous read has failed.
            return Ok(entries);
        }
        let was_damaged = self.is_damaged.swap(true, Ordering::AcqRel);
        let is_complete = entries.len() as u64 == self.info.entries
            && entries.first().is_some_and(|entry| entry.key == self.info.first)
            && entries.last().is_some_and(|entry| entry.key == self.info.last);
        if !is_complete {
            return Err(self.tree.report_lost_keys(&self.path(TABLES)));
        }
        self.tree.damage.record_readable(&self.path(TABLES));
        if entries.iter().any(|entry| entry.value.as_deref() == Some(LOST_VALUE)) {
            self.may_have_lost_values.store(true, Ordering::Release);
            self.has_failed_values.store(true, Ordering::Release);
        }
        if !was_damaged {
            damaged.into_iter().for_each(|directory| self.tree.damage.record(&self.path(directory)));
        }

        salvaged.truncate(MAX_SALVAGED_TABLES - 1);
        salvaged.push_front((self.info.id, entries.clone()));
        Ok(entries)
    }

    fn read_file(&self, directory: &str) -> Result<Vec<u8>> {
        let path = self.path(directory);
        self.tree
            .files()
            .read_what_is_left(&path, self.label(directory))
            .map_err(|error| self.tree.context.unreadable(format!("{}: {error}", path.display())))
    }
}

impl Drop for TableFile {
    fn drop(&mut self) {
        self.tree.table_bytes.fetch_sub(self.info.bytes, Ordering::Relaxed);
        self.tree.disk_bytes.fetch_sub(self.disk_bytes, Ordering::Relaxed);
        self.tree.open_files.remove(&self.info.id);
        self.forget_salvaged();
        if self.is_damaged() {
            self.tree.damage.record_readable(&self.path(TABLES));
        }
        if *self.is_listed.get_mut() {
            return;
        }
        for path in [self.path(KEY_LISTS), self.path(TABLES)] {
            if let Err(error) = self.tree.files().remove_file(&path)
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!(%error, file = %path.display(), "an unused file stays until the next start");
            }
        }
    }
}
