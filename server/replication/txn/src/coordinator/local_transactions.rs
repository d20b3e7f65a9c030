//! Support for transactions that run in this process and read directly from a view of the store.

use bytes::Bytes;
use elastickv_consensus::GroupError;
use elastickv_fsm::{CommittedWrite, KeySet, Mutations, ReadSet};
use elastickv_mvcc::{ValueExpiry, first_newer_version, newer_version};
use elastickv_sys::task;
use elastickv_types::{Timestamp, TransactionId};

use super::Coordinator;
use super::writes::is_small;
use crate::read_pool::ReadPool;
use crate::reads::{Consistency, ReadAt, ReadFailure, ReadPoint};
use crate::write::{DiskUse, WriteError};

impl Coordinator {
    /// Chooses a timestamp for a read of the newest versions. Does not wait for pending writes.
    pub async fn read_point(&self, consistency: Consistency) -> Result<ReadPoint, ReadFailure> {
        self.reads.single_read_point(KeySet::NONE, ReadAt::Newest, consistency).await
    }

    /// Chooses a timestamp for a linearizable read, and waits for all pending writes up to that timestamp.
    pub async fn settled_read_point(&self) -> Result<ReadPoint, ReadFailure> {
        self.reads.repeatable_read_point(KeySet::NONE, ReadAt::Newest, Consistency::Linearizable).await
    }

    /// Like [`Self::settled_read_point`], at a timestamp from the clock of any leader.
    pub async fn read_point_at(&self, at: Timestamp) -> Result<ReadPoint, ReadFailure> {
        self.reads.wait_for_leadership().await?;
        self.clock().advance_to(at);
        self.reads.repeatable_read_point(KeySet::NONE, ReadAt::Timestamp(at), Consistency::Linearizable).await
    }

    /// Fails with a conflict if an acknowledged write has changed a key of the read set.
    pub async fn check_unchanged(&self, reads: &ReadSet) -> Result<(), WriteError> {
        let point =
            self.reads.single_read_point(KeySet::Reads(reads), ReadAt::Newest, Consistency::Linearizable);
        let (point, is_small, reads) = (point.await?, is_small(reads), reads.clone());
        let find_change = move || {
            let read = point.open_for(KeySet::Reads(&reads))?;
            let (rows, at) = (read.rows(), reads.at());
            if at < rows.oldest {
                return Err(ReadFailure::Compacted { asked: at, oldest: rows.oldest });
            }
            let keys = reads.keys().map(|key| {
                Ok(newer_version(rows.view, rows.keyspace, key, at)?
                    .map(|ts| (Bytes::copy_from_slice(key), ts)))
            });
            let spans = reads
                .spans()
                .map(|span| first_newer_version(rows.view, rows.keyspace, (span.start, span.end), at));
            Ok(keys.chain(spans).find_map(Result::transpose).transpose()?)
        };
        let changed = if is_small { self.look_up(find_change).await } else { task::in_place(find_change) };
        changed?.map_or(Ok(()), |(key, commit_ts)| Err(WriteError::Conflict { key, commit_ts }))
    }

    /// Waits until these prepared transactions are committed or aborted.
    pub async fn wait_until_settled(&self, ids: &[TransactionId]) -> Result<(), GroupError> {
        self.reads.wait_until_settled(ids).await
    }

    pub fn read_pool(&self) -> &ReadPool {
        &self.read_pool
    }

    /// Like [`Coordinator::write`], but the caller provides the earliest expiry in the read set. The caller has also
    /// checked all limits. If a prepared transaction protects a key, the write fails instead of waiting.
    pub async fn write_summarized(
        &self,
        reads: Option<ReadSet>,
        first_expiry: Option<ValueExpiry>,
        mutations: Mutations,
    ) -> Result<CommittedWrite, WriteError> {
        self.check_admission(DiskUse::Writes(&mutations))?;
        if let Some(reads) = &reads {
            self.reads.order_writes_after(reads.at()).await?;
        }
        self.proposer.write(None, (reads, first_expiry), mutations).await
    }
}
