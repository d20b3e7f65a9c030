//! Commands that list the keys of a database. The keys are in the order of their slots and hashes.

use bytes::Bytes;
use elastickv_sys::random;

use crate::args::Args;
use crate::commands::scan::{ScanOptions, scan_reply};
use crate::context::Context;
use crate::error::Result;
use crate::glob::Matcher;
use crate::reply::Reply;
use crate::storage::{Cursor, Database, KeyPage, ScanMode};

const KEYS_PER_PAGE: usize = 4096;
/// A page ends with the keys of its group, and it may have only other rows. One step of `SCAN` reads at most this many.
const PAGES_PER_STEP: usize = 32;
/// `RANDOMKEY` chooses uniformly among up to this many keys.
const RANDOM_CANDIDATES: usize = 64;

/// A command that only lists keys must not fail because they change.
fn scan_mode(context: &Context<'_>) -> ScanMode {
    if context.is_nested.get() { ScanMode::Validated } else { ScanMode::Unvalidated }
}

fn listed<'t>(context: &Context<'t>) -> Database<'t> {
    let slots = context.listed_slots.filter(|_| !context.is_nested.get());
    slots.map_or(context.db(), |slots| context.db().with_slots(slots))
}

pub fn for_each_key(
    db: Database<'_>,
    mode: ScanMode,
    mut visit: impl FnMut(Bytes) -> Result<()>,
) -> Result<()> {
    let mut from = None;
    loop {
        let page = db.scan(from.as_ref(), KEYS_PER_PAGE, mode)?;
        page.keys.into_iter().try_for_each(|key| visit(key.name))?;
        from = page.next;
        if from.is_none() {
            return Ok(());
        }
    }
}

/// Reads up to `count` keys. Unlike [`Database::scan`], it continues after a short page.
fn scan_step(context: &Context<'_>, from: Bytes, count: usize) -> Result<KeyPage> {
    let mut step = KeyPage { keys: Vec::new(), next: Some(from) };
    let mut limit = count;
    for _ in 0..PAGES_PER_STEP {
        let Some(from) = step.next.as_ref().filter(|_| step.keys.len() < count) else { break };
        let page = listed(context).scan(Some(from), limit, scan_mode(context))?;
        step.keys.extend(page.keys);
        (step.next, limit) = (page.next, KEYS_PER_PAGE.min(2 * limit));
    }
    step.next = step.keys.get(count).map(|key| key.row_key.clone()).or(step.next);
    step.keys.truncate(count);
    Ok(step)
}

pub fn dbsize(context: &Context<'_>, _: &mut Args<'_>) -> Result<Reply> {
    let mut count = 0_u64;
    for_each_key(listed(context), scan_mode(context), |_| {
        count += 1;
        Ok(())
    })?;
    Ok(count.into())
}

pub fn keys(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let pattern = Matcher::new(args.bytes()?.clone())?;
    let mut found = Vec::new();
    for_each_key(listed(context), scan_mode(context), |key| {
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
    let step = scan_step(context, Cursor(options.cursor).position(context.database.get()), options.count)?;
    let mut found = Vec::new();
    for key in step.keys {
        context.storage.charge(key.name.len())?;
        if type_name.as_ref().is_none_or(|name| name == key.key_type.name().as_bytes())
            && options.matches(&key.name)?
        {
            found.push(key.name.into());
        }
    }
    Ok(scan_reply(step.next.map_or(0, |next| Cursor::at(&next).0), found))
}

/// Chooses among the keys after a random position. If there are only a few, the first keys are candidates too.
pub fn randomkey(context: &Context<'_>, _: &mut Args<'_>) -> Result<Reply> {
    let mut candidates = Vec::new();
    for cursor in [Cursor::random(), Cursor(0)] {
        let mut next = Some(cursor.position(context.database.get()));
        while let Some(from) = next.filter(|_| candidates.len() < RANDOM_CANDIDATES) {
            let step = scan_step(context, from, RANDOM_CANDIDATES)?;
            candidates.extend(step.keys.into_iter().map(|key| key.name));
            next = step.next;
        }
    }
    candidates.sort();
    candidates.dedup();
    let index = random::fast_u64().checked_rem(candidates.len() as u64).unwrap_or(0);
    Ok(candidates.into_iter().nth(index as usize).into())
}
