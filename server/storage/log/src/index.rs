//! The in-memory index of the log. It needs 20 bytes per entry, and one item per term.

use std::collections::VecDeque;

use elastickv_types::{LogId, LogIndex, Term};

use crate::format::{LogMetadata, Seq};

/// Where the record of an entry begins, and the length of its payload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct EntryLocation {
    pub seq: Seq,
    pub at: u32,
    pub payload: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EntrySlot {
    /// The entry is not written yet. `call` is the number of the `append` call that added the entry.
    Pending {
        call: u32,
        payload: u32,
    },
    Written(EntryLocation),
}

const _: () = assert!(size_of::<EntrySlot>() == 12);

impl EntrySlot {
    pub(crate) fn payload(self) -> u32 {
        match self {
            Self::Pending { payload, .. } => payload,
            Self::Written(location) => location.payload,
        }
    }
}

/// The entries that the log holds: contiguous, and starting directly after the purged entries.
#[derive(Debug, Default)]
pub(crate) struct EntryIndex {
    first: u64,
    slots: VecDeque<EntrySlot>,
    /// For each slot, the payload bytes of all earlier entries. So the size of a range needs no loop.
    offsets: VecDeque<u64>,
    end_offset: u64,
    terms: VecDeque<TermStart>,
    purged: Option<LogId>,
    last: Option<LogId>,
}

/// A term, and the index of its first entry.
#[derive(Clone, Copy, Debug)]
struct TermStart {
    from: u64,
    term: Term,
}

impl EntryIndex {
    /// Creates an index from the opening record of a segment. The index starts after `metadata.last`, because the
    /// segments with the earlier entries no longer exist. The index is incomplete until a later record purges or
    /// truncates the earlier entries.
    pub(crate) fn starting_after(metadata: &LogMetadata) -> Self {
        let first = LogIndex::after(metadata.last).get();
        Self { first, purged: metadata.purged, last: metadata.last, ..Self::default() }
    }

    pub(crate) fn purged(&self) -> Option<LogId> {
        self.purged
    }

    /// The id of the last entry. If the log is empty, the id of the last purged entry.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.last
    }

    pub(crate) fn first_index(&self) -> LogIndex {
        LogIndex::after(self.purged)
    }

    pub(crate) fn next_index(&self) -> LogIndex {
        LogIndex::after(self.last)
    }

    /// Whether the index has a slot for every entry that is not purged.
    pub(crate) fn is_complete(&self) -> bool {
        self.first == LogIndex::after(self.purged).get()
    }

    pub(crate) fn slot(&self, index: LogIndex) -> Option<EntrySlot> {
        self.slots.get(self.position(index)?).copied()
    }

    /// The id of the entry at `index`. This also works for the last purged entry.
    pub(crate) fn id_at(&self, index: LogIndex) -> Option<LogId> {
        if let Some(known) = [self.purged, self.last].into_iter().flatten().find(|id| id.index == index) {
            return Some(known);
        }
        self.slot(index)?;
        let run = self.terms.partition_point(|run| run.from <= index.get()).checked_sub(1)?;
        Some(LogId::new(self.terms.get(run)?.term, index))
    }

    pub(crate) fn holds(&self, id: LogId) -> bool {
        self.id_at(id.index) == Some(id)
    }

    pub(crate) fn push(&mut self, id: LogId, slot: EntrySlot) {
        if self.terms.back().is_none_or(|run| run.term != id.term) {
            self.terms.push_back(TermStart { from: id.index.get(), term: id.term });
        }
        self.slots.push_back(slot);
        self.offsets.push_back(self.end_offset);
        self.end_offset += u64::from(slot.payload());
        self.last = Some(id);
    }

    /// Records where an entry was written, unless a later call has replaced the entry at this index.
    pub(crate) fn set_location(&mut self, index: LogIndex, of_call: u32, location: EntryLocation) {
        let Some(slot) = self.position(index).and_then(|position| self.slots.get_mut(position)) else {
            return;
        };
        if matches!(slot, EntrySlot::Pending { call, .. } if *call == of_call) {
            *slot = EntrySlot::Written(location);
        }
    }

    /// Removes every entry after `kept`, or all entries if `kept` is `None`. `kept` may be the last purged entry.
    pub(crate) fn truncate(&mut self, kept: Option<LogId>) {
        let next = LogIndex::after(kept).get();
        let left = usize::try_from(next.saturating_sub(self.first)).unwrap_or(usize::MAX);
        self.end_offset = self.offset_at(left);
        self.slots.truncate(left);
        self.offsets.truncate(left);
        self.first = self.first.min(next);
        while self.terms.back().is_some_and(|run| run.from >= next) {
            self.terms.pop_back();
        }
        self.last = kept;
    }

    /// Removes every entry up to `upto`, which may lie beyond the last entry.
    pub(crate) fn purge(&mut self, upto: LogId) {
        let first = upto.index.get() + 1;
        let purged_count = usize::try_from(first.saturating_sub(self.first)).unwrap_or(usize::MAX);
        self.slots.drain(..purged_count.min(self.slots.len()));
        self.offsets.drain(..purged_count.min(self.offsets.len()));
        self.first = self.first.max(first);
        while self.terms.get(1).is_some_and(|run| run.from <= first) {
            self.terms.pop_front();
        }
        self.purged = Some(upto);
        if self.slots.is_empty() && self.last.is_none_or(|last| last.index <= upto.index) {
            self.terms.clear();
            self.last = Some(upto);
        }
    }

    /// The payload bytes of the entries after `after`, up to and including `upto`.
    pub(crate) fn bytes_between(&self, after: LogIndex, upto: LogIndex) -> u64 {
        let position = |index: LogIndex| {
            usize::try_from((index.get() + 1).saturating_sub(self.first)).unwrap_or(usize::MAX)
        };
        self.offset_at(position(upto)).saturating_sub(self.offset_at(position(after)))
    }

    /// The index of the first entry within the last `bytes` payload bytes of the log.
    pub(crate) fn first_within(&self, bytes: u64) -> LogIndex {
        let earlier = self.offsets.partition_point(|offset| self.end_offset - offset > bytes);
        LogIndex::new(self.next_index().get() - (self.offsets.len() - earlier) as u64)
    }

    fn offset_at(&self, position: usize) -> u64 {
        self.offsets.get(position).copied().unwrap_or(self.end_offset)
    }

    fn position(&self, index: LogIndex) -> Option<usize> {
        usize::try_from(index.get().checked_sub(self.first)?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(Term::new(term), LogIndex::new(index))
    }

    fn location(at: u32) -> EntryLocation {
        EntryLocation { seq: Seq::FIRST, at, payload: 0 }
    }

    fn written(at: u32) -> EntrySlot {
        EntrySlot::Written(location(at))
    }

    #[test]
    fn payload_bytes_are_counted_for_ranges_and_suffixes() {
        let mut index = EntryIndex::default();
        for at in 0..5 {
            let location = EntryLocation { payload: 10 + at as u32, ..location(0) };
            index.push(id(1, at), EntrySlot::Written(location));
        }
        index.purge(id(1, 0));
        let at = LogIndex::new;
        assert_eq!(index.bytes_between(at(1), at(3)), 12 + 13);
        assert_eq!(index.bytes_between(at(0), at(9)), 11 + 12 + 13 + 14);
        assert_eq!(index.bytes_between(at(3), at(2)), 0);
        for (bytes, first) in [(0, 5), (13, 5), (14, 4), (26, 4), (27, 3), (1000, 1)] {
            assert_eq!(index.first_within(bytes), at(first), "{bytes}");
        }
        index.truncate(Some(id(1, 2)));
        index.push(id(2, 3), EntrySlot::Pending { call: 0, payload: 100 });
        assert_eq!(index.bytes_between(at(0), at(9)), 11 + 12 + 100);
        assert_eq!(index.first_within(112), at(2));
    }

    #[test]
    fn an_index_with_missing_entries_is_complete_once_they_are_purged() {
        let metadata = LogMetadata { purged: Some(id(1, 3)), last: Some(id(2, 9)), ..LogMetadata::default() };
        let mut index = EntryIndex::starting_after(&metadata);
        index.push(id(2, 10), written(0));
        assert!(!index.is_complete());
        index.truncate(Some(id(1, 5)));
        index.push(id(3, 6), written(1));
        assert!(!index.is_complete());
        index.purge(id(1, 5));
        assert!(index.is_complete());
        assert_eq!(index.slot(LogIndex::new(6)), Some(written(1)));
    }

    #[test]
    fn a_location_is_not_assigned_to_a_later_entry_at_the_same_index() {
        let mut index = EntryIndex::default();
        index.push(id(1, 0), EntrySlot::Pending { call: 1, payload: 0 });
        index.truncate(None);
        index.push(id(2, 0), EntrySlot::Pending { call: 2, payload: 0 });
        index.set_location(LogIndex::new(0), 1, location(5));
        assert_eq!(index.slot(LogIndex::new(0)), Some(EntrySlot::Pending { call: 2, payload: 0 }));
        index.set_location(LogIndex::new(0), 2, location(6));
        assert_eq!(index.slot(LogIndex::new(0)), Some(written(6)));
    }
}
