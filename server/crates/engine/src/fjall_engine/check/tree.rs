//! Opens each LSM tree separately, before fjall opens all of them.
//!
//! A damaged tree can cause a panic when it is opened. fjall holds locks while it opens trees, and a panic at that
//! moment aborts the process. This module opens the trees without these locks, so it can catch the panic.
//!
//! ```text
//! current: version u64 | checksum u128 | kind of checksum u8        little-endian; xxh3 of the file
//! v<version>                                                        the list of tables
//! tables/<id>: blocks … | toc | "SFA!" 01 00 | checksum u128 of the toc | its offset u64 | length u64
//! ```

use std::io;
use std::path::Path;
use std::sync::Arc;

use elastickv_sys::files::{Files, OpenMode};
use lsm_tree::{AbstractTree, AnyTree, Guard, SeqNo, SequenceNumberCounter};
use xxhash_rust::xxh3::xxh3_128;

use super::NAMES;
use crate::Result;
use crate::fjall_engine::batch_seal::{self, BatchSeal};
use crate::fjall_engine::error_context::ErrorContext;
use crate::fjall_engine::options::FjallOptions;
use crate::fjall_engine::table_checksums;

pub(in crate::fjall_engine) const KEYSPACES: &str = "keyspaces";
pub(in crate::fjall_engine) const TABLES: &str = "tables";
const CURRENT: &str = "current";
const MAX_LIST_BYTES: u64 = 64 * 1024 * 1024;
const MAX_TOC_BYTES: u64 = 64 * 1024;
/// How many bytes of large tables to verify at startup. Small tables are always verified. Verifying all large tables
/// would take too long, so the remaining tables are verified when they are read.
const VERIFY_BUDGET_BYTES: u64 = 256 * 1024 * 1024;
/// The prefix of a keyspace id in the list of names.
const NAME_PREFIX: &[u8] = b"n";
const TRAILER: u64 = 4 + 1 + 1 + 16 + 8 + 8;

pub(super) struct InspectedTree {
    pub(super) id: u64,
    pub(super) name: String,
    /// The highest sequence number in the tables of the tree.
    pub(super) highest: Option<SeqNo>,
    /// The newest batch seal in the tables. Only the tree that stores the seals has a value here.
    pub(super) seal: Option<BatchSeal>,
}

/// Inspects the trees of all keyspaces that fjall knows.
pub(super) fn read_all(
    dir: &Path,
    context: &ErrorContext,
    options: &FjallOptions,
) -> Result<Vec<InspectedTree>> {
    let mut budget = VERIFY_BUDGET_BYTES;
    let keyspaces_dir = dir.join(KEYSPACES);
    let list = keyspaces_dir.join(NAMES.to_string()).join(CURRENT);
    let failed = |error: io::Error| context.opening(KEYSPACES, error);
    if !options.files.exists(&list).map_err(failed)? {
        // fjall creates the list of names directly after the marker file, before any keyspace.
        let found = options.files.list(&keyspaces_dir).map_err(failed)?;
        return match found.iter().find(|name| **name != NAMES.to_string()) {
            None => Ok(Vec::new()),
            Some(other) => Err(context.unopenable(format!("{KEYSPACES} has {other}, but no list of names"))),
        };
    }
    let names = open(&keyspaces_dir, NAMES, &mut budget, context, options)?;
    let mut trees = Vec::new();
    for (id, name) in context.guard_opening(|| listed(&names, context))? {
        let tree = open(&keyspaces_dir, id, &mut budget, context, options)?;
        trees.push(context.guard_opening(|| read(id, name, &tree, context))?);
    }
    Ok(trees)
}

fn open(
    keyspaces_dir: &Path,
    id: u64,
    budget: &mut u64,
    context: &ErrorContext,
    options: &FjallOptions,
) -> Result<AnyTree> {
    let dir = keyspaces_dir.join(id.to_string());
    let part = format!("{KEYSPACES}/{id}");
    let failed = |error: io::Error| context.opening(&part, error);
    check_list(&*options.files, &dir).map_err(failed)?;
    for name in options.files.list(&dir.join(TABLES)).map_err(failed)? {
        let checked = check_toc(&*options.files, &dir.join(TABLES).join(&name));
        checked.map_err(|error| context.opening(format!("{part}/{TABLES}/{name}"), error))?;
    }
    let counter = SequenceNumberCounter::default;
    let config = lsm_tree::Config::new(dir, counter(), counter())
        .use_cache(Arc::clone(&options.cache.0))
        .use_descriptor_table(None);
    let tree = context.guard_opening(|| config.open().map_err(|error| context.opening(&part, error)))?;
    match table_checksums::first_damaged(&*options.files, &tree, budget).map_err(failed)? {
        None => Ok(tree),
        Some(damage) => Err(context.unopenable(damage)),
    }
}

fn listed(names: &AnyTree, context: &ErrorContext) -> Result<Vec<(u64, String)>> {
    let mut listed = Vec::new();
    for pair in names.prefix(NAME_PREFIX, SeqNo::MAX, None) {
        let (key, name) = pair.into_inner().map_err(|error| context.opening("the list of names", error))?;
        let id = key.strip_prefix(NAME_PREFIX).and_then(|id| id.try_into().ok()).map(u64::from_be_bytes);
        match (id, String::from_utf8(name.to_vec())) {
            (Some(id), Ok(name)) => listed.push((id, name)),
            _ => return Err(context.unopenable("the list of names has an invalid entry")),
        }
    }
    Ok(listed)
}

fn read(id: u64, name: String, tree: &AnyTree, context: &ErrorContext) -> Result<InspectedTree> {
    let mut seal = None;
    if name == batch_seal::KEYSPACE {
        let bytes =
            tree.get(batch_seal::KEY, SeqNo::MAX).map_err(|error| context.opening("the seals", error))?;
        let invalid = || context.unopenable("a batch seal is invalid");
        seal = bytes.map(|bytes| BatchSeal::decode(&bytes).ok_or_else(invalid)).transpose()?;
    }
    Ok(InspectedTree { id, name, highest: tree.get_highest_persisted_seqno(), seal })
}

/// Verifies the list of tables against its checksum.
fn check_list(files: &dyn Files, dir: &Path) -> io::Result<()> {
    let current = files.read(&dir.join(CURRENT), 25)?;
    let Ok([v0, v1, v2, v3, v4, v5, v6, v7, checksum @ .., 0]) = <[u8; 25]>::try_from(current) else {
        return Err(invalid(CURRENT));
    };
    let name = format!("v{}", u64::from_le_bytes([v0, v1, v2, v3, v4, v5, v6, v7]));
    check_checksum(&name, &files.read(&dir.join(&name), MAX_LIST_BYTES)?, checksum)
}

/// Verifies the table of contents (toc) of a table file. lsm-tree allocates memory according to the toc before it
/// verifies the checksum. So a damaged toc could cause a huge allocation.
///
/// A file without a valid trailer was never completed, and is skipped here. When lsm-tree opens the tree, it removes
/// the file or reports the table as missing.
fn check_toc(files: &dyn Files, path: &Path) -> io::Result<()> {
    let file = files.open(path, OpenMode::Read)?;
    let length = file.len()?;
    let mut trailer = [0; TRAILER as usize];
    let Some(end) = length.checked_sub(TRAILER) else { return Ok(()) };
    file.read_exact_at(&mut trailer, end)?;
    let [b'S', b'F', b'A', b'!', _, _, rest @ ..] = trailer else { return Ok(()) };
    let Some((checksum, rest)) = rest.split_first_chunk() else { return Err(invalid("toc")) };
    let Some((start, _)) = rest.split_first_chunk() else { return Err(invalid("toc")) };
    let toc = end.checked_sub(u64::from_le_bytes(*start)).filter(|toc| *toc <= MAX_TOC_BYTES);
    let mut bytes = vec![0; toc.ok_or_else(|| invalid("toc"))? as usize];
    file.read_exact_at(&mut bytes, u64::from_le_bytes(*start))?;
    check_checksum("toc", &bytes, *checksum)
}

fn check_checksum(what: &str, bytes: &[u8], checksum: [u8; 16]) -> io::Result<()> {
    if xxh3_128(bytes) == u128::from_le_bytes(checksum) { Ok(()) } else { Err(invalid(what)) }
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the checksum of {what} does not match"))
}
