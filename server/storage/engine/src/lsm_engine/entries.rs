//! The entries of memtables and tables, and the merge of sorted sources.

use std::ops::Bound;

use bytes::Bytes;
use itertools::Itertools;
use lsm_tree::{InternalValue, Memtable, SeqNo, Slice, ValueType};

use crate::{Direction, KeyRange, Result};

/// The space of an entry in a table and in its key list, without the key and the value.
const OVERHEAD_BYTES: u64 = 32;

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) key: Bytes,
    /// An encoded [`StoredValue`](super::value_files::StoredValue), or `None` for a tombstone.
    pub(super) value: Option<Bytes>,
    /// The size of the entry that this entry hides in an older table. Zero if it is unknown.
    pub(super) hidden_bytes: u64,
}

pub(super) type Entries<'a> = Box<dyn Iterator<Item = Result<Entry>> + Send + 'a>;

impl Entry {
    /// The position of a table gives its age. So the field for the sequence number is free for `hidden_bytes`.
    pub(super) fn from_table(item: InternalValue) -> Self {
        let value = (!item.is_tombstone()).then(|| item.value.into());
        Self { key: item.key.user_key.into(), value, hidden_bytes: item.key.seqno }
    }

    pub(super) fn into_table(self) -> InternalValue {
        let kind = if self.value.is_some() { ValueType::Value } else { ValueType::Tombstone };
        InternalValue::from_components(self.key, self.value.unwrap_or_default(), self.hidden_bytes, kind)
    }

    pub(super) fn bytes(&self) -> u64 {
        OVERHEAD_BYTES + (self.key.len() + self.value.as_ref().map_or(0, Bytes::len)) as u64
    }

    /// The space that is freed when this entry reaches the last level.
    pub(super) fn garbage_bytes(&self) -> u64 {
        self.hidden_bytes + if self.value.is_none() { self.bytes() } else { 0 }
    }
}

pub(super) fn directed<'a, T>(
    ascending: impl DoubleEndedIterator<Item = T> + Send + 'a,
    direction: Direction,
) -> Box<dyn Iterator<Item = T> + Send + 'a> {
    match direction {
        Direction::Forward => Box::new(ascending),
        Direction::Backward => Box::new(ascending.rev()),
    }
}

/// The last change of each key before `sequence`.
pub(super) fn of_memtable<'a>(
    memtable: &'a Memtable,
    sequence: SeqNo,
    range: &KeyRange,
    direction: Direction,
) -> Entries<'a> {
    // The changes of a key are sorted from the newest to the oldest.
    let bound = |bound: &Bound<Bytes>, if_included: SeqNo, if_excluded: SeqNo| {
        let number = if matches!(bound, Bound::Included(_)) { if_included } else { if_excluded };
        bound
            .clone()
            .map(|key| InternalValue::from_components(key, Slice::empty(), number, ValueType::Value).key)
    };
    let changes =
        memtable.items.range((bound(&range.start, SeqNo::MAX, 0), bound(&range.end, 0, SeqNo::MAX)));
    let visible = changes.filter(move |change| change.key().seqno < sequence).map(|change| Entry {
        key: change.key().user_key.clone().into(),
        value: (!change.key().is_tombstone()).then(|| change.value().clone().into()),
        hidden_bytes: 0,
    });
    match direction {
        Direction::Forward => Box::new(newest(visible.map(Ok))),
        Direction::Backward => {
            #[expect(
                clippy::result_large_err,
                reason = "`coalesce` returns two distinct entries as an error"
            )]
            let keep_newer = |first: Entry, second: Entry| {
                if first.key == second.key { Ok(second) } else { Err((first, second)) }
            };
            Box::new(visible.rev().coalesce(keep_newer).map(Ok))
        }
    }
}

/// Merges sources, of which the newest comes first. Entries with the same key keep the order of their sources.
pub(super) fn merge<'a>(sources: impl Iterator<Item = Entries<'a>>, direction: Direction) -> Entries<'a> {
    let ranked = sources.enumerate().map(|(age, source)| source.map_ok(move |entry| (age, entry)));
    let merged = ranked.kmerge_by(move |left, right| match (left, right, direction) {
        (Ok((age, entry)), Ok((other_age, other)), Direction::Forward) => {
            (&entry.key, age) < (&other.key, other_age)
        }
        (Ok((age, entry)), Ok((other_age, other)), Direction::Backward) => {
            (&other.key, age) < (&entry.key, other_age)
        }
        // An error comes first, because the missing entries could hide others.
        _ => right.is_ok(),
    });
    Box::new(merged.map_ok(|(_, entry)| entry))
}

/// Keeps the first entry of each key.
pub(super) fn newest(entries: impl Iterator<Item = Result<Entry>>) -> impl Iterator<Item = Result<Entry>> {
    let mut previous = None;
    entries.filter_ok(move |entry| previous.replace(entry.key.clone()).as_ref() != Some(&entry.key))
}
