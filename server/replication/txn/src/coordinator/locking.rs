//! Locking transactions.

use std::time::Duration;

use bytes::Bytes;
use elastickv_fsm::{CommittedWrite, KeyList, Mutations};
use elastickv_sys::task;
use elastickv_types::{GroupId, Timestamp};

use super::Coordinator;
use crate::limits::LimitError;
use crate::steps::{StepOutcome, TransactionStep, TransactionStepError};
use crate::write::{WriteError, WriteRequest};

/// The default lifetime of locks. The clock can jump forward when the leader changes. This lifetime is longer than that
/// jump, so new locks survive a leader change.
const DEFAULT_LOCK_TTL: Duration = Duration::from_secs(20);

impl Coordinator {
    pub fn check_prewrite(&self, mutations: &Mutations, ttl: Option<Duration>) -> Result<(), LimitError> {
        let request = WriteRequest { mutations: mutations.clone(), ..WriteRequest::default() };
        self.limits.for_locks().check_request(&request)?;
        self.limits.check_lock_ttl(ttl.unwrap_or(DEFAULT_LOCK_TTL))
    }

    pub fn check_commit(&self, keys: &[Bytes]) -> Result<(), LimitError> {
        self.limits.for_locks().check_keys(keys)
    }

    /// Locks keys and stores their new values for the transaction that began at `start_ts`. Repeating the
    /// call extends the lifetime of the locks.
    pub async fn prewrite(
        &self,
        start_ts: Timestamp,
        ttl: Option<Duration>,
        mutations: Mutations,
    ) -> Result<(), TransactionStepError> {
        let step = TransactionStep::PreWrite { start_ts, ttl: ttl.unwrap_or(DEFAULT_LOCK_TTL), mutations };
        self.step(step).await.map(|_| ())
    }

    /// Commits all changes of a transaction. Fails if the transaction does not hold a lock on each key in `keys`.
    pub async fn commit(
        &self,
        start_ts: Timestamp,
        keys: KeyList,
    ) -> Result<CommittedWrite, TransactionStepError> {
        let committed = self.step(TransactionStep::Commit { start_ts, keys }).await?;
        committed.ok_or(WriteError::OutcomeUnknown.into())
    }

    /// Rolls back a transaction. Later steps of the transaction are rejected.
    pub async fn roll_back(&self, start_ts: Timestamp) -> Result<(), TransactionStepError> {
        self.step(TransactionStep::RollBack { start_ts }).await.map(|_| ())
    }

    /// Whether the transaction has been committed or rolled back in this group, as far as this node has applied.
    pub fn has_ended(&self, start_ts: Timestamp) -> Result<bool, WriteError> {
        let read = self.group.stale_view()?;
        let outcome = task::in_place(|| self.group.transaction_outcome(&read, start_ts));
        Ok(outcome.map_err(|error| WriteError::Damaged(error.to_string()))?.is_some())
    }

    async fn step(&self, step: TransactionStep) -> Result<StepOutcome, TransactionStepError> {
        self.check_admission(step.disk_use()).map_err(WriteError::from)?;
        self.reads.wait_for_leadership().await.map_err(WriteError::from)?;
        // The log entry of a step cannot raise the timestamp ceiling, so raise the ceiling separately.
        self.reads.ensure_ceiling_above(self.oracle.clock().now()).await;
        loop {
            match self.propose_step(step.clone()).await {
                Err(TransactionStepError::Write(WriteError::Prepared(id))) => {
                    self.reads.wait_until_settled(&[id]).await.map_err(WriteError::from)?;
                }
                outcome => return outcome,
            }
        }
    }

    pub(super) async fn propose_step(
        &self,
        step: TransactionStep,
    ) -> Result<StepOutcome, TransactionStepError> {
        self.check_admission(step.disk_use()).map_err(WriteError::from)?;
        if let Some(start_ts) = step.start_ts().filter(|_| self.group.id() != GroupId::CONTROL) {
            // The start timestamp comes from another clock. If it is far ahead, the state machine rejects the step.
            drop(self.reads.order_writes_after(start_ts).await);
        }
        self.proposer.step(step).await
    }
}
