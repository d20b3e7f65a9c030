//! The table of request results. It makes writes idempotent: a retried request is applied only once.
//!
//! The table stores the commit timestamp and the log index of each request. Request ids begin with their creation time.
//! If the table is full, the oldest request (the request with the smallest id) is removed. Its creation time
//! becomes the *horizon*. An unknown request that is older than the horizon may already have taken effect.
//!
//! A client whose clock is ahead cannot move the horizon forward early. Its request ids sort last, so they are removed
//! last.

use std::collections::BTreeMap;

use elastickv_types::{LogIndex, RequestId, Timestamp};

/// The commit timestamp and the log index at which a request took effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CommitPosition {
    pub commit_ts: Timestamp,
    pub index: LogIndex,
}

impl CommitPosition {
    /// The stored form: `commit_ts u64 ‖ index u64`.
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        [self.commit_ts.get(), self.index.get()].map(u64::to_be_bytes).concat()
    }

    pub(crate) fn from_bytes(raw: &[u8]) -> Option<Self> {
        let (&[commit_ts, index], []) = raw.as_chunks() else { return None };
        let [commit_ts, index] = [commit_ts, index].map(u64::from_be_bytes);
        Some(Self { commit_ts: Timestamp::from_u64(commit_ts), index: LogIndex::new(index) })
    }
}

#[derive(Clone, PartialEq, Eq, Default, derive_more::Debug)]
#[debug("RequestTable({} requests)", _0.len())]
pub struct RequestTable(BTreeMap<RequestId, CommitPosition>);

impl RequestTable {
    pub const MAX_LEN: usize = 262_144;

    pub fn commit_position(&self, request: &RequestId) -> Option<CommitPosition> {
        self.0.get(request).copied()
    }

    /// Stores the result of a request. Returns the request that was removed to make room.
    pub fn insert(&mut self, request: RequestId, first: CommitPosition) -> Option<RequestId> {
        self.0.insert(request, first);
        if self.0.len() <= Self::MAX_LEN {
            return None;
        }
        self.0.pop_first().map(|(evicted, _)| evicted)
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl FromIterator<(RequestId, CommitPosition)> for RequestTable {
    fn from_iter<I: IntoIterator<Item = (RequestId, CommitPosition)>>(requests: I) -> Self {
        Self(requests.into_iter().collect())
    }
}
