//! `XREAD` and `XREADGROUP`.

use std::time::Duration;

use bytes::Bytes;

use super::group::{ConsumerGroup, PendingEntry};
use super::id::StreamId;
use super::stream::Stream;
use crate::args::Args;
use crate::context::Context;
use crate::error::{BlockedCommand, CommandError, Result, SYNTAX, WRONG_TYPE, quote};
use crate::number::parse_integer;
use crate::reply::{Protocol, Reply};
use crate::storage::KeyType;

#[derive(Default)]
struct ReadOptions<'a> {
    /// The names of the group and the consumer.
    group: Option<(&'a Bytes, &'a Bytes)>,
    count: Option<usize>,
    /// Zero means no limit.
    block: Option<Duration>,
    no_ack: bool,
    /// All arguments before the keys.
    words: &'a [Bytes],
    keys: &'a [Bytes],
    ids: &'a [Bytes],
}

impl<'a> ReadOptions<'a> {
    fn parse(args: &mut Args<'a>, has_group: bool) -> Result<Self> {
        let mut options = Self::default();
        let mut all = args.clone();
        while !args.keyword("STREAMS") {
            if args.keyword("COUNT") {
                options.count = args.integer()?.try_into().ok().filter(|count| *count > 0);
            } else if args.keyword("BLOCK") {
                options.block = Some(parse_timeout(args.bytes()?)?);
            } else if has_group && args.keyword("GROUP") {
                options.group = Some((args.bytes()?, args.bytes()?));
            } else if has_group && args.keyword("NOACK") {
                options.no_ack = true;
            } else {
                return Err(SYNTAX);
            }
        }
        if args.is_empty() || !args.len().is_multiple_of(2) {
            let name = args.name;
            let symbol = if has_group { '>' } else { '$' };
            return Err(CommandError::new(format!(
                "ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{symbol}' must be specified."
            )));
        }
        let words = all.take(all.len() - args.len())?;
        Ok(Self { words, keys: args.take(args.len() / 2)?, ids: args.rest(), ..options })
    }

    fn count(&self) -> usize {
        self.count.unwrap_or(usize::MAX)
    }

    fn blocked(&self, key_type: Option<KeyType>, repeat_as: Option<Vec<Bytes>>) -> CommandError {
        let keys = self.keys.to_vec();
        let timeout = self.block.filter(|timeout| !timeout.is_zero());
        let timeout_reply = Reply::NullArray;
        CommandError::Blocked(Box::new(BlockedCommand { keys, key_type, timeout, timeout_reply, repeat_as }))
    }
}

fn parse_timeout(text: &[u8]) -> Result<Duration> {
    let ms =
        parse_integer(text).ok_or(CommandError::fixed("ERR timeout is not an integer or out of range"))?;
    Ok(Duration::from_millis(ms.try_into().map_err(|_| CommandError::fixed("ERR timeout is negative"))?))
}

pub fn xread(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let options = ReadOptions::parse(args, false)?;
    let mut found = Vec::new();
    let mut resolved_ids = Vec::<Bytes>::new();
    for (key, id) in options.keys.iter().zip(options.ids) {
        // A command that has already waited ignores a key of another type.
        if context.resume_at.is_some()
            && context.db().info(key)?.is_some_and(|it| it.key_type != KeyType::Stream)
        {
            resolved_ids.push(id.clone());
            continue;
        }
        let stream = Stream::open(context.db(), key)?;
        let after = read_position(&stream, id)?;
        let entries = stream.after(after, options.count())?;
        if !entries.is_empty() {
            found.push((key.clone(), Reply::array(entries)));
        }
        resolved_ids.push(after.to_string().into());
    }
    if found.is_empty() && options.block.is_some() {
        let repeat_as = [&[args.name.into()], options.words, options.keys, &resolved_ids].concat();
        return Err(options.blocked(Some(KeyType::Stream), Some(repeat_as)));
    }
    Ok(streams_reply(context, found))
}

/// The id after which `XREAD` starts.
fn read_position(stream: &Stream<'_>, id: &[u8]) -> Result<StreamId> {
    match id {
        b"$" => Ok(stream.state()?.last_id),
        b"+" => Ok(stream.entries.last_id()?.and_then(StreamId::previous).unwrap_or(stream.state()?.last_id)),
        b">" => Err(CommandError::fixed(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
        )),
        _ => StreamId::parse(id),
    }
}

pub fn xreadgroup(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let options = ReadOptions::parse(args, true)?;
    let (name, consumer) =
        options.group.ok_or(CommandError::fixed("ERR Missing GROUP option for XREADGROUP"))?;
    let now = context.now_ms();
    let mut found = Vec::new();
    for (key, id) in options.keys.iter().zip(options.ids) {
        let group = open_group(context, key, name, &options)?;
        let reader = GroupReader { group: &group, consumer, now, options: &options };
        let entries = match id.as_ref() {
            b">" => Some(reader.deliver_new()?).filter(|entries| !entries.is_empty()),
            b"$" | b"+" => {
                let text = format!("ERR The {} ID is meaningless in the context of XREADGROUP", quote(id));
                return Err(CommandError::new(text));
            }
            _ => Some(reader.deliver_again(StreamId::parse(id)?)?),
        };
        let is_active = id.as_ref() == b">" && entries.is_some() && !options.no_ack;
        group.touch_consumer(consumer, now, is_active)?;
        found.extend(entries.map(|entries| (key.clone(), Reply::Array(entries))));
    }
    if found.is_empty() && options.block.is_some() && !context.is_nested.get() {
        if context.resume_at.is_some() {
            return Err(options.blocked(None, None));
        }
        // Blocking would undo the update of the consumer. So the first run commits the update, and later runs block.
        // The later runs write only if they deliver entries, so waiting readers cannot wake each other forever.
        context.unfinished.set(Some(Bytes::new()));
    }
    Ok(streams_reply(context, found))
}

fn open_group<'t>(
    context: &Context<'t>,
    key: &Bytes,
    name: &Bytes,
    options: &ReadOptions<'_>,
) -> Result<ConsumerGroup<'t>> {
    let key_type = context.db().info(key)?.map(|info| info.key_type);
    let is_stream = key_type == Some(KeyType::Stream);
    if is_stream && let Some(group) = Stream::open(context.db(), key)?.group(name)? {
        return Ok(group);
    }
    let error = match key_type {
        Some(KeyType::Stream) | None => CommandError::new(format!(
            "NOGROUP No such key '{}' or consumer group '{}' in XREADGROUP with GROUP option",
            quote(key),
            quote(name)
        )),
        Some(_) => WRONG_TYPE,
    };
    // A waiting client of Redis 7.0 recognizes a deleted stream by these words. Newer clients use the error code.
    Err(match error {
        CommandError::Reply(text) if !is_stream && options.block.is_some() => {
            CommandError::new(format!("{text} (the stream no longer exists, or never existed)"))
        }
        error => error,
    })
}

struct GroupReader<'a> {
    group: &'a ConsumerGroup<'a>,
    consumer: &'a Bytes,
    now: u64,
    options: &'a ReadOptions<'a>,
}

impl GroupReader<'_> {
    fn deliver_new(&self) -> Result<Vec<Reply>> {
        let Self { group, consumer, now, options } = *self;
        let entries = group.stream.after(group.position.last_delivered_id, options.count())?;
        if entries.is_empty() {
            return Ok(Vec::new());
        }
        let extent = group.stream.extent()?;
        let position =
            entries.iter().fold(group.position, |position, entry| extent.advance(position, entry.id));
        ConsumerGroup { position, ..group.clone() }.save()?;
        if !options.no_ack {
            for id in entries.iter().map(|entry| entry.id) {
                group.save_pending(&PendingEntry {
                    id,
                    consumer: consumer.clone(),
                    delivered_at: now,
                    deliveries: 1,
                })?;
            }
        }
        Ok(entries.into_iter().map(Reply::from).collect())
    }

    /// Delivers the pending entries of the consumer. A deleted entry has no fields.
    fn deliver_again(&self, after: StreamId) -> Result<Vec<Reply>> {
        let Self { group, consumer, now, options } = *self;
        let Some(start) = after.next() else { return Ok(Vec::new()) };
        let pending = group.pending_entries(Some(consumer), start..=StreamId::MAX)?.take(options.count());
        let deliver = |pending: PendingEntry| {
            let Some(entry) = group.stream.get(pending.id)? else {
                return Ok(Reply::Array(vec![pending.id.into(), Reply::NullArray]));
            };
            let deliveries = pending.deliveries.saturating_add(1);
            group.save_pending(&PendingEntry { delivered_at: now, deliveries, ..pending })?;
            Ok(entry.into())
        };
        pending.collect::<Result<Vec<_>>>()?.into_iter().map(deliver).collect()
    }
}

fn streams_reply(context: &Context<'_>, found: Vec<(Bytes, Reply)>) -> Reply {
    match context.protocol.get() {
        _ if found.is_empty() => Reply::NullArray,
        Protocol::Resp2 => {
            Reply::array(found.into_iter().map(|(key, entries)| Reply::Array(vec![key.into(), entries])))
        }
        Protocol::Resp3 => Reply::map(found),
    }
}
