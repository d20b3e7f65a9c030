//! Positions in a replicated log.

use crate::ids::number_id;

number_id!(
    /// A Raft term. Each term has at most one leader.
    #[derive(Default)]
    Term
);
number_id!(
    /// The position of an entry in its group's log. The first entry, the initial membership, has index 0.
    #[derive(Default)]
    LogIndex
);

impl LogIndex {
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// The index of `entry`, or 0 if `entry` is `None`.
    pub fn of(entry: Option<LogId>) -> Self {
        entry.map_or(Self(0), |id| id.index)
    }

    /// The index after `entry`, or 0 if `entry` is `None`.
    pub fn after(entry: Option<LogId>) -> Self {
        entry.map_or(Self(0), |id| id.index.next())
    }
}

/// Identifies an entry. If two logs contain the same log id, they are identical up to that entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, derive_more::Display)]
#[display("{term}.{index}")]
#[derive(serde::Serialize, serde::Deserialize)]
pub struct LogId {
    pub term: Term,
    pub index: LogIndex,
}

impl LogId {
    pub const fn new(term: Term, index: LogIndex) -> Self {
        Self { term, index }
    }
}
