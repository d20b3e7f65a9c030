//! Commands that add, remove and list entries.

use super::id::{INVALID_ID, StreamId};
use super::stream::{Stream, StreamState};
use super::trim::{TrimOptions, non_negative};
use crate::args::Args;
use crate::context::Context;
use crate::error::{CommandError, NO_SUCH_KEY, Result, SYNTAX};
use crate::reply::Reply;

/// The id argument of `XADD`.
#[derive(Clone, Copy)]
enum NewId {
    Automatic,
    InMillisecond(u64),
    Exact(StreamId),
}

impl NewId {
    fn parse(text: &[u8]) -> Result<Self> {
        match text {
            b"*" => Ok(Self::Automatic),
            [ms @ .., b'-', b'*'] if ms.contains(&b'-') => Err(INVALID_ID),
            [ms @ .., b'-', b'*'] => Ok(Self::InMillisecond(StreamId::parse(ms)?.ms)),
            _ => match StreamId::parse(text)? {
                StreamId::MIN => {
                    Err(CommandError::fixed("ERR The ID specified in XADD must be greater than 0-0"))
                }
                id => Ok(Self::Exact(id)),
            },
        }
    }

    fn resolve(self, last_id: StreamId, now: u64) -> Result<StreamId> {
        let exhausted = "ERR The stream has exhausted the last possible ID, unable to add more items";
        let lowest = last_id.next().ok_or(CommandError::fixed(exhausted))?;
        let first_from = |ms| lowest.max(StreamId { ms, sequence: 0 });
        let id = match self {
            Self::Automatic => Some(first_from(now)),
            Self::InMillisecond(ms) => Some(first_from(ms)).filter(|id| id.ms == ms),
            Self::Exact(id) => Some(id).filter(|id| *id >= lowest),
        };
        id.ok_or(CommandError::fixed(
            "ERR The ID specified in XADD is equal or smaller than the target stream top item",
        ))
    }
}

pub fn xadd(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let mut trim = TrimOptions::default();
    let mut creates_stream = true;
    loop {
        if args.keyword("NOMKSTREAM") {
            creates_stream = false;
        } else if !trim.parse_next(args)? {
            break;
        }
    }
    trim.validate()?;
    let (id, fields) = match (args.optional().map(|id| NewId::parse(id)).transpose()?, args.pairs()?) {
        (Some(id), pairs @ [_, ..]) => (id, pairs.as_flattened()),
        _ => return Err(CommandError::wrong_arity(args.name)),
    };
    let stream = Stream::open(context.db(), key)?;
    if !creates_stream && !stream.collection.exists()? {
        return Ok(Reply::Null);
    }
    let state = stream.state()?;
    let id = id.resolve(state.last_id, context.now_ms())?;
    stream.append([(id, fields)])?;
    stream.set_state(StreamState {
        last_id: id,
        entries_added: state.entries_added.saturating_add(1),
        ..state
    })?;
    trim.apply(context, &stream)?;
    Ok(id.into())
}

pub fn xtrim(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let mut trim = TrimOptions::default();
    while trim.parse_next(args)? {}
    args.end()?;
    trim.validate()?;
    Ok(trim.apply(context, &Stream::open(context.db(), key)?)?.into())
}

pub fn xdel(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let Some(stream) = Stream::existing(context.db(), args.bytes()?)? else { return Ok(Reply::Integer(0)) };
    let mut state = stream.state()?;
    let mut deleted = 0;
    for id in args.rest() {
        let id = StreamId::parse(id)?;
        if stream.entries.remove(id)?.is_some() {
            state.max_deleted_id = state.max_deleted_id.max(id);
            deleted += 1;
        }
    }
    if deleted > 0 {
        stream.set_state(state)?;
    }
    Ok(Reply::Integer(deleted))
}

pub fn xsetid(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let too_small = |what: &str, than: &str| {
        Err(CommandError::new(format!("ERR The {what} specified in XSETID is smaller than {than}")))
    };
    let key = args.bytes()?;
    let last_id = StreamId::parse(args.bytes()?)?;
    let mut entries_added = None;
    let mut max_deleted_id = StreamId::MIN;
    while !args.is_empty() {
        if args.keyword("ENTRIESADDED") {
            entries_added = Some(non_negative(args, "ERR entries_added must be positive")?);
        } else if args.keyword("MAXDELETEDID") {
            max_deleted_id = StreamId::parse(args.bytes()?)?;
        } else {
            return Err(SYNTAX);
        }
    }
    if last_id < max_deleted_id {
        return too_small("ID", "the provided max_deleted_entry_id");
    }
    let stream = Stream::existing(context.db(), key)?.ok_or(NO_SUCH_KEY)?;
    let old = stream.state()?;
    let entries_added = entries_added.unwrap_or(old.entries_added);
    if last_id < old.max_deleted_id {
        return too_small("ID", "current max_deleted_entry_id");
    }
    if Some(last_id) < stream.entries.last_id()? {
        return too_small("ID", "the target stream top item");
    }
    if entries_added < stream.len()? {
        return too_small("entries_added", "the target stream length");
    }
    let max_deleted_id = if max_deleted_id == StreamId::MIN { old.max_deleted_id } else { max_deleted_id };
    stream.set_state(StreamState { last_id, max_deleted_id, entries_added })?;
    Ok(Reply::OK)
}

pub fn xlen(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(Stream::open(context.db(), args.bytes()?)?.len()?.into())
}

pub fn xrange(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    range(context, args, false)
}

pub fn xrevrange(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    range(context, args, true)
}

fn range(context: &Context<'_>, args: &mut Args<'_>, is_reversed: bool) -> Result<Reply> {
    let key = args.bytes()?;
    let first = args.bytes()?;
    let second = args.bytes()?;
    let (start, end) = if is_reversed { (second, first) } else { (first, second) };
    let ids = StreamId::parse_start(start)?..=StreamId::parse_end(end)?;
    let mut count = usize::MAX;
    while args.keyword("COUNT") {
        count = args.integer()?.try_into().unwrap_or(0);
    }
    args.end()?;
    let stream = Stream::open(context.db(), key)?;
    if count == 0 && stream.collection.exists()? {
        return Ok(Reply::NullArray);
    }
    let entries: Result<Vec<_>> = if is_reversed {
        stream.range(ids)?.rev().take(count).collect()
    } else {
        stream.range(ids)?.take(count).collect()
    };
    entries.map(Reply::array)
}
