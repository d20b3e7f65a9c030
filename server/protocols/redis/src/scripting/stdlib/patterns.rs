//! Matches the string patterns of Lua 5.1.
//!
//! Lua's own matcher cannot be interrupted, although it can take exponential time. A long pattern can also overflow its
//! native stack.

use std::ops::Range;

use mlua::{Error, Lua, Result};

use crate::scripting::watchdog::Meter;

const MAX_CAPTURES: usize = 32;
/// Each quantifier and each parenthesis of a pattern needs one level of recursion.
const MAX_DEPTH: usize = 200;

#[derive(Clone, Copy)]
enum CaptureState {
    Open { start: usize },
    Closed { start: usize, end: usize },
    Position(usize),
}

pub enum Capture<'a> {
    Text(&'a [u8]),
    /// The result of `()`. The first position is 1.
    Position(usize),
}

/// A part of a pattern that matches one byte.
#[derive(Clone, Copy)]
enum ByteClass<'a> {
    Any,
    Literal(u8),
    /// The byte after `%`.
    Escaped(u8),
    /// The bytes between `[` or `[^`, and `]`.
    Set {
        members: &'a [u8],
        is_negated: bool,
    },
}

pub struct Matcher<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    pub is_anchored: bool,
    captures: Vec<CaptureState>,
    depth: usize,
    meter: Meter<'a>,
}

/// The end of a match, or `None` if there is no match.
type MatchEnd = Result<Option<usize>>;

impl<'a> Matcher<'a> {
    /// Unless `may_anchor` is set, `^` is an ordinary byte.
    pub fn new(lua: &'a Lua, text: &'a [u8], pattern: &'a [u8], may_anchor: bool) -> Self {
        let anchored = pattern.strip_prefix(b"^").filter(|_| may_anchor);
        let pattern = anchored.unwrap_or(pattern);
        let is_anchored = anchored.is_some();
        Self { text, pattern, is_anchored, captures: Vec::new(), depth: 0, meter: Meter::new(lua) }
    }

    /// Finds the first match that starts at `from` or later.
    pub fn find(&mut self, from: usize) -> Result<Option<Range<usize>>> {
        let attempts = if self.is_anchored { 1 } else { usize::MAX };
        for start in (from..=self.text.len()).take(attempts) {
            self.captures.clear();
            if let Some(end) = self.descend(start, self.pattern)? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    pub fn capture_count(&self) -> usize {
        self.captures.len()
    }

    /// A capture of the last match. If the pattern has no captures, the whole match is the first capture.
    pub fn capture(&self, index: usize, whole: &Range<usize>) -> Result<Capture<'a>> {
        match self.captures.get(index) {
            Some(CaptureState::Closed { start, end }) => Ok(Capture::Text(self.slice(*start..*end))),
            Some(CaptureState::Position(at)) => Ok(Capture::Position(at + 1)),
            Some(CaptureState::Open { .. }) => Err(Error::runtime("unfinished capture")),
            None if index == 0 => Ok(Capture::Text(self.slice(whole.clone()))),
            None => Err(Error::runtime("invalid capture index")),
        }
    }

    pub fn slice(&self, range: Range<usize>) -> &'a [u8] {
        self.text.get(range).unwrap_or_default()
    }

    fn descend(&mut self, at: usize, pattern: &'a [u8]) -> MatchEnd {
        if self.depth == MAX_DEPTH {
            return Err(Error::runtime("pattern too complex"));
        }
        self.depth += 1;
        let end = self.match_items(at, pattern);
        self.depth -= 1;
        end
    }

    fn match_items(&mut self, mut at: usize, mut pattern: &'a [u8]) -> MatchEnd {
        loop {
            self.meter.work(1)?;
            let (end, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', rest @ ..] => return self.open_capture(CaptureState::Position(at), at, rest),
                [b'(', rest @ ..] => return self.open_capture(CaptureState::Open { start: at }, at, rest),
                [b')', rest @ ..] => return self.close_capture(at, rest),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(at, *open, *close)?, rest),
                [b'%', b'b', ..] => return Err(Error::runtime("unbalanced pattern")),
                [b'%', b'f', rest @ ..] => self.frontier(at, rest)?,
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.back_reference(at, *digit)?, rest),
                _ => match ByteClass::parse(pattern)? {
                    (class, [quantifier @ (b'?' | b'*' | b'+' | b'-'), rest @ ..]) => {
                        return self.repeat(at, class, *quantifier, rest);
                    }
                    (class, rest) => (self.has(at, class)?.then_some(at + 1), rest),
                },
            };
            let Some(end) = end else { return Ok(None) };
            (at, pattern) = (end, rest);
        }
    }

    fn has(&mut self, at: usize, class: ByteClass<'_>) -> Result<bool> {
        self.meter.work(class.cost())?;
        Ok(self.text.get(at).is_some_and(|byte| class.contains(*byte)))
    }

    fn repeat(&mut self, at: usize, class: ByteClass<'_>, quantifier: u8, rest: &'a [u8]) -> MatchEnd {
        let (min, max) = match quantifier {
            b'-' => return self.repeat_lazily(at, class, rest),
            b'?' => (0, 1),
            b'+' => (1, usize::MAX),
            _ => (0, usize::MAX),
        };
        let mut longest = 0;
        while longest < max && self.has(at + longest, class)? {
            longest += 1;
        }
        for count in (min..=longest).rev() {
            if let Some(end) = self.descend(at + count, rest)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn repeat_lazily(&mut self, mut at: usize, class: ByteClass<'_>, rest: &'a [u8]) -> MatchEnd {
        loop {
            match self.descend(at, rest)? {
                None if self.has(at, class)? => at += 1,
                end => return Ok(end),
            }
        }
    }

    fn open_capture(&mut self, capture: CaptureState, at: usize, rest: &'a [u8]) -> MatchEnd {
        if self.captures.len() == MAX_CAPTURES {
            return Err(Error::runtime("too many captures"));
        }
        self.captures.push(capture);
        let end = self.descend(at, rest)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close_capture(&mut self, at: usize, rest: &'a [u8]) -> MatchEnd {
        let innermost = self.captures.iter().enumerate().rev().find_map(|(index, capture)| match capture {
            CaptureState::Open { start } => Some((index, *start)),
            _ => None,
        });
        let (index, start) = innermost.ok_or_else(|| Error::runtime("invalid pattern capture"))?;
        self.set_capture(index, CaptureState::Closed { start, end: at });
        let end = self.descend(at, rest)?;
        if end.is_none() {
            self.set_capture(index, CaptureState::Open { start });
        }
        Ok(end)
    }

    fn set_capture(&mut self, index: usize, state: CaptureState) {
        if let Some(capture) = self.captures.get_mut(index) {
            *capture = state;
        }
    }

    fn balanced(&mut self, at: usize, open: u8, close: u8) -> MatchEnd {
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut nesting = 1usize;
        for (end, byte) in (at + 2..).zip(self.slice(at + 1..self.text.len())) {
            self.meter.work(1)?;
            nesting = if *byte == close { nesting - 1 } else { nesting + usize::from(*byte == open) };
            if nesting == 0 {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    /// The text counts as surrounded by zero bytes.
    fn frontier(&mut self, at: usize, pattern: &'a [u8]) -> Result<(Option<usize>, &'a [u8])> {
        let (class @ ByteClass::Set { .. }, rest) = ByteClass::parse(pattern)? else {
            return Err(Error::runtime("missing '[' after '%f' in pattern"));
        };
        self.meter.work(class.cost())?;
        let contains =
            |at: Option<usize>| class.contains(at.and_then(|at| self.text.get(at)).copied().unwrap_or(0));
        Ok(((!contains(at.checked_sub(1)) && contains(Some(at))).then_some(at), rest))
    }

    fn back_reference(&mut self, at: usize, digit: u8) -> MatchEnd {
        let captured = match digit.checked_sub(b'1').and_then(|index| self.captures.get(usize::from(index))) {
            Some(CaptureState::Closed { start, end }) => self.slice(*start..*end),
            Some(CaptureState::Position(_)) => return Ok(None),
            _ => return Err(Error::runtime("invalid capture index")),
        };
        self.meter.work(captured.len())?;
        Ok(self.slice(at..self.text.len()).starts_with(captured).then_some(at + captured.len()))
    }
}

impl<'a> ByteClass<'a> {
    /// Returns the first class of a pattern, and the rest of the pattern.
    fn parse(pattern: &'a [u8]) -> Result<(Self, &'a [u8])> {
        match pattern {
            [] | [b'%'] => Err(Error::runtime("malformed pattern (ends with '%')")),
            [b'%', byte, rest @ ..] => Ok((Self::Escaped(*byte), rest)),
            [b'[', b'^', rest @ ..] => Self::parse_set(rest, true),
            [b'[', rest @ ..] => Self::parse_set(rest, false),
            [b'.', rest @ ..] => Ok((Self::Any, rest)),
            [byte, rest @ ..] => Ok((Self::Literal(*byte), rest)),
        }
    }

    /// The first member of a set may be `]`.
    fn parse_set(pattern: &'a [u8], is_negated: bool) -> Result<(Self, &'a [u8])> {
        let mut length = 0;
        loop {
            length += if pattern.get(length) == Some(&b'%') { 2 } else { 1 };
            match pattern.split_at_checked(length) {
                Some((members, [b']', rest @ ..])) => return Ok((Self::Set { members, is_negated }, rest)),
                Some(_) => {}
                None => return Err(Error::runtime("malformed pattern (missing ']')")),
            }
        }
    }

    fn cost(self) -> usize {
        if let Self::Set { members, .. } = self { members.len() } else { 1 }
    }

    fn contains(self, byte: u8) -> bool {
        match self {
            Self::Any => true,
            Self::Literal(literal) => byte == literal,
            Self::Escaped(class) => escape_contains(class, byte),
            Self::Set { members, is_negated } => set_contains(members, byte) != is_negated,
        }
    }
}

fn set_contains(mut members: &[u8], byte: u8) -> bool {
    loop {
        let found;
        (found, members) = match members {
            [] => return false,
            [b'%', class, rest @ ..] => (escape_contains(*class, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [literal, rest @ ..] => (*literal == byte, rest),
        };
        if found {
            return true;
        }
    }
}

/// A class in upper case is the complement of the class in lower case.
fn escape_contains(class: u8, byte: u8) -> bool {
    let is_member = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_member == class.is_ascii_lowercase()
}
