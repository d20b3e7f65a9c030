//! Streams in RDB.
//!
//! The entries are stored in nodes. A node has a base id and a listpack:
//!
//! ```text
//! listpack  live entries ‖ deleted entries ‖ number of shared fields ‖ shared field names ‖ 0 ‖ entry ‖ ...
//! entry     flags ‖ ms − base ‖ sequence − base ‖ fields ‖ number of elements in the entry
//! fields    number of fields ‖ name ‖ value ‖ ...,  or only the values of the shared fields
//! ```

use std::collections::{BTreeMap, HashMap};

use bytes::{Buf, BufMut, Bytes};

use super::compact::ListpackWriter;
use super::rdb::{RdbReader, put_length, put_sequence, put_string};
use crate::commands::streams::{
    Consumer, GroupContent, GroupPosition, NODE_ENTRIES, PendingEntry, StreamContent, StreamEntry, StreamId,
    StreamState,
};
use crate::number::parse_integer;

const DELETED: i64 = 1;
const SHARED_FIELDS: i64 = 2;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum StreamFormat {
    Original,
    /// Adds the counters for the lag of groups.
    WithCounters,
    /// Also adds the time at which a consumer was last active.
    WithActivity,
    /// Also adds the ids with which `XADD IDMP` finds duplicates. They are skipped.
    WithProducers,
    /// Also adds the entries that `XNACK` has released.
    WithReleases,
}

impl RdbReader<'_> {
    pub fn stream(&mut self, format: StreamFormat) -> Option<StreamContent> {
        let entries: Vec<_> = self.sequence(Self::node)?.into_iter().flatten().collect();
        let len = self.length()?;
        let last_id = self.id()?;
        let mut state = StreamState { last_id, max_deleted_id: StreamId::MIN, entries_added: len };
        if format >= StreamFormat::WithCounters {
            let _first_id = self.id()?;
            (state.max_deleted_id, state.entries_added) = (self.id()?, self.length()?);
        }
        let mut content = StreamContent { state, entries, groups: Vec::new() };
        content.groups = self.sequence(|reader| reader.group(format, &content))?;
        if format >= StreamFormat::WithProducers {
            let _limits = (self.length()?, self.length()?);
            self.sequence(|producer| {
                producer.string()?;
                producer.sequence(|entry| entry.string().and_then(|_| entry.id()).map(drop)).map(drop)
            })?;
            let _counters = (self.length()?, self.length()?);
        }
        let is_valid = len == content.entries.len() as u64
            && content.entries.is_sorted_by(|earlier, later| earlier.id < later.id)
            && content.entries.last().is_none_or(|entry| entry.id <= last_id);
        is_valid.then_some(content)
    }

    fn node(&mut self) -> Option<Vec<StreamEntry>> {
        let base = self.nested()?.raw_id()?;
        let mut elements = NodeElements(self.listpack()?.into_iter());
        let _entry_counts = elements.take(2)?;
        let shared_names = elements.counted(1)?;
        let _separator = elements.integer()?;
        let mut entries = Vec::new();
        while let Some(flags) = elements.0.next() {
            let flags = parse_integer(&flags)?;
            let ms = base.ms.wrapping_add_signed(elements.integer()?);
            let id = StreamId { ms, sequence: base.sequence.wrapping_add_signed(elements.integer()?) };
            let fields = if flags & SHARED_FIELDS == 0 {
                elements.counted(2)?
            } else {
                shared_names.iter().try_for_each(|name| self.budget.charge(name.len()))?;
                let values = elements.take(shared_names.len())?;
                shared_names.iter().cloned().zip(values).flat_map(<[Bytes; 2]>::from).collect()
            };
            let _element_count = elements.integer()?;
            if flags & DELETED == 0 {
                entries.push(StreamEntry { id, fields });
            }
        }
        Some(entries)
    }

    fn group(&mut self, format: StreamFormat, stream: &StreamContent) -> Option<GroupContent> {
        let name = self.string()?;
        let mut position = stream.position_at(self.id()?);
        if format >= StreamFormat::WithCounters {
            position = GroupPosition { entries_read: non_negative(self.length()?), ..position };
        }
        let deliveries =
            self.sequence(|reader| Some((reader.raw_id()?, (reader.little_endian(8)?, reader.length()?))));
        let mut unassigned = BTreeMap::from_iter(deliveries?);
        let mut pending = Vec::new();
        let mut consumers = self.sequence(|reader| {
            // The group name and the consumer name are repeated in the stored keys, so each copy is charged.
            reader.budget.charge(name.len())?;
            let consumer = reader.consumer(format)?;
            for id in reader.sequence(Self::raw_id)? {
                reader.budget.charge(2 * (name.len() + consumer.name.len()))?;
                let (delivered_at, deliveries) = unassigned.remove(&id)?;
                pending.push(PendingEntry { id, consumer: consumer.name.clone(), delivered_at, deliveries });
            }
            Some(consumer)
        })?;
        // Each pending entry needs a consumer here. So the released entries belong to one with an empty name.
        let released =
            if format >= StreamFormat::WithReleases { self.sequence(Self::raw_id)? } else { Vec::new() };
        if !released.is_empty() && consumers.iter().all(|consumer| !consumer.name.is_empty()) {
            consumers.push(Consumer { name: Bytes::new(), seen_at: 0, active_at: None });
        }
        for id in released {
            self.budget.charge(2 * name.len())?;
            let (delivered_at, deliveries) = unassigned.remove(&id)?;
            pending.push(PendingEntry { id, consumer: Bytes::new(), delivered_at, deliveries });
        }
        pending.sort_by_key(|entry| entry.id);
        unassigned.is_empty().then_some(GroupContent { name, position, consumers, pending })
    }

    fn consumer(&mut self, format: StreamFormat) -> Option<Consumer> {
        let name = self.string()?;
        let seen_at = self.little_endian(8)?;
        let active_at = if format >= StreamFormat::WithActivity { self.little_endian(8)? } else { seen_at };
        Some(Consumer { name, seen_at, active_at: non_negative(active_at) })
    }

    fn id(&mut self) -> Option<StreamId> {
        Some(StreamId { ms: self.length()?, sequence: self.length()? })
    }

    fn raw_id(&mut self) -> Option<StreamId> {
        self.input.try_get_u128().ok().map(StreamId::from)
    }
}

/// Redis stores an unknown number as -1.
pub fn non_negative(number: u64) -> Option<u64> {
    (number.cast_signed() >= 0).then_some(number)
}

struct NodeElements(std::vec::IntoIter<Bytes>);

impl NodeElements {
    fn integer(&mut self) -> Option<i64> {
        parse_integer(&self.0.next()?)
    }

    fn take(&mut self, count: usize) -> Option<Vec<Bytes>> {
        (count <= self.0.len()).then(|| self.0.by_ref().take(count).collect())
    }

    /// Reads a number of items, and then the elements of these items.
    fn counted(&mut self, elements_per_item: usize) -> Option<Vec<Bytes>> {
        let items = usize::try_from(self.integer()?).ok()?;
        self.take(items.checked_mul(elements_per_item)?)
    }
}

/// Writes [`StreamFormat::WithCounters`].
pub fn put_stream(out: &mut Vec<u8>, stream: &StreamContent) {
    let nodes: Vec<_> = stream.entries.chunks(NODE_ENTRIES as usize).collect();
    put_sequence(out, &nodes, |out, entries| put_node(out, entries));
    put_length(out, stream.entries.len() as u64);
    for id in [stream.state.last_id, stream.first_id(), stream.state.max_deleted_id] {
        put_id(out, id);
    }
    put_length(out, stream.state.entries_added);
    put_sequence(out, &stream.groups, put_group);
}

/// The node has no shared fields.
fn put_node(out: &mut Vec<u8>, entries: &[StreamEntry]) {
    let base = entries.first().map_or(StreamId::MIN, |entry| entry.id);
    let mut listpack = ListpackWriter::default();
    for number in [entries.len() as i64, 0, 0, 0] {
        listpack.integer(number);
    }
    for StreamEntry { id, fields } in entries {
        let ms = id.ms.wrapping_sub(base.ms);
        let sequence = id.sequence.wrapping_sub(base.sequence);
        let head = [0, ms.cast_signed(), sequence.cast_signed(), fields.len() as i64 / 2];
        head.into_iter().for_each(|number| listpack.integer(number));
        fields.iter().for_each(|field| listpack.string(field));
        listpack.integer((head.len() + fields.len()) as i64);
    }
    put_string(out, &base.to_bytes());
    put_string(out, &listpack.finish());
}

fn put_group(out: &mut Vec<u8>, group: &GroupContent) {
    put_string(out, &group.name);
    put_id(out, group.position.last_delivered_id);
    put_length(out, group.position.entries_read.unwrap_or(u64::MAX));
    let mut ids_by_consumer = HashMap::<_, Vec<_>>::new();
    put_sequence(out, &group.pending, |out, entry| {
        ids_by_consumer.entry(entry.consumer.clone()).or_default().push(entry.id);
        out.put_slice(&entry.id.to_bytes());
        out.put_u64_le(entry.delivered_at);
        put_length(out, entry.deliveries);
    });
    put_sequence(out, &group.consumers, |out, consumer| {
        put_string(out, &consumer.name);
        out.put_u64_le(consumer.seen_at);
        let ids = ids_by_consumer.remove(&consumer.name).unwrap_or_default();
        put_sequence(out, &ids, |out, id| out.put_slice(&id.to_bytes()));
    });
}

fn put_id(out: &mut Vec<u8>, id: StreamId) {
    put_length(out, id.ms);
    put_length(out, id.sequence);
}
