//! Replacements for the string functions of Lua that could exceed the limits of a script.

use std::ops::Range;

use mlua::{BorrowedBytes, Lua, LuaString, MultiValue, Result, Table, Value};

use super::define;
use super::patterns::{Capture, Matcher};
use crate::scripting::watchdog::{Meter, Output, create_string};

/// A pattern without these bytes matches only itself.
const SPECIAL_BYTES: &[u8] = b"^$*+?.([%-";

pub fn register(lua: &Lua, native: &Table) -> Result<()> {
    define(lua, native, "find", find)?;
    define(lua, native, "match", first_match)?;
    define(lua, native, "next_match", next_match)?;
    define(lua, native, "substitute", substitute)?;
    define(lua, native, "rep", |lua, (text, count): (BorrowedBytes, f64)| {
        let mut output = Output::new(lua);
        output.put_repeated(&text, if text.is_empty() { 0 } else { count as usize })?;
        output.finish()
    })
}

fn find(
    lua: &Lua,
    (text, pattern, position, is_plain): (BorrowedBytes, BorrowedBytes, Option<f64>, bool),
) -> Result<MultiValue> {
    let from = offset(position, text.len());
    let mut matcher = Matcher::new(lua, &text, &pattern, true);
    let found = if is_plain || !pattern.iter().any(|byte| SPECIAL_BYTES.contains(byte)) {
        let skipped = memchr::memmem::find(matcher.slice(from..text.len()), &pattern);
        Meter::new(lua).work(pattern.len() + skipped.unwrap_or(text.len()))?;
        skipped.map(|skipped| from + skipped..from + skipped + pattern.len())
    } else {
        matcher.find(from)?
    };
    let Some(found) = found else { return Ok(no_match()) };
    results(lua, &[found.start + 1, found.end], &matcher, matcher.capture_count(), &found)
}

fn first_match(
    lua: &Lua,
    (text, pattern, position): (BorrowedBytes, BorrowedBytes, Option<f64>),
) -> Result<MultiValue> {
    let mut matcher = Matcher::new(lua, &text, &pattern, true);
    let Some(found) = matcher.find(offset(position, text.len()))? else { return Ok(no_match()) };
    results(lua, &[], &matcher, matcher.capture_count().max(1), &found)
}

/// The basis of `gmatch` and `gsub`. Returns the offsets of the match, and its captures.
fn next_match(
    lua: &Lua,
    (text, pattern, from, may_anchor): (BorrowedBytes, BorrowedBytes, usize, bool),
) -> Result<MultiValue> {
    let mut matcher = Matcher::new(lua, &text, &pattern, may_anchor);
    let Some(found) = matcher.find(from)? else { return Ok(no_match()) };
    results(lua, &[found.start, found.end], &matcher, matcher.capture_count().max(1), &found)
}

/// `gsub` with a string as the replacement.
fn substitute(
    lua: &Lua,
    (text, pattern, template, limit): (BorrowedBytes, BorrowedBytes, BorrowedBytes, Option<f64>),
) -> Result<(LuaString, usize)> {
    let mut matcher = Matcher::new(lua, &text, &pattern, true);
    let mut output = Output::new(lua);
    let limit = limit.map_or(usize::MAX, |limit| limit as usize).min(if matcher.is_anchored {
        1
    } else {
        usize::MAX
    });
    let mut count = 0;
    let mut copied = 0;
    let mut from = 0;
    while count < limit
        && let Some(found) = matcher.find(from)?
    {
        output.put(matcher.slice(copied..found.start))?;
        expand(&mut output, &template, &matcher, &found)?;
        (count, copied, from) = (count + 1, found.end, found.end + usize::from(found.is_empty()));
    }
    output.put(matcher.slice(copied..text.len()))?;
    Ok((output.finish()?, count))
}

fn expand(
    output: &mut Output<'_>,
    mut template: &[u8],
    matcher: &Matcher<'_>,
    found: &Range<usize>,
) -> Result<()> {
    loop {
        let piece;
        (piece, template) = match template {
            [] => return Ok(()),
            [b'%', b'0', rest @ ..] => (Capture::Text(matcher.slice(found.clone())), rest),
            [b'%', digit @ b'1'..=b'9', rest @ ..] => {
                (matcher.capture(usize::from(digit - b'1'), found)?, rest)
            }
            [b'%', byte, rest @ ..] | [byte, rest @ ..] => (Capture::Text(std::slice::from_ref(byte)), rest),
        };
        match piece {
            Capture::Text(text) => output.put(text)?,
            Capture::Position(position) => output.put(position.to_string().as_bytes())?,
        }
    }
}

/// The given positions, followed by the first `count` captures.
fn results(
    lua: &Lua,
    positions: &[usize],
    matcher: &Matcher<'_>,
    count: usize,
    found: &Range<usize>,
) -> Result<MultiValue> {
    let positions = positions.iter().map(|position| Ok(Capture::Position(*position)));
    let value = |capture: Result<Capture<'_>>| match capture? {
        Capture::Text(text) => create_string(lua, text).map(Value::String),
        Capture::Position(position) => Ok(Value::Number(position as f64)),
    };
    positions.chain((0..count).map(|index| matcher.capture(index, found))).map(value).collect()
}

fn no_match() -> MultiValue {
    MultiValue::from_vec(vec![Value::Nil])
}

/// Positions start at 1. A negative position counts from the end.
fn offset(position: Option<f64>, length: usize) -> usize {
    let position = position.map_or(1, |position| position as isize);
    match usize::try_from(position) {
        Ok(position) => position.saturating_sub(1).min(length),
        Err(_) => length.saturating_add_signed(position),
    }
}
