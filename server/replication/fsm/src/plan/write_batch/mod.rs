//! Plans a batch of user writes. Each write is planned separately and sees the effects of the writes before it.
//!
//! The checks run in this order:
//!
//! 1. A request that already took effect returns its first result.
//! 2. The group must serve all keys, and no prepared transaction may protect them.
//! 3. A very old request is rejected. It may already have taken effect, and its result may have been deleted.
//! 4. The commit timestamp has to be higher than the timestamp of the last write.
//! 5. The read set must not have changed. This is optimistic concurrency control. Its predecessors must have committed.
//! 6. A write is rejected if a transaction has locked one of its keys.
//!
//! A rejected write changes nothing. If the write is retried, all checks run again.

mod conflict;
mod repeated_request;

use std::collections::BTreeMap;

use elastickv_mvcc::RowError;
use elastickv_types::{LogIndex, RequestId, Timestamp};

use super::committed_data::{CommittedData, UnwrittenVersions};
use super::rules::{PlanningRule, PlanningRules};
use super::{CommandAnswer, CommittedWrite, Decision, ceiling, lock, transaction};
use crate::command::{TimestampBounds, Write, WriteBatch, request_created_at};
use crate::state::{CommitPosition, GroupState, PlannedAction, WriteRejection};

pub use repeated_request::check_request_age;

pub fn plan(
    state: &GroupState,
    data: &dyn CommittedData,
    rules: PlanningRules,
    at: LogIndex,
    batch: &WriteBatch,
) -> Result<Decision, RowError> {
    let mut planner = BatchPlanner::new(state, data, rules, at, batch.bounds);
    let answers = batch.writes.iter().map(|write| planner.plan_write(write)).collect::<Result<_, _>>()?;
    Ok(Decision { actions: planner.finish(), answer: CommandAnswer::Writes(answers) })
}

pub(super) fn plan_single(
    state: &GroupState,
    data: &dyn CommittedData,
    rules: PlanningRules,
    at: LogIndex,
    write: Write,
) -> Result<Result<(Vec<PlannedAction>, CommittedWrite), WriteRejection>, RowError> {
    let mut planner = BatchPlanner::new(state, data, rules, at, TimestampBounds::default());
    Ok(planner.plan_write(write)?.map(|done| (planner.finish(), done)))
}

/// The id under which the result of a write is stored.
pub(super) fn idempotent_request(rules: PlanningRules, id: Option<RequestId>) -> Option<RequestId> {
    id.filter(|id| rules.is_enabled(PlanningRule::Idempotency) && request_created_at(id).is_some())
}

/// Tracks the effects of the earlier writes in the batch.
struct BatchPlanner<'a> {
    state: &'a GroupState,
    data: &'a dyn CommittedData,
    rules: PlanningRules,
    at: LogIndex,
    last: Timestamp,
    oldest: Timestamp,
    actions: Vec<PlannedAction>,
    committed_requests: BTreeMap<RequestId, CommitPosition>,
    /// The rows that this entry writes. The map is created when the first read set is checked.
    unwritten: Option<UnwrittenVersions>,
    /// The transactions that this entry has rolled back because their locks had expired.
    rolled_back: Vec<Timestamp>,
}

impl<'a> BatchPlanner<'a> {
    fn new(
        state: &'a GroupState,
        data: &'a dyn CommittedData,
        rules: PlanningRules,
        at: LogIndex,
        bounds: TimestampBounds,
    ) -> Self {
        Self {
            state,
            data,
            rules,
            at,
            last: state.last_commit_ts,
            oldest: state.oldest.max(bounds.oldest),
            actions: ceiling::raised(state, bounds),
            committed_requests: BTreeMap::new(),
            unwritten: None,
            rolled_back: Vec::new(),
        }
    }

    fn finish(mut self) -> Vec<PlannedAction> {
        if self.last > self.state.last_commit_ts {
            self.actions.push(PlannedAction::AdvanceTimestamp { to: self.last });
        }
        self.actions
    }

    fn plan_write(&mut self, write: Write) -> Result<Result<CommittedWrite, WriteRejection>, RowError> {
        let request = idempotent_request(self.rules, write.request_id);
        if let Some(CommitPosition { commit_ts, index }) = request.and_then(|id| self.commit_position(&id)) {
            return Ok(Ok(CommittedWrite { commit_ts, index, repeated: true }));
        }
        if let Err(rejection) = self.check_write(&write, request)?.and_then(|()| self.check_locks(&write)) {
            return Ok(Err(rejection));
        }
        let (commit_ts, index) = (write.commit_ts, self.at);
        self.last = self.last.max(commit_ts);
        if let Some(unwritten) = &mut self.unwritten {
            unwritten.add_all(&write.mutations, commit_ts);
        }
        if !write.mutations.is_empty() {
            self.actions.push(PlannedAction::PutRows { commit_ts, mutations: write.mutations });
        }
        if let Some(request) = request {
            let first = CommitPosition { commit_ts, index };
            self.committed_requests.insert(request, first);
            self.actions.push(PlannedAction::RememberRequest { request, first });
        }
        Ok(Ok(CommittedWrite { commit_ts, index, repeated: false }))
    }

    fn check_write(
        &mut self,
        write: &Write,
        request: Option<RequestId>,
    ) -> Result<Result<(), WriteRejection>, RowError> {
        if let Err(rejection) = transaction::check_access(self.state, write.reads.as_ref(), &write.mutations)
        {
            return Ok(Err(rejection));
        }
        let commit_ts = write.commit_ts;
        if let Some(created) = request.as_ref().and_then(request_created_at)
            && let Err(rejection) = check_request_age(created, self.state.horizon, commit_ts)
        {
            return Ok(Err(rejection));
        }
        if commit_ts <= self.last && self.rules.is_enabled(PlanningRule::Timestamps) {
            return Ok(Err(WriteRejection::StaleTimestamp { proposed: commit_ts, last: self.last }));
        }
        match &write.reads {
            Some(reads) if self.rules.is_enabled(PlanningRule::ReadSets) => {
                self.check_reads_and_predecessors(reads)
            }
            _ => Ok(Ok(())),
        }
    }

    /// Fails if a key of the write has an unexpired lock. If all locks on these keys have expired, this method rolls
    /// back the transactions that hold them.
    fn check_locks(&mut self, write: &Write) -> Result<(), WriteRejection> {
        let locks = self.data.locks();
        if locks.is_empty() || !self.rules.is_enabled(PlanningRule::Locks) {
            return Ok(());
        }
        let mut expired = self.rolled_back.clone();
        for mutation in write.mutations.iter() {
            lock::check_lock(locks, &mut expired, mutation.key(), write.commit_ts, None)?;
        }
        self.actions.extend(expired.iter().skip(self.rolled_back.len()).copied().map(lock::roll_back));
        self.rolled_back = expired;
        Ok(())
    }
}
