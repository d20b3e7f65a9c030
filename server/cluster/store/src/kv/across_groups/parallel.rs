//! Parallel commits: the client of a transaction across groups waits for one round of replication (ADR 59).
//!
//! ```text
//! coordinator's group   ── Stage ──── answer ── Settle (with the record) ──────────── Forget
//! other groups          ── Prepare ──                                    ── Settle ──
//! ```
//!
//! A staged transaction is committed as soon as all participants have prepared it. The participants settle it only
//! after the coordinator's group has stored the outcome. Until then, recovery can compute the outcome from their votes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use elastickv_fsm::{CommittedWrite, StagedTransaction};
use elastickv_mvcc::ValueExpiry;
use elastickv_sys::pause_point;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_txn::{RunningTransaction, TransactionStatus, WriteError};
use elastickv_types::{GroupId, Timestamp, TransactionId, millis};
use futures_util::future::join_all;
use tokio::time::Instant;

use super::{CommitPlan, CrossGroupCommitter, GroupPart, validate};
use crate::calls::{Call, CallKind, Procedure, Router};
use crate::error::{ErrorKind, StoreError};
use crate::groups::Group;

/// All groups must prepare within this time. It also limits how long a slow participant keeps the keys of the
/// coordinator's group locked.
const PREPARE_WINDOW: Duration = Duration::from_secs(1);
/// Larger transactions use two rounds. They could miss the deadline, and their own part would be stored twice.
const MAX_BYTES: usize = 256 << 10;

/// Returns the earliest commit timestamp for the group.
struct PrepareBefore;

impl Procedure for PrepareBefore {
    const NAME: &'static str = "transaction.prepare-before";
    const KIND: CallKind = CallKind::Write;
    type Request = (Timestamp, TransactionId, GroupId, GroupPart);
    type Response = Timestamp;

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        (deadline, id, coordinator, share): &Self::Request,
    ) -> Result<Timestamp, StoreError> {
        let part = validate(group, *id, share).await?;
        Ok(group.prepare_before(*deadline, *id, *coordinator, part).await?)
    }
}

/// What the coordinator knows about the votes of all participants.
enum Tally {
    /// The highest of their earliest commit timestamps.
    Prepared(Timestamp),
    /// A participant has not prepared the transaction, and never will.
    Refused(StoreError),
    Unknown,
}

fn tally(votes: Vec<Result<Timestamp, StoreError>>) -> Tally {
    let is_refusal = |error: &&StoreError| {
        error.is_moved() || !matches!(error.kind(), ErrorKind::OutcomeUnknown | ErrorKind::Unavailable)
    };
    if let Some(refusal) = votes.iter().filter_map(|vote| vote.as_ref().err()).find(is_refusal) {
        return Tally::Refused(refusal.clone());
    }
    let latest = votes.into_iter().try_fold(Timestamp::ZERO, |latest, vote| vote.map(|at| latest.max(at)));
    latest.map_or(Tally::Unknown, Tally::Prepared)
}

/// Returns the vote of a participant for recovery. After the answer `None`, it can no longer prepare the transaction.
struct FinalVote;

impl Procedure for FinalVote {
    const NAME: &'static str = "transaction.final-vote";
    type Request = (TransactionId, Timestamp);
    type Response = Option<Timestamp>;

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        (id, deadline): &Self::Request,
    ) -> Result<Option<Timestamp>, StoreError> {
        Ok(group.final_vote(*id, *deadline).await?)
    }
}

pub(super) fn register(router: &Router) {
    router.register(Arc::new(PrepareBefore));
    router.register(Arc::new(FinalVote));
}

impl CrossGroupCommitter {
    /// The deadline for a parallel commit, or `None` if the transaction should use two rounds.
    pub(super) fn parallel_deadline(&self, group: &Group, plan: &CommitPlan) -> Option<Timestamp> {
        let deadline = group.clock().now().saturating_add_ms(millis(PREPARE_WINDOW));
        // A parallel commit locks more keys for longer, and two of them can deadlock.
        let is_contended = self.outcome_batches.is_suspended();
        let bytes = plan.others.values().chain([&plan.own]).map(|share| match share {
            GroupPart::Write { request, .. } => Some(request.mutations.encoded_len()),
            GroupPart::Locks { .. } => None,
        });
        let is_suitable = bytes.sum::<Option<usize>>().is_some_and(|bytes| bytes <= MAX_BYTES)
            && (!is_contended || SafetyRule::ContentionFallback.is_disabled());
        (is_suitable && !SafetyRule::ParallelCommits.is_disabled()).then_some(deadline)
    }

    pub(super) async fn attempt_in_parallel(
        &self,
        group: &Arc<Group>,
        transaction: RunningTransaction,
        plan: &CommitPlan,
        deadline: Timestamp,
    ) -> Result<CommittedWrite, StoreError> {
        let id = transaction.id;
        let participants = Vec::from_iter(plan.others.keys().copied());
        let stage = async {
            let mut part = validate(group, id, &plan.own).await?;
            part.first_expiry = ValueExpiry::earliest(part.first_expiry, plan.first_expiry.clone());
            Ok::<_, StoreError>(group.stage(deadline, &transaction, participants.clone(), part).await?)
        };
        let decided = &group.decided_transactions();
        let until = Instant::now() + PREPARE_WINDOW;
        let prepare = |(participant, share): (&GroupId, &GroupPart)| {
            let participant = *participant;
            let request = (deadline, id, group.id(), share.clone());
            async move { self.ask_to_prepare(&PrepareBefore, participant, &request, decided, until).await }
        };
        let (staged, votes) = tokio::join!(stage, join_all(plan.others.iter().map(prepare)));
        pause_point!(TransactionPrepared);
        let is_staged = matches!(staged, Ok(CommittedWrite { repeated: false, .. }));
        let tally = tally(votes);
        if is_staged && !matches!(tally, Tally::Prepared(_)) {
            let aborted = group.abort(&transaction).await;
            // All participants may have prepared the transaction. Then only a stored abort prevents its commit.
            if aborted.is_err() && matches!(tally, Tally::Unknown) {
                return Err(StoreError::outcome_unknown());
            }
        }
        let result = match (staged, tally) {
            // Recovery determines the outcome.
            (Err(error), _) if error.kind() == ErrorKind::OutcomeUnknown => return Err(error),
            (Ok(earlier), _) if earlier.repeated => Ok(earlier),
            (Err(error), _) | (_, Tally::Refused(error)) => Err(error),
            (Ok(own), Tally::Prepared(latest)) => {
                Ok(CommittedWrite { commit_ts: own.commit_ts.max(latest), ..own })
            }
            (Ok(_), Tally::Unknown) => Err(WriteError::Busy.into()),
        };
        let commit_ts = result.as_ref().ok().filter(|done| !done.repeated).map(|done| done.commit_ts);
        if let Some(commit_ts) = commit_ts {
            group.clock().advance_to(commit_ts);
            group.coordinated_in_parallel.fetch_add(1, Ordering::Relaxed);
        }
        self.settle_in_background(group, transaction, participants, commit_ts, is_staged);
        result
    }

    /// The outcome of a staged transaction. `own_vote` is the earliest commit timestamp for the coordinator's group.
    ///
    /// If that group has already stored a commit, the result may wrongly be `Aborted`. Settling it has no effect.
    pub(super) async fn collect_final_votes(
        &self,
        id: TransactionId,
        staged: &StagedTransaction,
        own_vote: Timestamp,
    ) -> Result<TransactionStatus, StoreError> {
        let request = &(id, staged.deadline);
        let ask = async |participant: &GroupId| {
            if self.was_given_up(*participant) {
                Ok(None)
            } else {
                self.router.call_group(&FinalVote, *participant, request, self.router.request_timeout()).await
            }
        };
        let votes = join_all(staged.participants.iter().map(ask)).await;
        // One missing prepare decides the outcome, even if other participants do not answer.
        let commit_ts = if votes.iter().any(|vote| matches!(vote, Ok(None))) {
            None
        } else {
            votes.into_iter().try_fold(Some(own_vote), |latest, vote| vote.map(|at| latest.max(at)))?
        };
        let commit_ts = commit_ts.filter(|_| !SafetyRule::StagedRecovery.is_disabled());
        Ok(commit_ts.map_or(TransactionStatus::Aborted, TransactionStatus::Committed))
    }
}
