//! Sorted sets.

mod combine;
mod members;
mod pop;
mod range;
mod sorted_set;

use std::cmp::Ordering;

use bytes::Bytes;

pub(super) use self::members::AddOptions;
use self::sorted_set::Direction;
pub(super) use self::sorted_set::{Element, SortedSet};
use crate::context::{Command, KeyPositions, Scheduling};
use crate::error::Result;
use crate::reply::Reply;
use crate::storage::Database;

const COUNTED_KEYS: KeyPositions = KeyPositions::Counted { count_at: 1, destination: false };
const DESTINATION_AND_COUNTED_KEYS: KeyPositions = KeyPositions::Counted { count_at: 2, destination: true };

pub const COMMANDS: &[Command] = &[
    Command::write("zadd", -4, members::zadd, "Add members to a sorted set, or change their scores"),
    Command::write("zincrby", 4, members::zincrby, "Add a number to the score of a member"),
    Command::write("zrem", -3, members::zrem, "Remove members from a sorted set"),
    Command::read("zcard", 2, members::zcard, "Count the members of a sorted set"),
    Command::read("zscore", 3, members::zscore, "Get the score of a member"),
    Command::read("zmscore", -3, members::zmscore, "Get the scores of several members"),
    Command::read("zrank", -3, members::zrank, "Get the position of a member, counted from the lowest score"),
    Command::read(
        "zrevrank",
        -3,
        members::zrevrank,
        "Get the position of a member, counted from the highest score",
    ),
    Command::read("zrandmember", -2, members::zrandmember, "Get random members of a sorted set"),
    Command::read("zscan", -3, members::zscan, "Get the next members and scores after a cursor"),
    Command::read("zrange", -4, range::zrange, "Get the members in a range of ranks, scores or names"),
    Command::read(
        "zrevrange",
        -4,
        range::zrevrange,
        "Get the members in a range of ranks, in descending order",
    ),
    Command::read("zrangebyscore", -4, range::zrangebyscore, "Get the members in a range of scores"),
    Command::read(
        "zrevrangebyscore",
        -4,
        range::zrevrangebyscore,
        "Get the members in a range of scores, in descending order",
    ),
    Command::read("zrangebylex", -4, range::zrangebylex, "Get the members in a range of names"),
    Command::read(
        "zrevrangebylex",
        -4,
        range::zrevrangebylex,
        "Get the members in a range of names, in descending order",
    ),
    Command::write("zrangestore", -5, range::zrangestore, "Copy a range of members to another key")
        .keys(1, 2, 1),
    Command::read("zcount", 4, range::zcount, "Count the members in a range of scores"),
    Command::read("zlexcount", 4, range::zlexcount, "Count the members in a range of names"),
    Command::write("zremrangebyrank", 4, range::zremrangebyrank, "Remove the members in a range of ranks"),
    Command::write("zremrangebyscore", 4, range::zremrangebyscore, "Remove the members in a range of scores"),
    Command::write("zremrangebylex", 4, range::zremrangebylex, "Remove the members in a range of names"),
    Command::write("zpopmin", -2, pop::zpopmin, "Pop the members with the lowest scores"),
    Command::write("zpopmax", -2, pop::zpopmax, "Pop the members with the highest scores"),
    Command::write("zmpop", -4, pop::zmpop, "Pop members from the first sorted set that is not empty")
        .key_positions(COUNTED_KEYS),
    Command::write("bzpopmin", -3, pop::bzpopmin, "Pop the member with the lowest score, or wait for one")
        .keys(1, -2, 1)
        .scheduled(Scheduling::Blocking),
    Command::write("bzpopmax", -3, pop::bzpopmax, "Pop the member with the highest score, or wait for one")
        .keys(1, -2, 1)
        .scheduled(Scheduling::Blocking),
    Command::write(
        "bzmpop",
        -5,
        pop::bzmpop,
        "Pop members from one of several sorted sets, or wait for them",
    )
    .key_positions(KeyPositions::Counted { count_at: 2, destination: false })
    .scheduled(Scheduling::Blocking),
    Command::read("zunion", -3, combine::zunion, "Get the members that are in any of the sorted sets")
        .key_positions(COUNTED_KEYS),
    Command::read("zinter", -3, combine::zinter, "Get the members that are in all of the sorted sets")
        .key_positions(COUNTED_KEYS),
    Command::read("zdiff", -3, combine::zdiff, "Get the members that are only in the first sorted set")
        .key_positions(COUNTED_KEYS),
    Command::read(
        "zintercard",
        -3,
        combine::zintercard,
        "Count the members that are in all of the sorted sets",
    )
    .key_positions(COUNTED_KEYS),
    Command::write("zunionstore", -4, combine::zunionstore, "Write the result of ZUNION to a key")
        .key_positions(DESTINATION_AND_COUNTED_KEYS),
    Command::write("zinterstore", -4, combine::zinterstore, "Write the result of ZINTER to a key")
        .key_positions(DESTINATION_AND_COUNTED_KEYS),
    Command::write("zdiffstore", -4, combine::zdiffstore, "Write the result of ZDIFF to a key")
        .key_positions(DESTINATION_AND_COUNTED_KEYS),
];

/// Returns all elements in the order of their scores.
pub(super) fn all(db: Database<'_>, key: &Bytes) -> Result<Vec<Element>> {
    SortedSet::open(db, key)?.elements(0..u64::MAX, Direction::Ascending)
}

/// Adds members, or replaces their scores. Fails if a score is NaN.
pub(super) fn add_all(db: Database<'_>, key: &Bytes, elements: &[Element]) -> Result<()> {
    SortedSet::open(db, key)?.update(elements.iter().cloned(), |_, score| Some(score))
}

/// Replaces a key of any type, and replies with the number of elements.
pub(super) fn store(db: Database<'_>, key: &Bytes, elements: &[Element]) -> Result<Reply> {
    db.delete(key)?;
    add_all(db, key, elements)?;
    Ok(elements.len().into())
}

fn sort_by_score(elements: &mut [Element]) {
    elements.sort_by(|a, b| a.1.partial_cmp(&b.1).unwrap_or(Ordering::Equal).then_with(|| a.0.cmp(&b.0)));
}

fn elements_reply(elements: Vec<Element>, with_scores: bool) -> Reply {
    let elements = elements.into_iter();
    match with_scores {
        true => Reply::Pairs(elements.map(|(member, score)| (member.into(), score.into())).collect()),
        false => Reply::array(elements.map(|(member, _)| member)),
    }
}
