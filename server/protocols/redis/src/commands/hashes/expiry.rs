//! Commands that read or change the expiry times of hash fields.

use bytes::Bytes;

use super::hash::{Hash, HashWriter};
use crate::args::Args;
use crate::commands::time_format::{TimeFormat, invalid_expire_time};
use crate::context::Context;
use crate::error::{CommandError, Result};
use crate::reply::Reply;

/// The latest expiry time that Redis accepts for a field.
const MAX_EXPIRY_MS: u64 = (1 << 46) - 1;
const BAD_FIELD_COUNT: &str = "ERR Number of fields must be a positive integer";

// The replies for one field.
const NO_FIELD: i64 = -2;
const NO_EXPIRY: i64 = -1;
const CONDITION_FAILED: i64 = 0;
const CHANGED: i64 = 1;
const REMOVED: i64 = 2;

/// Returns Unix time in milliseconds.
fn parse_time(context: &Context<'_>, args: &mut Args<'_>, format: TimeFormat) -> Result<u64> {
    let time = args.integer()?;
    if time < 0 {
        return Err(CommandError::fixed("ERR invalid expire time, must be >= 0"));
    }
    let unix_ms = format.to_unix_ms(time, context).map(i64::unsigned_abs);
    unix_ms.filter(|ms| *ms <= MAX_EXPIRY_MS).ok_or_else(|| invalid_expire_time(args.name))
}

/// Decides whether the second expiry time may replace the first one. `None` is later than any time.
type ExpiryCondition = fn(Option<u64>, u64) -> bool;

const CONDITIONS: &[(&str, ExpiryCondition)] = &[
    ("nx", |current, _| current.is_none()),
    ("xx", |current, _| current.is_some()),
    ("gt", |current, new| current.is_some_and(|current| new > current)),
    ("lt", |current, new| current.is_none_or(|current| new < current)),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ExpiryChange {
    Keep,
    Set(Option<u64>),
}

impl ExpiryChange {
    /// Parses a time option such as `EX 10`, or the keyword in `other`.
    fn parse(context: &Context<'_>, args: &mut Args<'_>, other: (&str, Self)) -> Result<Option<Self>> {
        match args.one_of(TimeFormat::KEYWORDS) {
            Some(format) => Ok(Some(Self::Set(Some(parse_time(context, args, format)?)))),
            None => Ok(args.one_of(&[other])),
        }
    }
}

/// Parses `FIELDS count name...`.
pub fn parse_names<'a>(args: &mut Args<'a>) -> Result<&'a [Bytes]> {
    Ok(parse_fields::<1>(args, BAD_FIELD_COUNT)?.as_flattened())
}

/// Parses `FIELDS count`, and then `N` arguments for each field.
fn parse_fields<'a, const N: usize>(
    args: &mut Args<'a>,
    bad_count: &'static str,
) -> Result<&'a [[Bytes; N]]> {
    if !args.keyword("fields") {
        return Err(CommandError::fixed(
            "ERR Mandatory argument FIELDS is missing or not at the right position",
        ));
    }
    let count = args.at_least(1, bad_count)?;
    match args.rest().as_chunks() {
        (fields, []) if fields.len() as u64 == count => Ok(fields),
        _ => Err(CommandError::fixed("ERR The `numfields` parameter must match the number of arguments")),
    }
}

pub fn expire(context: &Context<'_>, args: &mut Args<'_>, format: TimeFormat) -> Result<Reply> {
    let hash = Hash::open(context, args.bytes()?)?;
    let time = parse_time(context, args, format)?;
    let condition = args.one_of(CONDITIONS).unwrap_or(|_, _| true);
    let names = parse_fields(args, "ERR Parameter `numFields` should be greater than 0")?;
    let expire_field = |hash: &HashWriter<'_>, name: &Bytes| match hash.get(name)? {
        None => Ok(NO_FIELD),
        Some(field) if !condition(field.expire_at, time) => Ok(CONDITION_FAILED),
        Some(field) => {
            hash.set(name, field.value, Some(time))?;
            Ok(if hash.is_live(Some(time)) { CHANGED } else { REMOVED })
        }
    };
    hash.change(|hash| Reply::try_array(names.iter().map(|[name]| expire_field(hash, name))))
}

pub fn hpersist(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let hash = Hash::open(context, args.bytes()?)?;
    let names = parse_names(args)?;
    let persist_field = |hash: &HashWriter<'_>, name: &Bytes| match hash.get(name)? {
        None => Ok(NO_FIELD),
        Some(field) if field.expire_at.is_none() => Ok(NO_EXPIRY),
        Some(field) => hash.set(name, field.value, None).and(Ok(CHANGED)),
    };
    hash.change(|hash| Reply::try_array(names.iter().map(|name| persist_field(hash, name))))
}

pub fn show_expiry(context: &Context<'_>, args: &mut Args<'_>, format: TimeFormat) -> Result<Reply> {
    let hash = Hash::open(context, args.bytes()?)?;
    let names = parse_names(args)?;
    Reply::try_array(names.iter().map(|name| match hash.get(name)?.map(|field| field.expire_at) {
        None => Ok(Reply::Integer(NO_FIELD)),
        Some(None) => Ok(Reply::Integer(NO_EXPIRY)),
        Some(Some(time)) => Ok(format.express_rounded_up(time, context).into()),
    }))
}

pub fn hgetex(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let hash = Hash::open(context, args.bytes()?)?;
    let change = ExpiryChange::parse(context, args, ("persist", ExpiryChange::Set(None)))?;
    let names = parse_names(args)?;
    let read_field = |hash: &HashWriter<'_>, name: &Bytes| {
        let Some(field) = hash.get(name)? else { return Ok(None) };
        if let Some(ExpiryChange::Set(expire_at)) = change
            && expire_at != field.expire_at
        {
            hash.set(name, field.value.clone(), expire_at)?;
        }
        Ok(Some(field.value))
    };
    hash.change(|hash| Reply::try_array(names.iter().map(|name| read_field(hash, name))))
}

pub fn hsetex(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    const EXISTENCE: &[(&str, bool)] = &[("fnx", false), ("fxx", true)];
    let hash = Hash::open(context, args.bytes()?)?;
    let must_exist = args.one_of(EXISTENCE);
    let change = ExpiryChange::parse(context, args, ("keepttl", ExpiryChange::Keep))?;
    // The two options may come in either order.
    let must_exist = must_exist.or_else(|| args.one_of(EXISTENCE));
    let pairs = parse_fields(args, BAD_FIELD_COUNT)?;
    if let Some(must_exist) = must_exist {
        for [name, _] in pairs {
            if hash.get(name)?.is_some() != must_exist {
                return Ok(false.into());
            }
        }
    }
    hash.change(|hash| {
        pairs.iter().try_for_each(|[name, value]| match change.unwrap_or(ExpiryChange::Set(None)) {
            ExpiryChange::Keep => hash.update(name, |_| Ok(value.clone())).map(drop),
            ExpiryChange::Set(expire_at) => hash.set(name, value.clone(), expire_at).map(drop),
        })
    })?;
    Ok(true.into())
}
