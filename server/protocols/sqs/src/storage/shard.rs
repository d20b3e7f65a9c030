//! The messages of one shard, and their three indexes.
//!
//! | index | has | ordered by |
//! |---|---|---|
//! | `Delivery` | every message | the time of the send |
//! | `Timer` | the messages that are delayed or in flight | the time at which they become visible |
//! | `Ready` | the visible messages that are the first of their group | the time at which they became ready. |
//!
//! A message of a standard queue is a group of its own. Each index has a cursor, so no scan steps over the same deleted
//! rows again. Every change also changes the row with the [`Counters`]. So only that row is in the read set, and a long
//! poll waits only for that row.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::num::NonZeroUsize;

use bytes::Bytes;
use elastickv_access::Author;
use elastickv_store::{NameHash, RowPage, Transaction};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::Span;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::QueueId;
use super::layout::{Position, QueueRow, decode, get, home_shard, put};
use crate::attributes::RedrivePolicy;
use crate::error::{Error, Result};
use crate::message::Message;

/// What operations on messages need from the definition. Each shard has a copy, so they need no other group.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct QueueSettings {
    /// A random number. A purge, or a new queue with the same name, begins a new generation.
    pub generation: u64,
    /// The number of shards that can have messages.
    pub shards: u8,
    pub is_fifo: bool,
    pub delay_seconds: u32,
    pub max_bytes: u32,
    pub retention_seconds: u32,
    pub wait_seconds: u32,
    pub visibility_seconds: u32,
    pub deduplicates_by_content: bool,
    pub deduplicates_per_group: bool,
    pub redrive: Option<RedrivePolicy>,
    pub original: Option<QueueId>,
    pub redrive_author: Option<Author>,
}

/// The size and the start of one index.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct IndexSummary {
    pub count: u64,
    /// No entry is below this position.
    pub cursor: Position,
}

/// The summary of a shard. Two transactions that change the same shard conflict on this row.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Counters {
    last_sequence: u64,
    pub messages: IndexSummary,
    pub ready: IndexSummary,
    pub timers: IndexSummary,
    /// How many of the timers end a delay.
    pub delayed: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub enum Visibility {
    #[default]
    Visible,
    Delayed,
    InFlight,
}

/// The part of a message that receives change.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Delivery {
    /// The time of the send, and the sequence number.
    pub position: Position,
    pub visibility: Visibility,
    /// The time of the message in the index `Timer` or `Ready`.
    pub due_ms: u64,
    /// Set in a FIFO queue.
    #[serde(with = "serde_bytes")]
    pub group: Option<NameHash>,
    /// Only the first message of a group can be ready. While it is in flight, it blocks the others.
    pub is_first_of_group: bool,
    pub receives: u32,
    /// The receives before the message became a dead letter.
    pub earlier_receives: u32,
    pub first_received_ms: u64,
    pub last_received_ms: u64,
    /// Identifies the last receive. It is zero before the first one.
    pub receipt: u64,
}

/// A message group of a FIFO queue. An empty group has no row.
#[derive(Serialize, Deserialize)]
struct MessageGroup {
    size: u64,
}

/// The shards of a queue that a command has used. [`Self::save`] completes its changes.
#[derive(Debug)]
pub struct OpenQueue<'a> {
    rows: &'a Transaction,
    pub id: QueueId,
    pub settings: QueueSettings,
    pub shards: BTreeMap<u8, Shard<'a>>,
}

/// One generation of a shard, within a transaction.
#[derive(Debug)]
pub struct Shard<'a> {
    rows: &'a Transaction,
    prefix: Bytes,
    /// The counters at the start of the command.
    stored: Counters,
    pub counters: Counters,
}

/// The result of one step of the search for the oldest ready message.
#[derive(Debug)]
pub enum ReadySearch {
    Found {
        shard: u8,
        position: Position,
    },
    /// A cursor has advanced. The search needs another step.
    Unfinished,
    /// No open shard has a ready message.
    Empty,
}

pub fn millis(seconds: u32) -> u64 {
    u64::from(seconds) * 1000
}

impl<'a> OpenQueue<'a> {
    /// One transaction changes all copies of the settings, so the copy of any shard will do.
    pub fn find(rows: &'a Transaction, id: QueueId, shard: u8) -> Result<Option<Self>> {
        let settings = get(rows, &id.settings_key(shard))?;
        Ok(settings.map(|settings| Self { rows, id, settings, shards: BTreeMap::new() }))
    }

    pub fn open(rows: &'a Transaction, id: QueueId, shard: u8) -> Result<Self> {
        Self::find(rows, id, shard)?.ok_or_else(Error::no_queue)
    }

    /// Also opens those of the shards that the queue uses.
    pub fn with_shards(rows: &'a Transaction, id: QueueId, shards: &[u8]) -> Result<Self> {
        let mut queue = Self::open(rows, id, home_shard(shards.iter().copied()))?;
        for &number in shards {
            if number < queue.settings.shards {
                queue.shard(number)?;
            }
        }
        Ok(queue)
    }

    /// Opens the shard at its first use.
    pub fn shard(&mut self, number: u8) -> Result<&mut Shard<'a>> {
        Ok(match self.shards.entry(number) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(place) => {
                let prefix = self.id.generation(number, self.settings.generation);
                // A generation has no counters before its first message.
                let stored = get(self.rows, &key(&prefix, QueueRow::Counters, &[]))?.unwrap_or_default();
                place.insert(Shard { rows: self.rows, prefix, stored, counters: stored })
            }
        })
    }

    pub fn hash(&self, ids: &[&str]) -> NameHash {
        self.settings.original.unwrap_or(self.id).hash(|name| self.rows.hash_name(name), ids)
    }

    /// The shard for a message, and the hash of its group. Only a FIFO queue ignores `preferred`.
    pub fn place_of(&self, message: &Message, preferred: u8) -> (u8, Option<NameHash>) {
        let group = message.group_id.as_deref().filter(|_| self.settings.is_fifo).map(|id| self.hash(&[id]));
        (group.map_or(preferred, |[first, ..]| first) % self.settings.shards.max(1), group)
    }

    pub fn is_expired(&self, position: Position) -> bool {
        position.unix_ms + millis(self.settings.retention_seconds) <= self.rows.now_ms()
    }

    /// Takes one step towards the oldest ready message of the open shards.
    pub fn find_ready(&mut self) -> Result<ReadySearch> {
        let oldest = |shards: &BTreeMap<u8, Shard<'_>>| {
            let candidates = shards.iter().filter(|(_, shard)| shard.counters.ready.count > 0);
            candidates.min_by_key(|(_, shard)| shard.counters.ready.cursor).map(|(number, _)| *number)
        };
        let Some(shard) = oldest(&self.shards) else { return Ok(ReadySearch::Empty) };
        Ok(match self.shard(shard)?.first(QueueRow::Ready)? {
            // A cursor is only a lower bound. After it has advanced, another shard may have an older message.
            Some(position) if oldest(&self.shards) == Some(shard) => ReadySearch::Found { shard, position },
            _ => ReadySearch::Unfinished,
        })
    }

    /// Writes the changed counters. A command that changes messages must call this last.
    pub fn save(self) -> Result<()> {
        for shard in self.shards.into_values().filter(Shard::has_changed) {
            put(shard.rows, shard.key(QueueRow::Counters, &[]), &shard.counters)?;
        }
        Ok(())
    }
}

fn key(prefix: &[u8], tag: QueueRow, suffix: &[u8]) -> Bytes {
    [prefix, &[tag as u8], suffix].concat().into()
}

impl Delivery {
    /// Whether the receive with this receipt still hides the message.
    pub fn is_held_by(&self, receipt: u64, now_ms: u64) -> bool {
        self.receipt == receipt && self.visibility == Visibility::InFlight && self.due_ms > now_ms
    }

    /// The entry of the message in the index `Timer` or `Ready`.
    fn index_entry(&self) -> Option<(QueueRow, Position)> {
        let position = Position { unix_ms: self.due_ms, ..self.position };
        match self.visibility {
            Visibility::Visible => self.is_first_of_group.then_some((QueueRow::Ready, position)),
            Visibility::Delayed | Visibility::InFlight => Some((QueueRow::Timer, position)),
        }
    }
}

impl Shard<'_> {
    pub fn key(&self, tag: QueueRow, suffix: &[u8]) -> Bytes {
        key(&self.prefix, tag, suffix)
    }

    pub fn has_changed(&self) -> bool {
        self.counters != self.stored
    }

    /// Based on the time, so a number is not used again after a purge or a restore.
    pub fn next_sequence(&mut self) -> u64 {
        self.counters.last_sequence = self.rows.timestamp().get().max(self.counters.last_sequence + 1);
        self.counters.last_sequence
    }

    /// The row does not enter the read set, because the counters are in it.
    fn read<T: Serialize + DeserializeOwned>(&self, tag: QueueRow, suffix: &[u8]) -> Result<Option<T>> {
        self.rows.get_unvalidated(&self.key(tag, suffix))?.map(|row| decode(&row.value)).transpose()
    }

    pub fn find(&self, position: Position) -> Result<Option<Delivery>> {
        self.read(QueueRow::Delivery, &position.to_bytes())
    }

    /// For a position from an index. A missing row means that the shard is damaged.
    pub fn delivery(&self, position: Position) -> Result<Delivery> {
        self.find(position)?.ok_or_else(Error::damaged)
    }

    pub fn message(&self, position: Position) -> Result<Message> {
        self.read(QueueRow::Body, &position.to_bytes())?.ok_or_else(Error::damaged)
    }

    /// Whether an operator has deleted the lost body of a message.
    pub fn is_message_deleted(&self, position: Position) -> bool {
        matches!(self.rows.get_unvalidated(&self.key(QueueRow::Body, &position.to_bytes())), Ok(None))
    }

    /// After [`Self::message`] has failed: whether no replica has a copy.
    pub fn is_message_lost(&self, position: Position) -> bool {
        self.rows.is_lost_or_missing(&self.key(QueueRow::Body, &position.to_bytes()))
    }

    fn index(&mut self, tag: QueueRow) -> &mut IndexSummary {
        match tag {
            QueueRow::Ready => &mut self.counters.ready,
            QueueRow::Timer => &mut self.counters.timers,
            QueueRow::Delivery => &mut self.counters.messages,
            _ => unreachable!("{tag:?} is not an index"),
        }
    }

    /// Moves the cursor of an index towards its first entry, and returns the message of that entry. One call steps over
    /// a limited number of deleted rows, so `None` does not mean that the index is empty.
    pub fn first(&mut self, tag: QueueRow) -> Result<Option<Position>> {
        let cursor = self.index(tag).cursor;
        let start = self.key(tag, &cursor.to_bytes());
        let end = Span::with_prefix(&self.key(tag, &[])).end;
        // A scan would also step over the deleted rows after the entry.
        let page = match self.rows.get_unvalidated(&start)? {
            Some(row) => RowPage { rows: vec![(start, row)], next: None },
            None => self.rows.scan_unvalidated(&start, &end, NonZeroUsize::MIN)?,
        };
        let reached = page.rows.first().map(|(key, _)| key).or(page.next.as_ref());
        let cursor = reached.and_then(|key| Position::at_or_after(key.get(self.prefix.len() + 1..)?));
        let cursor = cursor.ok_or_else(Error::damaged)?;
        self.index(tag).cursor = cursor;
        let Some((_, row)) = page.rows.first() else { return Ok(None) };
        if tag == QueueRow::Delivery { Ok(Some(cursor)) } else { decode(&row.value).map(Some) }
    }

    fn add_entry(&mut self, tag: QueueRow, position: Position, value: &impl Serialize) -> Result<()> {
        let index = self.index(tag);
        index.cursor = if index.count == 0 { position } else { index.cursor.min(position) };
        index.count += 1;
        put(self.rows, self.key(tag, &position.to_bytes()), value)
    }

    fn remove_entry(&mut self, tag: QueueRow, position: Position) -> Result<()> {
        let index = self.index(tag);
        index.count = index.count.checked_sub(1).ok_or_else(Error::damaged)?;
        if index.cursor == position {
            index.cursor = position.next();
        }
        Ok(self.rows.delete(self.key(tag, &position.to_bytes()))?)
    }

    /// Adds a message to the index `Timer` or `Ready`, as its state requires.
    fn link(&mut self, delivery: &Delivery) -> Result<()> {
        self.counters.delayed += u64::from(delivery.visibility == Visibility::Delayed);
        if let Some((tag, position)) = delivery.index_entry() {
            self.add_entry(tag, position, &delivery.position)?;
        }
        Ok(())
    }

    /// Reverts [`Self::link`].
    fn unlink(&mut self, delivery: &Delivery) -> Result<()> {
        // The counters must change even if the counts stay the same, because only their row detects conflicts.
        self.next_sequence();
        let was_delayed = delivery.visibility == Visibility::Delayed;
        self.counters.delayed =
            self.counters.delayed.checked_sub(was_delayed.into()).ok_or_else(Error::damaged)?;
        if let Some((tag, position)) = delivery.index_entry() {
            self.remove_entry(tag, position)?;
        }
        Ok(())
    }

    /// Changes the state of a message. `old` must be its stored state.
    pub fn update(&mut self, old: &Delivery, new: &Delivery) -> Result<()> {
        debug_assert_eq!(old.position, new.position, "a message keeps its position");
        self.unlink(old)?;
        self.link(new)?;
        put(self.rows, self.key(QueueRow::Delivery, &new.position.to_bytes()), new)
    }

    fn member_key(&self, group: &NameHash, sequence: u64) -> Bytes {
        self.key(QueueRow::Group, &[&group[..], &sequence.to_be_bytes()].concat())
    }

    /// Returns the new number of messages in the group.
    fn resize_group(&self, group: &NameHash, change: i64) -> Result<u64> {
        let old_size = self.read::<MessageGroup>(QueueRow::Group, group)?.map_or(0, |group| group.size);
        let size = old_size.checked_add_signed(change).ok_or_else(Error::damaged)?;
        let key = self.key(QueueRow::Group, group);
        if size == 0 {
            self.rows.delete(key)?;
        } else {
            put(self.rows, key, &MessageGroup { size })?;
        }
        Ok(size)
    }

    /// Adds a message at the end of its group. Assigns the sequence number, and returns it.
    pub fn insert(&mut self, message: &Message, mut delivery: Delivery) -> Result<u64> {
        let sequence = self.next_sequence();
        delivery.position.sequence = sequence;
        delivery.is_first_of_group = true;
        if let Some(group) = &delivery.group {
            delivery.is_first_of_group =
                self.resize_group(group, 1)? == 1 || SafetyRule::QueueOrder.is_disabled();
            put(self.rows, self.member_key(group, sequence), &delivery.position)?;
        }
        put(self.rows, self.key(QueueRow::Body, &delivery.position.to_bytes()), message)?;
        self.add_entry(QueueRow::Delivery, delivery.position, &delivery)?;
        self.link(&delivery)?;
        Ok(sequence)
    }

    /// Deletes a message, and unblocks the next one of its group. `delivery` must be its stored state.
    pub fn remove(&mut self, delivery: &Delivery) -> Result<()> {
        self.unlink(delivery)?;
        self.remove_entry(QueueRow::Delivery, delivery.position)?;
        self.rows.delete(self.key(QueueRow::Body, &delivery.position.to_bytes()))?;
        let Some(group) = &delivery.group else { return Ok(()) };
        self.rows.delete(self.member_key(group, delivery.position.sequence))?;
        if self.resize_group(group, -1)? > 0
            && delivery.is_first_of_group
            && let Some(next) = self.next_of_group(delivery)?
        {
            // The group goes to the end of the index, so that a busy group cannot starve the others.
            let due_ms =
                if next.visibility == Visibility::Visible { self.rows.now_ms() } else { next.due_ms };
            self.update(&next, &Delivery { is_first_of_group: true, due_ms, ..next })?;
        }
        Ok(())
    }

    pub fn next_of_group(&self, delivery: &Delivery) -> Result<Option<Delivery>> {
        let Some(group) = &delivery.group else { return Ok(None) };
        let end = self.member_key(group, u64::MAX);
        let mut next = Some(self.member_key(group, delivery.position.sequence + 1));
        while let Some(start) = next {
            let page = self.rows.scan_unvalidated(&start, &end, NonZeroUsize::MIN)?;
            if let Some((_, row)) = page.rows.first() {
                return self.delivery(decode(&row.value)?).map(Some);
            }
            next = page.next;
        }
        Ok(None)
    }

    /// The time from which a receive may find a message, if the shard does not change.
    pub fn next_available_ms(&self) -> Option<u64> {
        if self.counters.ready.count > 0 { Some(0) } else { self.next_due_ms() }
    }

    /// The time from which [`Self::release_due`] may have work.
    fn next_due_ms(&self) -> Option<u64> {
        (self.counters.timers.count > 0).then_some(self.counters.timers.cursor.unix_ms)
    }

    /// Makes messages visible whose delay or visibility timeout has ended. Returns whether there are no more of them.
    pub fn release_due(&mut self, steps: usize) -> Result<bool> {
        let is_due = |shard: &Self| shard.next_due_ms().is_some_and(|due| due <= shard.rows.wall_ms());
        for _ in 0..steps {
            if !is_due(self) {
                return Ok(true);
            }
            if let Some(position) = self.first(QueueRow::Timer)?
                && is_due(self)
            {
                let old = self.delivery(position)?;
                // After a timeout, a message of a standard queue must not wait behind the whole backlog again.
                let has_timed_out =
                    old.visibility == Visibility::InFlight && old.due_ms > old.last_received_ms;
                let due_ms = if has_timed_out && old.group.is_none() {
                    old.due_ms.min(self.counters.ready.cursor.unix_ms)
                } else {
                    old.due_ms
                };
                self.update(&old, &Delivery { visibility: Visibility::Visible, due_ms, ..old })?;
            }
        }
        Ok(!is_due(self))
    }

    /// The oldest messages, in any state.
    pub fn oldest(&self, limit: NonZeroUsize) -> Result<Vec<Delivery>> {
        let IndexSummary { count, cursor } = self.counters.messages;
        let end = Span::with_prefix(&self.key(QueueRow::Delivery, &[])).end;
        let mut found = Vec::new();
        let mut next = Some(self.key(QueueRow::Delivery, &cursor.to_bytes()));
        while let Some(start) = next
            && found.len() < limit.get()
            && (found.len() as u64) < count
        {
            self.rows.meter().check(1 << 20)?;
            let page = self.rows.scan_unvalidated(&start, &end, limit)?;
            for (_, row) in &page.rows {
                found.push(decode(&row.value)?);
            }
            next = page.next;
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use elastickv_store::record::assert_format;

    use super::*;

    #[test]
    fn the_settings_keep_their_format() {
        let settings = QueueSettings {
            generation: 1,
            shards: 2,
            is_fifo: true,
            delay_seconds: 3,
            max_bytes: 4,
            retention_seconds: 5,
            wait_seconds: 6,
            visibility_seconds: 7,
            deduplicates_by_content: false,
            deduplicates_per_group: true,
            redrive: Some(RedrivePolicy { queue: "dead".into(), max_receives: 8 }),
            original: None,
            redrive_author: None,
        };
        assert_format(&settings, b"\x9d\x01\x02\xc3\x03\x04\x05\x06\x07\xc2\xc3\x92\xa4dead\x08\xc0\xc0");
    }

    #[test]
    fn the_counters_keep_their_format() {
        let index = |count| IndexSummary { count, cursor: Position { unix_ms: 8, sequence: 9 } };
        let counters =
            Counters { last_sequence: 1, messages: index(2), ready: index(3), timers: index(4), delayed: 5 };
        assert_format(&counters, b"\x95\x01\x92\x02\x92\x08\x09\x92\x03\x92\x08\x09\x92\x04\x92\x08\x09\x05");
        assert_format(&MessageGroup { size: 1 }, b"\x91\x01");
    }

    #[test]
    fn a_delivery_keeps_its_format() {
        let delivery = Delivery {
            position: Position { unix_ms: 1, sequence: 2 },
            visibility: Visibility::InFlight,
            due_ms: 3,
            group: Some(*b"0123456789abcdef"),
            is_first_of_group: true,
            receives: 4,
            earlier_receives: 5,
            first_received_ms: 6,
            last_received_ms: 7,
            receipt: 8,
        };
        assert_format(
            &delivery,
            b"\x9a\x92\x01\x02\xa8InFlight\x03\xc4\x100123456789abcdef\xc3\x04\x05\x06\x07\x08",
        );
    }
}
