//! Commands for entries that were delivered, but not acknowledged.

use bytes::Bytes;

use super::group::{ConsumerGroup, PendingEntry};
use super::id::StreamId;
use super::stream::{Stream, StreamEntry};
use crate::args::Args;
use crate::context::Context;
use crate::error::{CommandError, Result, SYNTAX, quote};
use crate::number::parse_integer;
use crate::reply::Reply;

const DEFAULT_AUTOCLAIM_COUNT: usize = 100;
const MAX_AUTOCLAIM_COUNT: u64 = i64::MAX as u64 / 16;
/// `XAUTOCLAIM` examines at most this many pending entries for each entry that it may claim.
const AUTOCLAIM_SCAN_FACTOR: usize = 10;

pub fn xack(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let stream = Stream::open(context.db(), args.bytes()?)?;
    let Some(group) = stream.group(args.bytes()?)? else { return Ok(Reply::Integer(0)) };
    let acknowledge = |id: &Bytes| group.acknowledge(StreamId::parse(id)?).map(i64::from);
    args.rest().iter().map(acknowledge).sum::<Result<_>>().map(Reply::Integer)
}

pub fn xpending(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let name = args.bytes()?;
    if args.is_empty() {
        return summary(&open_group(context, key, name)?);
    }
    let min_idle = if args.keyword("IDLE") { args.integer()?.try_into().unwrap_or(0) } else { 0 };
    let start = args.bytes()?;
    let end = args.bytes()?;
    let count = args.integer()?.try_into().unwrap_or(0);
    let ids = StreamId::parse_start(start)?..=StreamId::parse_end(end)?;
    let consumer = args.optional();
    args.end()?;
    let group = open_group(context, key, name)?;
    let now = context.now_ms();
    let describe = |entry: PendingEntry| {
        let idle = entry.idle_ms(now);
        Reply::Array(vec![entry.id.into(), entry.consumer.into(), idle.into(), entry.deliveries.into()])
    };
    let entries = group.pending_entries(consumer, ids)?;
    let idle = entries.filter(|entry| !entry.as_ref().is_ok_and(|entry| entry.idle_ms(now) < min_idle));
    idle.take(count).map(|entry| entry.map(describe)).collect::<Result<_>>().map(Reply::Array)
}

fn summary(group: &ConsumerGroup<'_>) -> Result<Reply> {
    let mut consumers = Vec::new();
    for consumer in group.consumers()? {
        let count = group.pending_index(Some(&consumer.name)).len()?;
        if count > 0 {
            consumers.push(Reply::array([consumer.name, count.to_string().into()]));
        }
    }
    let consumers = if consumers.is_empty() { Reply::NullArray } else { Reply::Array(consumers) };
    let index = group.pending_index(None);
    Ok(Reply::Array(vec![index.len()?.into(), index.first_id()?.into(), index.last_id()?.into(), consumers]))
}

/// How `XCLAIM` and `XAUTOCLAIM` assign an entry.
struct ClaimOptions<'a> {
    consumer: &'a Bytes,
    min_idle: u64,
    now: u64,
    delivered_at: u64,
    deliveries: Option<u64>,
    just_id: bool,
}

enum ClaimOutcome {
    Claimed(Reply),
    /// The entry is no longer in the stream, so it is no longer pending either.
    Deleted,
    NotIdle,
}

impl<'a> ClaimOptions<'a> {
    fn parse(args: &mut Args<'a>, now: u64) -> Result<Self> {
        let consumer = args.bytes()?;
        let min_idle = integer_option(args, "min-idle-time")?.try_into().unwrap_or(0);
        Ok(Self { consumer, min_idle, now, delivered_at: now, deliveries: None, just_id: false })
    }

    fn attempt(&self, group: &ConsumerGroup<'_>, pending: &PendingEntry) -> Result<ClaimOutcome> {
        match group.stream.get(pending.id)? {
            None => group.acknowledge(pending.id).map(|_| ClaimOutcome::Deleted),
            Some(_) if pending.idle_ms(self.now) < self.min_idle => Ok(ClaimOutcome::NotIdle),
            Some(entry) => self.assign(group, entry, pending.deliveries).map(ClaimOutcome::Claimed),
        }
    }

    fn assign(
        &self,
        group: &ConsumerGroup<'_>,
        entry: StreamEntry,
        earlier_deliveries: u64,
    ) -> Result<Reply> {
        group.save_pending(&PendingEntry {
            id: entry.id,
            consumer: self.consumer.clone(),
            delivered_at: self.delivered_at,
            deliveries: self
                .deliveries
                .unwrap_or(earlier_deliveries.saturating_add(u64::from(!self.just_id))),
        })?;
        Ok(if self.just_id { entry.id.into() } else { entry.into() })
    }

    /// A time before 1970 or in the future counts as now.
    fn set_delivery_time(&mut self, time: Option<u64>) {
        self.delivered_at = time.unwrap_or(self.now).min(self.now);
    }
}

pub fn xclaim(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let mut group = open_group(context, args.bytes()?, args.bytes()?)?;
    let mut claim = ClaimOptions::parse(args, context.now_ms())?;
    let ids: Vec<_> = args.clone().rest().iter().map_while(|id| StreamId::parse(id).ok()).collect();
    args.take(ids.len())?;
    let (is_forced, last_id) = parse_claim_options(args, &mut claim)?;
    if last_id > group.position.last_delivered_id {
        group.position.last_delivered_id = last_id;
        group.save()?;
    }
    let mut claimed = Vec::new();
    for id in ids {
        if let Some(pending) = group.pending_entry(id)? {
            if let ClaimOutcome::Claimed(reply) = claim.attempt(&group, &pending)? {
                claimed.push(reply);
            }
        } else if is_forced && let Some(entry) = group.stream.get(id)? {
            claimed.push(claim.assign(&group, entry, 1)?);
        }
    }
    group.touch_consumer(claim.consumer, claim.now, !claimed.is_empty())?;
    Ok(Reply::Array(claimed))
}

/// Returns the options `FORCE` and `LASTID`.
fn parse_claim_options(args: &mut Args<'_>, claim: &mut ClaimOptions<'_>) -> Result<(bool, StreamId)> {
    let mut is_forced = false;
    let mut last_id = StreamId::MIN;
    while let Some(option) = args.peek() {
        if args.keyword("FORCE") {
            is_forced = true;
        } else if args.keyword("JUSTID") {
            claim.just_id = true;
        } else if args.keyword("IDLE") {
            claim.set_delivery_time(claim.now.checked_sub_signed(integer_option(args, "IDLE option")?));
        } else if args.keyword("TIME") {
            claim.set_delivery_time(integer_option(args, "TIME option")?.try_into().ok());
        } else if args.keyword("RETRYCOUNT") {
            claim.deliveries = integer_option(args, "RETRYCOUNT option")?.try_into().ok();
        } else if args.keyword("LASTID") {
            last_id = StreamId::parse(args.bytes()?)?;
        } else {
            return Err(CommandError::new(format!("ERR Unrecognized XCLAIM option '{}'", quote(option))));
        }
    }
    Ok((is_forced, last_id))
}

pub fn xautoclaim(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let name = args.bytes()?;
    let mut claim = ClaimOptions::parse(args, context.now_ms())?;
    let mut start = Some(StreamId::parse_start(args.bytes()?)?);
    let mut count = DEFAULT_AUTOCLAIM_COUNT;
    while !args.is_empty() {
        if args.keyword("JUSTID") {
            claim.just_id = true;
        } else if args.keyword("COUNT") {
            count = parse_autoclaim_count(args)?;
        } else {
            return Err(SYNTAX);
        }
    }
    let group = open_group(context, key, name)?;
    let mut claimed = Vec::new();
    let mut deleted = Vec::new();
    let mut attempts = 0..count.saturating_mul(AUTOCLAIM_SCAN_FACTOR);
    let cursor = loop {
        let Some(pending) = first_pending(&group, start)? else { break StreamId::MIN };
        if attempts.next().is_none() || claimed.len() + deleted.len() == count {
            break pending.id;
        }
        match claim.attempt(&group, &pending)? {
            ClaimOutcome::Claimed(reply) => claimed.push(reply),
            ClaimOutcome::Deleted => deleted.push(pending.id),
            ClaimOutcome::NotIdle => {}
        }
        start = pending.id.next();
    };
    group.touch_consumer(claim.consumer, claim.now, !claimed.is_empty())?;
    Ok(Reply::Array(vec![cursor.into(), Reply::Array(claimed), Reply::array(deleted)]))
}

fn parse_autoclaim_count(args: &mut Args<'_>) -> Result<usize> {
    let error = "ERR COUNT must be > 0";
    match args.at_least(1, error)? {
        count @ ..=MAX_AUTOCLAIM_COUNT => Ok(count as usize),
        _ => Err(CommandError::fixed(error)),
    }
}

fn first_pending(group: &ConsumerGroup<'_>, start: Option<StreamId>) -> Result<Option<PendingEntry>> {
    let Some(start) = start else { return Ok(None) };
    group.pending_entries(None, start..=StreamId::MAX)?.next().transpose()
}

fn integer_option(args: &mut Args<'_>, what: &str) -> Result<i64> {
    parse_integer(args.bytes()?).ok_or_else(|| {
        CommandError::new(format!("ERR Invalid {what} argument for {}", args.name.to_uppercase()))
    })
}

fn open_group<'t>(context: &Context<'t>, key: &Bytes, name: &Bytes) -> Result<ConsumerGroup<'t>> {
    Stream::open(context.db(), key)?.group(name)?.ok_or_else(|| {
        CommandError::new(format!("NOGROUP No such key '{}' or consumer group '{}'", quote(key), quote(name)))
    })
}
