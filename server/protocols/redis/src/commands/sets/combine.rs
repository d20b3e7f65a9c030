//! Unions, intersections and differences of sets.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{add_all, contains, in_reply_order, members, open, set_reply};
use crate::args::Args;
use crate::context::Context;
use crate::error::{CommandError, Result};
use crate::reply::Reply;
use crate::storage::Tree;

type SetOperation = fn(Vec<Tree<'_>>) -> Result<Vec<Bytes>>;

pub fn reply_with(context: &Context<'_>, args: &mut Args<'_>, operation: SetOperation) -> Result<Reply> {
    Ok(set_reply(in_reply_order(operation(open_all(context, args.rest())?)?)))
}

pub fn store(context: &Context<'_>, args: &mut Args<'_>, operation: SetOperation) -> Result<Reply> {
    let destination = args.bytes()?;
    let members = operation(open_all(context, args.rest())?)?;
    context.db().delete(destination)?;
    add_all(context.db(), destination, &members)?;
    Ok(members.len().into())
}

pub fn sintercard(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key_count = args.at_least(1, "ERR numkeys should be greater than 0")?;
    let too_many = CommandError::fixed("ERR Number of keys can't be greater than number of args");
    let keys = args.take(key_count as usize).or(Err(too_many))?;
    let mut limit = 0;
    while args.keyword("limit") {
        limit = args.at_least(0, "ERR LIMIT can't be negative")? as usize;
    }
    args.end()?;
    let limit = if limit == 0 { usize::MAX } else { limit };
    Ok(common_members(open_all(context, keys)?, limit)?.len().into())
}

pub fn union(sets: Vec<Tree<'_>>) -> Result<Vec<Bytes>> {
    let mut union = BTreeSet::new();
    for set in &sets {
        for member in members(set)? {
            union.insert(member?);
        }
    }
    Ok(union.into_iter().collect())
}

pub fn intersection(sets: Vec<Tree<'_>>) -> Result<Vec<Bytes>> {
    common_members(sets, usize::MAX)
}

pub fn difference(sets: Vec<Tree<'_>>) -> Result<Vec<Bytes>> {
    filter_first(&sets, usize::MAX, |other, member| Ok(!contains(other, member)?))
}

fn open_all<'t>(context: &Context<'t>, keys: &[Bytes]) -> Result<Vec<Tree<'t>>> {
    keys.iter().map(|key| open(context.db(), key)).collect()
}

/// Reads only the smallest set in full.
fn common_members(sets: Vec<Tree<'_>>, limit: usize) -> Result<Vec<Bytes>> {
    let mut sized = sets.into_iter().map(|set| Ok((set.len()?, set))).collect::<Result<Vec<_>>>()?;
    sized.sort_by_key(|(len, _)| *len);
    filter_first(&sized.into_iter().map(|(_, set)| set).collect::<Vec<_>>(), limit, contains)
}

/// Up to `limit` members of the first set that pass the test against each other set.
fn filter_first(
    sets: &[Tree<'_>],
    limit: usize,
    test: fn(&Tree<'_>, &[u8]) -> Result<bool>,
) -> Result<Vec<Bytes>> {
    let Some((first, others)) = sets.split_first() else { return Ok(Vec::new()) };
    let check = |member: Bytes| {
        for other in others {
            if !test(other, &member)? {
                return Ok(None);
            }
        }
        Ok(Some(member))
    };
    members(first)?.filter_map(|member| member.and_then(check).transpose()).take(limit).collect()
}
