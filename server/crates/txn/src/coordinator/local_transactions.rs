//! Support for transactions that run in this process and read directly from a view of the store.

use elastickv_fsm::{CommittedWrite, KeySet, Mutations, ReadSet};
use elastickv_mvcc::ValueExpiry;

use super::Coordinator;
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

    pub fn read_pool(&self) -> &ReadPool {
        &self.read_pool
    }

    /// Like [`Coordinator::write`], but the caller provides the earliest expiry in the read set. The caller has also
    /// checked all limits.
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
        self.propose_write(None, (reads, first_expiry), mutations).await
    }
}
