//! Commands that search a list for an element.

use super::{End, entry_of, open};
use crate::args::Args;
use crate::context::Context;
use crate::error::{CommandError, Result, SYNTAX};
use crate::reply::Reply;
use crate::storage::Tree;

const ZERO_RANK: CommandError = CommandError::fixed(
    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... \
     or use negative to start from the end of the list",
);

#[derive(Clone, Copy, Debug)]
struct ElementSearch {
    from: End,
    skipped_matches: u64,
    max_matches: u64,
    max_comparisons: u64,
}

impl ElementSearch {
    const FIRST_MATCH: Self =
        Self { from: End::Left, skipped_matches: 0, max_matches: 1, max_comparisons: u64::MAX };

    /// Returns the ranks of the matches, in the order in which they were found.
    fn run(self, list: &Tree<'_>, element: &[u8]) -> Result<Vec<u64>> {
        let ranks = self.from.ranks(self.max_comparisons, list.len()?);
        let mut found = Vec::new();
        let mut to_skip = self.skipped_matches;
        for (entry, rank) in self.from.walk(list.entries(ranks.clone())?).zip(self.from.walk(ranks)) {
            if entry?.value == element {
                if to_skip > 0 {
                    to_skip -= 1;
                } else {
                    found.push(rank);
                }
            }
            if found.len() as u64 == self.max_matches {
                break;
            }
        }
        Ok(found)
    }
}

fn start_for_sign(number: i64) -> End {
    if number < 0 { End::Right } else { End::Left }
}

fn zero_as_unlimited(limit: u64) -> u64 {
    if limit == 0 { u64::MAX } else { limit }
}

pub fn lpos(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let element = args.bytes()?;
    let mut search = ElementSearch::FIRST_MATCH;
    let mut has_count = false;
    while !args.is_empty() {
        if args.keyword("rank") {
            let rank = args.symmetric_integer()?;
            search.skipped_matches = rank.unsigned_abs().checked_sub(1).ok_or(ZERO_RANK)?;
            search.from = start_for_sign(rank);
        } else if args.keyword("count") {
            search.max_matches = zero_as_unlimited(args.at_least(0, "ERR COUNT can't be negative")?);
            has_count = true;
        } else if args.keyword("maxlen") {
            search.max_comparisons = zero_as_unlimited(args.at_least(0, "ERR MAXLEN can't be negative")?);
        } else {
            return Err(SYNTAX);
        }
    }
    let mut ranks = search.run(&open(context.db(), key)?, element)?;
    Ok(if has_count { Reply::array(ranks) } else { ranks.pop().into() })
}

pub fn linsert(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let offset = args.one_of(&[("before", 0), ("after", 1)]).ok_or(SYNTAX)?;
    let list = open(context.db(), key)?;
    let pivot = args.bytes()?;
    let element = args.bytes()?;
    match ElementSearch::FIRST_MATCH.run(&list, pivot)?.pop() {
        Some(rank) => list.insert_at(rank + offset, [Ok(entry_of(element))])?,
        None if list.len()? > 0 => return Ok(Reply::Integer(-1)),
        None => {}
    }
    Ok(list.len()?.into())
}

pub fn lrem(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let count = args.symmetric_integer()?;
    let element = args.bytes()?;
    let from = start_for_sign(count);
    let max_matches = zero_as_unlimited(count.unsigned_abs());
    let list = open(context.db(), key)?;
    let mut ranks = ElementSearch { from, max_matches, ..ElementSearch::FIRST_MATCH }.run(&list, element)?;
    // A removal changes all higher ranks, so the highest rank is removed first.
    ranks.sort_unstable();
    ranks.iter().rev().try_for_each(|&rank| list.remove_ranks(rank..rank + 1))?;
    Ok(ranks.len().into())
}
