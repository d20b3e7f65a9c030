//! Commands that add, remove and look up single members.

use super::sorted_set::{Direction, member_entry};
use super::{Element, SortedSet, elements_reply, sort_by_score};
use crate::args::Args;
use crate::commands::sampling::{SampleSize, sample};
use crate::commands::scan::{ScanOptions, scan_reply, scan_tree};
use crate::context::Context;
use crate::error::{CommandError, NOT_A_FLOAT, Result, SYNTAX};
use crate::number::{format_float, parse_float};
use crate::reply::Reply;

/// The options of `ZADD` and `GEOADD`.
#[derive(Clone, Copy, Debug, Default)]
pub struct AddOptions {
    pub only_new: bool,
    pub only_existing: bool,
    only_greater: bool,
    only_less: bool,
    count_changes: bool,
    increment: bool,
}

impl AddOptions {
    /// Takes the next argument if it is `NX`, `XX` or `CH`.
    pub fn parse_basic_flag(&mut self, args: &mut Args<'_>) -> bool {
        set_flag(
            args,
            [("NX", &mut self.only_new), ("XX", &mut self.only_existing), ("CH", &mut self.count_changes)],
        )
    }

    fn parse_score_flag(&mut self, args: &mut Args<'_>) -> bool {
        set_flag(
            args,
            [("GT", &mut self.only_greater), ("LT", &mut self.only_less), ("INCR", &mut self.increment)],
        )
    }

    fn check(self, element_count: usize) -> Result<()> {
        let conflict = if self.only_new && self.only_existing {
            "ERR XX and NX options at the same time are not compatible"
        } else if u8::from(self.only_new) + u8::from(self.only_greater) + u8::from(self.only_less) > 1 {
            "ERR GT, LT, and/or NX options at the same time are not compatible"
        } else if self.increment && element_count > 1 {
            "ERR INCR option supports a single increment-element pair"
        } else {
            return Ok(());
        };
        Err(CommandError::fixed(conflict))
    }

    pub fn add(self, set: &SortedSet<'_>, elements: &[Element]) -> Result<Reply> {
        let mut count = 0_u64;
        let mut new = None;
        set.update(elements.iter().cloned(), |previous, argument| {
            new = self.new_score(previous, argument);
            let is_changed = new.is_some() && new != previous;
            count += u64::from(is_changed && (previous.is_none() || self.count_changes));
            new.or(previous)
        })?;
        Ok(if self.increment { new.into() } else { count.into() })
    }

    fn new_score(self, previous: Option<f64>, argument: f64) -> Option<f64> {
        let Some(previous) = previous else { return (!self.only_existing).then_some(argument) };
        let score = if self.increment { previous + argument } else { argument };
        let skip = self.only_new
            || (self.only_greater && score <= previous)
            || (self.only_less && score >= previous);
        (!skip).then_some(score)
    }
}

fn set_flag(args: &mut Args<'_>, flags: [(&str, &mut bool); 3]) -> bool {
    flags.into_iter().find(|(keyword, _)| args.keyword(keyword)).map(|(_, flag)| *flag = true).is_some()
}

pub fn zadd(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let mut options = AddOptions::default();
    while options.parse_basic_flag(args) || options.parse_score_flag(args) {}
    let pairs = args.pairs().ok().filter(|pairs| !pairs.is_empty()).ok_or(SYNTAX)?;
    options.check(pairs.len())?;
    let elements = pairs.iter().map(|[score, member]| Some((member.clone(), parse_float(score)?)));
    let elements = elements.collect::<Option<Vec<_>>>().ok_or(NOT_A_FLOAT)?;
    options.add(&SortedSet::open(context.db(), key)?, &elements)
}

pub fn zincrby(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let increment = args.float()?;
    let member = args.bytes()?;
    let options = AddOptions { increment: true, ..AddOptions::default() };
    // Adding zero turns -0 into 0, so that the reply matches the stored score.
    options.add(&SortedSet::open(context.db(), key)?, &[(member.clone(), increment + 0.0)])
}

pub fn zrem(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let set = SortedSet::open(context.db(), args.bytes()?)?;
    Ok(set.remove(args.rest())?.into())
}

pub fn zcard(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(SortedSet::open(context.db(), args.bytes()?)?.len()?.into())
}

pub fn zscore(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(SortedSet::open(context.db(), args.bytes()?)?.score(args.bytes()?)?.into())
}

pub fn zmscore(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let set = SortedSet::open(context.db(), args.bytes()?)?;
    args.rest().iter().map(|member| set.score(member)).collect::<Result<Vec<_>>>().map(Reply::array)
}

pub fn zrank(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    rank(context, args, Direction::Ascending)
}

pub fn zrevrank(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    rank(context, args, Direction::Descending)
}

fn rank(context: &Context<'_>, args: &mut Args<'_>, direction: Direction) -> Result<Reply> {
    let key = args.bytes()?;
    let member = args.bytes()?;
    if args.len() > 1 {
        return Err(CommandError::wrong_arity(args.name));
    }
    let with_score = args.keyword("WITHSCORE");
    args.end()?;
    let set = SortedSet::open(context.db(), key)?;
    let Some(score) = set.score(member)? else {
        return Ok(if with_score { Reply::NullArray } else { Reply::Null });
    };
    let rank = set.rank(member, score)?;
    let rank = direction.select(0..set.len()?, rank..rank + 1).start.into();
    Ok(if with_score { Reply::Array(vec![rank, score.into()]) } else { rank })
}

pub fn zrandmember(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let choose = |size| -> Result<Vec<Element>> {
        sample(context, SortedSet::open(context.db(), key)?.by_member(), size)?
            .into_iter()
            .map(member_entry)
            .collect()
    };
    if args.is_empty() {
        return Ok(choose(SampleSize::Distinct(1))?.pop().map(|(member, _)| member).into());
    }
    let size = SampleSize::parse(args)?;
    let with_scores = args.keyword("WITHSCORES");
    args.end()?;
    if with_scores && size.count() > i64::MAX as u64 / 2 {
        return Err(CommandError::fixed("ERR value is out of range"));
    }
    Ok(elements_reply(choose(size)?, with_scores))
}

pub fn zscan(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let options = ScanOptions::parse(context, args, |_| Ok(false))?;
    let (cursor, entries) =
        scan_tree(context, key, SortedSet::open(context.db(), key)?.by_member(), &options)?;
    let mut elements = entries.into_iter().map(member_entry).collect::<Result<Vec<_>>>()?;
    // Redis returns a small sorted set in the order of its scores, and some clients rely on that.
    sort_by_score(&mut elements);
    let items = elements.into_iter().flat_map(|(member, score)| [member.into(), format_float(score).into()]);
    Ok(scan_reply(cursor, items.collect()))
}
