//! Commands that work on keys of any type, and on whole databases.

mod databases;
mod expiry;
mod listing;
mod object;

use bytes::Bytes;

use super::time_format::TimeFormat::{Milliseconds, Seconds, UnixMilliseconds, UnixSeconds};
use crate::args::Args;
use crate::context::{Command, Context, Scheduling, list_subcommands};
use crate::error::{CommandError, NO_SUCH_KEY, Result, SYNTAX};
use crate::reply::Reply;
use crate::storage::{DATABASES, Database};
use expiry::{expire, persist, ttl};

pub const COMMANDS: &[Command] = &[
    Command::write("copy", -3, copy, "Copy a key").keys(1, 2, 1),
    Command::read("dbsize", 1, listing::dbsize, "Count the keys").no_keys().scheduled(Scheduling::Slow),
    Command::write("del", -2, del, "Delete keys").keys(1, -1, 1),
    Command::read("exists", -2, exists, "Count how many of the keys exist").keys(1, -1, 1),
    Command::write(
        "expire",
        -3,
        |context, args| expire(context, args, Seconds),
        "Make a key expire after some seconds",
    ),
    Command::write(
        "expireat",
        -3,
        |context, args| expire(context, args, UnixSeconds),
        "Make a key expire at a Unix time in seconds",
    ),
    Command::read(
        "expiretime",
        2,
        |context, args| ttl(context, args, UnixSeconds),
        "Get the Unix time in seconds at which a key expires",
    ),
    Command::write("flushall", -1, databases::flushall, "Delete the keys of all databases")
        .no_keys()
        .scheduled(Scheduling::Slow),
    Command::write("flushdb", -1, databases::flushdb, "Delete the keys of the current database")
        .no_keys()
        .scheduled(Scheduling::Slow),
    Command::read("keys", 2, listing::keys, "List all keys that match a pattern")
        .no_keys()
        .scheduled(Scheduling::Slow),
    Command::read("memory|help", 2, list_subcommands, "List the subcommands").no_keys(),
    Command::read("memory|usage", -3, object::memory_usage, "Estimate the stored size of a key")
        .keys(2, 2, 1),
    Command::write("move", 3, move_key, "Move a key to another database"),
    Command::read("object|encoding", 3, object::encoding, "Get the encoding that Redis would use for a key")
        .keys(2, 2, 1),
    Command::read("object|freq", 3, object::freq, "Fail, because accesses are not counted").keys(2, 2, 1),
    Command::read("object|help", 2, list_subcommands, "List the subcommands").no_keys(),
    Command::read("object|idletime", 3, object::idletime, "Return 0, because accesses are not recorded")
        .keys(2, 2, 1),
    Command::read("object|refcount", 3, object::refcount, "Return 1, because keys never share a value")
        .keys(2, 2, 1),
    Command::write("persist", 2, persist, "Remove the expiry time of a key"),
    Command::write(
        "pexpire",
        -3,
        |context, args| expire(context, args, Milliseconds),
        "Make a key expire after some milliseconds",
    ),
    Command::write(
        "pexpireat",
        -3,
        |context, args| expire(context, args, UnixMilliseconds),
        "Make a key expire at a Unix time in milliseconds",
    ),
    Command::read(
        "pexpiretime",
        2,
        |context, args| ttl(context, args, UnixMilliseconds),
        "Get the Unix time in milliseconds at which a key expires",
    ),
    Command::read(
        "pttl",
        2,
        |context, args| ttl(context, args, Milliseconds),
        "Get the milliseconds until a key expires",
    ),
    Command::read("randomkey", 1, listing::randomkey, "Get a random key")
        .no_keys()
        .scheduled(Scheduling::Slow),
    Command::write("rename", 3, rename, "Rename a key").keys(1, 2, 1),
    Command::write("renamenx", 3, renamenx, "Rename a key if the new name is unused").keys(1, 2, 1),
    Command::read("scan", -2, listing::scan, "List the keys step by step").no_keys(),
    Command::write("swapdb", 3, databases::swapdb, "Exchange the keys of two databases")
        .no_keys()
        .scheduled(Scheduling::Slow),
    Command::read("touch", -2, exists, "Count how many of the keys exist, like EXISTS").keys(1, -1, 1),
    Command::read(
        "ttl",
        2,
        |context, args| ttl(context, args, Seconds),
        "Get the seconds until a key expires",
    ),
    Command::read("type", 2, key_type, "Get the type of a key"),
    Command::write("unlink", -2, del, "Delete keys, like DEL").keys(1, -1, 1),
];

const SAME_KEY: CommandError = CommandError::fixed("ERR source and destination objects are the same");

fn database<'t>(context: &Context<'t>, index: i64) -> Result<Database<'t>> {
    let index = u8::try_from(index).ok().filter(|index| *index < DATABASES);
    Ok(context.storage.database(index.ok_or(CommandError::fixed("ERR DB index is out of range"))?))
}

fn contains(db: Database<'_>, key: &Bytes) -> Result<bool> {
    Ok(db.info(key)?.is_some())
}

fn count_keys(keys: &[Bytes], counts: impl Fn(&Bytes) -> Result<bool>) -> Result<Reply> {
    keys.iter().map(|key| counts(key).map(u64::from)).sum::<Result<u64>>().map(Reply::from)
}

fn del(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    count_keys(args.rest(), |key| context.db().delete(key))
}

fn exists(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    count_keys(args.rest(), |key| contains(context.db(), key))
}

fn key_type(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(Reply::status(context.db().info(args.bytes()?)?.map_or("none", |info| info.key_type.name())))
}

fn rename(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let db = context.db();
    let key = args.bytes()?;
    let new_key = args.bytes()?;
    db.info(key)?.ok_or(NO_SUCH_KEY)?;
    if key != new_key {
        db.rename(key, db, new_key)?;
    }
    Ok(Reply::OK)
}

fn renamenx(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let db = context.db();
    let key = args.bytes()?;
    let new_key = args.bytes()?;
    db.info(key)?.ok_or(NO_SUCH_KEY)?;
    let is_unused = !contains(db, new_key)?;
    if is_unused {
        db.rename(key, db, new_key)?;
    }
    Ok(is_unused.into())
}

fn move_key(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let db = context.db();
    let key = args.bytes()?;
    let target = database(context, args.integer()?)?;
    if db.index() == target.index() {
        return Err(SAME_KEY);
    }
    let can_move = contains(db, key)? && !contains(target, key)?;
    if can_move {
        db.rename(key, target, key)?;
    }
    Ok(can_move.into())
}

fn copy(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let db = context.db();
    let key = args.bytes()?;
    let target_key = args.bytes()?;
    let mut target = db;
    let mut replaces = false;
    while let Some(option) = args.optional() {
        match option.to_ascii_lowercase().as_slice() {
            b"db" => target = database(context, args.integer()?)?,
            b"replace" => replaces = true,
            _ => return Err(SYNTAX),
        }
    }
    if (db.index(), key) == (target.index(), target_key) {
        return Err(SAME_KEY);
    }
    let can_copy = contains(db, key)? && (replaces || !contains(target, target_key)?);
    if can_copy {
        db.copy(key, target, target_key)?;
    }
    Ok(can_copy.into())
}
