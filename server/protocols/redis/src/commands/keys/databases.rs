//! Commands that change whole databases.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use super::database;
use super::listing::for_each_key;
use crate::args::Args;
use crate::context::Context;
use crate::error::{CommandError, Result};
use crate::grants;
use crate::reply::Reply;
use crate::storage::{DATABASES, ScanMode};

pub fn flushdb(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    flush(context, args, context.database.get()..=context.database.get())
}

pub fn flushall(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    flush(context, args, 0..=DATABASES - 1)
}

/// One transaction cannot delete an unlimited number of keys. So a top-level command makes one pass over the keys in
/// several steps, and other commands run between these steps.
fn flush(context: &Context<'_>, args: &mut Args<'_>, databases: RangeInclusive<u8>) -> Result<Reply> {
    args.one_of(&[("sync", ()), ("async", ())]);
    args.end()?;
    if context.is_nested.get() {
        for db in databases.map(|index| context.storage.database(index)) {
            for_each_key(db, ScanMode::Validated, |key| db.delete(&key).map(drop))?;
        }
    } else {
        context.unfinished.set(context.storage.delete_some_keys(databases, context.resume_at.as_ref())?);
    }
    Ok(Reply::OK)
}

pub fn swapdb(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    /// Each key changes two rows, and all of them must fit into one transaction.
    const MAX_KEYS: usize = 100_000;
    let first = args.integer().map_err(|_| CommandError::fixed("ERR invalid first DB index"))?;
    let second = args.integer().map_err(|_| CommandError::fixed("ERR invalid second DB index"))?;
    let first = database(context, first)?;
    let second = database(context, second)?;
    for db in [first, second] {
        grants::check_flush(context.storage.permissions, Some(db.index()))?;
    }
    if first.index() == second.index() {
        return Ok(Reply::OK);
    }
    let mut keys = BTreeSet::new();
    for db in [first, second] {
        for_each_key(db, ScanMode::Validated, |key| {
            if keys.len() == MAX_KEYS {
                return Err(CommandError::new(format!("ERR SWAPDB can move at most {MAX_KEYS} keys")));
            }
            context.storage.charge(key.len())?;
            keys.insert(key);
            Ok(())
        })?;
    }
    keys.iter().try_for_each(|key| first.swap(key, second))?;
    Ok(Reply::OK)
}
