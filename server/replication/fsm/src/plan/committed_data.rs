//! Access to the committed rows, request results and locks, for planning a command.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use elastickv_mvcc::RowError;
use elastickv_types::{RequestId, Timestamp};

use crate::command::{KeySpan, Mutations};
use crate::state::{CommitPosition, LockTable};

/// A key and the commit timestamp of its latest version.
pub type ChangedKey = (Bytes, Timestamp);

/// The data that all earlier entries have produced. The methods return the same results on every replica. Garbage
/// collection does not affect the results, because planning never needs the removed versions. If a method fails, this
/// node stops.
pub trait CommittedData {
    /// The result of an earlier request, if it is still stored.
    fn commit_position(&self, request: &RequestId) -> Option<CommitPosition>;
    fn locks(&self) -> &LockTable;
    /// The commit timestamp of the key's latest version, if that timestamp is after `than`. Deletions count
    /// as versions.
    fn newer(&self, key: &[u8], than: Timestamp) -> Result<Option<Timestamp>, RowError>;
    /// The smallest key in the range with a version after `than`.
    fn first_newer(&self, span: KeySpan<'_>, than: Timestamp) -> Result<Option<ChangedKey>, RowError>;
}

/// The data of an empty group. It is sufficient for commands that read no rows.
#[derive(Debug)]
pub struct NoCommittedData;

impl CommittedData for NoCommittedData {
    fn commit_position(&self, _request: &RequestId) -> Option<CommitPosition> {
        None
    }

    fn locks(&self) -> &LockTable {
        const { &LockTable::new() }
    }

    fn newer(&self, _key: &[u8], _than: Timestamp) -> Result<Option<Timestamp>, RowError> {
        Ok(None)
    }

    fn first_newer(&self, _span: KeySpan<'_>, _than: Timestamp) -> Result<Option<ChangedKey>, RowError> {
        Ok(None)
    }
}

/// Versions that are not in the store yet. Their timestamps are higher than those of all stored versions.
#[derive(Default, Debug)]
pub struct UnwrittenVersions(BTreeMap<Bytes, Timestamp>);

impl UnwrittenVersions {
    pub fn add(&mut self, key: Bytes, commit_ts: Timestamp) {
        self.0.insert(key, commit_ts);
    }

    pub fn add_all(&mut self, mutations: &Mutations, commit_ts: Timestamp) {
        mutations.iter().for_each(|mutation| self.add(mutations.part(mutation.key()), commit_ts));
    }

    pub fn newer(&self, key: &[u8], than: Timestamp) -> Option<Timestamp> {
        self.0.get(key).copied().filter(|newest| *newest > than)
    }

    pub fn first_newer(&self, span: KeySpan<'_>, than: Timestamp) -> Option<ChangedKey> {
        let from = self.0.range::<[u8], _>((Bound::Included(span.start), Bound::Unbounded));
        let within = from.take_while(|(key, _)| span.contains(key));
        let newer = within.filter(|(_, newest)| **newest > than);
        newer.map(|(key, newest)| (key.clone(), *newest)).next()
    }
}

/// Returns the change with the smaller key. If the keys are equal, this function returns the change with the later
/// timestamp.
pub fn smaller_key(one: Option<ChangedKey>, other: Option<ChangedKey>) -> Option<ChangedKey> {
    one.into_iter().chain(other).min_by(|one, other| one.0.cmp(&other.0).then(other.1.cmp(&one.1)))
}
