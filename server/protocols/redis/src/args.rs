//! Parses the arguments of a command from left to right.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use crate::error::{CommandError, NOT_A_FLOAT, NOT_AN_INTEGER, Result, SYNTAX};
use crate::number::{parse_float, parse_integer};

/// The arguments that were not parsed yet. A missing argument is a syntax error.
#[derive(Clone, derive_more::Debug)]
#[debug("Args({name}, {} more)", remaining.len())]
pub struct Args<'a> {
    /// The name of the command in lower case, such as `get` or `object|encoding`.
    pub name: &'static str,
    remaining: &'a [Bytes],
}

impl<'a> Args<'a> {
    pub fn new(name: &'static str, remaining: &'a [Bytes]) -> Self {
        Self { name, remaining }
    }

    pub fn len(&self) -> usize {
        self.remaining.len()
    }

    pub fn is_empty(&self) -> bool {
        self.remaining.is_empty()
    }

    pub fn peek(&self) -> Option<&'a Bytes> {
        self.remaining.first()
    }

    pub fn optional(&mut self) -> Option<&'a Bytes> {
        self.remaining.split_off_first()
    }

    pub fn bytes(&mut self) -> Result<&'a Bytes> {
        self.optional().ok_or(SYNTAX)
    }

    pub fn take(&mut self, count: usize) -> Result<&'a [Bytes]> {
        self.remaining.split_off(..count).ok_or(SYNTAX)
    }

    pub fn rest(&mut self) -> &'a [Bytes] {
        std::mem::take(&mut self.remaining)
    }

    /// Takes all remaining arguments as pairs.
    pub fn pairs(&mut self) -> Result<&'a [[Bytes; 2]]> {
        match self.rest().as_chunks() {
            (pairs, []) => Ok(pairs),
            _ => Err(CommandError::wrong_arity(self.name)),
        }
    }

    /// Takes the next argument if it is this keyword, in upper or lower case.
    pub fn keyword(&mut self, keyword: &str) -> bool {
        let matches = self.peek().is_some_and(|next| next.eq_ignore_ascii_case(keyword.as_bytes()));
        matches && self.optional().is_some()
    }

    /// Takes the next argument if it is one of the keywords, and returns the value of that keyword.
    pub fn one_of<T: Copy>(&mut self, keywords: &[(&str, T)]) -> Option<T> {
        keywords.iter().find(|(keyword, _)| self.keyword(keyword)).map(|(_, value)| *value)
    }

    pub fn integer(&mut self) -> Result<i64> {
        parse_integer(self.bytes()?).ok_or(NOT_AN_INTEGER)
    }

    /// Parses an integer whose sign selects a mode. Redis rejects the one integer that cannot be negated.
    pub fn symmetric_integer(&mut self) -> Result<i64> {
        let text =
            "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807";
        Some(self.integer()?).filter(|number| *number != i64::MIN).ok_or(CommandError::fixed(text))
    }

    /// Parses an integer of at least `min`. Any other argument fails with `error`.
    pub fn at_least(&mut self, min: u64, error: &'static str) -> Result<u64> {
        let number = parse_integer(self.bytes()?).and_then(|number| u64::try_from(number).ok());
        number.filter(|number| *number >= min).ok_or(CommandError::fixed(error))
    }

    pub fn float(&mut self) -> Result<f64> {
        parse_float(self.bytes()?).ok_or(NOT_A_FLOAT)
    }

    /// Parses the timeout of a blocking command, in seconds. Zero means no limit.
    pub fn timeout(&mut self) -> Result<Option<Duration>> {
        let invalid = CommandError::fixed("ERR timeout is not a float or out of range");
        match parse_float(self.bytes()?).ok_or(invalid)? * 1000.0 {
            ms if ms < 0.0 => Err(CommandError::fixed("ERR timeout is negative")),
            ms if ms >= i64::MAX as f64 => Err(CommandError::fixed("ERR timeout is out of range")),
            ms => Ok((ms > 0.0).then(|| Duration::from_millis(ms.ceil() as u64))),
        }
    }

    /// Fails if arguments are left.
    pub fn end(&self) -> Result<()> {
        if self.is_empty() { Ok(()) } else { Err(SYNTAX) }
    }
}

/// Converts two inclusive indexes to a range within `0..len`. Negative indexes count from the end.
pub fn index_range(start: i64, stop: i64, len: u64) -> Range<u64> {
    let position = |index: i64| i128::from(index) + if index < 0 { i128::from(len) } else { 0 };
    let clamp = |position: i128| position.clamp(0, len.into()) as u64;
    let start = clamp(position(start));
    start..clamp(position(stop) + 1).max(start)
}
