//! Finds the first pair with a prefix, and reads only the tables that may have it (ADR 83).
//!
//! The bloom filters of lsm-tree cover whole keys, but a lookup does not know the suffix. So a table gets a *prefix
//! filter* in memory, once it has caused enough useless reads. Building the filter reads the table once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use lsm_tree::SeqNo;
use lsm_tree::table::filter::standard_bloom::{Builder, StandardBloomFilterReader};
use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use super::entries::{self, Entries};
use super::store::LsmStore;
use super::table::TableFile;
use super::tree::TreeVersion;
use crate::{Direction, KeyRange, KeyValue, Result, SUFFIX_BYTES, split_suffix};

const BITS_PER_PREFIX: f32 = 10.0;
/// A useless lookup costs about as much as scanning this many bytes, or this many small pairs.
const BYTES_PER_LOOKUP: u64 = 32 * 1024;
const PAIRS_PER_LOOKUP: u64 = 64;
const ENTRY_BYTES: u64 = 128;
/// A higher value gives the cache fewer shards. A filter must fit into one shard.
const TYPICAL_FILTER_BYTES: u64 = 128 * 1024;
/// After this many deleted keys, a lookup gives up.
const MAX_DELETED_KEYS: usize = 32;

/// The filters of several stores, by [`TableFile::cache_key`].
pub(super) type SharedFilters = Arc<Cache<(u64, u64), Arc<TableState>, ByMemory>>;

pub(super) fn shared_filters(bytes: u64) -> SharedFilters {
    Arc::new(Cache::with_weighter((bytes / TYPICAL_FILTER_BYTES) as usize + 1, bytes, ByMemory))
}

pub(super) enum TableState {
    Unfiltered { useless_lookups: AtomicU64 },
    Filtered { prefixes: Vec<u8>, lowest_suffix: [u8; SUFFIX_BYTES] },
}

#[derive(Clone)]
pub(super) struct ByMemory;

impl<K> Weighter<K, Arc<TableState>> for ByMemory {
    fn weight(&self, _: &K, state: &Arc<TableState>) -> u64 {
        match &**state {
            TableState::Unfiltered { .. } => ENTRY_BYTES,
            TableState::Filtered { prefixes, .. } => ENTRY_BYTES + prefixes.len() as u64,
        }
    }
}

/// The tables that wait for a filter.
pub(super) type WantedFilters = Mutex<BTreeSet<(u64, u64)>>;

/// Gets the parts of a tree from the newest to the oldest. A key counts only in the first part that has it.
#[derive(Default)]
pub(super) struct Search {
    deleted: Vec<Bytes>,
    pub(super) first: Option<KeyValue>,
}

impl Search {
    /// Returns whether the part has mattered.
    fn visit(&mut self, entries: Entries<'_>) -> Result<bool> {
        let deleted_before = self.deleted.len();
        for entry in entries {
            let entry = entry?;
            if self.first.as_ref().is_some_and(|(first, _)| entry.key >= *first) || self.has_given_up() {
                break;
            } else if self.deleted.contains(&entry.key) {
                continue;
            } else if let Some(value) = entry.value {
                self.first = Some((entry.key, value));
                return Ok(true);
            }
            self.deleted.push(entry.key);
        }
        Ok(self.deleted.len() > deleted_before)
    }

    pub(super) fn has_given_up(&self) -> bool {
        self.deleted.len() > MAX_DELETED_KEYS
    }

    /// An older table may still have an earlier key, because keys can be written in any order.
    fn may_need(&self, table: &TableState, hash: u64) -> bool {
        let TableState::Filtered { prefixes, lowest_suffix } = table else { return true };
        self.first.as_ref().is_none_or(|(first, _)| *lowest_suffix < split_suffix(first).1)
            && StandardBloomFilterReader::new(prefixes).map_or(true, |filter| filter.contains_hash(hash))
    }
}

impl LsmStore {
    pub(super) fn search(
        self: &Arc<Self>,
        version: &TreeVersion,
        sequence: SeqNo,
        prefix: &[u8],
    ) -> Result<Search> {
        let mut search = Search::default();
        let range = KeyRange::with_prefix(prefix);
        for memtable in version.memtables() {
            search.visit(entries::of_memtable(memtable, sequence, &range, Direction::Forward))?;
        }
        let hash = Builder::get_hash(prefix);
        for table in version.levels.runs().flat_map(|run| run.overlapping(&range)) {
            let state = self.table_state(&table.file);
            if search.may_need(&state, hash)
                && !search.visit(table.range(range.clone(), Direction::Forward))?
                && let TableState::Unfiltered { useless_lookups } = &*state
                && (useless_lookups.fetch_add(1, Ordering::Relaxed) + 1)
                    .is_multiple_of(cost_of_filter(&table.file))
            {
                self.wanted_filters.lock().insert(table.file.cache_key());
                self.start_filtering();
            }
        }
        Ok(search)
    }

    fn table_state(&self, table: &TableFile) -> Arc<TableState> {
        let unfiltered = || Ok(Arc::new(TableState::Unfiltered { useless_lookups: AtomicU64::new(0) }));
        let Ok::<_, std::convert::Infallible>(state) =
            self.options.caches.filters.get_or_insert_with(&table.cache_key(), unfiltered);
        state
    }

    pub(super) fn build_wanted_filters(&self) {
        let wanted = std::mem::take(&mut *self.wanted_filters.lock());
        for id in wanted.into_iter().take_while(|_| !self.is_closing()) {
            if matches!(self.options.caches.filters.peek(&id).as_deref(), Some(TableState::Filtered { .. })) {
                continue;
            }
            let trees = self.trees();
            let table = trees
                .values()
                .flat_map(|version| version.levels.tables())
                .find(|table| table.file.cache_key() == id);
            // An unreadable table gets no filter. So the lookups keep reading it, and report the error.
            if let Some(Ok(filter)) = table.map(|table| self.context.guard(|| filter_of(&table.file))) {
                self.options.caches.filters.insert(id, Arc::new(filter));
            }
        }
    }
}

/// The number of useless lookups that cost as much as building the filter.
fn cost_of_filter(table: &TableFile) -> u64 {
    1 + table.info.bytes / BYTES_PER_LOOKUP + table.info.entries / PAIRS_PER_LOOKUP
}

fn filter_of(table: &TableFile) -> Result<TableState> {
    let mut prefixes = Builder::with_bpk(table.info.entries as usize, BITS_PER_PREFIX);
    let mut lowest_suffix = [u8::MAX; SUFFIX_BYTES];
    for entry in table.load()? {
        let (prefix, suffix) = split_suffix(&entry.key);
        prefixes.set_with_hash(Builder::get_hash(prefix));
        lowest_suffix = lowest_suffix.min(suffix);
    }
    Ok(TableState::Filtered { prefixes: prefixes.build(), lowest_suffix })
}
