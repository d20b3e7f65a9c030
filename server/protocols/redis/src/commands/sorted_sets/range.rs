//! Commands for ranges. Each range of ranks, scores or names is first converted to a range of ranks.

use std::ops::Range;

use bytes::Bytes;

use super::sorted_set::Direction::{self, Ascending, Descending};
use super::{Element, SortedSet, elements_reply, store};
use crate::args::{Args, index_range};
use crate::context::Context;
use crate::error::{CommandError, NOT_AN_INTEGER, Result, SYNTAX};
use crate::number::{parse_float, parse_integer};
use crate::reply::Reply;

#[derive(Clone, Copy, PartialEq, Eq)]
enum RangeKind {
    Rank,
    Score,
    Lex,
}

/// A position between two elements.
#[derive(Clone, Copy)]
enum Boundary<'a> {
    Start,
    End,
    BeforeScore(f64),
    AfterScore(f64),
    BeforeMember(&'a [u8]),
    AfterMember(&'a [u8]),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Min,
    Max,
}

#[derive(Clone, Copy)]
enum Interval<'a> {
    /// Inclusive indexes, which count in the direction of the query.
    Indexes(i64, i64),
    Between(Boundary<'a>, Boundary<'a>),
}

struct RangeQuery<'a> {
    interval: Interval<'a>,
    direction: Direction,
    /// The positions within the interval that `LIMIT` selects.
    limit: Range<u64>,
    with_scores: bool,
}

pub fn zrange(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    read(context, args, None, None)
}

pub fn zrevrange(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    read(context, args, Some(RangeKind::Rank), Some(Descending))
}

pub fn zrangebyscore(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    read(context, args, Some(RangeKind::Score), Some(Ascending))
}

pub fn zrevrangebyscore(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    read(context, args, Some(RangeKind::Score), Some(Descending))
}

pub fn zrangebylex(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    read(context, args, Some(RangeKind::Lex), Some(Ascending))
}

pub fn zrevrangebylex(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    read(context, args, Some(RangeKind::Lex), Some(Descending))
}

pub fn zrangestore(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let destination = args.bytes()?;
    let source = args.bytes()?;
    let query = RangeQuery::parse(args, None, None)?;
    if query.with_scores {
        return Err(SYNTAX);
    }
    store(context.db(), destination, &query.run(context, source)?)
}

pub fn zcount(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    count(context, args, RangeKind::Score)
}

pub fn zlexcount(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    count(context, args, RangeKind::Lex)
}

pub fn zremrangebyrank(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    remove(context, args, RangeKind::Rank)
}

pub fn zremrangebyscore(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    remove(context, args, RangeKind::Score)
}

pub fn zremrangebylex(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    remove(context, args, RangeKind::Lex)
}

fn read(
    context: &Context<'_>,
    args: &mut Args<'_>,
    kind: Option<RangeKind>,
    direction: Option<Direction>,
) -> Result<Reply> {
    let key = args.bytes()?;
    let query = RangeQuery::parse(args, kind, direction)?;
    Ok(elements_reply(query.run(context, key)?, query.with_scores))
}

fn count(context: &Context<'_>, args: &mut Args<'_>, kind: RangeKind) -> Result<Reply> {
    let key = args.bytes()?;
    let interval = Interval::parse(kind, args.bytes()?, args.bytes()?)?;
    let ranks = interval.ranks(&SortedSet::open(context.db(), key)?, Ascending)?;
    Ok((ranks.end - ranks.start).into())
}

fn remove(context: &Context<'_>, args: &mut Args<'_>, kind: RangeKind) -> Result<Reply> {
    let key = args.bytes()?;
    let interval = Interval::parse(kind, args.bytes()?, args.bytes()?)?;
    let set = SortedSet::open(context.db(), key)?;
    let ranks = interval.ranks(&set, Ascending)?;
    set.remove_ranks(ranks.clone())?;
    Ok((ranks.end - ranks.start).into())
}

impl<'a> RangeQuery<'a> {
    /// If the command does not determine `kind` and `direction`, its options can set them.
    fn parse(
        args: &mut Args<'a>,
        mut kind: Option<RangeKind>,
        mut direction: Option<Direction>,
    ) -> Result<Self> {
        let first = args.bytes()?;
        let last = args.bytes()?;
        let mut with_scores = false;
        let mut offset = 0;
        let mut count = -1;
        while !args.is_empty() {
            if args.keyword("WITHSCORES") {
                with_scores = true;
            } else if args.keyword("LIMIT") {
                (offset, count) = (args.integer()?, args.integer()?);
            } else if direction.is_none() && args.keyword("REV") {
                direction = Some(Descending);
            } else {
                let named = args.one_of(&[("BYSCORE", RangeKind::Score), ("BYLEX", RangeKind::Lex)]);
                kind = Some(named.filter(|_| kind.is_none()).ok_or(SYNTAX)?);
            }
        }
        let kind = kind.unwrap_or(RangeKind::Rank);
        let direction = direction.unwrap_or(Ascending);
        if kind == RangeKind::Rank && count != -1 {
            return Err(CommandError::fixed(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if kind == RangeKind::Lex && with_scores {
            return Err(CommandError::fixed(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        let (interval, limit) = match (kind, direction) {
            (RangeKind::Rank, _) => (Interval::parse(kind, first, last)?, 0..u64::MAX),
            (_, Ascending) => (Interval::parse(kind, first, last)?, limit_positions(offset, count)),
            (_, Descending) => (Interval::parse(kind, last, first)?, limit_positions(offset, count)),
        };
        Ok(Self { interval, direction, limit, with_scores })
    }

    fn run(&self, context: &Context<'_>, key: &Bytes) -> Result<Vec<Element>> {
        let set = SortedSet::open(context.db(), key)?;
        let ranks = self.interval.ranks(&set, self.direction)?;
        set.elements(self.direction.select(ranks, self.limit.clone()), self.direction)
    }
}

/// A negative offset selects nothing. A negative count selects all elements after the offset.
fn limit_positions(offset: i64, count: i64) -> Range<u64> {
    let [offset, count] = [offset, count].map(|number| u64::try_from(number).unwrap_or(u64::MAX));
    offset..offset.saturating_add(count)
}

impl<'a> Interval<'a> {
    fn parse(kind: RangeKind, min: &'a [u8], max: &'a [u8]) -> Result<Self> {
        let between = |parse: fn(&'a [u8], Side) -> Option<Boundary<'a>>| {
            Some(Self::Between(parse(min, Side::Min)?, parse(max, Side::Max)?))
        };
        let index = |text| parse_integer(text).ok_or(NOT_AN_INTEGER);
        match kind {
            RangeKind::Rank => Ok(Self::Indexes(index(min)?, index(max)?)),
            RangeKind::Score => {
                between(Boundary::parse_score).ok_or(CommandError::fixed("ERR min or max is not a float"))
            }
            RangeKind::Lex => between(Boundary::parse_member)
                .ok_or(CommandError::fixed("ERR min or max not valid string range item")),
        }
    }

    /// The end of the result is never before its start.
    fn ranks(self, set: &SortedSet<'_>, direction: Direction) -> Result<Range<u64>> {
        match self {
            Self::Indexes(start, stop) => {
                let len = set.len()?;
                Ok(direction.select(0..len, index_range(start, stop, len)))
            }
            Self::Between(min, max) => {
                let start = min.rank(set)?;
                Ok(start..max.rank(set)?.max(start))
            }
        }
    }
}

impl<'a> Boundary<'a> {
    fn parse_score(text: &'a [u8], side: Side) -> Option<Self> {
        match (text, side) {
            ([b'(', score @ ..], Side::Min) => parse_float(score).map(Self::AfterScore),
            ([b'(', score @ ..], Side::Max) | (score, Side::Min) => parse_float(score).map(Self::BeforeScore),
            (score, Side::Max) => parse_float(score).map(Self::AfterScore),
        }
    }

    fn parse_member(text: &'a [u8], side: Side) -> Option<Self> {
        match (text.split_first()?, side) {
            ((b'-', []), _) => Some(Self::Start),
            ((b'+', []), _) => Some(Self::End),
            ((b'[', member), Side::Min) | ((b'(', member), Side::Max) => Some(Self::BeforeMember(member)),
            ((b'(', member), Side::Min) | ((b'[', member), Side::Max) => Some(Self::AfterMember(member)),
            _ => None,
        }
    }

    /// Ranges of names are defined only if all scores are equal. Then both trees have the same order.
    fn rank(self, set: &SortedSet<'_>) -> Result<u64> {
        match self {
            Self::Start => Ok(0),
            Self::End => set.len(),
            Self::BeforeScore(score) => set.count_below(score),
            Self::AfterScore(score) => set.count_up_to(score),
            Self::BeforeMember(member) => set.by_member().rank(member),
            Self::AfterMember(member) => {
                let (rank, score) = set.by_member().search(member)?;
                Ok(rank + u64::from(score.is_some()))
            }
        }
    }
}
