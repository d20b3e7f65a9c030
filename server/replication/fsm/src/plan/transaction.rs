//! Two-phase commit across groups (ADR 48), and its parallel form (ADR 59).
//!
//! The commit timestamp of a prepared transaction is not known yet, but it will be above the timestamp of its `Prepare`
//! entry. Until the transaction is settled, no other write may change the keys that it reads or writes, and no other
//! write may depend on the keys that it writes.

use std::sync::Arc;

use bytes::Bytes;
use elastickv_mvcc::RowError;
use elastickv_types::{GroupId, LogIndex, SpanSet, Timestamp, TransactionId};

use super::{
    CommandAnswer, CommittedData, CommittedWrite, Decision, LockRejection, PlanningRules,
    TransactionResolution, lock, write_batch,
};
use crate::command::{
    KeySet, Mutations, ReadSet, ResolveCommand, TransactionCommand, TransactionPart, UnixMillis, Write,
};
use crate::state::{
    CommitPosition, CrossGroupTransactions, GroupState, KeyLock, PlannedAction, PreparedTransaction,
    StagedTransaction, TransactionOutcome, TransactionRecord, WriteRejection,
};

/// Fails if the group does not serve the keys of a write, or if a prepared transaction protects them.
pub(super) fn check_access(
    state: &GroupState,
    reads: Option<&ReadSet>,
    mutations: &Mutations,
) -> Result<(), WriteRejection> {
    let (reads, writes) = (reads.map_or(KeySet::NONE, KeySet::Reads), KeySet::Writes(mutations));
    if !state.ownership.serves(writes) || !state.ownership.serves(reads) {
        return Err(WriteRejection::NotOwner);
    }
    let blocker = state.transactions.find(|prepared| prepared.uses_any(writes) || prepared.writes_any(reads));
    blocker.map_or(Ok(()), |id| Err(WriteRejection::Prepared(id)))
}

/// Fails if the locks of a client belong to a prepared transaction. Only its coordinator may end it.
pub(super) fn check_not_prepared(state: &GroupState, start_ts: Timestamp) -> Result<(), WriteRejection> {
    let prepared = state.transactions.find(|prepared| prepared.start_ts == Some(start_ts));
    prepared.map_or(Ok(()), |id| Err(WriteRejection::Prepared(id)))
}

type Planned<T> = Result<Result<(Vec<PlannedAction>, T), LockRejection>, RowError>;

struct Planner<'a> {
    state: &'a GroupState,
    data: &'a dyn CommittedData,
    rules: PlanningRules,
    index: LogIndex,
}

pub fn plan(
    state: &GroupState,
    data: &dyn CommittedData,
    rules: PlanningRules,
    index: LogIndex,
    command: TransactionCommand,
) -> Result<Decision, RowError> {
    let planner = Planner { state, data, rules, index };
    let planned = match command {
        TransactionCommand::Prepare { id, at, coordinator, part } => {
            planner.prepare(id, at, coordinator, part)?.map(|(actions, done)| (actions, Some(done)))
        }
        TransactionCommand::Stage { id, at, coordinator, part, participants, deadline } => planner
            .stage(id, at, coordinator, part, (participants, deadline))?
            .map(|(actions, done)| (actions, Some(done))),
        TransactionCommand::Commit { id, at, participants, part } => {
            planner.commit(id, at, participants, part)?.map(|(actions, done)| (actions, Some(done)))
        }
        TransactionCommand::Settle { id, at, commit_ts } => Ok((planner.settle(id, at, commit_ts), None)),
        TransactionCommand::Forget { ids } => {
            Ok((ids.into_iter().map(|id| PlannedAction::SetRecord(id, None)).collect(), None))
        }
    };
    Ok(match planned {
        Ok((actions, done)) => Decision { actions, answer: CommandAnswer::Transaction(Ok(done)) },
        Err(rejection) => Decision::answer_only(CommandAnswer::Transaction(Err(rejection))),
    })
}

impl Planner<'_> {
    /// Plans the commit of a part, as if the transaction had no other parts.
    fn commit_alone(
        &self,
        at: Timestamp,
        part: TransactionPart,
        needs_locks: bool,
    ) -> Planned<CommittedWrite> {
        let Self { state, data, rules, index } = *self;
        match part {
            TransactionPart::Write { request_id, reads, mutations } => {
                let write = Write { commit_ts: at, request_id, reads, mutations };
                Ok(write_batch::plan_single(state, data, rules, index, write)?.map_err(Into::into))
            }
            TransactionPart::Locks { start_ts, keys } => {
                let command = ResolveCommand { start_ts, at, commit: true, keys };
                let resolved = lock::resolve(state, data.locks(), rules, index, &command, needs_locks);
                Ok(resolved.and_then(|(actions, resolution)| match resolution {
                    TransactionResolution::Committed(done) => Ok((actions, done)),
                    TransactionResolution::RolledBack { .. } => Err(LockRejection::NotUnderWay { start_ts }),
                }))
            }
        }
    }

    /// The result contains the position of this entry.
    fn prepare(
        &self,
        id: TransactionId,
        at: Timestamp,
        coordinator: GroupId,
        part: TransactionPart,
    ) -> Planned<CommittedWrite> {
        if self.state.transactions.prepared.contains_key(&id) {
            return Ok(Err(WriteRejection::Prepared(id).into()));
        }
        let (mut actions, done) = match self.commit_alone(at, part.clone(), true)? {
            Ok(planned) => planned,
            Err(rejection) => return Ok(Err(rejection)),
        };
        // Only the side effects of the commit remain: the new timestamp, and the rollback of expired locks.
        actions.retain(|action| {
            use PlannedAction::{AdvanceTimestamp, EndTransaction};
            matches!(
                action,
                AdvanceTimestamp { .. } | EndTransaction { outcome: TransactionOutcome::RolledBack, .. }
            )
        });
        let (start_ts, writes, read_keys, read_spans) = Default::default();
        let mut prepared = PreparedTransaction { at, coordinator, start_ts, writes, read_keys, read_spans };
        match part {
            TransactionPart::Write { .. } if done.repeated => return Ok(Ok((Vec::new(), done))),
            TransactionPart::Write { reads, mutations, .. } => {
                let owner = prepared.lock_owner(id);
                if lock::exceeds_limits(self.data.locks(), owner, &mutations) {
                    return Ok(Err(LockRejection::TooManyLocks));
                }
                prepared.writes =
                    mutations.iter().map(|mutation| Bytes::copy_from_slice(mutation.key())).collect();
                prepared.read_keys =
                    reads.iter().flat_map(ReadSet::keys).map(Bytes::copy_from_slice).collect();
                let spans = reads.iter().flat_map(ReadSet::spans);
                spans.for_each(|span| SpanSet::insert(&mut prepared.read_spans, &span.to_span()));
                let lock = KeyLock { start_ts: owner, expires_at: UnixMillis::new(u64::MAX) };
                actions.push(PlannedAction::PutLocks { lock, mutations });
            }
            TransactionPart::Locks { start_ts, .. } if done.repeated => {
                return Ok(Err(LockRejection::AlreadyEnded { start_ts, committed: Some(done.commit_ts) }));
            }
            TransactionPart::Locks { start_ts, .. } => {
                prepared.start_ts = Some(start_ts);
                prepared.writes = self.data.locks().held_by(start_ts).map(|(key, _)| key.clone()).collect();
            }
        }
        let others = self.state.transactions.prepared.values().map(|other| other.bytes());
        if others.sum::<usize>() + prepared.bytes() > CrossGroupTransactions::MAX_PREPARED_BYTES {
            return Ok(Err(LockRejection::TooManyLocks));
        }
        actions.push(PlannedAction::SetPrepared(id, Some(Arc::new(prepared))));
        Ok(Ok((actions, done)))
    }

    fn stage(
        &self,
        id: TransactionId,
        at: Timestamp,
        coordinator: GroupId,
        part: TransactionPart,
        (participants, deadline): (Vec<GroupId>, Timestamp),
    ) -> Planned<CommittedWrite> {
        if !self.state.transactions.has_room_for_record() {
            return Ok(Err(LockRejection::TooManyLocks));
        }
        let request = match &part {
            TransactionPart::Write { request_id, .. } => {
                write_batch::idempotent_request(self.rules, *request_id)
            }
            TransactionPart::Locks { .. } => None,
        };
        let mut planned = self.prepare(id, at, coordinator, part)?;
        // If an earlier attempt has committed the request, this attempt is not staged and is aborted.
        if let Ok((actions, CommittedWrite { repeated: false, .. })) = &mut planned {
            let request = request.map(|request| (request, self.index));
            let staged = StagedTransaction { deadline, participants, request };
            actions.push(PlannedAction::SetStaged(id, Some(Arc::new(staged))));
        }
        Ok(planned)
    }

    fn commit(
        &self,
        id: TransactionId,
        at: Timestamp,
        participants: Vec<GroupId>,
        part: TransactionPart,
    ) -> Planned<CommittedWrite> {
        if !self.state.transactions.has_room_for_record() {
            return Ok(Err(LockRejection::TooManyLocks));
        }
        let mut planned = self.commit_alone(at, part, participants.is_empty())?;
        // If an earlier attempt has committed the request, this attempt gets no record and is aborted.
        if let Ok((actions, CommittedWrite { repeated: false, .. })) = &mut planned {
            let record = TransactionRecord { commit_ts: at, participants };
            actions.push(PlannedAction::SetRecord(id, Some(Arc::new(record))));
        }
        Ok(planned)
    }

    fn settle(&self, id: TransactionId, at: Timestamp, commit_ts: Option<Timestamp>) -> Vec<PlannedAction> {
        let Some(prepared) = self.state.transactions.prepared.get(&id) else { return Vec::new() };
        // A commit below the prepare timestamp belongs to an earlier copy of the `Prepare` command.
        let commit_ts = commit_ts.filter(|commit_ts| *commit_ts > prepared.at);
        let committed = commit_ts.map(|commit_ts| CommitPosition { commit_ts, index: self.index });
        let mut actions = vec![PlannedAction::SetPrepared(id, None)];
        actions.extend(match (prepared.start_ts, committed) {
            (None, _) => Some(PlannedAction::ReleaseLocks { owner: prepared.lock_owner(id), commit_ts }),
            (Some(start_ts), Some(position)) => Some(PlannedAction::EndTransaction {
                start_ts,
                outcome: TransactionOutcome::Committed(position),
            }),
            // The client keeps its locks, and can try the commit again.
            (Some(_), None) => None,
        });
        if let Some(staged) = self.state.transactions.staged.get(&id) {
            actions.push(PlannedAction::SetStaged(id, None));
            if let Some(commit_ts) = commit_ts {
                let record = TransactionRecord { commit_ts, participants: staged.participants.clone() };
                actions.push(PlannedAction::SetRecord(id, Some(Arc::new(record))));
                actions.extend(staged.request.map(|(request, index)| PlannedAction::RememberRequest {
                    request,
                    first: CommitPosition { commit_ts, index },
                }));
            }
        }
        let to = self.state.last_commit_ts.max(at).max(commit_ts.unwrap_or_default());
        actions.push(PlannedAction::AdvanceTimestamp { to });
        actions
    }
}
