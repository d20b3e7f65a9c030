//! Consumer groups, their consumers and their pending entries.

use std::ops::RangeInclusive;

use bytes::{Buf, Bytes};

use super::id::{ALL_IDS, StreamId};
use super::stream::{IdIndex, Stream, decode, put_sized};
use crate::error::{CommandError, DAMAGED, Result, quote};
use crate::storage::{Entry, Tree};

const GROUPS_TREE: usize = 1;
const CONSUMERS_TREE: usize = 2;
const PENDING_TREE: usize = 3;
/// Each group indexes its pending entries twice: by id and by consumer. These key bytes select the index.
const BY_ID: u8 = 0;
const BY_CONSUMER: u8 = 1;
const UNKNOWN: u64 = u64::MAX;
/// The minimum time between updates of `seen_at` for an idle consumer. Without it, each poll would be a write.
const SEEN_INTERVAL_MS: u64 = 1000;

#[derive(Clone, derive_more::Debug)]
#[debug("Group")]
pub struct ConsumerGroup<'t> {
    pub stream: Stream<'t>,
    pub name: Bytes,
    pub position: GroupPosition,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupPosition {
    pub last_delivered_id: StreamId,
    /// How many entries were added to the stream up to that id. Deletions can make this number unknown.
    pub entries_read: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Consumer")]
pub struct Consumer {
    pub name: Bytes,
    /// When the consumer last asked for entries.
    pub seen_at: u64,
    /// When the consumer last received a pending entry.
    pub active_at: Option<u64>,
}

/// An entry that was delivered, but not acknowledged.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("PendingEntry")]
pub struct PendingEntry {
    pub id: StreamId,
    pub consumer: Bytes,
    pub delivered_at: u64,
    pub deliveries: u64,
}

impl<'t> Stream<'t> {
    pub fn group(&self, name: &Bytes) -> Result<Option<ConsumerGroup<'t>>> {
        let value = self.collection.tree(GROUPS_TREE).get(name)?;
        value.map(|value| self.decode_group(Entry { key: name.clone(), value })).transpose()
    }

    pub fn required_group(&self, key: &[u8], name: &Bytes) -> Result<ConsumerGroup<'t>> {
        self.group(name)?.ok_or_else(|| {
            CommandError::new(format!(
                "NOGROUP No such consumer group '{}' for key name '{}'",
                quote(name),
                quote(key)
            ))
        })
    }

    pub fn groups(&self) -> Result<Vec<ConsumerGroup<'t>>> {
        self.collection
            .tree(GROUPS_TREE)
            .entries(0..u64::MAX)?
            .map(|entry| self.decode_group(entry?))
            .collect()
    }

    pub fn group_count(&self) -> Result<u64> {
        self.collection.tree(GROUPS_TREE).len()
    }

    fn decode_group(&self, entry: Entry) -> Result<ConsumerGroup<'t>> {
        let position = decode(entry.value, |bytes| {
            let last_delivered_id = bytes.try_get_u128()?.into();
            Ok(GroupPosition { last_delivered_id, entries_read: known(bytes.try_get_u64()?) })
        })?;
        Ok(ConsumerGroup { stream: self.clone(), name: entry.key, position })
    }
}

impl<'t> ConsumerGroup<'t> {
    pub fn save(&self) -> Result<()> {
        let GroupPosition { last_delivered_id, entries_read } = self.position;
        let value = [last_delivered_id.to_bytes().as_slice(), &entries_read.unwrap_or(UNKNOWN).to_be_bytes()]
            .concat();
        self.tree(GROUPS_TREE).insert(&self.name, &value).map(drop)
    }

    pub fn destroy(&self) -> Result<()> {
        for tree in [self.tree(CONSUMERS_TREE), self.tree(PENDING_TREE)] {
            tree.remove_ranks(tree.ranks_with_prefix(&self.key(&[]))?)?;
        }
        self.tree(GROUPS_TREE).remove(&self.name).map(drop)
    }

    pub fn consumer(&self, name: &Bytes) -> Result<Option<Consumer>> {
        let value = self.tree(CONSUMERS_TREE).get(&self.key(name))?;
        value.map(|value| Consumer::decode(name.clone(), value)).transpose()
    }

    pub fn consumers(&self) -> Result<Vec<Consumer>> {
        let tree = self.tree(CONSUMERS_TREE);
        let prefix = self.key(&[]);
        let consumer = |Entry { key, value }| {
            Consumer::decode(key.slice_ref(key.strip_prefix(prefix.as_slice()).ok_or(DAMAGED)?), value)
        };
        tree.entries(tree.ranks_with_prefix(&prefix)?)?.map(|entry| consumer(entry?)).collect()
    }

    pub fn consumer_count(&self) -> Result<u64> {
        let ranks = self.tree(CONSUMERS_TREE).ranks_with_prefix(&self.key(&[]))?;
        Ok(ranks.end - ranks.start)
    }

    pub fn save_consumer(&self, consumer: &Consumer) -> Result<()> {
        let times = [consumer.seen_at, consumer.active_at.unwrap_or(UNKNOWN)].map(u64::to_be_bytes);
        self.tree(CONSUMERS_TREE).insert(&self.key(&consumer.name), times.as_flattened()).map(drop)
    }

    /// Records a request of a consumer, and creates the consumer if necessary.
    pub fn touch_consumer(&self, name: &Bytes, now: u64, is_active: bool) -> Result<()> {
        let active_at = match self.consumer(name)? {
            _ if is_active => Some(now),
            Some(consumer) if now.saturating_sub(consumer.seen_at) < SEEN_INTERVAL_MS => return Ok(()),
            consumer => consumer.and_then(|consumer| consumer.active_at),
        };
        self.save_consumer(&Consumer { name: name.clone(), seen_at: now, active_at })
    }

    /// Also removes the pending entries of the consumer, and returns their number.
    pub fn delete_consumer(&self, name: &Bytes) -> Result<usize> {
        let pending: Vec<_> = self.pending_index(Some(name)).range(ALL_IDS)?.collect::<Result<_>>()?;
        pending.iter().try_for_each(|(id, _)| self.acknowledge(*id).map(drop))?;
        self.tree(CONSUMERS_TREE).remove(&self.key(name))?;
        Ok(pending.len())
    }

    /// The pending entries of one consumer, or of the whole group.
    pub fn pending_index(&self, consumer: Option<&Bytes>) -> IdIndex<'t> {
        let mut prefix = self.key(&[if consumer.is_some() { BY_CONSUMER } else { BY_ID }]);
        if let Some(consumer) = consumer {
            put_sized(&mut prefix, consumer);
        }
        IdIndex { tree: self.tree(PENDING_TREE), prefix }
    }

    pub fn pending_entry(&self, id: StreamId) -> Result<Option<PendingEntry>> {
        self.pending_index(None).get(id)?.map(|value| PendingEntry::decode(id, value)).transpose()
    }

    pub fn pending_entries(
        &self,
        consumer: Option<&Bytes>,
        ids: RangeInclusive<StreamId>,
    ) -> Result<impl Iterator<Item = Result<PendingEntry>>> {
        Ok(self.pending_index(consumer).range(ids)?.map(move |found| match found? {
            (id, _) if consumer.is_some() => self.pending_entry(id)?.ok_or(DAMAGED),
            (id, value) => PendingEntry::decode(id, value),
        }))
    }

    /// If the entry is pending for another consumer, that consumer loses it.
    pub fn save_pending(&self, entry: &PendingEntry) -> Result<()> {
        let numbers = [entry.delivered_at, entry.deliveries].map(u64::to_be_bytes);
        let value = [numbers.as_flattened(), &entry.consumer].concat();
        if let Some(previous) = self.pending_index(None).insert(entry.id, &value)? {
            let owner = PendingEntry::decode(entry.id, previous)?.consumer;
            if owner == entry.consumer {
                return Ok(());
            }
            self.pending_index(Some(&owner)).remove(entry.id)?;
        }
        self.pending_index(Some(&entry.consumer)).insert(entry.id, &[]).map(drop)
    }

    /// Returns whether the entry was pending.
    pub fn acknowledge(&self, id: StreamId) -> Result<bool> {
        let Some(value) = self.pending_index(None).remove(id)? else { return Ok(false) };
        self.pending_index(Some(&PendingEntry::decode(id, value)?.consumer)).remove(id)?;
        Ok(true)
    }

    fn tree(&self, index: usize) -> Tree<'t> {
        self.stream.collection.tree(index)
    }

    fn key(&self, suffix: &[u8]) -> Vec<u8> {
        let mut key = Vec::new();
        put_sized(&mut key, &self.name);
        key.extend_from_slice(suffix);
        key
    }
}

impl Consumer {
    fn decode(name: Bytes, value: Bytes) -> Result<Self> {
        decode(value, |bytes| {
            Ok(Self { name, seen_at: bytes.try_get_u64()?, active_at: known(bytes.try_get_u64()?) })
        })
    }
}

impl PendingEntry {
    pub fn idle_ms(&self, now: u64) -> u64 {
        now.saturating_sub(self.delivered_at)
    }

    fn decode(id: StreamId, value: Bytes) -> Result<Self> {
        decode(value, |bytes| {
            let delivered_at = bytes.try_get_u64()?;
            let deliveries = bytes.try_get_u64()?;
            Ok(Self { id, delivered_at, deliveries, consumer: bytes.clone() })
        })
    }
}

fn known(number: u64) -> Option<u64> {
    (number != UNKNOWN).then_some(number)
}
