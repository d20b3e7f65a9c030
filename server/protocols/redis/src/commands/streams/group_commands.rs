//! The subcommands of `XGROUP`.

use bytes::Bytes;

use super::group::{ConsumerGroup, GroupPosition};
use super::id::StreamId;
use super::stream::Stream;
use crate::args::Args;
use crate::context::Context;
use crate::error::{CommandError, Result};
use crate::reply::Reply;

const MISSING_KEY: CommandError = CommandError::fixed(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM \
     option to create an empty stream automatically.",
);

pub fn create(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let name = args.bytes()?;
    let id = args.bytes()?;
    let mut creates_stream = args.keyword("MKSTREAM");
    let entries_read = parse_entries_read(args)?;
    creates_stream |= args.keyword("MKSTREAM");
    args.end()?;
    let stream = Stream::open(context.db(), key)?;
    if !creates_stream && !stream.collection.exists()? {
        return Err(MISSING_KEY);
    }
    let last_delivered_id = if id == "$" { stream.state()?.last_id } else { StreamId::parse(id)? };
    if stream.group(name)?.is_some() {
        return Err(CommandError::fixed("BUSYGROUP Consumer Group name already exists"));
    }
    ConsumerGroup { stream, name: name.clone(), position: GroupPosition { last_delivered_id, entries_read } }
        .save()?;
    Ok(Reply::OK)
}

pub fn set_id(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let group = open_group(context, args)?;
    let id = args.bytes()?;
    let entries_read = parse_entries_read(args)?;
    args.end()?;
    let last_delivered_id =
        if id == "$" { group.stream.state()?.last_id } else { StreamId::parse_bound(id, 0)? };
    ConsumerGroup { position: GroupPosition { last_delivered_id, entries_read }, ..group }.save()?;
    Ok(Reply::OK)
}

pub fn destroy(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let group = open_stream(context, args.bytes()?)?.group(args.bytes()?)?;
    Ok(group.map(|group| group.destroy()).transpose()?.is_some().into())
}

pub fn create_consumer(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let group = open_group(context, args)?;
    let name = args.bytes()?;
    let is_new = group.consumer(name)?.is_none();
    if is_new {
        group.touch_consumer(name, context.now_ms(), false)?;
    }
    Ok(is_new.into())
}

pub fn delete_consumer(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(open_group(context, args)?.delete_consumer(args.bytes()?)?.into())
}

fn parse_entries_read(args: &mut Args<'_>) -> Result<Option<u64>> {
    if !args.keyword("ENTRIESREAD") {
        return Ok(None);
    }
    match args.integer()? {
        ..-1 => Err(CommandError::fixed("ERR value for ENTRIESREAD must be positive or -1")),
        count => Ok(count.try_into().ok()),
    }
}

fn open_stream<'t>(context: &Context<'t>, key: &Bytes) -> Result<Stream<'t>> {
    Stream::existing(context.db(), key)?.ok_or(MISSING_KEY)
}

fn open_group<'t>(context: &Context<'t>, args: &mut Args<'_>) -> Result<ConsumerGroup<'t>> {
    let key = args.bytes()?;
    open_stream(context, key)?.required_group(key, args.bytes()?)
}
