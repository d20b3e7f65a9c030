//! Remembers which keys had large values, so that further reads of these keys do not delay the lookups of small ones.
//!
//! The size of a value is unknown until it is loaded. The table is only a hint: it can forget keys.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

const LARGE_VALUE_BYTES: usize = 256 << 10;
const SLOTS: usize = 4096;

#[derive(Clone, derive_more::Debug)]
#[debug("LargeKeys")]
pub struct LargeKeys {
    hasher: RandomState,
    hashes: Arc<[AtomicU64]>,
}

impl Default for LargeKeys {
    fn default() -> Self {
        Self { hasher: RandomState::new(), hashes: (0..SLOTS).map(|_| AtomicU64::new(0)).collect() }
    }
}

impl LargeKeys {
    pub fn contains(&self, key: &[u8]) -> bool {
        self.slot(key).is_some_and(|(slot, hash)| slot.load(Relaxed) == hash)
    }

    /// Records the size of a value that was just read.
    pub fn record(&self, key: &[u8], value_bytes: usize) {
        let Some((slot, hash)) = self.slot(key) else { return };
        if value_bytes >= LARGE_VALUE_BYTES {
            slot.store(hash, Relaxed);
        } else if slot.load(Relaxed) == hash {
            slot.store(0, Relaxed);
        }
    }

    fn slot(&self, key: &[u8]) -> Option<(&AtomicU64, u64)> {
        let hash = self.hasher.hash_one(key);
        Some((self.hashes.get(hash as usize % SLOTS)?, hash))
    }
}
