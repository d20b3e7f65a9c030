//! Lists. The elements are the values of tree 0, and all keys of that tree are empty.

mod pop;
mod search;

use std::ops::Range;

use bytes::Bytes;

use crate::args::{Args, index_range};
use crate::context::{Command, Context, KeyPositions, Scheduling};
use crate::error::{CommandError, NO_SUCH_KEY, Result, SYNTAX};
use crate::reply::Reply;
use crate::storage::{Database, Entry, KeyType, Tree};

pub const COMMANDS: &[Command] = &[
    Command::write("blmove", 6, pop::blmove, "Move an element between lists, or wait for one")
        .keys(1, 2, 1)
        .scheduled(Scheduling::Blocking),
    Command::write(
        "blmpop",
        -5,
        pop::blmpop,
        "Remove elements from the first non-empty list, or wait for some",
    )
    .key_positions(KeyPositions::Counted { count_at: 2, destination: false })
    .scheduled(Scheduling::Blocking),
    Command::write(
        "blpop",
        -3,
        |c, a| pop::blocking_pop(c, a, End::Left),
        "Remove the first element of a list, or wait for one",
    )
    .keys(1, -2, 1)
    .scheduled(Scheduling::Blocking),
    Command::write(
        "brpop",
        -3,
        |c, a| pop::blocking_pop(c, a, End::Right),
        "Remove the last element of a list, or wait for one",
    )
    .keys(1, -2, 1)
    .scheduled(Scheduling::Blocking),
    Command::write(
        "brpoplpush",
        4,
        pop::brpoplpush,
        "Move the last element to the start of a list, or wait for one",
    )
    .keys(1, 2, 1)
    .scheduled(Scheduling::Blocking),
    Command::read("lindex", 3, lindex, "Get the element at an index"),
    Command::write("linsert", 5, search::linsert, "Insert an element before or after another element"),
    Command::read("llen", 2, llen, "Count the elements of a list"),
    Command::write("lmove", 5, pop::lmove, "Move an element between lists").keys(1, 2, 1),
    Command::write("lmpop", -4, pop::lmpop, "Remove elements from the first non-empty list")
        .key_positions(KeyPositions::Counted { count_at: 1, destination: false }),
    Command::write("lpop", -2, |c, a| pop::pop(c, a, End::Left), "Remove and return the first elements"),
    Command::read("lpos", -3, search::lpos, "Find the indexes of an element"),
    Command::write("lpush", -3, |c, a| push(c, a, End::Left), "Add elements to the start of a list"),
    Command::write(
        "lpushx",
        -3,
        |c, a| push_existing(c, a, End::Left),
        "Add elements to the start of an existing list",
    ),
    Command::read("lrange", 4, lrange, "Get the elements between two indexes"),
    Command::write("lrem", 4, search::lrem, "Remove occurrences of an element"),
    Command::write("lset", 4, lset, "Replace the element at an index"),
    Command::write("ltrim", 4, ltrim, "Keep only the elements between two indexes"),
    Command::write("rpop", -2, |c, a| pop::pop(c, a, End::Right), "Remove and return the last elements"),
    Command::write("rpoplpush", 3, pop::rpoplpush, "Move the last element to the start of a list")
        .keys(1, 2, 1),
    Command::write("rpush", -3, |c, a| push(c, a, End::Right), "Add elements to the end of a list"),
    Command::write(
        "rpushx",
        -3,
        |c, a| push_existing(c, a, End::Right),
        "Add elements to the end of an existing list",
    ),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum End {
    Left,
    Right,
}

impl End {
    fn parse(args: &mut Args<'_>) -> Result<Self> {
        args.one_of(&[("left", Self::Left), ("right", Self::Right)]).ok_or(SYNTAX)
    }

    /// The ranks of up to `count` elements at this end of a list.
    fn ranks(self, count: u64, len: u64) -> Range<u64> {
        match self {
            Self::Left => 0..count.min(len),
            Self::Right => len.saturating_sub(count)..len,
        }
    }

    /// Iterates from this end to the other end.
    fn walk<T>(self, mut items: impl DoubleEndedIterator<Item = T>) -> impl Iterator<Item = T> {
        std::iter::from_fn(move || if self == Self::Left { items.next() } else { items.next_back() })
    }
}

pub(super) fn all(db: Database<'_>, key: &Bytes) -> Result<Vec<Bytes>> {
    range(db, key, 0..u64::MAX)
}

pub(super) fn range(db: Database<'_>, key: &Bytes, ranks: Range<u64>) -> Result<Vec<Bytes>> {
    elements(&open(db, key)?, ranks, End::Left)
}

pub(super) fn append(db: Database<'_>, key: &Bytes, elements: &[Bytes]) -> Result<()> {
    push_all(&open(db, key)?, elements, End::Right)
}

fn open<'t>(db: Database<'t>, key: &Bytes) -> Result<Tree<'t>> {
    Ok(db.collection(key, KeyType::List)?.tree(0))
}

fn elements(list: &Tree<'_>, ranks: Range<u64>, from: End) -> Result<Vec<Bytes>> {
    from.walk(list.entries(ranks)?).map(|entry| Ok(entry?.value)).collect()
}

fn push_all(list: &Tree<'_>, elements: &[Bytes], end: End) -> Result<()> {
    let entries = elements.iter().map(entry_of).map(Ok);
    if end == End::Left { list.insert_at(0, entries.rev()) } else { list.insert_at(u64::MAX, entries) }
}

fn entry_of(element: &Bytes) -> Entry {
    Entry { key: Bytes::new(), value: element.clone() }
}

/// A negative index counts from the end.
fn rank_of(index: i64, len: u64) -> Option<u64> {
    u64::try_from(index).ok().or_else(|| len.checked_add_signed(index)).filter(|rank| *rank < len)
}

fn push(context: &Context<'_>, args: &mut Args<'_>, end: End) -> Result<Reply> {
    let list = open(context.db(), args.bytes()?)?;
    push_all(&list, args.rest(), end)?;
    Ok(list.len()?.into())
}

fn push_existing(context: &Context<'_>, args: &mut Args<'_>, end: End) -> Result<Reply> {
    match open(context.db(), args.peek().ok_or(SYNTAX)?)?.len()? {
        0 => Ok(Reply::Integer(0)),
        _ => push(context, args, end),
    }
}

fn llen(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(open(context.db(), args.bytes()?)?.len()?.into())
}

fn lindex(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let list = open(context.db(), args.bytes()?)?;
    let Some(rank) = rank_of(args.integer()?, list.len()?) else { return Ok(Reply::Null) };
    Ok(list.entry_at(rank)?.map(|entry| entry.value).into())
}

fn lset(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let list = open(context.db(), args.bytes()?)?;
    let len = list.len()?;
    if len == 0 {
        return Err(NO_SUCH_KEY);
    }
    let rank = rank_of(args.integer()?, len).ok_or(CommandError::fixed("ERR index out of range"))?;
    list.replace_at(rank, &[], args.bytes()?)?;
    Ok(Reply::OK)
}

fn lrange(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let start = args.integer()?;
    let stop = args.integer()?;
    let list = open(context.db(), key)?;
    Ok(Reply::array(elements(&list, index_range(start, stop, list.len()?), End::Left)?))
}

fn ltrim(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let start = args.integer()?;
    let stop = args.integer()?;
    let list = open(context.db(), key)?;
    let kept = index_range(start, stop, list.len()?);
    if kept.is_empty() {
        context.db().delete(key)?;
    } else {
        list.remove_ranks(kept.end..u64::MAX)?;
        list.remove_ranks(0..kept.start)?;
    }
    Ok(Reply::OK)
}
