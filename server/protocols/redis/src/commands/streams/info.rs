//! The subcommands of `XINFO`.

use bytes::Bytes;

use super::NODE_ENTRIES;
use super::group::{Consumer, ConsumerGroup, PendingEntry};
use super::id::ALL_IDS;
use super::lag::StreamExtent;
use super::stream::Stream;
use crate::args::Args;
use crate::context::Context;
use crate::error::{NO_SUCH_KEY, Result};
use crate::reply::Reply;

/// How many entries of each list `XINFO STREAM FULL` shows by default.
const DEFAULT_COUNT: usize = 10;
const NEVER: Reply = Reply::Integer(-1);

type InfoField = (&'static str, Reply);

pub fn stream(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let stream = open(context, args.bytes()?)?;
    let full_count = args.keyword("FULL").then(|| parse_count(args)).transpose()?;
    args.end()?;
    let extent = stream.extent()?;
    let nodes = extent.len.div_ceil(NODE_ENTRIES);
    let mut fields: Vec<InfoField> = vec![
        ("length", extent.len.into()),
        ("radix-tree-keys", nodes.into()),
        ("radix-tree-nodes", (nodes + 1).into()),
        ("last-generated-id", extent.state.last_id.into()),
        ("max-deleted-entry-id", extent.state.max_deleted_id.into()),
        ("entries-added", extent.state.entries_added.into()),
        ("recorded-first-entry-id", extent.first_id.into()),
    ];
    match full_count {
        None => fields.extend([
            ("groups", stream.group_count()?.into()),
            ("first-entry", stream.range(ALL_IDS)?.next().transpose()?.into()),
            ("last-entry", stream.range(ALL_IDS)?.next_back().transpose()?.into()),
        ]),
        Some(count) => fields.extend([
            ("entries", array(stream.range(ALL_IDS)?.take(count))?),
            ("groups", array(stream.groups()?.iter().map(|group| full_group(group, &extent, count)))?),
        ]),
    }
    Ok(Reply::map(fields))
}

fn parse_count(args: &mut Args<'_>) -> Result<usize> {
    if !args.keyword("COUNT") {
        return Ok(DEFAULT_COUNT);
    }
    Ok(match args.integer()? {
        0 => usize::MAX,
        count => count.try_into().unwrap_or(DEFAULT_COUNT),
    })
}

fn full_group(group: &ConsumerGroup<'_>, extent: &StreamExtent, count: usize) -> Result<Reply> {
    let describe = |PendingEntry { id, consumer, delivered_at, deliveries }| {
        Reply::Array(vec![id.into(), consumer.into(), delivered_at.into(), deliveries.into()])
    };
    let mut fields: Vec<InfoField> = vec![("name", group.name.clone().into())];
    fields.extend(position_fields(group, extent));
    fields.extend([
        ("pel-count", group.pending_index(None).len()?.into()),
        (
            "pending",
            array(group.pending_entries(None, ALL_IDS)?.take(count).map(|entry| entry.map(describe)))?,
        ),
        (
            "consumers",
            array(group.consumers()?.iter().map(|consumer| full_consumer(group, consumer, count)))?,
        ),
    ]);
    Ok(Reply::map(fields))
}

fn full_consumer(group: &ConsumerGroup<'_>, consumer: &Consumer, count: usize) -> Result<Reply> {
    let describe = |PendingEntry { id, delivered_at, deliveries, .. }| {
        Reply::Array(vec![id.into(), delivered_at.into(), deliveries.into()])
    };
    let pending = group.pending_entries(Some(&consumer.name), ALL_IDS)?.take(count);
    Ok(Reply::map([
        ("name", consumer.name.clone().into()),
        ("seen-time", consumer.seen_at.into()),
        ("active-time", consumer.active_at.map_or(NEVER, Reply::from)),
        ("pel-count", group.pending_index(Some(&consumer.name)).len()?.into()),
        ("pending", array(pending.map(|entry| entry.map(describe)))?),
    ]))
}

pub fn groups(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let stream = open(context, args.bytes()?)?;
    let extent = stream.extent()?;
    array(stream.groups()?.iter().map(|group| {
        let fields: [InfoField; 3] = [
            ("name", group.name.clone().into()),
            ("consumers", group.consumer_count()?.into()),
            ("pending", group.pending_index(None).len()?.into()),
        ];
        Ok(Reply::map(fields.into_iter().chain(position_fields(group, &extent))))
    }))
}

pub fn consumers(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let group = open(context, key)?.required_group(key, args.bytes()?)?;
    let since = |time: u64| Reply::from(context.now_ms().saturating_sub(time));
    array(group.consumers()?.iter().map(|consumer| {
        Ok(Reply::map([
            ("name", consumer.name.clone().into()),
            ("pending", group.pending_index(Some(&consumer.name)).len()?.into()),
            ("idle", since(consumer.seen_at)),
            ("inactive", consumer.active_at.map_or(NEVER, since)),
        ]))
    }))
}

fn position_fields(group: &ConsumerGroup<'_>, extent: &StreamExtent) -> [InfoField; 3] {
    [
        ("last-delivered-id", group.position.last_delivered_id.into()),
        ("entries-read", group.position.entries_read.into()),
        ("lag", extent.lag(group.position).into()),
    ]
}

fn array<T: Into<Reply>>(items: impl Iterator<Item = Result<T>>) -> Result<Reply> {
    items.collect::<Result<Vec<T>>>().map(Reply::array)
}

fn open<'t>(context: &Context<'t>, key: &Bytes) -> Result<Stream<'t>> {
    Stream::existing(context.db(), key)?.ok_or(NO_SUCH_KEY)
}
