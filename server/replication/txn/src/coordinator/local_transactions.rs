//! Support for transactions that run in this process and read directly from a view of the store.

use bytes::Bytes;
use elastickv_consensus::GroupError;
use elastickv_fsm::{CommittedWrite, KeySet, Mutations, ReadSet};
use elastickv_mvcc::{ValueExpiry, first_newer_version, newer_version};
use elastickv_sys::task;
use elastickv_types::{RequestId, Timestamp, TransactionId};

use super::Coordinator;
use super::writes::is_small;
use crate::read_pool::ReadPool;
use crate::reads::{Consistency, ReadAt, ReadFailure, ReadPoint, TimestampedView};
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

    /// Like [`Self::read_point_at`], at the latest timestamp that needs no wait for pending writes, or at `earliest`.
    pub async fn recent_read_point(&self, earliest: Timestamp) -> Result<ReadPoint, ReadFailure> {
        let applied = self.group.timestamps().last_commit_ts;
        self.read_point_at(self.oracle.settled_up_to(self.clock().now()).max(applied).max(earliest)).await
    }

    /// The commit timestamp of a request, if a view contains its result. Blocks the thread.
    pub fn commit_ts_in(
        &self,
        view: &TimestampedView,
        request: &RequestId,
    ) -> Result<Option<Timestamp>, ReadFailure> {
        Ok(self.reads.first_result(view, request)?.map(|position| position.commit_ts))
    }

    /// Whether a view contains a change of a read set. Its predecessors are not checked. Blocks the thread.
    pub fn has_changed_in(&self, view: &TimestampedView, reads: &ReadSet) -> Result<bool, ReadFailure> {
        let may_have_changed = |key: &[u8]| self.group.recent_changes().may_have_changed(key, reads.at());
        Ok(first_change(view, reads, may_have_changed)?.is_some())
    }

    /// Fails with a conflict if an acknowledged write has changed a key of the read set.
    pub async fn check_unchanged(&self, reads: &ReadSet) -> Result<(), WriteError> {
        let point =
            self.reads.single_read_point(KeySet::Reads(reads), ReadAt::Newest, Consistency::Linearizable);
        let (point, is_small, reads) = (point.await?, is_small(reads), reads.clone());
        let find_change = move || first_change(&point.open_for(KeySet::Reads(&reads))?, &reads, |_| true);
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
        request_id: Option<RequestId>,
        reads: Option<ReadSet>,
        first_expiry: Option<ValueExpiry>,
        mutations: Mutations,
    ) -> Result<CommittedWrite, WriteError> {
        self.check_admission(DiskUse::Writes(&mutations))?;
        if let Some(reads) = &reads {
            self.reads.order_writes_after(reads.at()).await?;
        }
        self.proposer.write(request_id, (reads, first_expiry), mutations).await
    }
}

/// A key of the read set that has a newer version in the view, and the timestamp of that version.
fn first_change(
    view: &TimestampedView,
    reads: &ReadSet,
    may_have_changed: impl Fn(&[u8]) -> bool,
) -> Result<Option<(Bytes, Timestamp)>, ReadFailure> {
    let (rows, at) = (view.rows(), reads.at());
    if at < rows.oldest {
        return Err(ReadFailure::Compacted { asked: at, oldest: rows.oldest });
    }
    let keys = reads.keys().filter(|key| may_have_changed(key)).map(|key| {
        Ok(newer_version(rows.view, rows.keyspace, key, at)?.map(|ts| (Bytes::copy_from_slice(key), ts)))
    });
    let spans =
        reads.spans().map(|span| first_newer_version(rows.view, rows.keyspace, (span.start, span.end), at));
    Ok(keys.chain(spans).find_map(Result::transpose).transpose()?)
}
