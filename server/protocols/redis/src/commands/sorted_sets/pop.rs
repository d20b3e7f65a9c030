//! Commands that remove and return the elements with the lowest or the highest scores.

use bytes::Bytes;

use super::sorted_set::Direction::{self, Ascending, Descending};
use super::{Element, SortedSet, elements_reply};
use crate::args::Args;
use crate::context::Context;
use crate::error::{CommandError, Result, SYNTAX};
use crate::reply::Reply;
use crate::storage::KeyType;

pub fn zpopmin(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    zpop(context, args, Ascending)
}

pub fn zpopmax(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    zpop(context, args, Descending)
}

pub fn bzpopmin(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    bzpop(context, args, Ascending)
}

pub fn bzpopmax(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    bzpop(context, args, Descending)
}

pub fn zmpop(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(PopRequest::parse(args)?.run(context)?.map_or(Reply::NullArray, nested_reply))
}

pub fn bzmpop(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let timeout = args.timeout()?;
    let request = PopRequest::parse(args)?;
    let blocked = || CommandError::blocked(request.keys, KeyType::SortedSet, timeout, Reply::NullArray);
    request.run(context)?.map(nested_reply).ok_or_else(blocked)
}

fn zpop(context: &Context<'_>, args: &mut Args<'_>, direction: Direction) -> Result<Reply> {
    let key = args.bytes()?;
    if args.is_empty() {
        return Ok(Reply::array(flatten(pop(context, key, direction, 1)?)));
    }
    let count = args.at_least(0, "ERR value is out of range, must be positive")?;
    args.end()?;
    Ok(elements_reply(pop(context, key, direction, count)?, true))
}

fn bzpop(context: &Context<'_>, args: &mut Args<'_>, direction: Direction) -> Result<Reply> {
    let keys = args.take(args.len().saturating_sub(1))?;
    let timeout = args.timeout()?;
    let blocked = || CommandError::blocked(keys, KeyType::SortedSet, timeout, Reply::NullArray);
    let (key, elements) = PopRequest { keys, direction, count: 1 }.run(context)?.ok_or_else(blocked)?;
    Ok(Reply::array([key.into()].into_iter().chain(flatten(elements))))
}

struct PopRequest<'a> {
    keys: &'a [Bytes],
    direction: Direction,
    count: u64,
}

impl<'a> PopRequest<'a> {
    fn parse(args: &mut Args<'a>) -> Result<Self> {
        let key_count = args.at_least(1, "ERR numkeys should be greater than 0")?;
        let keys = args.take(key_count as usize)?;
        let direction = args.one_of(&[("MIN", Ascending), ("MAX", Descending)]).ok_or(SYNTAX)?;
        let count =
            if args.keyword("COUNT") { args.at_least(1, "ERR count should be greater than 0")? } else { 1 };
        args.end()?;
        Ok(Self { keys, direction, count })
    }

    /// Pops from the first key that has elements, and returns that key too.
    fn run(&self, context: &Context<'_>) -> Result<Option<(Bytes, Vec<Element>)>> {
        for key in self.keys {
            let elements = pop(context, key, self.direction, self.count)?;
            if !elements.is_empty() {
                return Ok(Some((key.clone(), elements)));
            }
        }
        Ok(None)
    }
}

fn pop(context: &Context<'_>, key: &Bytes, direction: Direction, count: u64) -> Result<Vec<Element>> {
    let set = SortedSet::open(context.db(), key)?;
    let ranks = direction.select(0..set.len()?, 0..count);
    let elements = set.elements(ranks.clone(), direction)?;
    set.remove_ranks(ranks)?;
    Ok(elements)
}

fn flatten(elements: Vec<Element>) -> impl Iterator<Item = Reply> {
    elements.into_iter().flat_map(|(member, score)| [member.into(), score.into()])
}

/// Each element is an array, in RESP2 too.
fn nested_reply((key, elements): (Bytes, Vec<Element>)) -> Reply {
    let pairs = elements.into_iter().map(|(member, score)| Reply::Array(vec![member.into(), score.into()]));
    Reply::Array(vec![key.into(), Reply::array(pairs)])
}
