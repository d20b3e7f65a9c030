//! A consistent snapshot of a store.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use lsm_tree::{AbstractTree, Guard, SeqNo};

use super::store::LsmStore;
use super::tree::{KeyspaceTree, TreesByName};
use crate::{Direction, KeyRange, KeyValue, KeyValueIter, KeyspaceName, MAX_KEY_BYTES, Result, View};

/// The number of open views at each sequence number.
#[derive(Default)]
pub(super) struct OpenViews(BTreeMap<SeqNo, usize>);

impl OpenViews {
    pub(super) fn oldest(&self) -> Option<SeqNo> {
        self.0.keys().next().copied()
    }

    pub(super) fn count_before(&self, sequence: SeqNo) -> usize {
        self.0.range(..sequence).map(|(_, count)| count).sum()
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
        *views.0.entry(sequence).or_default() += 1;
        Self { sequence, trees: trees.clone(), store: store.clone() }
    }

    fn tree(&self, name: &KeyspaceName) -> Result<&Arc<KeyspaceTree>> {
        self.trees.get(name).ok_or_else(|| self.store.context.no_keyspace(name))
    }
}

impl Drop for LsmView {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = self.store.views.lock().0.entry(self.sequence) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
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
            Ok(value.map(Bytes::from))
        })
    }

    fn first_with_prefix(&self, keyspace: &KeyspaceName, prefix: &[u8]) -> Result<Option<KeyValue>> {
        let (cache, tree) = (&self.store.row_cache, self.tree(keyspace)?.id);
        if let Some(pair) = cache.get(tree, prefix, self.sequence) {
            return Ok(Some(pair));
        }
        let first =
            self.range(keyspace, KeyRange::with_prefix(prefix), Direction::Forward)?.next().transpose()?;
        Ok(first.inspect(|pair| cache.insert(tree, pair, self.sequence)))
    }

    fn range<'v>(
        &'v self,
        keyspace: &KeyspaceName,
        range: KeyRange,
        direction: Direction,
    ) -> Result<KeyValueIter<'v>> {
        let tree = self.tree(keyspace)?;
        if range.is_empty() {
            return Ok(Box::new(std::iter::empty()));
        }
        let bounds = (truncate(range.start, Bound::Excluded), truncate(range.end, Bound::Included));
        let mut pairs = self.store.context.guard(|| Ok(tree.lsm.range(bounds, self.sequence, None)))?;
        let mut ended = false;
        Ok(Box::new(std::iter::from_fn(move || {
            if ended {
                return None;
            }
            let next = self.store.context.guard(|| {
                let next = match direction {
                    Direction::Forward => pairs.next(),
                    Direction::Backward => pairs.next_back(),
                };
                let Some(next) = next else { return Ok(None) };
                let (key, value) = next.into_inner().map_err(|error| self.store.read_error(tree, &error))?;
                Ok(Some((Bytes::from(key), Bytes::from(value))))
            });
            ended = !matches!(next, Ok(Some(_)));
            next.transpose()
        })))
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
