//! `SET` and its variants. They read the old value only if they need it, because a blind write cannot conflict.

use bytes::Bytes;

use super::checked_length;
use crate::args::Args;
use crate::commands::time_format::{TimeFormat, invalid_expire_time};
use crate::context::Context;
use crate::error::{NOT_AN_INTEGER, Result, SYNTAX};
use crate::number::parse_integer;
use crate::reply::Reply;

#[derive(Clone, Copy, PartialEq, Eq)]
enum ExpiryOption {
    Time(TimeFormat),
    KeepTtl,
    Persist,
}

/// The expiry option of `SET` or `GETEX`.
#[derive(Default)]
struct Expiry<'a> {
    option: Option<ExpiryOption>,
    time: Option<&'a Bytes>,
}

impl<'a> Expiry<'a> {
    /// Parses a time option such as `EX 10`, or the keyword in `other`.
    fn parse(&mut self, args: &mut Args<'a>, other: (&str, ExpiryOption)) -> Result<()> {
        let option =
            args.one_of(TimeFormat::KEYWORDS).map(ExpiryOption::Time).or_else(|| args.one_of(&[other]));
        if let Some(ExpiryOption::Time(_)) = option {
            self.time = Some(args.bytes()?);
        }
        choose(&mut self.option, option.ok_or(SYNTAX)?)
    }

    fn expire_at(&self, context: &Context<'_>, command: &str) -> Result<Option<u64>> {
        let (Some(ExpiryOption::Time(format)), Some(time)) = (self.option, self.time) else {
            return Ok(None);
        };
        expire_at(context, command, format, parse_integer(time).ok_or(NOT_AN_INTEGER)?).map(Some)
    }
}

/// An option may be repeated, but not combined with an alternative.
fn choose<T: Copy + PartialEq>(chosen: &mut Option<T>, option: T) -> Result<()> {
    if *chosen.get_or_insert(option) == option { Ok(()) } else { Err(SYNTAX) }
}

fn expire_at(context: &Context<'_>, command: &str, format: TimeFormat, time: i64) -> Result<u64> {
    let expire_at = format.to_unix_ms(time, context).filter(|_| time > 0);
    expire_at.map(i64::unsigned_abs).ok_or_else(|| invalid_expire_time(command))
}

fn put(context: &Context<'_>, key: &Bytes, value: &Bytes, expire_at: Option<u64>) -> Result<()> {
    checked_length(value.len() as u64)?;
    context.db().set_string(key, value.clone(), expire_at)
}

pub fn set(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let db = context.db();
    let key = args.bytes()?;
    let value = args.bytes()?;
    let mut must_exist = None;
    let mut returns_old = false;
    let mut expiry = Expiry::default();
    while !args.is_empty() {
        if let Some(condition) = args.one_of(&[("nx", false), ("xx", true)]) {
            choose(&mut must_exist, condition)?;
        } else if args.keyword("get") {
            returns_old = true;
        } else {
            expiry.parse(args, ("keepttl", ExpiryOption::KeepTtl))?;
        }
    }
    let expire_at = match expiry.option {
        Some(ExpiryOption::KeepTtl) => db.info(key)?.and_then(|info| info.expire_at),
        _ => expiry.expire_at(context, args.name)?,
    };
    let old = if returns_old { Some(db.string(key)?.map(|string| string.value).into()) } else { None };
    if let Some(must_exist) = must_exist
        && db.info(key)?.is_some() != must_exist
    {
        return Ok(old.unwrap_or(Reply::Null));
    }
    put(context, key, value, expire_at)?;
    Ok(old.unwrap_or(Reply::OK))
}

pub fn setex(context: &Context<'_>, args: &mut Args<'_>, format: TimeFormat) -> Result<Reply> {
    let key = args.bytes()?;
    let time = args.integer()?;
    let value = args.bytes()?;
    put(context, key, value, Some(expire_at(context, args.name, format, time)?))?;
    Ok(Reply::OK)
}

pub fn getset(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let value = args.bytes()?;
    let old = context.db().string(key)?;
    put(context, key, value, None)?;
    Ok(old.map(|string| string.value).into())
}

pub fn mset(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    args.pairs()?.iter().try_for_each(|[key, value]| put(context, key, value, None))?;
    Ok(Reply::OK)
}

pub fn msetnx(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    for [key, _] in args.clone().pairs()? {
        if context.db().info(key)?.is_some() {
            return Ok(false.into());
        }
    }
    mset(context, args).map(|_| true.into())
}

pub fn getex(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let mut expiry = Expiry::default();
    while !args.is_empty() {
        expiry.parse(args, ("persist", ExpiryOption::Persist))?;
    }
    let Some(string) = context.db().string(key)? else { return Ok(Reply::Null) };
    let expire_at = expiry.expire_at(context, args.name)?;
    if expiry.option.is_some() && expire_at != string.expire_at {
        context.db().set_expiry(key, expire_at)?;
    }
    Ok(string.value.into())
}
