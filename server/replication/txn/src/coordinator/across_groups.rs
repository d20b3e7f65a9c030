//! The part of one group in transactions that span several groups (ADR 48, ADR 59). The store sends the calls
//! between groups.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::GroupError;
use elastickv_fsm::{CommittedWrite, CrossGroupTransactions, KeySet, TransactionPart};
use elastickv_mvcc::{ValueExpiry, expiry};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::{random, task};
use elastickv_types::{GroupId, Term, Timestamp, TransactionId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Coordinator;
use crate::conditions;
use crate::lock_waits::LockWaits;
use crate::reads::{Consistency, ReadAt, ReadFailure};
use crate::steps::{StepOutcome, TransactionStep, TransactionStepError};
use crate::write::{WriteError, WriteRequest};

/// How long a transaction waits for a prepared transaction with a higher id, and for one with a lower id. A deadlock
/// always includes a short wait, so it ends quickly.
const LONG_WAIT: Duration = Duration::from_secs(1);
const SHORT_WAIT: Duration = Duration::from_millis(20);

/// The transactions that this node is coordinating for the group, and whether each of them is decided.
#[derive(Clone, Default, Debug)]
pub(super) struct RunningTransactions(Arc<Mutex<HashMap<TransactionId, bool>>>);

/// Permission to commit a transaction, in one term. Keep it until the outcome of the commit is known. Once it is
/// dropped, a transaction that is not staged and has no record counts as aborted.
#[derive(Debug)]
pub struct RunningTransaction {
    pub id: TransactionId,
    term: Term,
    running: RunningTransactions,
}

impl RunningTransaction {
    /// From now on, the transaction waits for no lock. So a wait for it cannot be part of a deadlock.
    pub fn mark_decided(&self) {
        self.running.0.lock().insert(self.id, true);
    }
}

impl Drop for RunningTransaction {
    fn drop(&mut self) {
        self.running.0.lock().remove(&self.id);
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TransactionStatus {
    Running,
    Committed(Timestamp),
    Aborted,
}

/// A part whose conditions are met, and the earliest expiry of a value that it has read.
#[derive(Clone, Debug)]
pub struct ValidatedPart {
    pub part: TransactionPart,
    pub first_expiry: Option<ValueExpiry>,
}

impl Coordinator {
    /// Makes this node the coordinator of a new transaction.
    pub async fn begin_transaction(&self) -> Result<RunningTransaction, WriteError> {
        self.begin_with_id(random::fast_u64() | 1 << 63).await
    }

    /// Like [`Self::begin_transaction`], with such a high id that it gives way to nearly all other transactions.
    pub async fn begin_yielding_transaction(&self) -> Result<RunningTransaction, WriteError> {
        self.begin_with_id(random::fast_u64() | 0xff << 56).await
    }

    async fn begin_with_id(&self, id: u64) -> Result<RunningTransaction, WriteError> {
        let term = self.reads.wait_for_leadership().await?;
        let id = TransactionId::new(id);
        self.running.0.lock().insert(id, false);
        Ok(RunningTransaction { id, term, running: self.running.clone() })
    }

    pub fn is_coordinating(&self, id: TransactionId) -> bool {
        self.running.0.lock().contains_key(&id)
    }

    /// The transactions that this node has decided, and that some groups have not settled yet.
    pub fn decided_transactions(&self) -> HashSet<TransactionId> {
        self.running.0.lock().iter().filter(|(_, is_decided)| **is_decided).map(|(id, _)| *id).collect()
    }

    /// The status of a transaction that a leader of this group has begun. After all participants have settled a
    /// committed transaction, its status becomes `Aborted` too.
    pub async fn transaction_status(&self, id: TransactionId) -> Result<TransactionStatus, ReadFailure> {
        // The order matters. If the transaction is not running now, its record is in the state that is read next.
        let unfinished =
            if self.is_coordinating(id) { TransactionStatus::Running } else { TransactionStatus::Aborted };
        let transactions = self.confirmed_transactions().await?;
        Ok(match transactions.records.get(&id).filter(|_| !SafetyRule::TransactionRecord.is_disabled()) {
            Some(record) => TransactionStatus::Committed(record.commit_ts),
            None if transactions.staged.contains_key(&id) => TransactionStatus::Running,
            None => unfinished,
        })
    }

    /// The transactions of this group, including all that were committed before this call. A majority confirms this.
    /// The read lease is not enough, because it depends on clocks, and a missing transaction counts as aborted.
    pub async fn confirmed_transactions(&self) -> Result<Arc<CrossGroupTransactions>, GroupError> {
        if SafetyRule::StatusWithoutLease.is_disabled() {
            self.leader_time().await?;
        } else {
            self.apply_all_committed().await?;
        }
        Ok(self.group.with_state(|state| state.transactions.clone()))
    }

    /// Waits for all entries that any replica may have applied. Fails unless a majority confirms this leader.
    pub async fn apply_all_committed(&self) -> Result<(), GroupError> {
        self.group.wait_applied(self.group.confirm_leadership().await?.index).await
    }

    /// Turns the conditions of a write into reads. If `is_summarized`, the caller already knows when the values in the
    /// read set expire.
    pub async fn validate(
        &self,
        id: TransactionId,
        request: &WriteRequest,
        is_summarized: bool,
    ) -> Result<ValidatedPart, WriteError> {
        let WriteRequest { request_id, mut reads, conditions, mutations } = request.clone();
        let mut first_expiry = None;
        match &reads {
            Some(reads) if is_summarized => self.reads.order_writes_after(reads.at()).await?,
            Some(reads) => {
                let (summary, limit) = (self.summarize_read_set(reads).await?, self.limits.validated_rows);
                if summary.rows >= limit {
                    return Err(WriteError::TooMuchRead { limit });
                }
                first_expiry = summary.earliest_expiry;
            }
            None => {}
        }
        if !conditions.is_empty() {
            let keys = conditions::keys(&conditions);
            let keys = KeySet::Keys(&keys);
            // The read below waits too, but it does not know which transaction has to give way in a deadlock.
            if let Some(&other) = self.reads.prepared_writers(keys, Timestamp::MAX).first() {
                self.wait_for_other(id, other).await?;
            }
            let at = reads.as_ref().map_or(ReadAt::Newest, |reads| ReadAt::Timestamp(reads.at()));
            let read = self.reads.repeatable_read(keys, at, Consistency::Linearizable);
            let read = tokio::time::timeout(LONG_WAIT, read).await.map_err(|_| WriteError::Busy)??;
            let (read_set, expiry) =
                task::in_place(|| conditions::check(&read.rows(), read.at, &conditions, reads.as_ref()))?;
            (reads, first_expiry) = (Some(read_set), ValueExpiry::earliest(first_expiry, expiry));
        }
        Ok(ValidatedPart { part: TransactionPart::Write { request_id, reads, mutations }, first_expiry })
    }

    /// Promises to commit a part. The commit timestamp must be above the returned timestamp. That timestamp is also
    /// above all reads that began before the promise was applied, so these reads need not wait for the transaction.
    pub async fn prepare(
        &self,
        id: TransactionId,
        coordinator: GroupId,
        part: TransactionPart,
    ) -> Result<Timestamp, TransactionStepError> {
        let step =
            TransactionStep::Prepare { id, coordinator, part, deadline: Timestamp::MAX, staging: None };
        self.step_of(id, step).await?;
        Ok(self.clock().now())
    }

    /// Prepares a part of a parallel commit, and returns the earliest commit timestamp for this group. Fails with
    /// [`WriteError::Busy`] after the deadline, or if a value that the part has read expires before the deadline.
    pub async fn prepare_before(
        &self,
        deadline: Timestamp,
        id: TransactionId,
        coordinator: GroupId,
        part: ValidatedPart,
    ) -> Result<Timestamp, TransactionStepError> {
        Ok(self.prepare_parallel(deadline, id, coordinator, part, None).await?.commit_ts)
    }

    /// Like [`Self::prepare_before`], for the coordinator's own part. The transaction is committed as soon as all
    /// participants have prepared it too. Do not cancel this call.
    ///
    /// If the result is `repeated`, it belongs to an earlier attempt, and nothing is staged. Otherwise, its timestamp
    /// is the earliest commit timestamp for this group.
    pub async fn stage(
        &self,
        deadline: Timestamp,
        transaction: &RunningTransaction,
        participants: Vec<GroupId>,
        part: ValidatedPart,
    ) -> Result<CommittedWrite, TransactionStepError> {
        let staging = Some((transaction.term, participants));
        self.prepare_parallel(deadline, transaction.id, self.group.id(), part, staging).await
    }

    async fn prepare_parallel(
        &self,
        deadline: Timestamp,
        id: TransactionId,
        coordinator: GroupId,
        ValidatedPart { part, first_expiry }: ValidatedPart,
        staging: Option<(Term, Vec<GroupId>)>,
    ) -> Result<CommittedWrite, TransactionStepError> {
        if first_expiry.is_some_and(|first| expiry::is_expired(first.at, deadline)) {
            return Err(WriteError::Busy.into());
        }
        let step = TransactionStep::Prepare { id, coordinator, part, deadline, staging };
        let mut done = self.step_of(id, step).await?.ok_or(WriteError::OutcomeUnknown)?;
        if !done.repeated {
            done.commit_ts = done.commit_ts.saturating_next();
            self.clock().advance_to(done.commit_ts);
        }
        Ok(done)
    }

    /// The earliest commit timestamp of a parallel commit for this group. `None` proves that this group has not
    /// prepared the transaction and never will, or that it has already settled the transaction.
    pub async fn final_vote(
        &self,
        id: TransactionId,
        deadline: Timestamp,
    ) -> Result<Option<Timestamp>, ReadFailure> {
        let vote =
            || self.group.with_state(|state| Some(state.transactions.prepared.get(&id)?.earliest_commit()));
        if let Some(vote) = vote() {
            return Ok(Some(vote));
        }
        // After a read at the deadline, all new entries get higher timestamps, even from a later leader.
        self.reads.wait_until_readable(deadline).await;
        self.clock().advance_to(deadline);
        let at = ReadAt::Timestamp(deadline);
        self.reads.repeatable_read_point(KeySet::NONE, at, Consistency::Linearizable).await?;
        Ok(vote())
    }

    /// Aborts a staged transaction. If this fails, the transaction may still commit.
    pub async fn abort(&self, transaction: &RunningTransaction) -> Result<(), TransactionStepError> {
        let RunningTransaction { id, term, .. } = *transaction;
        self.propose_step(TransactionStep::Abort { id, term }).await.map(drop)
    }

    /// Commits the transaction above `prepared_at`, together with the part of this group. Do not cancel this call.
    pub async fn decide(
        &self,
        transaction: &RunningTransaction,
        (participants, prepared_at): (Vec<GroupId>, Timestamp),
        ValidatedPart { part, first_expiry }: ValidatedPart,
    ) -> Result<CommittedWrite, TransactionStepError> {
        let RunningTransaction { id, term, .. } = *transaction;
        self.clock().advance_to(prepared_at);
        let step = TransactionStep::Decide { id, term, participants, part, first_expiry };
        self.step_of(id, step).await?.ok_or(WriteError::OutcomeUnknown.into())
    }

    /// Commits the prepared part at `commit_ts`, or discards it.
    pub async fn settle(
        &self,
        id: TransactionId,
        commit_ts: Option<Timestamp>,
    ) -> Result<(), TransactionStepError> {
        match commit_ts {
            Some(commit_ts) => self.clock().advance_to(commit_ts),
            // A former leader may miss a prepared part here. That is harmless, because the new leader asks for it.
            None if !self.group.with_state(|state| state.transactions.prepared.contains_key(&id)) => {
                return Ok(());
            }
            None => {}
        }
        self.propose_step(TransactionStep::Settle { id, commit_ts }).await.map(drop)
    }

    pub fn lock_waits(&self) -> &LockWaits {
        &self.reads.lock_waits
    }

    /// Deletes the records of transactions that all participants have settled.
    pub async fn forget(&self, ids: Vec<TransactionId>) -> Result<(), TransactionStepError> {
        self.propose_step(TransactionStep::Forget { ids }).await.map(drop)
    }

    async fn step_of(
        &self,
        id: TransactionId,
        step: TransactionStep,
    ) -> Result<StepOutcome, TransactionStepError> {
        loop {
            match self.propose_step(step.clone()).await {
                Err(TransactionStepError::Write(WriteError::Prepared(other))) => {
                    self.wait_for_other(id, other).await?
                }
                outcome => return outcome,
            }
        }
    }

    async fn wait_for_other(&self, id: TransactionId, other: TransactionId) -> Result<(), WriteError> {
        let is_decided = self.running.0.lock().get(&other) == Some(&true);
        let limit = if id < other || is_decided { LONG_WAIT } else { SHORT_WAIT };
        let waited = tokio::time::timeout(limit, self.reads.wait_until_settled(&[other])).await;
        Ok(waited.map_err(|_| WriteError::Prepared(other))??)
    }

    /// The time of this node's clock, confirmed as the leader's. It is at or above all acknowledged commits.
    pub async fn leader_time(&self) -> Result<Timestamp, GroupError> {
        loop {
            let term = self.reads.wait_for_leadership().await?;
            if self.group.wait_for_acknowledged_writes().await? == term {
                return Ok(self.clock().now());
            }
        }
    }

    /// Ensures that new writes commit above a timestamp from another node's clock.
    pub async fn advance_time(&self, to: Timestamp) -> Result<Timestamp, GroupError> {
        self.reads.wait_for_leadership().await?;
        self.clock().advance_to(to);
        // This fails on a full disk. Reads must work then, and each read checks the ceiling again.
        self.reads.ensure_ceiling_above(to).await;
        self.leader_time().await
    }
}
