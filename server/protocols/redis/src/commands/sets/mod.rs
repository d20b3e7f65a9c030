//! Sets. The members are the keys of tree 0, and all values of that tree are empty.

mod combine;

use bytes::Bytes;

use self::combine::{difference, intersection, reply_with, sintercard, store, union};
use super::sampling::{SampleSize, sample};
use super::scan::{ScanOptions, scan_reply, scan_tree};
use crate::args::Args;
use crate::context::{Command, Context, KeyPositions};
use crate::error::Result;
use crate::number::parse_integer;
use crate::reply::Reply;
use crate::storage::{Database, Entry, KeyType, Tree};

/// Redis returns a set of up to this many integers in numeric order. Applications have come to rely on that.
const MAX_ORDERED_INTEGERS: usize = 512;

pub const COMMANDS: &[Command] = &[
    Command::write("sadd", -3, sadd, "Add members to a set"),
    Command::read("scard", 2, scard, "Count the members of a set"),
    Command::read(
        "sdiff",
        -2,
        |c, a| reply_with(c, a, difference),
        "Get the members that only the first set has",
    )
    .keys(1, -1, 1),
    Command::write(
        "sdiffstore",
        -3,
        |c, a| store(c, a, difference),
        "Store the members that only the first set has",
    )
    .keys(1, -1, 1),
    Command::read("sinter", -2, |c, a| reply_with(c, a, intersection), "Get the members that all sets have")
        .keys(1, -1, 1),
    Command::read("sintercard", -3, sintercard, "Count the members that all sets have")
        .key_positions(KeyPositions::Counted { count_at: 1, destination: false }),
    Command::write(
        "sinterstore",
        -3,
        |c, a| store(c, a, intersection),
        "Store the members that all sets have",
    )
    .keys(1, -1, 1),
    Command::read("sismember", 3, sismember, "Check whether a set has a member"),
    Command::read("smembers", 2, smembers, "Get all members of a set"),
    Command::read("smismember", -3, smismember, "Check which of the given members a set has"),
    Command::write("smove", 4, smove, "Move a member to another set").keys(1, 2, 1),
    Command::write("spop", -2, spop, "Remove and return random members"),
    Command::read("srandmember", -2, srandmember, "Get random members"),
    Command::write("srem", -3, srem, "Remove members from a set"),
    Command::read("sscan", -3, sscan, "Get the members of a set, page by page"),
    Command::read("sunion", -2, |c, a| reply_with(c, a, union), "Get the members that any of the sets has")
        .keys(1, -1, 1),
    Command::write(
        "sunionstore",
        -3,
        |c, a| store(c, a, union),
        "Store the members that any of the sets has",
    )
    .keys(1, -1, 1),
];

pub(super) fn all(db: Database<'_>, key: &Bytes) -> Result<Vec<Bytes>> {
    Ok(in_reply_order(members(&open(db, key)?)?.collect::<Result<_>>()?))
}

pub(super) fn add_all(db: Database<'_>, key: &Bytes, members: &[Bytes]) -> Result<()> {
    add(&open(db, key)?, members).map(drop)
}

fn open<'t>(db: Database<'t>, key: &Bytes) -> Result<Tree<'t>> {
    Ok(db.collection(key, KeyType::Set)?.tree(0))
}

fn members<'t>(set: &Tree<'t>) -> Result<impl Iterator<Item = Result<Bytes>> + use<'t>> {
    Ok(set.entries(0..u64::MAX)?.map(|entry| Ok(entry?.key)))
}

fn members_of(entries: Vec<Entry>) -> Vec<Bytes> {
    entries.into_iter().map(|entry| entry.key).collect()
}

fn contains(set: &Tree<'_>, member: &[u8]) -> Result<bool> {
    Ok(set.get(member)?.is_some())
}

/// Returns the number of new members. Writes nothing if there are none.
fn add(set: &Tree<'_>, members: &[Bytes]) -> Result<u64> {
    set.set_all(members.iter().map(|member| (member.clone(), Some(Bytes::new()))))
}

/// Returns the number of removed members.
fn remove(set: &Tree<'_>, members: &[Bytes]) -> Result<u64> {
    set.set_all(members.iter().map(|member| (member.clone(), None)))
}

fn in_reply_order(mut members: Vec<Bytes>) -> Vec<Bytes> {
    if members.len() <= MAX_ORDERED_INTEGERS && members.iter().all(|member| parse_integer(member).is_some()) {
        members.sort_by_cached_key(|member| parse_integer(member));
    }
    members
}

fn set_reply(members: Vec<Bytes>) -> Reply {
    Reply::Set(members.into_iter().map(Reply::Bulk).collect())
}

fn sadd(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let set = open(context.db(), args.bytes()?)?;
    Ok(add(&set, args.rest())?.into())
}

fn srem(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let set = open(context.db(), args.bytes()?)?;
    Ok(remove(&set, args.rest())?.into())
}

fn scard(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(open(context.db(), args.bytes()?)?.len()?.into())
}

fn sismember(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(contains(&open(context.db(), args.bytes()?)?, args.bytes()?)?.into())
}

fn smismember(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let set = open(context.db(), args.bytes()?)?;
    Reply::try_array(args.rest().iter().map(|member| contains(&set, member)))
}

fn smembers(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(set_reply(all(context.db(), args.bytes()?)?))
}

fn smove(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let source_key = args.bytes()?;
    let destination_key = args.bytes()?;
    let member = args.bytes()?;
    let source = open(context.db(), source_key)?;
    // Redis does not check the type of the destination if the source is missing.
    if source_key == destination_key || source.len()? == 0 {
        return Ok(contains(&source, member)?.into());
    }
    let destination = open(context.db(), destination_key)?;
    let was_member = source.remove(member)?.is_some();
    if was_member {
        add(&destination, std::slice::from_ref(member))?;
    }
    Ok(was_member.into())
}

fn spop(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    if args.is_empty() {
        return Ok(take_random(context, key, 1)?.pop().into());
    }
    let count = args.at_least(0, "ERR value is out of range, must be positive")?;
    args.end()?;
    Ok(set_reply(take_random(context, key, count)?))
}

fn take_random(context: &Context<'_>, key: &Bytes, count: u64) -> Result<Vec<Bytes>> {
    let set = open(context.db(), key)?;
    let taken = members_of(sample(context, &set, SampleSize::Distinct(count))?);
    if count >= set.len()? {
        context.db().delete(key)?;
    } else {
        remove(&set, &taken)?;
    }
    Ok(taken)
}

fn srandmember(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let choose = |size| sample(context, &open(context.db(), key)?, size).map(members_of);
    if args.is_empty() {
        return Ok(choose(SampleSize::Distinct(1))?.pop().into());
    }
    let size = SampleSize::parse(args)?;
    args.end()?;
    Ok(Reply::array(choose(size)?))
}

fn sscan(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let options = ScanOptions::parse(context, args, |_| Ok(false))?;
    let (cursor, entries) = scan_tree(context, key, &open(context.db(), key)?, &options)?;
    Ok(scan_reply(cursor, in_reply_order(members_of(entries)).into_iter().map(Reply::Bulk).collect()))
}
