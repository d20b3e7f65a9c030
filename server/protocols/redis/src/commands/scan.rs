//! The options and cursors of `SCAN`, `HSCAN`, `SSCAN` and `ZSCAN`.
//!
//! The scan of a collection visits its elements in sorted order, so its position is a byte string. However, clients
//! parse a cursor as an integer. So the cursor is a hash of the position, and the leader keeps the position in memory.
//! `SCAN` needs no such memory: see [`Cursor`](crate::storage::Cursor).
//!
//! After an eviction or a failover, the leader may not know a cursor. The scan then starts again. It returns some
//! elements twice, as Redis may do, but it never misses one.

use bytes::Bytes;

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
        self.pattern.as_ref().map_or_default(Matcher::prefix)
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
    let mut found = Vec::new();
    let mut bytes = 0;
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
