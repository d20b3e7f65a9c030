//! Caches the results of [`View::first_with_prefix`](crate::View::first_with_prefix).
//!
//! A write does not touch the cached pairs. It only records its sequence number in a table that is indexed by the hash
//! of its prefix. A cached pair is valid if the last write with this hash is older than both the current view and the
//! view that cached the pair.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use lsm_tree::SeqNo;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{KeyValue, split_suffix};

/// The memory of a cached pair, without its key and value.
const ENTRY_BYTES: u64 = 160;
const TYPICAL_PAIR_BYTES: u64 = 1024;
/// Copying a larger value would take longer than the seek.
const MAX_VALUE_BYTES: usize = 16 * 1024;
/// The table of writes has one slot for this many bytes of the cache.
const BYTES_PER_SLOT: u64 = 512;
/// Each store has its own table, of up to 2 MiB.
const MAX_SLOTS: u64 = 1 << 18;

static NEXT_STORE: AtomicU64 = AtomicU64::new(0);

/// The pairs of several stores.
pub(super) type SharedPairs = Arc<Cache<PairKey, CachedPair, ByMemory>>;
/// The number of the store, and the hash of the tree and the prefix.
type PairKey = (u64, u64);

pub(super) fn shared_pairs(bytes: u64) -> SharedPairs {
    Arc::new(Cache::with_weighter((bytes / TYPICAL_PAIR_BYTES) as usize, bytes, ByMemory))
}

pub(super) struct RowCache {
    /// Distinguishes this store from the other stores that use the caches.
    store: u64,
    pairs: SharedPairs,
    last_writes: Box<[AtomicU64]>,
    /// Pairs that were read before this sequence number are invalid.
    valid_from: AtomicU64,
}

#[derive(Clone)]
pub(super) struct CachedPair {
    tree: u64,
    /// The sequence number of the view that read the pair.
    read_at: SeqNo,
    pair: KeyValue,
}

#[derive(Clone)]
pub(super) struct ByMemory;

impl Weighter<PairKey, CachedPair> for ByMemory {
    fn weight(&self, _: &PairKey, CachedPair { pair: (key, value), .. }: &CachedPair) -> u64 {
        ENTRY_BYTES + (key.len() + value.len()) as u64
    }
}

impl RowCache {
    pub(super) fn new(pairs: SharedPairs) -> Self {
        Self {
            store: NEXT_STORE.fetch_add(1, Ordering::Relaxed),
            last_writes: (0..=MAX_SLOTS.min(pairs.capacity() / BYTES_PER_SLOT))
                .map(|_| AtomicU64::new(0))
                .collect(),
            valid_from: AtomicU64::new(0),
            pairs,
        }
    }

    pub(super) fn get(&self, tree: u64, prefix: &[u8], view: SeqNo) -> Option<KeyValue> {
        let hash = xxh3_64_with_seed(prefix, tree);
        let cached = self.pairs.get(&(self.store, hash))?;
        let is_unchanged = self.last_write(hash)?.load(Ordering::Acquire) < cached.read_at.min(view)
            && cached.read_at >= self.valid_from.load(Ordering::Acquire);
        (is_unchanged && cached.tree == tree && split_suffix(&cached.pair.0).0 == prefix)
            .then_some(cached.pair)
    }

    pub(super) fn insert(&self, tree: u64, (key, value): &KeyValue, view: SeqNo) {
        if value.len() <= MAX_VALUE_BYTES {
            // The originals are slices of larger buffers, which must not stay in memory.
            let pair = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            let hash = xxh3_64_with_seed(split_suffix(key).0, tree);
            self.pairs.insert((self.store, hash), CachedPair { tree, read_at: view, pair });
        }
    }

    /// Must be called before a view can see the write.
    pub(super) fn record_write(&self, tree: u64, key: &[u8], sequence: SeqNo) {
        if let Some(last_write) = self.last_write(xxh3_64_with_seed(split_suffix(key).0, tree)) {
            last_write.store(sequence, Ordering::Release);
        }
    }

    pub(super) fn remove(&self, tree: u64, key: &[u8]) {
        self.pairs.remove(&(self.store, xxh3_64_with_seed(split_suffix(key).0, tree)));
    }

    /// Removes all pairs. Views before `sequence` may still insert pairs, but these pairs are never returned.
    pub(super) fn invalidate_before(&self, sequence: SeqNo) {
        self.valid_from.store(sequence, Ordering::Release);
        self.clear();
    }

    fn clear(&self) {
        self.pairs.retain(|(store, _), _| *store != self.store);
    }

    fn last_write(&self, hash: u64) -> Option<&AtomicU64> {
        self.last_writes.get((hash % self.last_writes.len() as u64) as usize)
    }
}

impl Drop for RowCache {
    fn drop(&mut self) {
        self.clear();
    }
}
