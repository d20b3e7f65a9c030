//! Finds the first pair with a prefix, and reads only the tables that may have it (ADR 83).
//!
//! The bloom filters of lsm-tree cover whole keys, but a lookup does not know the suffix. So a table gets a *prefix
//! filter* in memory, once it has caused enough useless reads. Building the filter reads the table once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use lsm_tree::table::filter::standard_bloom::{Builder, StandardBloomFilterReader};
use lsm_tree::{AbstractTree, InternalValue, SeqNo, Slice, Table, ValueType};
use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use super::store::LsmStore;
use super::tree::KeyspaceTree;
use crate::{SUFFIX_BYTES, split_suffix};

const BITS_PER_PREFIX: f32 = 10.0;
/// A useless lookup costs about as much as scanning this many blocks, or this many small pairs.
const BLOCKS_PER_LOOKUP: u64 = 8;
const PAIRS_PER_LOOKUP: u64 = 64;
const ENTRY_BYTES: u64 = 128;
/// A higher value gives the cache fewer shards. A filter must fit into one shard.
const TYPICAL_FILTER_BYTES: u64 = 128 * 1024;
/// After this many deleted keys, a lookup gives up.
const MAX_DELETED_KEYS: usize = 32;

/// The filters of several stores, by the numbers of the store, the tree and the table.
pub(super) type SharedFilters = Arc<Cache<(u64, u64, u64), Arc<TableState>, ByMemory>>;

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

/// The ids of the trees and tables that wait for a filter.
pub(super) type WantedFilters = Mutex<BTreeSet<(u64, u64)>>;

/// Gets the parts of a tree from the newest to the oldest. A key counts only in the first part that has it.
pub(super) struct Search<'a> {
    prefix: &'a [u8],
    deleted: Vec<Slice>,
    pub(super) first: Option<InternalValue>,
}

impl Search<'_> {
    /// Returns whether the part has mattered.
    fn visit(
        &mut self,
        items: impl Iterator<Item = lsm_tree::Result<InternalValue>>,
    ) -> lsm_tree::Result<bool> {
        let deleted_before = self.deleted.len();
        for item in items {
            let item = item?;
            let key = &item.key.user_key;
            let is_too_late = self.first.as_ref().is_some_and(|first| *key >= first.key.user_key);
            if is_too_late || !key.starts_with(self.prefix) || self.has_given_up() {
                break;
            } else if self.deleted.contains(key) {
                continue;
            } else if !item.is_tombstone() {
                self.first = Some(item);
                return Ok(true);
            }
            self.deleted.push(key.clone());
        }
        Ok(self.deleted.len() > deleted_before)
    }

    pub(super) fn has_given_up(&self) -> bool {
        self.deleted.len() > MAX_DELETED_KEYS
    }

    /// An older table may still have an earlier key, because keys can be written in any order.
    fn may_need(&self, table: &TableState, hash: u64) -> lsm_tree::Result<bool> {
        let TableState::Filtered { prefixes, lowest_suffix } = table else { return Ok(true) };
        Ok(self.first.as_ref().is_none_or(|first| *lowest_suffix < split_suffix(&first.key.user_key).1)
            && StandardBloomFilterReader::new(prefixes)?.contains_hash(hash))
    }
}

impl LsmStore {
    /// Searches the current state of the tree. The result is valid only if no key with the prefix changes meanwhile.
    pub(super) fn search<'a>(
        self: &Arc<Self>,
        tree: &KeyspaceTree,
        prefix: &'a [u8],
    ) -> lsm_tree::Result<Search<'a>> {
        let mut search = Search { prefix, deleted: Vec::new(), first: None };
        let lowest = InternalValue::from_components(prefix, Slice::empty(), SeqNo::MAX, ValueType::Value).key;
        // A flush adds its tables before it removes the memtables. So this order misses nothing.
        for memtable in tree.memtables().iter() {
            let entries = memtable.items.range(lowest.clone()..);
            search.visit(entries.map(|it| Ok(InternalValue::new(it.key().clone(), it.value().clone()))))?;
        }
        let (version, hash) = (tree.lsm.current_version(), Builder::get_hash(prefix));
        let highest = [prefix, &[u8::MAX; SUFFIX_BYTES]].concat();
        for run in version.iter_levels().flat_map(|level| level.iter()) {
            let Some((first, last)) = run.range_overlap_indexes(&(prefix..=&highest[..])) else { continue };
            for table in run.get(first..=last).unwrap_or_default() {
                let state = self.table_state(tree, table);
                if search.may_need(&state, hash)?
                    && !search.visit(table.range(lowest.user_key.clone()..))?
                    && let TableState::Unfiltered { useless_lookups } = &*state
                    && (useless_lookups.fetch_add(1, Ordering::Relaxed) + 1)
                        .is_multiple_of(cost_of_filter(table))
                {
                    self.wanted_filters.lock().insert((tree.id, table.id()));
                    self.start_filtering();
                }
            }
        }
        Ok(search)
    }

    fn table_state(&self, tree: &KeyspaceTree, table: &Table) -> Arc<TableState> {
        let unfiltered = || Ok(Arc::new(TableState::Unfiltered { useless_lookups: AtomicU64::new(0) }));
        let id = (self.row_cache.store, tree.id, table.id());
        let Ok::<_, std::convert::Infallible>(state) =
            self.options.caches.filters.get_or_insert_with(&id, unfiltered);
        state
    }

    pub(super) fn build_wanted_filters(&self) {
        let wanted = std::mem::take(&mut *self.wanted_filters.lock());
        for (tree_id, table_id) in wanted.into_iter().take_while(|_| !self.control.is_closing()) {
            let id = (self.row_cache.store, tree_id, table_id);
            if matches!(self.options.caches.filters.peek(&id).as_deref(), Some(TableState::Filtered { .. })) {
                continue;
            }
            let trees = self.trees();
            let version =
                trees.values().find(|tree| tree.id == tree_id).map(|tree| tree.lsm.current_version());
            let table = version.and_then(|it| it.iter_tables().find(|table| table.id() == table_id).cloned());
            // A damaged table gets no filter. So the lookups keep reading it, and report the damage.
            if let Ok(Some(Ok(filter))) = self.context.guard(|| Ok(table.as_ref().map(filter_of))) {
                self.options.caches.filters.insert(id, Arc::new(filter));
            }
        }
    }
}

/// The number of useless lookups that cost as much as building the filter.
fn cost_of_filter(table: &Table) -> u64 {
    1 + table.metadata.data_block_count / BLOCKS_PER_LOOKUP + table.metadata.item_count / PAIRS_PER_LOOKUP
}

fn filter_of(table: &Table) -> lsm_tree::Result<TableState> {
    let mut prefixes = Builder::with_bpk(table.metadata.item_count.max(1) as usize, BITS_PER_PREFIX);
    let mut lowest_suffix = [u8::MAX; SUFFIX_BYTES];
    for item in table.scan()? {
        let key = item?.key.user_key;
        let (prefix, suffix) = split_suffix(&key);
        prefixes.set_with_hash(Builder::get_hash(prefix));
        lowest_suffix = lowest_suffix.min(suffix);
    }
    Ok(TableState::Filtered { prefixes: prefixes.build(), lowest_suffix })
}
