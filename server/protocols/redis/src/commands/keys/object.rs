//! `OBJECT` and `MEMORY USAGE`.

use bytes::Bytes;

use crate::args::Args;
use crate::commands::hashes;
use crate::commands::strings::value_or_empty;
use crate::context::Context;
use crate::error::{CommandError, Result, SYNTAX};
use crate::number::parse_integer;
use crate::reply::Reply;
use crate::storage::{Entry, KeyType, TREES, Tree};

// The default limits of Redis for its compact encodings.
const EMBEDDED_STRING_BYTES: usize = 44;
const LIST_BYTES: usize = 8192;
const HASH_ENTRIES: u64 = 512;
const INTEGER_SET_ENTRIES: u64 = 512;
const SET_ENTRIES: u64 = 128;
const ELEMENT_BYTES: usize = 64;

const DEFAULT_SAMPLES: u64 = 5;
const MAX_SAMPLES: u64 = 1000;
/// The approximate space that a row and an entry of a tree need in addition to their data.
const ROW_OVERHEAD_BYTES: u64 = 48;
const ENTRY_OVERHEAD_BYTES: u64 = 8;

pub fn refcount(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(context.db().info(args.bytes()?)?.map(|_| Reply::Integer(1)).into())
}

pub fn idletime(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(context.db().info(args.bytes()?)?.map(|_| Reply::Integer(0)).into())
}

pub fn freq(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let not_tracked = "ERR An LFU maxmemory policy is not selected, access frequency not tracked.";
    context.db().info(args.bytes()?)?.map_or(Ok(Reply::Null), |_| Err(CommandError::fixed(not_tracked)))
}

pub fn encoding(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let db = context.db();
    let key = args.bytes()?;
    let Some(info) = db.info(key)? else { return Ok(Reply::Null) };
    let elements = || db.collection(key, info.key_type).map(|collection| collection.tree(0));
    let is_short = |entry: &Entry| entry.key.len() <= ELEMENT_BYTES;
    let is_integer = |entry: &Entry| parse_integer(&entry.key).is_some();
    let name = match info.key_type {
        KeyType::String => string_encoding(&value_or_empty(db, key)?),
        KeyType::List => list_encoding(&elements()?)?,
        KeyType::Set if is_compact(&elements()?, INTEGER_SET_ENTRIES, is_integer)? => "intset",
        KeyType::Set | KeyType::SortedSet if is_compact(&elements()?, SET_ENTRIES, is_short)? => "listpack",
        KeyType::Set => "hashtable",
        KeyType::SortedSet => "skiplist",
        KeyType::Hash => hash_encoding(context, key, &elements()?)?,
        KeyType::Stream => "stream",
    };
    Ok(name.into())
}

fn is_compact(tree: &Tree<'_>, max_entries: u64, mut fits: impl FnMut(&Entry) -> bool) -> Result<bool> {
    if tree.len()? > max_entries {
        return Ok(false);
    }
    let misfit = tree.entries(0..max_entries)?.find(|entry| !entry.as_ref().is_ok_and(&mut fits));
    Ok(misfit.transpose()?.is_none())
}

fn string_encoding(value: &[u8]) -> &'static str {
    match value.len() {
        ..=EMBEDDED_STRING_BYTES if parse_integer(value).is_some() => "int",
        ..=EMBEDDED_STRING_BYTES => "embstr",
        _ => "raw",
    }
}

fn list_encoding(elements: &Tree<'_>) -> Result<&'static str> {
    // A listpack needs at least two bytes for each element.
    let mut bytes = 0;
    let fits = is_compact(elements, LIST_BYTES as u64 / 2, |entry| {
        bytes += entry.value.len() + 2;
        bytes <= LIST_BYTES
    })?;
    Ok(if fits { "listpack" } else { "quicklist" })
}

fn hash_encoding(context: &Context<'_>, key: &Bytes, fields: &Tree<'_>) -> Result<&'static str> {
    // Stored values have a header, so this check is not exact. It only avoids reading a large hash.
    if !is_compact(fields, HASH_ENTRIES, |entry| entry.key.len() + entry.value.len() <= 4 * ELEMENT_BYTES)? {
        return Ok("hashtable");
    }
    let fields = hashes::all(context, key)?;
    Ok(if fields.iter().any(|(field, value, _)| field.len().max(value.len()) > ELEMENT_BYTES) {
        "hashtable"
    } else if fields.iter().any(|(_, _, expire_at)| expire_at.is_some()) {
        "listpackex"
    } else {
        "listpack"
    })
}

pub fn memory_usage(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let db = context.db();
    let key = args.bytes()?;
    let mut samples = DEFAULT_SAMPLES;
    while args.keyword("samples") {
        samples = match args.integer()? {
            ..0 => return Err(SYNTAX),
            0 => MAX_SAMPLES,
            samples => samples.unsigned_abs().min(MAX_SAMPLES),
        };
    }
    args.end()?;
    let value_bytes = match db.info(key)?.map(|info| info.key_type) {
        None => return Ok(Reply::Null),
        Some(KeyType::String) => value_or_empty(db, key)?.len() as u64,
        Some(key_type) => {
            let collection = db.collection(key, key_type)?;
            (0..TREES).map(|index| estimate_size(&collection.tree(index), samples)).sum::<Result<u64>>()?
        }
    };
    Ok((ROW_OVERHEAD_BYTES + key.len() as u64 + value_bytes).into())
}

/// Extrapolates from entries at evenly spaced ranks.
fn estimate_size(tree: &Tree<'_>, samples: u64) -> Result<u64> {
    let len = tree.len()?;
    let samples = samples.min(len);
    let mut bytes = 0;
    for sample in 0..samples {
        let entry = tree.entry_at(len / samples * sample)?;
        bytes += entry.map_or(0, |entry| entry.key.len() + entry.value.len()) as u64 + ENTRY_OVERHEAD_BYTES;
    }
    Ok(bytes.saturating_mul(len).checked_div(samples).unwrap_or(0))
}
