//! Reads the store of a local replica. Unlike the reads of clients, these reads do not check the ownership of keys.

use std::collections::BTreeSet;

use elastickv_consensus::{GroupError, ReadView};
use elastickv_fsm::{CommitPosition, GroupKeyspaces, GroupState, KeySet, PerformError, StoredRequests};
use elastickv_mvcc::{LockKey, RowError, RowKey, RowReader};
use elastickv_store::{Direction, Group};
use elastickv_sys::task;
use elastickv_types::{RequestId, Span, Timestamp};

#[derive(Debug, thiserror::Error)]
pub enum StoredRowsError {
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error(transparent)]
    Rows(#[from] RowError),
    #[error(transparent)]
    Records(#[from] PerformError),
}

#[derive(derive_more::Debug)]
#[debug("StoredRows")]
pub struct StoredRows {
    view: ReadView,
    keyspaces: GroupKeyspaces,
}

impl StoredRows {
    /// Calls `read` with a new view, on a thread that may block. An open view keeps old files on the disk, so `read`
    /// must do a bounded amount of work.
    pub fn read<T>(
        group: &Group,
        read: impl FnOnce(&Self) -> Result<T, StoredRowsError>,
    ) -> Result<T, StoredRowsError> {
        let handle = group.handle();
        task::in_place(|| read(&Self { view: handle.view()?, keyspaces: GroupKeyspaces::new(handle.id()) }))
    }

    pub fn state(&self) -> &GroupState {
        &self.view.applied.state
    }

    pub fn rows(&self) -> RowReader<'_> {
        let ReadView { view, rows, cipher, .. } = &self.view;
        RowReader { view: &**view, keyspace: rows, cipher: &**cipher, oldest: self.state().oldest }
    }

    /// The results of the requests whose commit timestamp passes a test.
    pub fn request_results(
        &self,
        is_wanted: impl Fn(Timestamp) -> bool,
    ) -> Result<Vec<(RequestId, CommitPosition)>, StoredRowsError> {
        let requests =
            StoredRequests { keyspaces: &self.keyspaces, generation: self.view.applied.generation };
        let results = requests.read(&*self.view.view)?;
        let wanted =
            results.filter(|result| result.as_ref().map_or(true, |(_, first)| is_wanted(first.commit_ts)));
        Ok(wanted.collect::<Result<_, _>>()?)
    }

    /// The unfinished transactions that have locked or read keys of a span. A timestamp identifies each of them.
    pub fn transactions_in(&self, span: &Span) -> Result<BTreeSet<Timestamp>, StoredRowsError> {
        let prepared = self.state().transactions.prepared.values();
        let prepared = prepared.filter(|prepared| prepared.uses_any(KeySet::Span(span.keys())));
        let mut transactions: BTreeSet<_> = prepared.map(|prepared| prepared.at).collect();
        // Lock keys start like row keys, so the same bounds apply.
        let (locks, range) =
            (self.keyspaces.locks(self.view.applied.generation), RowKey::range(&span.start, &span.end));
        for lock in self.view.view.range(&locks, range, Direction::Forward).map_err(RowError::from)? {
            let lock = LockKey::decode(&lock.map_err(RowError::from)?.0);
            let lock = lock.map_err(|reason| RowError::RowKey { keyspace: locks.to_string(), reason })?;
            transactions.insert(lock.start_ts);
        }
        Ok(transactions)
    }
}
