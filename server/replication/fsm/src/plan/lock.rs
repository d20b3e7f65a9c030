//! Locking transactions.
//!
//! The first phase (prewrite) locks the keys and stores their new values. This phase also checks that the keys have not
//! changed since the transaction started. The second phase does not repeat the check, because no other write can change
//! a locked key. Readers ignore locks. This is safe because the commit timestamp is assigned in the second phase and is
//! higher than all earlier read timestamps.
//!
//! The second phase (resolve) commits or rolls back all keys in one entry. If a write finds an expired lock,
//! it rolls back the whole transaction that holds the lock. A later commit of that transaction is rejected.

use bytes::Bytes;
use elastickv_mvcc::RowError;
use elastickv_types::{LogIndex, Timestamp};

use super::committed_data::CommittedData;
use super::rules::{PlanningRule, PlanningRules};
use super::transaction::{check_access, check_not_prepared};
use super::{CommandAnswer, CommittedWrite, Decision, LockRejection, TransactionResolution};
use crate::command::{KeySet, Mutations, PreWriteCommand, ResolveCommand, UnixMillis};
use crate::state::{
    CommitPosition, GroupState, KeyLock, LockTable, PlannedAction, TransactionOutcome, WriteRejection,
};

pub fn plan_prewrite(
    state: &GroupState,
    data: &dyn CommittedData,
    rules: PlanningRules,
    command: PreWriteCommand,
) -> Result<Decision, RowError> {
    let reject = |rejections| Ok(Decision::answer_only(CommandAnswer::PreWritten(Err(rejections))));
    let PreWriteCommand { at, start_ts, expires_at, mutations } = command;
    let locks = data.locks();
    if let Err(rejection) = may_lock(state, locks, start_ts, at) {
        return reject(vec![rejection]);
    }
    if let Err(rejection) = check_access(state, None, &mutations).and(check_not_prepared(state, start_ts)) {
        return reject(vec![rejection.into()]);
    }
    let (mut expired, mut conflicts) = (Vec::new(), Vec::new());
    for key in mutations.iter().map(|mutation| mutation.key()) {
        if rules.is_enabled(PlanningRule::Locks)
            && let Err(locked) = check_lock(locks, &mut expired, key, at, Some(start_ts))
        {
            conflicts.push(LockRejection::Write(locked));
        } else if let Some(commit_ts) = data.newer(key, start_ts)? {
            conflicts.push(WriteRejection::Conflict { key: mutations.part(key), commit_ts }.into());
        }
    }
    if !conflicts.is_empty() {
        return reject(conflicts);
    }
    if exceeds_limits(locks, start_ts, &mutations) {
        return reject(vec![LockRejection::TooManyLocks]);
    }
    let mut actions: Vec<_> = expired.into_iter().map(roll_back).collect();
    if !mutations.is_empty() {
        actions.push(PlannedAction::PutLocks { lock: KeyLock { start_ts, expires_at }, mutations });
    }
    Ok(Decision { actions, answer: CommandAnswer::PreWritten(Ok(())) })
}

/// Whether the new locks would exceed a limit. Renewing an existing lock does not count as a new lock.
pub(super) fn exceeds_limits(locks: &LockTable, start_ts: Timestamp, mutations: &Mutations) -> bool {
    let is_new = |key: &&[u8]| locks.get(key).is_none_or(|lock| lock.start_ts != start_ts);
    let new_keys = || mutations.iter().map(|mutation| mutation.key()).filter(is_new);
    locks.len() + new_keys().count() > LockTable::MAX_LOCKS
        || locks.key_bytes() + new_keys().map(<[u8]>::len).sum::<usize>() > LockTable::MAX_KEY_BYTES
}

fn may_lock(
    state: &GroupState,
    locks: &LockTable,
    start_ts: Timestamp,
    at: Timestamp,
) -> Result<(), LockRejection> {
    check_start(state, locks, start_ts, at)?;
    if let Some(outcome) = locks.outcome(start_ts) {
        return Err(ended_error(start_ts, outcome));
    }
    if start_ts < state.oldest {
        let compacted = WriteRejection::ReadTimestampCompacted { asked: start_ts, oldest: state.oldest };
        return Err(compacted.into());
    }
    Ok(())
}

fn check_start(
    state: &GroupState,
    locks: &LockTable,
    start_ts: Timestamp,
    at: Timestamp,
) -> Result<(), LockRejection> {
    if start_ts >= at {
        return Err(LockRejection::StartsAhead { start_ts, at });
    }
    let known = locks.has_locks_of(start_ts) || locks.outcome(start_ts).is_some();
    match state.transaction_horizon {
        Some(horizon) if start_ts <= horizon && !known => Err(LockRejection::Expired { start_ts, horizon }),
        _ => Ok(()),
    }
}

fn ended_error(start_ts: Timestamp, outcome: TransactionOutcome) -> LockRejection {
    let committed = match outcome {
        TransactionOutcome::RolledBack => None,
        TransactionOutcome::Committed(first) => Some(first.commit_ts),
    };
    LockRejection::AlreadyEnded { start_ts, committed }
}

pub fn plan_resolve(
    state: &GroupState,
    locks: &LockTable,
    rules: PlanningRules,
    index: LogIndex,
    command: &ResolveCommand,
) -> Result<Decision, LockRejection> {
    let (actions, resolution) = resolve(state, locks, rules, index, command, true)?;
    Ok(Decision { actions, answer: CommandAnswer::Resolved(Ok(resolution)) })
}

/// `needs_locks` is false if the transaction may have all its locks in other groups.
pub(super) fn resolve(
    state: &GroupState,
    locks: &LockTable,
    rules: PlanningRules,
    index: LogIndex,
    command: &ResolveCommand,
    needs_locks: bool,
) -> Result<(Vec<PlannedAction>, TransactionResolution), LockRejection> {
    let ResolveCommand { start_ts, at, commit, .. } = *command;
    check_start(state, locks, start_ts, at)?;
    check_not_prepared(state, start_ts)?;
    let committed = |CommitPosition { commit_ts, index }, repeated| {
        TransactionResolution::Committed(CommittedWrite { commit_ts, index, repeated })
    };
    let rolled_back = |changed| TransactionResolution::RolledBack { changed };
    Ok(match (commit, locks.outcome(start_ts)) {
        (true, Some(TransactionOutcome::Committed(first))) => (Vec::new(), committed(first, true)),
        (false, Some(TransactionOutcome::RolledBack)) => (Vec::new(), rolled_back(false)),
        (_, Some(opposite)) => return Err(ended_error(start_ts, opposite)),
        (true, None) => {
            check_commit(state, locks, rules, command)?;
            if needs_locks && !locks.has_locks_of(start_ts) {
                return Err(LockRejection::NotUnderWay { start_ts });
            }
            let position = CommitPosition { commit_ts: at, index };
            let end =
                PlannedAction::EndTransaction { start_ts, outcome: TransactionOutcome::Committed(position) };
            (vec![end, PlannedAction::AdvanceTimestamp { to: at }], committed(position, false))
        }
        // Record the rollback even for an unknown transaction, so that a delayed prewrite is rejected.
        (false, None) => (vec![roll_back(start_ts)], rolled_back(locks.has_locks_of(start_ts))),
    })
}

fn check_commit(
    state: &GroupState,
    locks: &LockTable,
    rules: PlanningRules,
    command: &ResolveCommand,
) -> Result<(), LockRejection> {
    if command.at <= state.last_commit_ts {
        let (proposed, last) = (command.at, state.last_commit_ts);
        return Err(WriteRejection::StaleTimestamp { proposed, last }.into());
    }
    let locked = |key: &&[u8]| locks.get(key).is_some_and(|lock| lock.start_ts == command.start_ts);
    if let Some(key) = command.keys.iter().find(|key| !locked(key))
        && rules.is_enabled(PlanningRule::Locks)
    {
        // The lock may be in the group to which the key has moved.
        if !state.ownership.serves(KeySet::Key(key)) {
            return Err(WriteRejection::NotOwner.into());
        }
        return Err(LockRejection::NotLocked { key: command.keys.part(key) });
    }
    // Locks do not block reads, so a transaction may have been prepared after it read one of these keys.
    let reader = state
        .transactions
        .find(|prepared| locks.held_by(command.start_ts).any(|(key, _)| prepared.uses_any(KeySet::Key(key))));
    reader.map_or(Ok(()), |id| Err(WriteRejection::Prepared(id).into()))
}

/// Checks whether a transaction other than `own` has locked the key. Fails if that lock is still valid at `at`. If the
/// lock has expired, this function adds the transaction of the lock to `expired`. The caller has to roll that
/// transaction back.
pub(super) fn check_lock(
    locks: &LockTable,
    expired: &mut Vec<Timestamp>,
    key: &[u8],
    at: Timestamp,
    own: Option<Timestamp>,
) -> Result<(), WriteRejection> {
    let Some(KeyLock { start_ts, expires_at }) = locks.get(key) else { return Ok(()) };
    if Some(start_ts) == own || expired.contains(&start_ts) {
        return Ok(());
    }
    if expires_at > UnixMillis::new(at.unix_ms()) {
        return Err(WriteRejection::KeyLocked { key: Bytes::copy_from_slice(key), start_ts, expires_at });
    }
    expired.push(start_ts);
    Ok(())
}

pub(super) fn roll_back(start_ts: Timestamp) -> PlannedAction {
    PlannedAction::EndTransaction { start_ts, outcome: TransactionOutcome::RolledBack }
}
