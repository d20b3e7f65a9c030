//! How many entries a group has read, and how many it has not read yet (its *lag*).
//!
//! Both numbers include deleted entries. A stream stores only its highest deleted id, so the numbers can be unknown.

use super::group::GroupPosition;
use super::id::StreamId;
use super::stream::{Stream, StreamState};
use crate::error::Result;

#[derive(Clone, Copy, Debug)]
pub struct StreamExtent {
    pub state: StreamState,
    pub len: u64,
    /// [`StreamId::MIN`] if the stream is empty.
    pub first_id: StreamId,
}

impl Stream<'_> {
    pub fn extent(&self) -> Result<StreamExtent> {
        let first_id = self.entries.first_id()?.unwrap_or_default();
        Ok(StreamExtent { state: self.state()?, len: self.len()?, first_id })
    }
}

impl StreamExtent {
    /// How many entries were trimmed or deleted.
    pub fn removed(&self) -> u64 {
        self.state.entries_added.saturating_sub(self.len)
    }

    /// How many entries were ever added up to this id.
    pub fn added_up_to(&self, id: StreamId) -> Option<u64> {
        let StreamState { last_id, entries_added, .. } = self.state;
        if entries_added == 0 || id == last_id || (self.len == 0 && id < last_id) {
            return Some(entries_added);
        }
        let is_known = id <= self.first_id && !self.has_gap_after(self.first_id);
        is_known.then(|| self.removed() + u64::from(id == self.first_id))
    }

    /// The position of a group after it has read its next entry.
    pub fn advance(&self, position: GroupPosition, id: StreamId) -> GroupPosition {
        let counted = self.valid_count(position).map(|read| read.saturating_add(1));
        GroupPosition { last_delivered_id: id, entries_read: counted.or_else(|| self.added_up_to(id)) }
    }

    /// The lag is negative if a client has set the number of read entries too high.
    pub fn lag(&self, position: GroupPosition) -> Option<i64> {
        if self.len == 0 {
            return Some(0);
        }
        let read = self.valid_count(position).or_else(|| self.added_up_to(position.last_delivered_id))?;
        self.state.entries_added.checked_signed_diff(read)
    }

    /// Returns `entries_read` if it is reliable. It is not reliable if entries were removed before the group read them.
    fn valid_count(&self, position: GroupPosition) -> Option<u64> {
        let id = position.last_delivered_id;
        position.entries_read.filter(|_| id >= self.first_id && !self.has_gap_after(id))
    }

    fn has_gap_after(&self, id: StreamId) -> bool {
        self.state.max_deleted_id > id
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(ms: u64) -> StreamId {
        StreamId { ms, sequence: 0 }
    }

    /// The entries 1 to 5 were added.
    fn extent(first: u64, len: u64, max_deleted: u64) -> StreamExtent {
        let state = StreamState { last_id: id(5), max_deleted_id: id(max_deleted), entries_added: 5 };
        StreamExtent { state, len, first_id: id(first) }
    }

    #[test]
    fn the_lag_is_unknown_only_before_a_deleted_entry() {
        let at = |ms| GroupPosition { last_delivered_id: id(ms), entries_read: Some(ms) };
        assert_eq!(extent(1, 5, 0).lag(at(2)), Some(3));
        assert_eq!(extent(1, 4, 3).lag(at(2)), None);
        assert_eq!(extent(1, 4, 3).lag(at(4)), Some(1));
        assert_eq!(extent(4, 2, 3).lag(at(1)), Some(2));
    }

    #[test]
    fn a_group_counts_the_trimmed_entries_that_it_has_missed() {
        let position = GroupPosition { last_delivered_id: id(1), entries_read: Some(1) };
        assert_eq!(extent(4, 2, 0).advance(position, id(4)).entries_read, Some(4));
    }
}
