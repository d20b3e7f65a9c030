//! Commands that list the keys of a database.

use bytes::Bytes;
use elastickv_sys::random;

use crate::args::Args;
use crate::commands::scan::{ScanOptions, scan_reply};
use crate::context::Context;
use crate::error::Result;
use crate::glob::Matcher;
use crate::reply::Reply;
use crate::storage::{Database, KeyPage, root_key};

const KEYS_PER_PAGE: usize = 4096;
/// Pages can be empty because of deleted keys. One step of `SCAN` reads at most this many pages.
const PAGES_PER_STEP: usize = 8;
/// `RANDOMKEY` chooses uniformly among up to this many keys.
const RANDOM_CANDIDATES: usize = 64;
const MAX_RANDOM_PREFIX_BYTES: usize = 128;

/// Visits all keys with the prefix, and possibly some other keys.
pub fn for_each_key(
    db: Database<'_>,
    prefix: &Bytes,
    mut visit: impl FnMut(Bytes) -> Result<()>,
) -> Result<()> {
    let mut from = None;
    loop {
        let page = db.scan(prefix, from.as_ref(), KEYS_PER_PAGE)?;
        page.keys.into_iter().try_for_each(|(key, _)| visit(key))?;
        from = page.next;
        if from.is_none() {
            return Ok(());
        }
    }
}

/// Like [`Database::scan`], but continues after a short page.
fn scan_step(db: Database<'_>, prefix: &Bytes, from: Option<&Bytes>, count: usize) -> Result<KeyPage> {
    let mut step = db.scan(prefix, from, count)?;
    for _ in 1..PAGES_PER_STEP {
        let Some(from) = step.next.as_ref().filter(|_| step.keys.len() < count) else { break };
        let page = db.scan(prefix, Some(from), count - step.keys.len())?;
        step.keys.extend(page.keys);
        step.next = page.next;
    }
    Ok(step)
}

pub fn dbsize(context: &Context<'_>, _: &mut Args<'_>) -> Result<Reply> {
    let mut count = 0_u64;
    for_each_key(context.db(), &Bytes::new(), |_| {
        count += 1;
        Ok(())
    })?;
    Ok(count.into())
}

pub fn keys(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let (pattern, mut found) = (Matcher::new(args.bytes()?.clone())?, Vec::new());
    for_each_key(context.db(), &pattern.prefix(), |key| {
        if pattern.matches(&key)? {
            context.storage.charge(key.len())?;
            found.push(key.into());
        }
        Ok(())
    })?;
    Ok(Reply::Array(found))
}

pub fn scan(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let mut type_name = None;
    let options = ScanOptions::parse(context, args, |args| {
        let is_type = args.keyword("type");
        if is_type {
            type_name = Some(args.bytes()?.to_ascii_lowercase());
        }
        Ok(is_type)
    })?;
    let from = options.position(context, None);
    let step = scan_step(context.db(), &options.prefix(), from.as_ref(), options.count)?;
    let mut found = Vec::new();
    for (key, info) in step.keys {
        context.storage.charge(key.len())?;
        if type_name.as_ref().is_none_or(|name| name == info.key_type.name().as_bytes())
            && options.matches(&key)?
        {
            found.push(key.into());
        }
    }
    Ok(scan_reply(options.next_cursor(context, None, step.next.as_deref()), found))
}

/// The store cannot find a key by its rank. So this extends a random prefix byte by byte, until few keys have that
/// prefix. Keys with a rare prefix are chosen more often than others.
pub fn randomkey(context: &Context<'_>, _: &mut Args<'_>) -> Result<Reply> {
    let (db, mut prefix) = (context.db(), Bytes::new());
    let mut candidates = scan_step(db, &prefix, None, RANDOM_CANDIDATES)?;
    while candidates.keys.is_empty() && candidates.next.is_some() {
        candidates = scan_step(db, &prefix, candidates.next.as_ref(), RANDOM_CANDIDATES)?;
    }
    while candidates.keys.len() > 1
        && candidates.next.is_some()
        && prefix.len() < MAX_RANDOM_PREFIX_BYTES
        && let Some(&lowest) = candidates.keys.iter().find_map(|(key, _)| key.get(prefix.len()))
        && let Some(longer) = extend_prefix(db, &prefix, lowest)?
        && let page = db.scan(&longer, None, RANDOM_CANDIDATES)?
        && !page.keys.is_empty()
    {
        (prefix, candidates) = (longer, page);
    }
    let index = random::fast_u64().checked_rem(candidates.keys.len() as u64).unwrap_or(0);
    Ok(candidates.keys.into_iter().nth(index as usize).map(|(key, _)| key).into())
}

/// Extends the prefix by a random byte, so that at least one key still matches. Returns `None` if it finds no such
/// byte, or if it meets many deleted keys in a row.
fn extend_prefix(db: Database<'_>, prefix: &Bytes, lowest: u8) -> Result<Option<Bytes>> {
    let with_byte = |byte: u8| Bytes::from([prefix.as_ref(), &[byte]].concat());
    let mut choices = u64::from(u8::MAX - lowest) + 1;
    while choices > 0 {
        let choice = random::fast_u64() % choices;
        let page = db.scan(prefix, Some(&root_key(db.index(), &with_byte(lowest + choice as u8))), 1)?;
        match page.keys.first().and_then(|(key, _)| key.strip_prefix(prefix.as_ref())?.first()) {
            Some(byte) => return Ok(Some(with_byte(*byte))),
            None if page.next.is_some() => break,
            None => choices = choice,
        }
    }
    Ok(None)
}
