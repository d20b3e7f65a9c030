//! The options and cursors of `SCAN`, `HSCAN`, `SSCAN` and `ZSCAN`.
//!
//! The scan of a collection visits its elements in sorted order, so its position is a byte string. However, clients
//! parse a cursor as an integer. So the cursor is a hash of the position, and the leader keeps the position in memory.
//! `SCAN` needs no such memory: see [`Cursor`](crate::storage::Cursor).
//!
//! After an eviction or a failover, the leader may not know a cursor. The scan then starts again. It returns some
//! elements twice, as Redis may do, but it never misses one.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::args::Args;
use crate::context::Context;
use crate::error::{CommandError, Result, SYNTAX};
use crate::glob::Matcher;
use crate::reply::Reply;
use crate::storage::{Entry, Tree};

const DEFAULT_COUNT: usize = 10;
const MAX_COUNT: usize = 10_000;
/// Redis ignores `COUNT` for small collections, and applications rely on that.
const SMALL_TREE_ENTRIES: usize = 512;
/// A step of a scan ends when it has read this much.
const STEP_BYTES: usize = 4 << 20;
/// JavaScript represents integers exactly up to this size.
const CURSOR_BITS: u32 = 53;
const GENERATION_BYTES: usize = 4 << 20;
/// The approximate memory of a stored cursor, without its position.
const CURSOR_OVERHEAD_BYTES: usize = 96;

#[derive(derive_more::Debug)]
#[debug("ScanOptions(count {count})")]
pub struct ScanOptions {
    database: u8,
    pub cursor: u64,
    pattern: Option<Matcher>,
    pub count: usize,
}

impl ScanOptions {
    /// Parses `cursor [MATCH pattern] [COUNT count]`. `extra` parses one other option, or returns false.
    pub fn parse(
        context: &Context<'_>,
        args: &mut Args<'_>,
        mut extra: impl FnMut(&mut Args<'_>) -> Result<bool>,
    ) -> Result<Self> {
        let cursor = str::from_utf8(args.bytes()?).ok().and_then(|text| text.parse().ok());
        let cursor = cursor.ok_or(CommandError::fixed("ERR invalid cursor"))?;
        let mut options =
            Self { database: context.database.get(), cursor, pattern: None, count: DEFAULT_COUNT };
        while !args.is_empty() {
            if args.keyword("match") {
                options.pattern = Some(Matcher::new(args.bytes()?.clone())?);
            } else if args.keyword("count") {
                let count = usize::try_from(args.integer()?).ok().filter(|count| *count > 0);
                options.count = count.ok_or(SYNTAX)?.min(MAX_COUNT);
            } else if !extra(args)? {
                return Err(SYNTAX);
            }
        }
        Ok(options)
    }

    pub fn matches(&self, name: &[u8]) -> Result<bool> {
        self.pattern.as_ref().map_or(Ok(true), |pattern| pattern.matches(name))
    }

    /// All matching names start with these bytes.
    fn prefix(&self) -> Bytes {
        self.pattern.as_ref().map(Matcher::prefix).unwrap_or_default()
    }
}

/// Reads one step of a tree that is sorted by keys. Returns the next cursor, and the entries whose keys match.
pub fn scan_tree(
    context: &Context<'_>,
    key: &Bytes,
    tree: &Tree<'_>,
    options: &ScanOptions,
) -> Result<(u64, Vec<Entry>)> {
    let mut ranks = tree.ranks_with_prefix(&options.prefix())?;
    if let Some(position) = context.shared.cursors.resolve((options.database, key), options.cursor) {
        ranks.start = ranks.start.max(tree.rank(&position)?);
    }
    let count = if tree.len()? <= SMALL_TREE_ENTRIES as u64 { SMALL_TREE_ENTRIES } else { options.count };
    let (mut found, mut bytes) = (Vec::new(), 0);
    for (visited, entry) in tree.entries(ranks)?.enumerate() {
        let entry = entry?;
        if visited == count || bytes >= STEP_BYTES {
            return Ok((context.shared.cursors.issue((options.database, key), &entry.key), found));
        }
        bytes += entry.key.len() + entry.value.len();
        found.extend(options.matches(&entry.key)?.then_some(entry));
    }
    Ok((0, found))
}

pub fn scan_reply(cursor: u64, items: Vec<Reply>) -> Reply {
    Reply::Array(vec![cursor.to_string().into(), Reply::Array(items)])
}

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
    fn issue(&self, scope: Scope<'_>, position: &[u8]) -> u64 {
        let cursor = self.hash(scope, position);
        // A shared buffer would keep a whole page in memory.
        let position = Bytes::copy_from_slice(position);
        let pending = &mut self.tables.lock().pending;
        let scans = pending.remove(cursor).map_or(0, |stored| stored.scans) + 1;
        pending.insert(cursor, StoredCursor { position, scans });
        cursor
    }

    fn resolve(&self, scope: Scope<'_>, cursor: u64) -> Option<Bytes> {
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
