//! Begins and ends the transactions of the executor. The cost of a commit depends on what the transaction has used:
//!
//! | | only the home group | several groups |
//! |---|---|---|
//! | only reads | nothing | one validation in each group, without a log entry |
//! | writes | one log entry | two-phase commit |
//!
//! A batch that has seen the writes of an uncommitted batch needs a log entry too, even if it only reads.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_fsm::{Catalog, ReadSet};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_txn::{Consistency, WriteError, WriteRequest};
use elastickv_types::{GroupId, Timestamp};
use futures_util::future::try_join_all;
use tokio::time::timeout;

use super::Executors;
use super::transaction::{FinishedTransaction, Freshness, PendingTransaction, WallTimes};
use super::turns::{Turns, enter_groups};
use crate::calls::{Call, Procedure, Router};
use crate::error::{ErrorKind, StoreError};
use crate::groups::Group;
use crate::kv::{CommitLimits, CommitPlan, split_write};

/// Fails with a conflict if a key of a read set has changed, or if a value has expired. It writes no log entry.
struct Validate;

impl Procedure for Validate {
    const NAME: &'static str = "executor.validate";
    /// The number is the first expiry time of the values that were read.
    type Request = (ReadSet, Option<u64>);
    type Response = ();

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        (reads, expiry): &Self::Request,
    ) -> Result<(), StoreError> {
        group.check_unchanged(reads).await?;
        let commit_ts = group.clock().now();
        if expiry.is_some_and(|at| at <= commit_ts.unix_ms()) {
            Err(WriteError::Conflict { key: Bytes::new(), commit_ts }.into())
        } else {
            Ok(())
        }
    }
}

pub(super) fn register(router: &Router) {
    router.register(Arc::new(Validate));
}

/// Whether a commit has failed because of other requests, so that a new run may succeed.
pub(super) fn is_contention(error: &StoreError) -> bool {
    error.kind() == ErrorKind::Conflict
        || matches!(error, StoreError::Write(WriteError::Prepared(_) | WriteError::ReadInFuture { .. }))
}

/// Limits the time of calls to other groups that change nothing.
pub(super) async fn within<T>(
    stall_timeout: Option<Duration>,
    calls: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, StoreError> {
    match stall_timeout {
        Some(limit) => timeout(limit, calls).await.unwrap_or(Err(StoreError::DataGroupUnavailable)),
        None => calls.await,
    }
}

impl Executors {
    /// Chooses the timestamp of a transaction. With other groups, it is at or above the commits of all of them.
    pub(super) async fn begin_transaction(
        &self,
        group: &Arc<Group>,
        others: &BTreeSet<GroupId>,
        freshness: Freshness,
        turns: Option<&mut Turns>,
    ) -> Result<PendingTransaction, StoreError> {
        if freshness != Freshness::Stale {
            // Before this, the clock may not be synchronized.
            group.wait_for_leadership().await?;
        }
        let is_unasked = turns.is_none() && matches!(freshness, Freshness::Validated | Freshness::At(_));
        let entered = if others.is_empty() && turns.is_none() {
            None
        } else if is_unasked {
            Some(Timestamp::ZERO)
        } else {
            let groups = others.iter().copied().chain([group.id()]).collect();
            Some(Box::pin(enter_groups(&self.router, group.id(), groups, turns)).await?)
        };
        let wall_times =
            WallTimes { current: group.clock().wall_time(), latest: group.clock().latest_wall_time() };
        let point = match (entered.filter(|_| !others.is_empty()), freshness) {
            (_, Freshness::At(at)) => Box::pin(group.read_point_at(at)).await?,
            (Some(_), Freshness::Validated) if is_unasked => {
                Box::pin(group.recent_read_point(group.known_commit_ts())).await?
            }
            (Some(at), _) => Box::pin(group.read_point_at(at.max(group.clock().now()))).await?,
            (None, Freshness::Stale) => group.read_point(Consistency::Stale).await?,
            (None, Freshness::Acknowledged | Freshness::Validated) => {
                group.read_point(Consistency::Linearizable).await?
            }
            (None, Freshness::Settled) => group.settled_read_point().await?,
        };
        Ok(PendingTransaction::new(
            self.router.clone(),
            self.names.clone(),
            self.quotas.clone(),
            group.clone(),
            others.clone(),
            point,
            wall_times,
        ))
    }

    /// Commits the writes of a transaction, and waits until a majority has stored them.
    ///
    /// Each commit needs an entry in the log of the home group. So a later leader of that group sees the writes or
    /// their locks, or they never commit.
    pub(super) async fn commit_transaction(
        &self,
        finished: FinishedTransaction,
        limits: Option<CommitLimits>,
    ) -> Result<(), StoreError> {
        let FinishedTransaction { group, catalog, write, first_expiry, .. } = finished;
        let limit = self.router.request_timeout();
        let committed = match catalog {
            None if write.mutations.is_empty() && write.reads.is_none() => return Ok(()),
            Some(catalog) if write.mutations.is_empty() => {
                let validated = self.validate_reads(&catalog, &write, first_expiry.map(|expiry| expiry.at));
                return within(limits.map(|limits| limits.prepare_time), Box::pin(validated)).await;
            }
            Some(catalog) if !group.serves_alone(&write) => {
                let plan = CommitPlan::for_home(group.id(), &catalog, &write, first_expiry)?;
                let limits = limits.unwrap_or(CommitLimits::within(limit));
                // If the participants miss their time, the transaction is certainly aborted.
                timeout(2 * limit, Box::pin(self.committer.commit_within(group, plan, limits))).await
            }
            _ => timeout(limit, group.write_alone(write, first_expiry)).await,
        };
        committed.unwrap_or(Err(StoreError::outcome_unknown())).map(drop)
    }

    /// If each value is still current when its group answers, then all values were current after the last read.
    async fn validate_reads(
        &self,
        catalog: &Catalog,
        request: &WriteRequest,
        first_expiry: Option<u64>,
    ) -> Result<(), StoreError> {
        if SafetyRule::ValidatedReads.is_disabled() {
            return Ok(());
        }
        let mut requests = Vec::new();
        for (id, part) in split_write(catalog, request)? {
            if let Some(reads) = part.reads.filter(|reads| reads.encoded_len() > 0) {
                requests.push((id, (reads, first_expiry)));
            }
        }
        let validations =
            requests.iter().map(|(id, reads)| self.router.call_other_group(&Validate, *id, reads));
        try_join_all(validations).await.map(drop)
    }
}
