//! Maps the integer cursors of `HSCAN`, `SSCAN` and `ZSCAN` to positions in their collections.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use parking_lot::Mutex;

/// JavaScript represents integers exactly up to this size.
const CURSOR_BITS: u32 = 53;
const GENERATION_BYTES: usize = 4 << 20;
/// The approximate memory of a stored cursor, without its position.
const CURSOR_OVERHEAD_BYTES: usize = 96;

/// A database, and the key of a collection in it.
type Scope<'a> = (u8, &'a [u8]);

/// The positions of recent cursors.
#[derive(Default, derive_more::Debug)]
#[debug("Cursors")]
pub struct Cursors {
    hasher: RandomState,
    tables: Mutex<CursorTables>,
}

/// The tables are separate, so that the many steps of a fast scan do not evict the cursor of a slow scan.
#[derive(Default)]
struct CursorTables {
    /// Cursors that a client has received, but not used yet.
    pending: CursorTable,
    /// These are needed only if a step is repeated.
    used: CursorTable,
}

/// When the young generation is full, it replaces the old generation.
#[derive(Default)]
struct CursorTable {
    young: HashMap<u64, StoredCursor>,
    old: HashMap<u64, StoredCursor>,
    young_bytes: usize,
}

struct StoredCursor {
    position: Bytes,
    /// The number of scans that will continue here.
    scans: u64,
}

impl Cursors {
    pub fn issue(&self, scope: Scope<'_>, position: &[u8]) -> u64 {
        let cursor = self.hash(scope, position);
        // A shared buffer would keep a whole page in memory.
        let position = Bytes::copy_from_slice(position);
        let pending = &mut self.tables.lock().pending;
        let scans = pending.remove(cursor).map_or(0, |stored| stored.scans) + 1;
        pending.insert(cursor, StoredCursor { position, scans });
        cursor
    }

    pub fn resolve(&self, scope: Scope<'_>, cursor: u64) -> Option<Bytes> {
        let position = self.tables.lock().mark_used(cursor)?;
        (self.hash(scope, &position) == cursor).then_some(position)
    }

    fn hash(&self, scope: Scope<'_>, position: &[u8]) -> u64 {
        (self.hasher.hash_one((scope, position)) >> (u64::BITS - CURSOR_BITS)).max(1)
    }
}

impl CursorTables {
    fn mark_used(&mut self, cursor: u64) -> Option<Bytes> {
        let StoredCursor { position, scans } =
            self.pending.remove(cursor).or_else(|| self.used.remove(cursor))?;
        let table = if scans > 1 { &mut self.pending } else { &mut self.used };
        table.insert(cursor, StoredCursor { position: position.clone(), scans: scans.saturating_sub(1) });
        Some(position)
    }
}

impl CursorTable {
    fn insert(&mut self, cursor: u64, stored: StoredCursor) {
        self.remove(cursor);
        if self.young_bytes >= GENERATION_BYTES {
            (self.old, self.young_bytes) = (std::mem::take(&mut self.young), 0);
        }
        self.young_bytes += stored.size();
        self.young.insert(cursor, stored);
    }

    fn remove(&mut self, cursor: u64) -> Option<StoredCursor> {
        let young = self.young.remove(&cursor).inspect(|stored| self.young_bytes -= stored.size());
        young.or_else(|| self.old.remove(&cursor))
    }
}

impl StoredCursor {
    fn size(&self) -> usize {
        CURSOR_OVERHEAD_BYTES + self.position.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCOPE: Scope<'static> = (0, b"set");

    fn large_positions() -> impl Iterator<Item = Vec<u8>> {
        (0..20).map(|byte| vec![byte; GENERATION_BYTES / 8])
    }

    #[test]
    fn a_cursor_is_repeatable_and_valid_only_in_its_scope() {
        let cursors = Cursors::default();
        let cursor = cursors.issue(SCOPE, b"key");
        assert!((1..1 << 53).contains(&cursor));
        assert_eq!(cursors.issue(SCOPE, b"key"), cursor);
        assert_eq!(cursors.resolve((1, b"set"), cursor), None);
        assert_eq!(cursors.resolve((0, b""), cursor), None);
        assert_eq!(cursors.resolve(SCOPE, cursor).unwrap(), "key");
        assert_eq!(cursors.resolve(SCOPE, cursor).unwrap(), "key");
    }

    #[test]
    fn abandoned_scans_evict_a_cursor_but_a_fast_scan_does_not() {
        let cursors = Cursors::default();
        let (slow, abandoned) = (cursors.issue(SCOPE, b"slow"), cursors.issue(SCOPE, b"abandoned"));
        for position in large_positions() {
            assert!(cursors.resolve(SCOPE, cursors.issue(SCOPE, &position)).is_some());
        }
        assert!(cursors.resolve(SCOPE, slow).is_some());
        for position in large_positions() {
            cursors.issue(SCOPE, &position);
        }
        assert_eq!(cursors.resolve(SCOPE, abandoned), None);
    }
}
