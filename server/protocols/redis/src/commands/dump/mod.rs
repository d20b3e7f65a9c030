//! `DUMP` and `RESTORE`. They use the payload format of Redis, so that keys can move in both directions.

mod compact;
mod libraries;
mod payload;
mod rdb;
mod stream;

use bytes::Bytes;

pub use self::libraries::{decode_libraries, encode_libraries};
use self::payload::Value;
use super::streams::StreamContent;
use super::{hashes, lists, sets, sorted_sets};
use crate::args::Args;
use crate::context::{Command, Context};
use crate::error::{CommandError, Result, SYNTAX};
use crate::reply::Reply;
use crate::storage::KeyType;

pub const COMMANDS: &[Command] = &[
    Command::read("dump", 2, dump, "Serialize the value of a key in the format of Redis"),
    Command::write("restore", -4, restore, "Create a key from the result of DUMP"),
];

fn dump(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(load(context, args.bytes()?)?.map(|value| value.to_payload()).into())
}

fn restore(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let db = context.db();
    let key = args.bytes()?;
    let ttl = args.integer()?;
    let payload = args.bytes()?;
    let options = RestoreOptions::parse(args)?;
    if !options.replaces && db.info(key)?.is_some() {
        return Err(CommandError::fixed("BUSYKEY Target key name already exists."));
    }
    let expire_at = match u64::try_from(ttl) {
        Err(_) => return Err(CommandError::fixed("ERR Invalid TTL value, must be >= 0")),
        Ok(0) => None,
        Ok(time) if options.is_absolute => Some(time),
        Ok(ttl) => Some(context.ttl_start_ms().saturating_add(ttl).min(i64::MAX as u64)),
    };
    let value = Value::from_payload(payload)?;
    db.delete(key)?;
    if expire_at.is_none_or(|time| time > context.now_ms()) {
        store(context, key, value)?;
        if expire_at.is_some() {
            db.set_expiry(key, expire_at)?;
        }
    }
    Ok(Reply::OK)
}

#[derive(Default)]
struct RestoreOptions {
    replaces: bool,
    is_absolute: bool,
}

impl RestoreOptions {
    /// `IDLETIME` and `FREQ` are only checked, because keys are never evicted.
    fn parse(args: &mut Args<'_>) -> Result<Self> {
        let mut options = Self::default();
        let mut has_eviction_hint = false;
        while !args.is_empty() {
            if args.keyword("REPLACE") {
                options.replaces = true;
            } else if args.keyword("ABSTTL") {
                options.is_absolute = true;
            } else {
                let hints = [
                    ("IDLETIME", (i64::MAX, "ERR Invalid IDLETIME value, must be >= 0")),
                    ("FREQ", (255, "ERR Invalid FREQ value, must be >= 0 and <= 255")),
                ];
                let (max, error) = args.one_of(&hints).filter(|_| !has_eviction_hint).ok_or(SYNTAX)?;
                if !(0..=max).contains(&args.integer()?) {
                    return Err(CommandError::fixed(error));
                }
                has_eviction_hint = true;
            }
        }
        Ok(options)
    }
}

fn load(context: &Context<'_>, key: &Bytes) -> Result<Option<Value>> {
    let db = context.db();
    let Some(info) = db.info(key)? else { return Ok(None) };
    Ok(match info.key_type {
        KeyType::String => db.string(key)?.map(|string| Value::String(string.value)),
        KeyType::List => Some(Value::List(lists::all(db, key)?)),
        KeyType::Set => Some(Value::Set(sets::all(db, key)?)),
        KeyType::SortedSet => Some(Value::SortedSet(sorted_sets::all(db, key)?)),
        KeyType::Hash => Some(Value::Hash(hashes::all(context, key)?)),
        KeyType::Stream => Some(Value::Stream(StreamContent::load(db, key)?)),
    })
}

fn store(context: &Context<'_>, key: &Bytes, value: Value) -> Result<()> {
    let db = context.db();
    match value {
        Value::String(value) => db.set_string(key, value, None),
        Value::List(elements) => lists::append(db, key, &elements),
        Value::Set(members) => sets::add_all(db, key, &members),
        Value::SortedSet(members) => sorted_sets::add_all(db, key, &members),
        Value::Hash(mut fields) => {
            fields.retain(|(_, _, expire_at)| expire_at.is_none_or(|time| time > context.now_ms()));
            hashes::set_all(context, key, &fields)
        }
        Value::Stream(content) => content.store(db, key),
    }
}
