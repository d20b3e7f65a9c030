//! Strings and counters.

mod lcs;
mod set;

use std::ops::Range;

use bytes::Bytes;

use super::time_format::TimeFormat;
use crate::args::{Args, index_range};
use crate::context::{Command, Context};
use crate::error::{CommandError, NOT_A_FLOAT, NOT_AN_INTEGER, Result};
use crate::number::{add_floats, parse_float, parse_integer};
use crate::reply::Reply;
use crate::storage::{Database, MAX_VALUE_BYTES};

pub const COMMANDS: &[Command] = &[
    Command::write("append", 3, append, "Add bytes to the end of a string"),
    Command::write(
        "decr",
        2,
        |context, args| add(context, args.bytes()?, -1),
        "Subtract one from an integer",
    ),
    Command::write("decrby", 3, decrby, "Subtract a number from an integer"),
    Command::read("get", 2, get, "Get a string"),
    Command::write("getdel", 2, getdel, "Get a string and delete it"),
    Command::write("getex", -2, set::getex, "Get a string and change its expiry time"),
    Command::read("getrange", 4, getrange, "Get a part of a string"),
    Command::write("getset", 3, set::getset, "Replace a string and return the old one"),
    Command::write("incr", 2, |context, args| add(context, args.bytes()?, 1), "Add one to an integer"),
    Command::write("incrby", 3, incrby, "Add a number to an integer"),
    Command::write("incrbyfloat", 3, incrbyfloat, "Add a number to a floating-point number"),
    Command::read("lcs", -3, lcs::lcs, "Find the longest common subsequence of two strings").keys(1, 2, 1),
    Command::read("mget", -2, mget, "Get several strings").keys(1, -1, 1),
    Command::write("mset", -3, set::mset, "Set several strings").keys(1, -1, 2),
    Command::write("msetnx", -3, set::msetnx, "Set several strings if none of the keys exists")
        .keys(1, -1, 2),
    Command::write(
        "psetex",
        4,
        |context, args| set::setex(context, args, TimeFormat::Milliseconds),
        "Set a string that expires after some milliseconds",
    ),
    Command::write("set", -3, set::set, "Set a string, optionally with a condition or an expiry time"),
    Command::write(
        "setex",
        4,
        |context, args| set::setex(context, args, TimeFormat::Seconds),
        "Set a string that expires after some seconds",
    ),
    Command::write("setnx", 3, set::msetnx, "Set a string if the key does not exist"),
    Command::write("setrange", 4, setrange, "Overwrite a part of a string"),
    Command::read("strlen", 2, strlen, "Get the length of a string"),
    Command::read("substr", 4, getrange, "Get a part of a string. The old name of GETRANGE"),
];

/// A string that a command changes in place, so that it keeps its expiry time.
#[derive(derive_more::Debug)]
#[debug("StringUpdate")]
pub(super) struct StringUpdate<'a> {
    db: Database<'a>,
    key: &'a Bytes,
    expire_at: Option<u64>,
    /// `None` if the key does not exist.
    pub old: Option<Bytes>,
}

impl<'a> StringUpdate<'a> {
    pub fn open(db: Database<'a>, key: &'a Bytes) -> Result<Self> {
        let string = db.string(key)?;
        let expire_at = string.as_ref().and_then(|string| string.expire_at);
        Ok(Self { db, key, expire_at, old: string.map(|string| string.value) })
    }

    pub fn old_bytes(&self) -> &[u8] {
        self.old.as_deref().unwrap_or_default()
    }

    /// A copy of the string, padded with zeroes to at least this length.
    pub fn padded(&self, length: u64) -> Result<Vec<u8>> {
        let length = checked_length(length)?.max(self.old_bytes().len());
        let mut value = Vec::with_capacity(length);
        value.extend_from_slice(self.old_bytes());
        value.resize(length, 0);
        Ok(value)
    }

    pub fn save(&self, value: impl Into<Bytes>) -> Result<()> {
        self.db.set_string(self.key, value.into(), self.expire_at)
    }

    pub fn save_if_changed(&self, value: Vec<u8>) -> Result<()> {
        if self.old.as_deref() == Some(&value) { Ok(()) } else { self.save(value) }
    }
}

/// The string of a key. A missing key is an empty string.
pub(super) fn value_or_empty(db: Database<'_>, key: &Bytes) -> Result<Bytes> {
    Ok(db.string(key)?.map_or_default(|string| string.value))
}

/// Like [`index_range`], but an end before the string selects the first element, as in Redis.
pub(super) fn clamped_range(start: i64, end: i64, len: u64) -> Range<u64> {
    index_range(start, if end < 0 { end.saturating_add_unsigned(len).max(0) } else { end }, len)
}

/// Whether both indexes are negative and in the wrong order. After clamping, the wrong order may no longer be visible.
pub(super) fn is_reversed(start: i64, end: i64) -> bool {
    end < start && start < 0
}

fn checked_length(length: u64) -> Result<usize> {
    let length = usize::try_from(length).ok().filter(|length| *length <= MAX_VALUE_BYTES);
    length.ok_or(CommandError::fixed("ERR string exceeds maximum allowed size (proto-max-bulk-len)"))
}

fn get(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(context.db().string(args.bytes()?)?.map(|string| string.value).into())
}

fn getdel(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let string = context.db().string(key)?;
    context.db().delete(key)?;
    Ok(string.map(|string| string.value).into())
}

fn mget(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let values = args.rest().iter().map(|key| match context.db().string(key) {
        // The key has another type.
        Err(CommandError::Reply(_)) => Ok(Reply::Null),
        string => Ok(string?.map(|string| string.value).into()),
    });
    values.collect::<Result<_>>().map(Reply::Array)
}

fn strlen(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(value_or_empty(context.db(), args.bytes()?)?.len().into())
}

fn getrange(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let start = args.integer()?;
    let end = args.integer()?;
    let value = value_or_empty(context.db(), key)?;
    let range = if is_reversed(start, end) { 0..0 } else { clamped_range(start, end, value.len() as u64) };
    Ok(value.slice(range.start as usize..range.end as usize).into())
}

fn append(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let string = StringUpdate::open(context.db(), args.bytes()?)?;
    overwrite(&string, string.old_bytes().len() as u64, args.bytes()?)
}

fn setrange(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let offset = args.integer()?;
    let part = args.bytes()?;
    let offset = u64::try_from(offset).map_err(|_| CommandError::fixed("ERR offset is out of range"))?;
    let string = StringUpdate::open(context.db(), key)?;
    if part.is_empty() { Ok(string.old_bytes().len().into()) } else { overwrite(&string, offset, part) }
}

/// Replies with the new length.
fn overwrite(string: &StringUpdate<'_>, offset: u64, part: &[u8]) -> Result<Reply> {
    let mut value = string.padded(offset + part.len() as u64)?;
    value.iter_mut().skip(offset as usize).zip(part).for_each(|(target, byte)| *target = *byte);
    let length = value.len();
    string.save(value)?;
    Ok(length.into())
}

fn incrby(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    add(context, args.bytes()?, args.integer()?)
}

fn decrby(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let increment = args.integer()?.checked_neg();
    add(context, key, increment.ok_or(CommandError::fixed("ERR decrement would overflow"))?)
}

fn add(context: &Context<'_>, key: &Bytes, increment: i64) -> Result<Reply> {
    let string = StringUpdate::open(context.db(), key)?;
    let current = string.old.as_deref().map_or(Some(0), parse_integer).ok_or(NOT_AN_INTEGER)?;
    let overflow = CommandError::fixed("ERR increment or decrement would overflow");
    let sum = current.checked_add(increment).ok_or(overflow)?;
    string.save(sum.to_string())?;
    Ok(sum.into())
}

fn incrbyfloat(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let string = StringUpdate::open(context.db(), args.bytes()?)?;
    let current = string.old.as_deref().unwrap_or(b"0");
    let increment = args.bytes()?;
    parse_float(current).and(parse_float(increment)).ok_or(NOT_A_FLOAT)?;
    let not_finite = CommandError::fixed("ERR increment would produce NaN or Infinity");
    let sum = Bytes::from(add_floats(current, increment).ok_or(not_finite)?);
    string.save(sum.clone())?;
    Ok(sum.into())
}
