//! A consistent snapshot of a store.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use lsm_tree::{AbstractTree, Guard, IterGuardImpl, SeqNo};

use super::gaps::GapStep;
use super::store::LsmStore;
use super::tree::{KeyspaceTree, TreesByName};
use crate::{
    Direction, KeyRange, KeyValue, KeyValueIter, KeyspaceName, MAX_KEY_BYTES, Result, ValueHead, View,
};

#[derive(Default)]
pub(super) struct OpenViews {
    /// The number of open views at each sequence number.
    counts: BTreeMap<SeqNo, usize>,
    /// The views up to this sequence number prevent the removal of dead files.
    pub(super) awaited: Option<SeqNo>,
}

impl OpenViews {
    fn add(&mut self, sequence: SeqNo) {
        *self.counts.entry(sequence).or_default() += 1;
    }

    fn remove(&mut self, sequence: SeqNo) {
        if let Entry::Occupied(mut count) = self.counts.entry(sequence) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    pub(super) fn oldest(&self) -> Option<SeqNo> {
        self.counts.keys().next().copied()
    }

    pub(super) fn count_before(&self, sequence: SeqNo) -> usize {
        self.counts.range(..sequence).map(|(_, count)| count).sum()
    }
}

#[derive(derive_more::Debug)]
#[debug("LsmView({})", store.context.0)]
pub(super) struct LsmView {
    /// The view sees all changes with a lower sequence number.
    sequence: SeqNo,
    trees: Arc<TreesByName>,
    store: Arc<LsmStore>,
}

impl LsmView {
    pub(super) fn open(store: &Arc<LsmStore>) -> Self {
        let (trees, mut views) = (store.trees.read(), store.views.lock());
        let sequence = store.sequence.get();
        views.add(sequence);
        Self { sequence, trees: trees.clone(), store: store.clone() }
    }

    fn tree(&self, name: &KeyspaceName) -> Result<&Arc<KeyspaceTree>> {
        self.trees.get(name).ok_or_else(|| self.store.context.no_keyspace(name))
    }

    fn pairs<'v, T: 'v>(
        &'v self,
        keyspace: &KeyspaceName,
        range: KeyRange,
        direction: Direction,
        read: impl Fn(&KeyspaceTree, &[u8], Bytes) -> io::Result<T> + Send + 'v,
    ) -> Result<KeyValueIter<'v, T>> {
        let tree = self.tree(keyspace)?;
        if range.is_empty() {
            return Ok(Box::new(std::iter::from_fn(|| None)));
        }
        let bounds = (truncate(range.start, Bound::Excluded), truncate(range.end, Bound::Included));
        let mut pairs = self.store.context.guard(|| Ok(tree.lsm.range(bounds, self.sequence, None)))?;
        let mut ended = false;
        Ok(Box::new(std::iter::from_fn(move || {
            let next = || match direction {
                Direction::Forward => pairs.next(),
                Direction::Backward => pairs.next_back(),
            };
            self.store.read_pair(tree, &mut ended, next, &read)
        })))
    }

    /// Only a range can read an older state of a tree, but it seeks in every level.
    fn read_first(&self, tree: &KeyspaceTree, prefix: &[u8]) -> Result<Option<KeyValue>> {
        let store = &self.store;
        let is_current = || store.row_cache.is_current(tree.id, prefix, self.sequence);
        if (1..=MAX_KEY_BYTES).contains(&prefix.len()) && is_current() {
            let search = store
                .context
                .guard(|| store.search(tree, prefix).map_err(|error| store.read_error(tree, &error)))?;
            if !search.has_given_up() && is_current() {
                let Some(item) = search.first else { return Ok(None) };
                return Ok(Some((item.key.user_key.into(), store.resolve(tree, item.value.into())?)));
            }
        }
        self.range(&tree.name, KeyRange::with_prefix(prefix), Direction::Forward)?.next().transpose()
    }
}

impl Drop for LsmView {
    fn drop(&mut self) {
        let mut views = self.store.views.lock();
        views.remove(self.sequence);
        let oldest = views.oldest();
        if views.awaited.take_if(|awaited| oldest.is_none_or(|oldest| oldest > *awaited)).is_some() {
            drop(views);
            self.store.start_cleanup();
        }
    }
}

impl View for LsmView {
    fn get(&self, keyspace: &KeyspaceName, key: &[u8]) -> Result<Option<Bytes>> {
        let tree = self.tree(keyspace)?;
        if key.len() > MAX_KEY_BYTES {
            return Ok(None);
        }
        self.store.context.guard(|| {
            let value =
                tree.lsm.get(key, self.sequence).map_err(|error| self.store.read_error(tree, &error))?;
            value.map(|value| self.store.resolve(tree, value.into())).transpose()
        })
    }

    fn first_with_prefix(&self, keyspace: &KeyspaceName, prefix: &[u8]) -> Result<Option<KeyValue>> {
        let (cache, tree) = (&self.store.row_cache, self.tree(keyspace)?);
        if let Some(pair) = cache.get(tree.id, prefix, self.sequence) {
            return Ok(Some(pair));
        }
        Ok(self.read_first(tree, prefix)?.inspect(|pair| cache.insert(tree.id, pair, self.sequence)))
    }

    fn report_gap(&self, keyspace: &KeyspaceName, start: Bytes, end: Bytes, time: u64) {
        if let Some(tree) = self.trees.get(keyspace) {
            // The sequence number is read under the lock, so it is above every put that was not recorded.
            let mut gaps = tree.gaps.lock();
            gaps.add(start, GapStep { end, view: self.sequence, time }, self.store.sequence.get());
        }
    }

    fn end_of_gap(&self, keyspace: &KeyspaceName, start: &[u8], time: u64) -> Option<Bytes> {
        self.trees.get(keyspace)?.gaps.lock().end_of_gap(start, self.sequence, time)
    }

    fn range<'v>(
        &'v self,
        keyspace: &KeyspaceName,
        range: KeyRange,
        direction: Direction,
    ) -> Result<KeyValueIter<'v>> {
        self.pairs(keyspace, range, direction, |tree, _, stored| tree.values.resolve(stored))
    }

    fn heads<'v>(
        &'v self,
        keyspace: &KeyspaceName,
        range: KeyRange,
        length: usize,
    ) -> Result<KeyValueIter<'v, ValueHead>> {
        self.pairs(keyspace, range, Direction::Forward, move |tree, key, stored| {
            let is_large = stored.len() >= self.store.options.value_file_bytes;
            tree.values
                .head(key, stored, length)
                .map(|head| ValueHead { is_large: is_large || head.is_large, ..head })
        })
    }

    fn scan(self: Arc<Self>, keyspace: &KeyspaceName) -> Result<KeyValueIter<'static>> {
        let (store, tree, sequence) = (self.store.clone(), self.tree(keyspace)?.clone(), self.sequence);
        let pairs = store.context.guard(|| Ok(tree.lsm.iter(sequence, None)))?;
        tree.scans.lock().add(sequence);
        Ok(Box::new(LsmScan { pairs, ended: false, sequence, tree, store }))
    }
}

/// A view makes lsm-tree keep every later version of each tree, with its memtables. A scan keeps only the version that
/// it reads, because the iterator owns that version.
struct LsmScan {
    pairs: Box<dyn DoubleEndedIterator<Item = IterGuardImpl> + Send>,
    ended: bool,
    sequence: SeqNo,
    tree: Arc<KeyspaceTree>,
    /// This field comes last, so that the store stays locked until the old tables are removed.
    store: Arc<LsmStore>,
}

impl Iterator for LsmScan {
    type Item = Result<KeyValue>;

    fn next(&mut self) -> Option<Self::Item> {
        self.store.read_pair(
            &self.tree,
            &mut self.ended,
            || self.pairs.next(),
            |tree, _, stored| tree.values.resolve(stored),
        )
    }
}

impl Drop for LsmScan {
    fn drop(&mut self) {
        self.pairs = Box::new(std::iter::empty());
        self.tree.scans.lock().remove(self.sequence);
        // The scan may have delayed the cleanup after a failed compaction. The next checkpoint reports any error.
        let _ = self.store.record_compactions();
    }
}

impl LsmStore {
    fn resolve(&self, tree: &KeyspaceTree, stored: Bytes) -> Result<Bytes> {
        tree.values.resolve(stored).map_err(|error| self.value_error(&error))
    }

    /// Reads the next pair of an iterator. Sets `ended` at the end of the iterator, and after an error.
    fn read_pair<T>(
        &self,
        tree: &KeyspaceTree,
        ended: &mut bool,
        next: impl FnOnce() -> Option<IterGuardImpl>,
        read: impl FnOnce(&KeyspaceTree, &[u8], Bytes) -> io::Result<T>,
    ) -> Option<Result<(Bytes, T)>> {
        if *ended {
            return None;
        }
        let pair = self.context.guard(|| {
            let Some(next) = next() else { return Ok(None) };
            let (key, value) = next.into_inner().map_err(|error| self.read_error(tree, &error))?;
            let value = read(tree, &key, value.into()).map_err(|error| self.value_error(&error))?;
            Ok(Some((Bytes::from(key), value)))
        });
        *ended = !matches!(pair, Ok(Some(_)));
        pair.transpose()
    }
}

/// Truncates a bound that is longer than the maximum key length, because lsm-tree would panic. The truncated key sorts
/// before the original key. So the start of a range must exclude the truncated key, and the end must include it.
fn truncate(bound: Bound<Bytes>, truncated_bound: fn(Bytes) -> Bound<Bytes>) -> Bound<Bytes> {
    match bound {
        Bound::Included(key) | Bound::Excluded(key) if key.len() > MAX_KEY_BYTES => {
            truncated_bound(key.slice(..MAX_KEY_BYTES))
        }
        bound => bound,
    }
}
