//! What a transaction has read.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use elastickv_mvcc::ValueExpiry;

use super::write_buffer::{Row, size_of_row};

/// A transaction caches the rows that it has read, up to this size.
const MAX_CACHED_BYTES: usize = 16 << 20;
/// A transaction records its reads up to this size. If it reads more, it cannot commit any writes.
pub(super) const MAX_RECORDED_BYTES: usize = 32 << 20;
/// The approximate memory of a cached row, without its key and value.
pub(super) const CACHE_ENTRY_BYTES: usize = 128;

/// The read set that the commit validates, and a cache of the rows.
#[derive(Default)]
pub(super) struct RecordedReads {
    /// The keys, and the expiry times of their stored rows.
    pub keys: HashMap<Bytes, Option<u64>>,
    pub ranges: Vec<(Bytes, Bytes)>,
    pub scanned_rows: usize,
    /// The size of the keys and ranges, including those that were not recorded because of the limit.
    pub bytes: usize,
    /// The commit must happen before this expiry.
    pub first_expiry: Option<ValueExpiry>,
    /// A value expired after the timestamp of the snapshot. A pending write may still extend its life.
    pub saw_recent_expiry: bool,
    pub cache: HashMap<Bytes, Option<Row>>,
    pub cached_bytes: usize,
}

impl RecordedReads {
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.ranges.is_empty()
    }

    /// Finds the first expiry that the commit of these writes must precede.
    pub fn require_unexpired_for(&mut self, writes: &BTreeMap<Bytes, Option<Row>>) {
        // A write that extends the life of a key must commit before the old expiry.
        for (key, row) in writes {
            if let (Some(row), Some(&Some(old_expiry))) = (row, self.keys.get(key))
                && row.expire_at.is_none_or(|new_expiry| new_expiry > old_expiry)
            {
                self.require_unexpired(key);
            }
        }
        if writes.is_empty() {
            // Another client may see an expiry, and then write to a group that this transaction reads later.
            let expiring = self.keys.iter().filter_map(|(key, at)| Some((at.as_ref()?, key))).min();
            self.first_expiry = expiring.map(|(&at, key)| ValueExpiry { key: key.clone(), at });
        }
    }

    /// Counts the bytes even if they do not fit, so that the commit notices the incomplete read set.
    pub fn has_room_for(&mut self, bytes: usize) -> bool {
        self.bytes += bytes;
        self.bytes <= MAX_RECORDED_BYTES
    }

    pub fn require_unexpired(&mut self, key: &Bytes) {
        let expiry = self.keys.get(key).copied().flatten().map(|at| ValueExpiry { key: key.clone(), at });
        self.first_expiry = ValueExpiry::earliest(self.first_expiry.take(), expiry);
    }

    pub fn cache_row(&mut self, key: &Bytes, row: Option<Row>) {
        if self.cached_bytes > MAX_CACHED_BYTES {
            self.cache = HashMap::new();
            self.cached_bytes = 0;
        }
        self.cached_bytes += CACHE_ENTRY_BYTES + size_of_row(key, row.as_ref());
        self.cache.insert(key.clone(), row);
    }
}
