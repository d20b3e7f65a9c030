//! Two-phase commit of transactions whose keys belong to several groups (ADR 48).
//!
//! ```text
//! coordinator's group   ─────────────── Commit (with the record) ── answer ─────────── Forget
//! other groups          ── Prepare ──                                    ── Settle ──
//! ```
//!
//! A participant *prepares* its part: it validates the reads and locks the keys. The transaction is committed when the
//! coordinator's group has stored its *record*. Each participant then *settles*: it applies or discards its part, and
//! releases the locks. When all have settled, the coordinator forgets the record.
//!
//! The leader of one group is the coordinator. If it fails, [`recovery`] finishes its transactions. Without
//! contention, the first attempt of a write is a [`parallel`] commit, which needs only one round before the answer.

mod outcome_batches;
mod parallel;
mod recovery;
mod split;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use elastickv_fsm::{
    Catalog, CommittedWrite, CrossGroupTransactions, KeyList, LockRejection, LockTable, ReadSet,
    TransactionPart,
};
use elastickv_mvcc::ValueExpiry;
use elastickv_sys::backoff::Backoff;
use elastickv_sys::{pause_point, task};
use elastickv_txn::{
    LimitError, RunningTransaction, TransactionStepError, ValidatedPart, WriteError, WriteRequest,
};
use elastickv_types::{GroupId, Timestamp, TransactionId};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::calls::{Call, CallKind, Procedure, Router};
use crate::error::{ErrorKind, StepRejection, StoreError};
use crate::groups::Group;
use outcome_batches::OutcomeBatches;

pub(crate) use split::{first_key, split_write};

/// The delay grows each time that a transaction gives way to another one, because every aborted attempt writes log
/// entries and slows down the winner.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(15), Duration::from_millis(480));

/// What a transaction does in one group.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum GroupPart {
    /// `is_summarized` is set for the transactions of the executor, which supply the first expiry of their reads.
    Write { request: WriteRequest, is_summarized: bool },
    /// The commit of a locking transaction.
    Locks { start_ts: Timestamp, keys: KeyList },
}

/// A transaction, divided by group.
pub(crate) struct CommitPlan {
    /// The part of the coordinator's group.
    pub own: GroupPart,
    pub others: BTreeMap<GroupId, GroupPart>,
    /// The earliest expiry in the summarized read sets.
    pub first_expiry: Option<ValueExpiry>,
}

/// When a coordinator gives up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommitLimits {
    /// The transaction is aborted unless all participants prepare it in this time.
    pub prepare_time: Duration,
    /// The transaction gives way to the locks of others, and is not repeated then.
    pub yields: bool,
}

impl CommitLimits {
    pub fn within(prepare_time: Duration) -> Self {
        Self { prepare_time, yields: false }
    }
}

/// The answer of a participant to [`Prepare`].
#[derive(Serialize, Deserialize)]
enum Vote {
    Prepared {
        at: Timestamp,
        first_expiry: Option<ValueExpiry>,
    },
    /// The client has locked nothing in this group.
    NoLocks,
    Rejected(Vec<StepRejection>),
}

/// The first phase. After a positive vote, the participant keeps its locks until it learns the outcome.
struct Prepare;

impl Procedure for Prepare {
    const NAME: &'static str = "transaction.prepare";
    const KIND: CallKind = CallKind::Write;
    type Request = (TransactionId, GroupId, GroupPart);
    type Response = Vote;

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        request: &Self::Request,
    ) -> Result<Vote, StoreError> {
        let (id, coordinator, share) = request;
        pause_point!(WriteRouted);
        let ValidatedPart { part, first_expiry } = validate(group, *id, share).await?;
        match group.prepare(*id, *coordinator, part).await {
            Ok(at) => Ok(Vote::Prepared { at, first_expiry }),
            Err(TransactionStepError::Rejected(rejections)) => Ok(match &rejections[..] {
                [LockRejection::NotUnderWay { .. }] => Vote::NoLocks,
                _ => Vote::Rejected(rejections.iter().map(Into::into).collect()),
            }),
            Err(error) => Err(error.into()),
        }
    }
}

/// The second phase. A request without a commit timestamp aborts the transaction. Idempotent.
struct Settle;

impl Procedure for Settle {
    const NAME: &'static str = "transaction.settle";
    type Request = (TransactionId, Option<Timestamp>);
    type Response = ();

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        (id, commit_ts): &Self::Request,
    ) -> Result<(), StoreError> {
        Ok(group.settle(*id, *commit_ts).await?)
    }
}

async fn validate(group: &Group, id: TransactionId, share: &GroupPart) -> Result<ValidatedPart, StoreError> {
    match share {
        GroupPart::Write { request, is_summarized } => {
            let limits = group.limits().for_locks();
            request.mutations.iter().try_for_each(|mutation| limits.check_key(mutation.key()))?;
            check_size(request)?;
            group.sample_writes(&request.mutations);
            Ok(group.validate(id, request, *is_summarized).await?)
        }
        GroupPart::Locks { start_ts, keys } => {
            let part = TransactionPart::Locks { start_ts: *start_ts, keys: keys.clone() };
            Ok(ValidatedPart { part, first_expiry: None })
        }
    }
}

/// Rejects a part that no group could ever prepare. Otherwise, it would be retried until its deadline.
fn check_size(request: &WriteRequest) -> Result<(), LimitError> {
    let found = request.mutations.iter().count();
    let limit = LockTable::MAX_LOCKS / 2;
    if found > limit {
        return Err(LimitError::TooManyMutations { found, limit });
    }
    let written = request.mutations.iter().map(|mutation| mutation.key().len());
    let conditions = request.conditions.iter().map(|condition| condition.key.len());
    let found = written.chain(conditions).chain(request.reads.iter().map(ReadSet::encoded_len)).sum();
    let limit = CrossGroupTransactions::MAX_PREPARED_BYTES / 2;
    if found > limit { Err(LimitError::WriteTooLarge { found, limit }) } else { Ok(()) }
}

impl CommitPlan {
    /// The plan for a [`Transaction`](crate::Transaction). Its home group coordinates it, even without a key.
    pub fn for_home(
        home: GroupId,
        catalog: &Catalog,
        request: &WriteRequest,
        first_expiry: Option<ValueExpiry>,
    ) -> Result<Self, LimitError> {
        let share = |request| GroupPart::Write { request, is_summarized: true };
        let mut parts = split_write(catalog, request)?;
        let own = share(parts.remove(&home).unwrap_or_default());
        Ok(Self {
            own,
            others: parts.into_iter().map(|(id, part)| (id, share(part))).collect(),
            first_expiry,
        })
    }

    /// Whether a new attempt may succeed. Without a read set, conditions are checked again at a later time.
    fn may_retry_after(&self, error: &StoreError) -> bool {
        let has_no_read_set = matches!(&self.own, GroupPart::Write { request, is_summarized: false } if request.reads.is_none());
        // A participant may have changed its leader during the attempt.
        matches!(error, StoreError::NoLeader)
            || error.kind() == ErrorKind::Busy
            || (has_no_read_set && error.is_changed_read())
    }
}

/// Coordinates the transactions across groups that begin on this node. Clones share their state.
#[derive(Clone, Debug)]
pub struct CrossGroupCommitter {
    pub(super) router: Router,
    outcome_batches: OutcomeBatches,
}

impl CrossGroupCommitter {
    pub(super) fn start(router: &Router) -> Self {
        router.register(Arc::new(Prepare));
        router.register(Arc::new(Settle));
        parallel::register(router);
        let committer = Self { router: router.clone(), outcome_batches: OutcomeBatches::start(router) };
        recovery::start(&committer);
        committer
    }

    /// Commits a transaction. This node must lead `group`, which stores the transaction record.
    pub(crate) async fn commit(
        &self,
        group: Arc<Group>,
        plan: CommitPlan,
    ) -> Result<CommittedWrite, StoreError> {
        self.commit_within(group, plan, CommitLimits::within(self.router.request_timeout())).await
    }

    pub(crate) async fn commit_within(
        &self,
        group: Arc<Group>,
        plan: CommitPlan,
        CommitLimits { prepare_time, yields }: CommitLimits,
    ) -> Result<CommittedWrite, StoreError> {
        let committer = self.clone();
        let deadline = Instant::now() + prepare_time;
        // An attempt must continue if the client goes away, because only the attempt knows its outcome.
        let attempts = task::spawn(async move {
            let mut parallel_deadline = committer.parallel_deadline(&group, &plan);
            let mut backoff = BACKOFF;
            let mut delay = backoff.next_delay();
            let mut last_lock_conflict = None;
            loop {
                let begun = if yields {
                    group.begin_yielding_transaction().await
                } else {
                    group.begin_transaction().await
                };
                let result = match (begun, parallel_deadline.take()) {
                    (Err(error), _) => Err(error.into()),
                    (Ok(transaction), Some(before)) => {
                        committer.attempt_in_parallel(&group, transaction, &plan, before).await
                    }
                    (Ok(transaction), None) => committer.attempt(&group, transaction, &plan, deadline).await,
                };
                let is_lock_conflict = matches!(result, Err(StoreError::Write(WriteError::Prepared(_))));
                let may_retry = result.as_ref().is_err_and(|error| plan.may_retry_after(error));
                if !may_retry || (yields && is_lock_conflict) || Instant::now() + delay >= deadline {
                    // If locks have used up the time, the last attempt says nothing about its groups.
                    return result.map_err(|error| {
                        last_lock_conflict.filter(|_| may_retry && !error.is_changed_read()).unwrap_or(error)
                    });
                }
                tokio::time::sleep(delay).await;
                if is_lock_conflict {
                    last_lock_conflict = result.err();
                    delay = backoff.next_delay();
                }
            }
        });
        attempts.await.unwrap_or(Err(StoreError::outcome_unknown()))
    }

    /// One attempt with two rounds of replication. Each attempt has a new transaction id.
    async fn attempt(
        &self,
        group: &Arc<Group>,
        transaction: RunningTransaction,
        plan: &CommitPlan,
        deadline: Instant,
    ) -> Result<CommittedWrite, StoreError> {
        let (participants, result) = self.prepare_and_decide(group, &transaction, plan, deadline).await;
        let commit_ts = match &result {
            Ok(done) => (!done.repeated).then_some(done.commit_ts),
            // The participants will ask the next leader.
            Err(error) if error.kind() == ErrorKind::OutcomeUnknown => return result,
            Err(_) => None,
        };
        self.settle_in_background(group, transaction, participants, commit_ts, false);
        result
    }

    /// Counts a commit, and tells all groups the outcome. The coordinator's group must store the outcome of a staged
    /// transaction before any participant does.
    fn settle_in_background(
        &self,
        group: &Arc<Group>,
        transaction: RunningTransaction,
        participants: Vec<GroupId>,
        commit_ts: Option<Timestamp>,
        is_staged: bool,
    ) {
        group.coordinated.fetch_add(commit_ts.is_some().into(), Ordering::Relaxed);
        group.note_commit_ts(commit_ts.unwrap_or_default());
        transaction.mark_decided();
        let committer = self.clone();
        let group = group.clone();
        task::spawn(async move {
            if !is_staged || committer.settle(group.id(), transaction.id, commit_ts).await {
                pause_point!(TransactionDecided);
                committer.settle_all(&group, transaction.id, &participants, commit_ts).await;
            }
            drop(transaction);
        });
    }

    /// Also returns the groups that may have prepared the transaction.
    async fn prepare_and_decide(
        &self,
        group: &Group,
        transaction: &RunningTransaction,
        plan: &CommitPlan,
        deadline: Instant,
    ) -> (Vec<GroupId>, Result<CommittedWrite, StoreError>) {
        let id = transaction.id;
        let decided = &group.decided_transactions();
        let prepare = |(participant, share): (&GroupId, &GroupPart)| {
            let participant = *participant;
            let request = (id, group.id(), share.clone());
            async move { self.ask_to_prepare(&Prepare, participant, &request, decided, deadline).await }
        };
        let (own, votes) =
            tokio::join!(validate(group, id, &plan.own), join_all(plan.others.iter().map(prepare)));
        pause_point!(TransactionPrepared);
        let may_have_prepared = |(_, vote): &(_, &Result<Vote, _>)| !matches!(vote, Ok(Vote::NoLocks));
        let participants: Vec<_> =
            plan.others.keys().zip(&votes).filter(may_have_prepared).map(|(id, _)| *id).collect();
        let result = match count_votes(own, votes, plan.first_expiry.clone()) {
            Ok((own, prepared_at)) => {
                group.decide(transaction, (participants.clone(), prepared_at), own).await.map_err(Into::into)
            }
            Err(error) => Err(error),
        };
        (participants, result)
    }

    /// A participant waits only briefly for some locks, because it cannot rule out a deadlock. If their transaction was
    /// `decided` by this coordinator, as the previous batch of a lane is, the participant is asked again.
    async fn ask_to_prepare<P: Procedure>(
        &self,
        procedure: &P,
        participant: GroupId,
        request: &P::Request,
        decided: &HashSet<TransactionId>,
        deadline: Instant,
    ) -> Result<P::Response, StoreError> {
        loop {
            let timeout = deadline.saturating_duration_since(Instant::now());
            match self.router.call_group(procedure, participant, request, timeout).await {
                Err(StoreError::Write(WriteError::Prepared(other)))
                    if decided.contains(&other) && Instant::now() < deadline => {}
                vote => return vote,
            }
        }
    }

    /// Tells the participants the outcome. If that fails, [`recovery`] repeats it.
    async fn settle_all(
        &self,
        group: &Group,
        id: TransactionId,
        participants: &[GroupId],
        commit_ts: Option<Timestamp>,
    ) {
        let settle = |participant| self.settle(participant, id, commit_ts);
        let existing = participants.iter().copied().filter(|other| !self.was_given_up(*other));
        if !join_all(existing.map(settle)).await.contains(&false) && commit_ts.is_some() {
            group.settled.lock().push(id);
        }
    }

    /// Tells one group the outcome, and returns whether the group has stored it.
    async fn settle(&self, group: GroupId, id: TransactionId, commit_ts: Option<Timestamp>) -> bool {
        if let Some(commit_ts) = commit_ts
            && self.outcome_batches.settle(&self.router, group, (id, commit_ts)).await
        {
            return true;
        }
        self.router.call_group(&Settle, group, &(id, commit_ts), self.router.request_timeout()).await.is_ok()
    }
}

/// Returns the coordinator's part with the earliest expiry of all parts, and the latest prepare timestamp.
fn count_votes(
    own: Result<ValidatedPart, StoreError>,
    mut votes: Vec<Result<Vote, StoreError>>,
    mut earliest: Option<ValueExpiry>,
) -> Result<(ValidatedPart, Timestamp), StoreError> {
    let own = own?;
    let mut prepared_at = Timestamp::ZERO;
    // A key can move after its expired lock was rolled back. Then only its former group knows why it is not locked.
    votes.sort_by_key(
        |vote| matches!(vote, Ok(Vote::Rejected(all)) if all.iter().any(StepRejection::is_not_locked)),
    );
    for vote in votes {
        match vote {
            Ok(Vote::Prepared { at, first_expiry }) => {
                prepared_at = prepared_at.max(at);
                earliest = ValueExpiry::earliest(earliest, first_expiry);
            }
            Ok(Vote::NoLocks) => {}
            Ok(Vote::Rejected(rejections)) => return Err(StoreError::Rejected(rejections)),
            // Whatever the participant has done, the transaction is aborted. So it can be tried again.
            Err(error) if error.kind() == ErrorKind::OutcomeUnknown => return Err(StoreError::NoLeader),
            Err(error) => return Err(error),
        }
    }
    Ok((
        ValidatedPart { first_expiry: ValueExpiry::earliest(earliest, own.first_expiry), ..own },
        prepared_at,
    ))
}
