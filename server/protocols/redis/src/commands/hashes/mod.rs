//! Hashes.

mod expiry;
mod hash;

use bytes::Bytes;

use self::expiry::{expire, show_expiry};
use self::hash::{Field, Hash};
use super::sampling::SampleSize;
use super::scan::{ScanOptions, scan_reply, scan_tree};
use super::time_format::TimeFormat;
use crate::args::Args;
use crate::context::{Command, Context};
use crate::error::{CommandError, NOT_A_FLOAT, Result};
use crate::number::{add_floats, parse_float, parse_integer};
use crate::reply::Reply;

pub const COMMANDS: &[Command] = &[
    Command::write("hdel", -3, hdel, "Remove fields from a hash"),
    Command::read("hexists", 3, hexists, "Check whether a hash has a field"),
    Command::write(
        "hexpire",
        -6,
        |c, a| expire(c, a, TimeFormat::Seconds),
        "Expire fields after a number of seconds",
    ),
    Command::write(
        "hexpireat",
        -6,
        |c, a| expire(c, a, TimeFormat::UnixSeconds),
        "Expire fields at a Unix time in seconds",
    ),
    Command::read(
        "hexpiretime",
        -5,
        |c, a| show_expiry(c, a, TimeFormat::UnixSeconds),
        "Get the expiry times of fields in seconds",
    ),
    Command::read("hget", 3, hget, "Get the value of a field"),
    Command::read("hgetall", 2, hgetall, "Get all fields and their values"),
    Command::write("hgetdel", -5, hgetdel, "Remove fields and return their values"),
    Command::write("hgetex", -5, expiry::hgetex, "Get the values of fields and change their expiry times"),
    Command::write("hincrby", 4, hincrby, "Add an integer to the value of a field"),
    Command::write("hincrbyfloat", 4, hincrbyfloat, "Add a decimal number to the value of a field"),
    Command::read("hkeys", 2, hkeys, "Get the names of all fields"),
    Command::read("hlen", 2, hlen, "Count the fields of a hash"),
    Command::read("hmget", -3, hmget, "Get the values of several fields"),
    Command::write("hmset", -4, |c, a| hset(c, a).and(Ok(Reply::OK)), "Set the values of several fields"),
    Command::write("hpersist", -5, expiry::hpersist, "Remove the expiry times of fields"),
    Command::write(
        "hpexpire",
        -6,
        |c, a| expire(c, a, TimeFormat::Milliseconds),
        "Expire fields after a number of milliseconds",
    ),
    Command::write(
        "hpexpireat",
        -6,
        |c, a| expire(c, a, TimeFormat::UnixMilliseconds),
        "Expire fields at a Unix time in milliseconds",
    ),
    Command::read(
        "hpexpiretime",
        -5,
        |c, a| show_expiry(c, a, TimeFormat::UnixMilliseconds),
        "Get the expiry times of fields in milliseconds",
    ),
    Command::read(
        "hpttl",
        -5,
        |c, a| show_expiry(c, a, TimeFormat::Milliseconds),
        "Get the milliseconds until fields expire",
    ),
    Command::read("hrandfield", -2, hrandfield, "Get random fields"),
    Command::read("hscan", -3, hscan, "Get the fields of a hash, page by page"),
    Command::write("hset", -4, hset, "Set the values of fields and count the new fields"),
    Command::write("hsetex", -6, expiry::hsetex, "Set the values and expiry times of fields"),
    Command::write("hsetnx", 4, hsetnx, "Add a field unless it exists"),
    Command::read("hstrlen", 3, hstrlen, "Get the length of a field's value"),
    Command::read(
        "httl",
        -5,
        |c, a| show_expiry(c, a, TimeFormat::Seconds),
        "Get the seconds until fields expire",
    ),
    Command::read("hvals", 2, hvals, "Get the values of all fields"),
];

/// The name, the value and the expiry time of each field.
pub(super) fn all(context: &Context<'_>, key: &Bytes) -> Result<Vec<(Bytes, Bytes, Option<u64>)>> {
    let fields = Hash::open(context, key)?.all()?;
    Ok(fields.into_iter().map(|(name, field)| (name, field.value, field.expire_at)).collect())
}

pub(super) fn set_all(
    context: &Context<'_>,
    key: &Bytes,
    fields: &[(Bytes, Bytes, Option<u64>)],
) -> Result<()> {
    Hash::open(context, key)?.change(|hash| hash.set_all(fields.iter().cloned())).map(drop)
}

pub(super) fn field(context: &Context<'_>, key: &Bytes, name: &[u8]) -> Result<Option<Bytes>> {
    Hash::open(context, key)?.value(name)
}

fn names(fields: Vec<(Bytes, Field)>) -> Vec<Reply> {
    fields.into_iter().map(|(name, _)| name.into()).collect()
}

fn pairs(fields: Vec<(Bytes, Field)>) -> Vec<(Reply, Reply)> {
    fields.into_iter().map(|(name, field)| (name.into(), field.value.into())).collect()
}

fn hset(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let pairs = args.pairs()?;
    let fields = pairs.iter().map(|[name, value]| (name.clone(), value.clone(), None));
    Ok(Hash::open(context, key)?.change(|hash| hash.set_all(fields))?.into())
}

fn hsetnx(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let name = args.bytes()?;
    let value = args.bytes()?;
    Hash::open(context, key)?
        .change(|hash| Ok((hash.get(name)?.is_none() && hash.set(name, value.clone(), None)?).into()))
}

fn hdel(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(Hash::open(context, args.bytes()?)?.change(|hash| hash.remove_all(args.rest()))?.into())
}

fn hgetdel(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let hash = Hash::open(context, args.bytes()?)?;
    let names = expiry::parse_names(args)?;
    hash.change(|hash| Reply::try_array(names.iter().map(|name| hash.remove(name))))
}

fn hincrby(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let name = args.bytes()?;
    let increment = args.integer()?;
    let add = |current: Option<&Bytes>| {
        let current = current.map_or(Some(0), |text| parse_integer(text));
        let sum =
            current.ok_or(CommandError::fixed("ERR hash value is not an integer"))?.checked_add(increment);
        Ok(sum.ok_or(CommandError::fixed("ERR increment or decrement would overflow"))?.to_string().into())
    };
    let sum = Hash::open(context, key)?.change(|hash| hash.update(name, add))?;
    Ok(parse_integer(&sum).into())
}

fn hincrbyfloat(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let name = args.bytes()?;
    let increment = args.bytes()?;
    if parse_float(increment).ok_or(NOT_A_FLOAT)?.is_infinite() {
        return Err(CommandError::fixed("ERR value is NaN or Infinity"));
    }
    let add = |current: Option<&Bytes>| {
        let current = current.map_or(b"0".as_slice(), |text| text);
        parse_float(current).ok_or(CommandError::fixed("ERR hash value is not a float"))?;
        let not_finite = CommandError::fixed("ERR increment would produce NaN or Infinity");
        Ok(add_floats(current, increment).ok_or(not_finite)?.into())
    };
    Ok(Hash::open(context, key)?.change(|hash| hash.update(name, add))?.into())
}

fn hget(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(field(context, args.bytes()?, args.bytes()?)?.into())
}

fn hexists(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(field(context, args.bytes()?, args.bytes()?)?.is_some().into())
}

fn hstrlen(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(field(context, args.bytes()?, args.bytes()?)?.map_or(0, |value| value.len()).into())
}

fn hmget(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let hash = Hash::open(context, args.bytes()?)?;
    Reply::try_array(args.rest().iter().map(|name| hash.value(name)))
}

fn hlen(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(Hash::open(context, args.bytes()?)?.len()?.into())
}

fn hgetall(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(Reply::Map(pairs(Hash::open(context, args.bytes()?)?.all()?)))
}

fn hkeys(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(Reply::Array(names(Hash::open(context, args.bytes()?)?.all()?)))
}

fn hvals(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(Reply::array(Hash::open(context, args.bytes()?)?.all()?.into_iter().map(|(_, field)| field.value)))
}

fn hrandfield(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let choose = |size| Hash::open(context, key)?.sample(context, size);
    if args.is_empty() {
        return Ok(names(choose(SampleSize::Distinct(1))?).pop().into());
    }
    let size = SampleSize::parse(args)?;
    let with_values = args.keyword("withvalues");
    args.end()?;
    if with_values && size.count() > i64::MAX as u64 / 2 {
        return Err(CommandError::fixed("ERR value is out of range"));
    }
    let fields = choose(size)?;
    Ok(if with_values { Reply::Pairs(pairs(fields)) } else { Reply::Array(names(fields)) })
}

fn hscan(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let mut only_names = false;
    let options = ScanOptions::parse(context, args, |args| {
        let found = args.keyword("novalues");
        only_names |= found;
        Ok(found)
    })?;
    let hash = Hash::open(context, key)?;
    let (cursor, entries) = scan_tree(context, key, &hash.fields, &options)?;
    let fields = hash.live_fields(entries.into_iter().map(Ok))?;
    let items = if only_names {
        names(fields)
    } else {
        pairs(fields).into_iter().flat_map(<[Reply; 2]>::from).collect()
    };
    Ok(scan_reply(cursor, items))
}
