//! A whole stream in memory, for `DUMP` and `RESTORE`.

use bytes::Bytes;

use super::group::{Consumer, ConsumerGroup, GroupPosition, PendingEntry};
use super::id::{ALL_IDS, StreamId};
use super::lag::StreamExtent;
use super::stream::{Stream, StreamEntry, StreamState};
use crate::error::Result;
use crate::storage::Database;

#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("StreamContent({} entries)", entries.len())]
pub struct StreamContent {
    pub state: StreamState,
    /// Sorted by id.
    pub entries: Vec<StreamEntry>,
    pub groups: Vec<GroupContent>,
}

#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("GroupContent")]
pub struct GroupContent {
    pub name: Bytes,
    pub position: GroupPosition,
    pub consumers: Vec<Consumer>,
    /// Sorted by id.
    pub pending: Vec<PendingEntry>,
}

impl StreamContent {
    pub fn load(db: Database<'_>, key: &Bytes) -> Result<Self> {
        let stream = Stream::open(db, key)?;
        let load_group = |group: &ConsumerGroup<'_>| {
            let pending = group.pending_entries(None, ALL_IDS)?.collect::<Result<_>>()?;
            let consumers = group.consumers()?;
            Ok(GroupContent { name: group.name.clone(), position: group.position, consumers, pending })
        };
        let groups = stream.groups()?.iter().map(load_group).collect::<Result<_>>()?;
        Ok(Self { state: stream.state()?, entries: stream.range(ALL_IDS)?.collect::<Result<_>>()?, groups })
    }

    /// The key must not exist.
    pub fn store(&self, db: Database<'_>, key: &Bytes) -> Result<()> {
        let stream = Stream::open(db, key)?;
        stream.set_state(self.state)?;
        stream.append(self.entries.iter().map(|entry| (entry.id, entry.fields.as_slice())))?;
        self.groups.iter().try_for_each(|content| {
            let group = ConsumerGroup {
                stream: stream.clone(),
                name: content.name.clone(),
                position: content.position,
            };
            group.save()?;
            content.consumers.iter().try_for_each(|consumer| group.save_consumer(consumer))?;
            content.pending.iter().try_for_each(|entry| group.save_pending(entry))
        })
    }

    /// Returns [`StreamId::MIN`] if the stream is empty.
    pub fn first_id(&self) -> StreamId {
        self.entries.first().map_or(StreamId::MIN, |entry| entry.id)
    }

    /// Derives the position of a group from its last delivered id.
    pub fn position_at(&self, last_delivered_id: StreamId) -> GroupPosition {
        let extent =
            StreamExtent { state: self.state, len: self.entries.len() as u64, first_id: self.first_id() };
        GroupPosition { last_delivered_id, entries_read: extent.added_up_to(last_delivered_id) }
    }
}
