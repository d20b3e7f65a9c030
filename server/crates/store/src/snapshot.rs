//! The data that a [`Transaction`](crate::Transaction) reads. All functions block the thread.

use std::cell::OnceCell;
use std::num::NonZeroUsize;
use std::sync::mpsc;

use bytes::Bytes;
use elastickv_engine::Direction;
use elastickv_mvcc::{PageLimit, ReadValue, RowError, ScanRequest, ScannedPage, newer_version};
use elastickv_sys::task;
use elastickv_txn::{Consistency, RangeScan, ReadAt, ReadFailure, TimestampedView};
use elastickv_types::Timestamp;

use crate::writers::wait_for_other_nodes;
use crate::{ErrorKind, Requester, Store, StoreError};

#[derive(Debug)]
pub(crate) enum Snapshot {
    /// The store of this node, whose control group has all keys.
    Local(TimestampedView),
    /// Each read is a request to the leader of a group.
    Cluster(ClusterSnapshot),
}

#[derive(Debug)]
pub(crate) struct ClusterSnapshot {
    store: Store,
    at: Timestamp,
    /// The first temporary failure of a read.
    failure: OnceCell<StoreError>,
}

fn unreadable(error: RowError) -> StoreError {
    ReadFailure::from(error).into()
}

impl ClusterSnapshot {
    pub fn new(store: Store, at: Timestamp) -> Self {
        Self { store, at, failure: OnceCell::new() }
    }

    fn check_reads(&self) -> Result<(), StoreError> {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }

    fn read<T, F>(&self, request: impl FnOnce(Store, ReadAt) -> F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, StoreError>> + Send + 'static,
    {
        self.check_reads()?;
        let (sender, result) = mpsc::sync_channel(1);
        let request = request(self.store.clone(), ReadAt::Timestamp(self.at));
        task::spawn(async move { drop(sender.send(request.await)) });
        wait_for_other_nodes(|| result.recv()).unwrap_or(Err(StoreError::Stopping)).inspect_err(|error| {
            if !matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Damaged) {
                self.failure.get_or_init(|| error.clone());
            }
        })
    }
}

impl Snapshot {
    /// The current time of the leader.
    pub fn now(&self) -> Timestamp {
        match self {
            Self::Local(view) => view.at,
            Self::Cluster(cluster) => cluster.at,
        }
    }

    pub fn timestamp(&self) -> Timestamp {
        match self {
            Self::Local(view) => view.settled,
            Self::Cluster(cluster) => cluster.at,
        }
    }

    /// Fails if a read has failed for a temporary reason. The caller may have continued after that error, so its writes
    /// may be only a part of what it intended.
    pub fn check_reads(&self) -> Result<(), StoreError> {
        match self {
            Self::Local(_) => Ok(()),
            Self::Cluster(cluster) => cluster.check_reads(),
        }
    }

    pub fn get(&self, key: &Bytes) -> Result<Option<ReadValue>, StoreError> {
        match self {
            Self::Local(view) => view.rows().get(key, view.settled).map_err(unreadable),
            Self::Cluster(cluster) => {
                let key = key.clone();
                cluster.read(|store, at| async move {
                    Ok(store.get(Requester::INTERNAL, &key, at, Consistency::Linearizable).await?.found)
                })
            }
        }
    }

    /// Reads the first keys, with one request to each group. Later keys have no result if the values are large.
    pub fn get_many(&self, keys: Vec<Bytes>) -> Result<Vec<Option<ReadValue>>, StoreError> {
        match self {
            Self::Local(_) => keys.iter().map(|key| self.get(key)).collect(),
            Self::Cluster(cluster) => cluster.read(|store, at| async move {
                Ok(store.get_many(Requester::INTERNAL, &keys, at).await?.found)
            }),
        }
    }

    /// Whether the key has a version after a timestamp.
    pub fn changed_after(&self, key: &Bytes, timestamp: Timestamp) -> Result<bool, StoreError> {
        match self {
            Self::Local(view) => {
                let rows = view.rows();
                Ok(newer_version(rows.view, rows.keyspace, key, timestamp).map_err(unreadable)?.is_some())
            }
            Self::Cluster(cluster) => {
                let key = key.clone();
                cluster.read(|store, at| async move {
                    let (history, _) = store.history(Requester::INTERNAL, &key, at, Some(1)).await?;
                    Ok(history.versions.first().is_some_and(|newest| newest.commit_ts > timestamp))
                })
            }
        }
    }

    pub fn scan(
        &self,
        start: &Bytes,
        end: &Bytes,
        direction: Direction,
        pairs: NonZeroUsize,
        bytes: usize,
    ) -> Result<ScannedPage, StoreError> {
        let (start, end, keys_only) = (start.clone(), end.clone(), false);
        match self {
            Self::Local(view) => {
                let request = ScanRequest { start, end, at: view.settled, direction, keys_only };
                let limit = PageLimit { pairs, bytes, visited: PageLimit::VISITED };
                view.rows().scan(&request, None, limit).map_err(unreadable)
            }
            Self::Cluster(cluster) => {
                let limit = Some(pairs.get());
                cluster.read(|store, at| async move {
                    let scan = RangeScan {
                        start,
                        end,
                        at,
                        direction,
                        keys_only,
                        limit,
                        token: None,
                        resumes: true,
                        hold: None,
                    };
                    let page = store.scan(Requester::INTERNAL, &scan, Consistency::Linearizable).await?.found;
                    Ok(ScannedPage { pairs: page.pairs, next: page.next })
                })
            }
        }
    }
}
