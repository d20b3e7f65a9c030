//! The history of operations.
//!
//! There is one record per operation. The last 10,000 records are always kept. Earlier records are kept for
//! 90 days, up to a total of 20,000 records. The age of a record is calculated from the times in the log
//! entries. So every replica deletes the same records at the same entry.
//!
//! An operation takes effect only once, even after its record has been deleted. Each operation id contains its creation
//! time. The history remembers the newest creation time among all deleted records. If an unknown operation was created
//! at or before this time, it may already have run. So it is rejected as expired.

use std::collections::BTreeMap;
use std::sync::Arc;

use elastickv_types::{LogIndex, OperationId};
use serde::{Deserialize, Serialize};

use super::{ChangeResult, Rejection};
use crate::command::{ActorName, OperationKind, ReasonText, UnixMillis, operation_created_at};

const MIN_RECORDS: usize = 10_000;
const RETENTION_MS: u64 = 90 * 24 * 3600 * 1000;
/// The maximum number of records, regardless of their age. A snapshot stores all records in one section, and
/// each record takes at most 1325 bytes.
const MAX_RECORDS: usize = 20_000;

/// The result of an operation. It is returned again if the operation is repeated.
pub type OperationResult = Result<ChangeResult, Rejection>;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OperationRecord {
    pub operation: OperationId,
    pub kind: OperationKind,
    pub at: UnixMillis,
    pub actor: ActorName,
    pub reason: ReasonText,
    pub outcome: OperationResult,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OperationHistory {
    #[serde(skip)]
    records: BTreeMap<LogIndex, Arc<OperationRecord>>,
    #[serde(skip)]
    by_operation: BTreeMap<OperationId, LogIndex>,
    newest: UnixMillis,
    /// The creation time of the newest operation whose record was deleted.
    forgotten: Option<UnixMillis>,
}

impl OperationHistory {
    pub fn record(&self, operation: OperationId) -> Option<&OperationRecord> {
        self.find(operation).map(|(_, record)| record)
    }

    /// The record of an operation and the index of the entry that wrote it.
    pub fn find(&self, operation: OperationId) -> Option<(LogIndex, &OperationRecord)> {
        let index = *self.by_operation.get(&operation)?;
        Some((index, self.at(index)?))
    }

    pub fn at(&self, index: LogIndex) -> Option<&OperationRecord> {
        self.records.get(&index).map(|record| &**record)
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (LogIndex, &OperationRecord)> {
        self.records.iter().map(|(index, record)| (*index, &**record))
    }

    pub fn newest(&self) -> UnixMillis {
        self.newest
    }

    pub fn forgotten(&self) -> Option<UnixMillis> {
        self.forgotten
    }

    /// Whether the record of an operation with this creation time may have been deleted.
    pub fn may_have_forgotten(&self, created: UnixMillis) -> bool {
        self.forgotten.is_some_and(|forgotten| created <= forgotten)
    }

    /// The old records to delete when a new record is added at time `at`.
    pub fn records_to_delete(&self, at: UnixMillis) -> Vec<LogIndex> {
        let horizon = self.newest.max(at).saturating_sub(RETENTION_MS);
        let surplus = (self.records.len() + 1).saturating_sub(MIN_RECORDS);
        let above_maximum = (self.records.len() + 1).saturating_sub(MAX_RECORDS);
        let oldest = self.records.iter().take(surplus).enumerate();
        let expired =
            oldest.take_while(|(position, (_, record))| *position < above_maximum || record.at < horizon);
        expired.map(|(_, (index, _))| *index).collect()
    }

    pub(super) fn put(&mut self, index: LogIndex, record: OperationRecord) {
        self.newest = self.newest.max(record.at);
        self.by_operation.insert(record.operation, index);
        self.records.insert(index, Arc::new(record));
    }

    pub(super) fn forget(&mut self, index: LogIndex) {
        let Some(record) = self.records.remove(&index) else { return };
        self.by_operation.remove(&record.operation);
        self.forgotten = self.forgotten.max(operation_created_at(&record.operation));
    }

    #[cfg(test)]
    pub(super) fn restore(&mut self, newest: UnixMillis, forgotten: Option<UnixMillis>) {
        self.newest = newest;
        self.forgotten = forgotten;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures;

    fn record(ms: u64) -> OperationRecord {
        let mut id = [0; 16];
        id[..6].copy_from_slice(&ms.to_be_bytes()[2..]);
        (id[6], id[8]) = (0x70, 0x80);
        let operation = OperationId::from_bytes(id);
        OperationRecord {
            operation,
            at: UnixMillis::new(ms),
            ..fixtures::record(0, Ok(fixtures::unchanged()))
        }
    }

    fn add(history: &mut OperationHistory, index: u64, ms: u64) -> usize {
        let expired = history.records_to_delete(UnixMillis::new(ms));
        expired.iter().for_each(|index| history.forget(*index));
        history.put(LogIndex::new(index), record(ms));
        expired.len()
    }

    #[test]
    fn the_minimum_number_of_records_is_kept_regardless_of_age() {
        let mut history = OperationHistory::default();
        let year = 365 * 24 * 3600 * 1000;
        let forgotten: usize = (0..MIN_RECORDS as u64 + 5).map(|at| add(&mut history, at, at * year)).sum();
        assert_eq!((forgotten, history.iter().count()), (5, MIN_RECORDS));
        assert_eq!(history.forgotten(), Some(UnixMillis::new(4 * year)));
        assert!(history.may_have_forgotten(UnixMillis::new(4 * year)));
        assert!(!history.may_have_forgotten(UnixMillis::new(4 * year + 1)));
    }

    #[test]
    fn recent_records_are_kept_up_to_the_maximum_number() {
        let mut history = OperationHistory::default();
        let forgotten: Vec<_> =
            (0..MAX_RECORDS as u64 + 3).map(|at| add(&mut history, at, 1000 + at)).collect();
        assert!(forgotten.iter().take(MAX_RECORDS).all(|count| *count == 0));
        assert_eq!(forgotten[MAX_RECORDS..], [1, 1, 1]);
        assert_eq!(history.iter().count(), MAX_RECORDS);
        assert!(history.record(record(1002).operation).is_none());
        assert!(history.record(record(1003).operation).is_some());
    }
}
