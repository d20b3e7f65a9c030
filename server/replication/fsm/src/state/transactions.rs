//! The state of unfinished transactions that span several groups (ADR 48, ADR 59).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use elastickv_types::{GroupId, KeySpan, LogIndex, RequestId, SpanSet, Timestamp, TransactionId};
use serde::{Deserialize, Serialize};

use crate::command::KeySet;

/// A transaction that this group has promised to commit, if its coordinator decides so.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[debug("PreparedTransaction(at {at} for group {coordinator}, {} writes)", writes.len())]
pub struct PreparedTransaction {
    /// The commit timestamp will be above this timestamp.
    pub at: Timestamp,
    pub coordinator: GroupId,
    /// The start timestamp of the client's locks, if the values come from `PreWrite`.
    pub start_ts: Option<Timestamp>,
    pub writes: BTreeSet<Bytes>,
    pub read_keys: BTreeSet<Bytes>,
    pub read_spans: SpanSet,
}

/// A parallel commit whose outcome the coordinator's group has not stored yet. That group has also prepared it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StagedTransaction {
    /// No group prepares the transaction at or above this timestamp.
    pub deadline: Timestamp,
    pub participants: Vec<GroupId>,
    /// The request whose result the commit stores, and the index that its client gets.
    pub request: Option<(RequestId, LogIndex)>,
}

/// Proof that a transaction has committed. A transaction that has ended without a record is aborted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TransactionRecord {
    pub commit_ts: Timestamp,
    pub participants: Vec<GroupId>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CrossGroupTransactions {
    pub prepared: BTreeMap<TransactionId, Arc<PreparedTransaction>>,
    pub staged: BTreeMap<TransactionId, Arc<StagedTransaction>>,
    /// The transactions that this group has coordinated, until all participants have settled them.
    pub records: BTreeMap<TransactionId, Arc<TransactionRecord>>,
}

fn intersects(set: &BTreeSet<Bytes>, keys: KeySet<'_>) -> bool {
    let has_key_in = |span: KeySpan<'_>| {
        let mut from = set.range::<[u8], _>((Bound::Included(span.start), Bound::Unbounded));
        from.next().is_some_and(|key| span.contains(key))
    };
    keys.any(|key| set.contains(key), has_key_in)
}

impl PreparedTransaction {
    /// The new values are stored as locks of this owner. An id has its highest bit set here, so it cannot be confused
    /// with the start timestamp of a client.
    pub(crate) fn lock_owner(&self, id: TransactionId) -> Timestamp {
        self.start_ts.unwrap_or(Timestamp::from_u64(id.get() | 1 << 63))
    }

    /// A parallel commit gets the highest of these timestamps from all its groups.
    pub fn earliest_commit(&self) -> Timestamp {
        self.at.saturating_next()
    }

    pub fn writes_any(&self, keys: KeySet<'_>) -> bool {
        intersects(&self.writes, keys)
    }

    /// Whether the transaction reads or writes one of the keys.
    pub fn uses_any(&self, keys: KeySet<'_>) -> bool {
        self.writes_any(keys)
            || intersects(&self.read_keys, keys)
            || keys.any(|key| self.read_spans.contains(key), |span| self.read_spans.overlaps(span))
    }

    /// An upper limit for the encoded size.
    pub(crate) fn bytes(&self) -> usize {
        let bounds = self.read_spans.iter().flat_map(|span| [&span.start, &span.end]);
        96 + self.writes.iter().chain(&self.read_keys).chain(bounds).map(|key| key.len() + 4).sum::<usize>()
    }
}

impl CrossGroupTransactions {
    /// With these limits, the transactions fit into the first section of a snapshot.
    pub const MAX_PREPARED_BYTES: usize = 4 << 20;
    pub const MAX_RECORDS: usize = 4096;

    /// No prepared transaction can commit at or below this timestamp.
    pub fn settled_up_to(&self) -> Timestamp {
        self.prepared.values().map(|prepared| prepared.at).min().unwrap_or(Timestamp::MAX)
    }

    /// The staged transaction that is an attempt of this request.
    pub fn staged_for(&self, request: RequestId) -> Option<TransactionId> {
        let is_attempt = |staged: &StagedTransaction| staged.request.is_some_and(|(id, _)| id == request);
        self.staged.iter().find(|(_, staged)| is_attempt(staged)).map(|(id, _)| *id)
    }

    /// A staged transaction counts as a record, because its commit must not fail.
    pub(crate) fn has_room_for_record(&self) -> bool {
        self.records.len() + self.staged.len() < Self::MAX_RECORDS
    }

    pub(crate) fn find(&self, wanted: impl Fn(&PreparedTransaction) -> bool) -> Option<TransactionId> {
        self.prepared.iter().find(|(_, prepared)| wanted(prepared)).map(|(id, _)| *id)
    }
}
