//! A consistent snapshot of a store.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use itertools::Itertools;
use lsm_tree::SeqNo;

use super::entries;
use super::gaps::GapStep;
use super::store::LsmStore;
use super::tree::{KeyspaceTree, TreeVersion, Trees};
use super::value_files::StoredValue;
use crate::{
    Direction, KeyRange, KeyValue, KeyValueIter, KeyspaceName, LOST_VALUE, MAX_KEY_BYTES, Result,
    SUFFIX_BYTES, ValueHead, View,
};

#[derive(Default)]
pub(super) struct OpenViews {
    /// The number of open views at each sequence number.
    counts: BTreeMap<SeqNo, usize>,
    /// The views up to this sequence number prevent the removal of dead files.
    pub(super) awaited: Option<SeqNo>,
    /// The compactions continue when the views with this sequence number are closed.
    pub(super) delays_compaction: Option<SeqNo>,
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
    trees: Arc<Trees>,
    /// This field comes last, so that the store stays locked until the old tables are removed.
    store: Arc<LsmStore>,
}

impl LsmView {
    pub(super) fn open(store: &Arc<LsmStore>) -> Self {
        let (trees, mut views) = (store.trees.read(), store.views.lock());
        let sequence = store.sequence.get();
        views.add(sequence);
        Self { sequence, trees: trees.clone(), store: store.clone() }
    }

    fn version(&self, name: &KeyspaceName) -> Result<&TreeVersion> {
        self.trees.get(name).ok_or_else(|| self.store.context.no_keyspace(name))
    }

    fn pairs<'v, T: 'v>(
        &'v self,
        keyspace: &KeyspaceName,
        range: KeyRange,
        direction: Direction,
        read: impl Fn(&KeyspaceTree, &[u8], Bytes) -> Result<T> + Send + 'v,
    ) -> Result<KeyValueIter<'v, T>> {
        let version = self.version(keyspace)?;
        let Some(range) = with_valid_keys(range) else { return Ok(Box::new(std::iter::from_fn(|| None))) };
        let context = &self.store.context;
        let memtables = version
            .memtables()
            .map(|memtable| entries::of_memtable(memtable, self.sequence, &range, direction));
        let merged = context.guard(|| {
            Ok(entries::merge(memtables.chain(version.levels.sources(&range, direction)), direction))
        })?;
        let mut pairs = entries::newest(merged).filter_map_ok(|entry| Some((entry.key, entry.value?)));
        let mut next = move || {
            let Some((key, stored)) = pairs.next().transpose()? else { return Ok(None) };
            read(&version.tree, &key, stored).map(|value| Some((key, value)))
        };
        Ok(Box::new(
            std::iter::from_fn(move || context.guard(&mut next).transpose())
                .take_while_inclusive(Result::is_ok),
        ))
    }

    fn read_first(&self, version: &TreeVersion, prefix: &[u8]) -> Result<Option<KeyValue>> {
        if (1..=MAX_KEY_BYTES - SUFFIX_BYTES).contains(&prefix.len()) {
            let search = self.store.context.guard(|| self.store.search(version, self.sequence, prefix))?;
            if !search.has_given_up() {
                let Some((key, stored)) = search.first else { return Ok(None) };
                return version.tree.resolve(&key, stored).map(|value| Some((key, value)));
            }
        }
        self.range(&version.tree.name, KeyRange::with_prefix(prefix), Direction::Forward)?.next().transpose()
    }
}

impl Drop for LsmView {
    fn drop(&mut self) {
        let mut views = self.store.views.lock();
        views.remove(self.sequence);
        let oldest = views.oldest();
        let is_closed = |sequence: &mut SeqNo| oldest.is_none_or(|oldest| oldest > *sequence);
        let frees_files = views.awaited.take_if(is_closed).is_some();
        let resumes_compaction = views.delays_compaction.take_if(is_closed).is_some();
        drop(views);
        if frees_files {
            self.store.start_cleanup();
        }
        if resumes_compaction {
            self.trees = Arc::default();
            self.store.start_compaction();
        }
    }
}

impl View for LsmView {
    fn get(&self, keyspace: &KeyspaceName, key: &[u8]) -> Result<Option<Bytes>> {
        let version = self.version(keyspace)?;
        if key.len() > MAX_KEY_BYTES {
            return Ok(None);
        }
        self.store.context.guard(|| {
            version.get(key, self.sequence)?.map(|stored| version.tree.resolve(key, stored)).transpose()
        })
    }

    fn first_with_prefix(&self, keyspace: &KeyspaceName, prefix: &[u8]) -> Result<Option<KeyValue>> {
        let cache = &self.store.row_cache;
        let version = self.version(keyspace)?;
        if let Some(pair) = cache.get(version.tree.id, prefix, self.sequence) {
            return Ok(Some(pair));
        }
        let first = self.read_first(version, prefix)?;
        if let Some(pair) = first.as_ref().filter(|(_, value)| value != LOST_VALUE) {
            cache.insert(version.tree.id, pair, self.sequence);
        }
        Ok(first)
    }

    fn report_gap(&self, keyspace: &KeyspaceName, start: Bytes, end: Bytes, time: u64) {
        if let Some(TreeVersion { tree, .. }) = self.trees.get(keyspace) {
            // The sequence number is read under the lock, so it is above every put that was not recorded.
            let mut gaps = tree.gaps.lock();
            gaps.add(start, GapStep { end, view: self.sequence, time }, self.store.sequence.get());
        }
    }

    fn end_of_gap(&self, keyspace: &KeyspaceName, start: &[u8], time: u64) -> Option<Bytes> {
        self.trees.get(keyspace)?.tree.gaps.lock().end_of_gap(start, self.sequence, time)
    }

    fn range<'v>(
        &'v self,
        keyspace: &KeyspaceName,
        range: KeyRange,
        direction: Direction,
    ) -> Result<KeyValueIter<'v>> {
        self.pairs(keyspace, range, direction, KeyspaceTree::resolve)
    }

    fn heads<'v>(
        &'v self,
        keyspace: &KeyspaceName,
        range: KeyRange,
        length: usize,
    ) -> Result<KeyValueIter<'v, ValueHead>> {
        self.pairs(keyspace, range, Direction::Forward, move |tree, key, stored| {
            match StoredValue::decode(stored) {
                StoredValue::Inline(bytes) => Ok(ValueHead { is_large: tree.is_large(&bytes), bytes }),
                StoredValue::File(number) => {
                    let bytes = tree
                        .values
                        .head(number, key, length)
                        .or_else(|_| tree.read_value_file(key, number))?;
                    Ok(ValueHead { bytes, is_large: true })
                }
            }
        })
    }
}

/// An equal range whose bounds lsm-tree accepts as keys. Returns `None` if the range is empty.
fn with_valid_keys(range: KeyRange) -> Option<KeyRange> {
    const LOWEST_KEY: &[u8] = &[0];
    let start = if range.starts_after(LOWEST_KEY) {
        truncate(range.start, Bound::Excluded)
    } else {
        Bound::Unbounded
    };
    let range = KeyRange { start, end: truncate(range.end, Bound::Included) };
    (!range.is_empty() && !range.ends_before(LOWEST_KEY)).then_some(range)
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
