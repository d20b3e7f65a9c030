//! The steps of a move, in the source group and in the target group. Also the steps of a restore.
//!
//! ```text
//! target   BeginImport ── Import … ─────────── Import ── Adopt
//! source                            Freeze ────────────────────── EndExport ── Clear …
//! ```
//!
//! `Adopt` decides the move. `CancelImport` prevents it, or reports that it has happened. Only after one of these two
//! commands may `EndExport` be proposed. Before `Freeze`, `CancelExport` also prevents it, without the target.
//! So two groups never serve the same key.

use elastickv_types::{LogIndex, MoveId, Span, SpanSet, Timestamp};

use super::range_answer::RangeRejection;
use crate::command::{KeySet, OwnershipCommand, Writes};
use crate::state::{CommitPosition, GroupState, Ownership, PlannedAction, Restoring, StaleKeys, Transfer};

pub fn plan(
    state: &GroupState,
    at: LogIndex,
    command: OwnershipCommand,
) -> Result<Vec<PlannedAction>, RangeRejection> {
    let mut next = (*state.ownership).clone();
    let mut actions = Vec::new();
    match command {
        OwnershipCommand::BeginImport { id, span } => {
            require(!next.owned.overlaps(span.keys()), RangeRejection::WrongKeys)?;
            require(!next.garbage.overlaps(span.keys()), RangeRejection::NotCleared)?;
            next.import = Some(begin(&mut next, id, span)?);
        }
        OwnershipCommand::Import { id, writes } => return import(&imported(&next, id)?, at, &writes),
        OwnershipCommand::Adopt { id, up_to, oldest, horizon } => {
            let span = imported(&next, id)?;
            next.owned.insert(&span);
            (next.import, next.changed, next.last_adopted) = (None, at, Some(id));
            actions.push(PlannedAction::AdvanceTimestamp { to: state.last_commit_ts.max(up_to) });
            actions.push(PlannedAction::RaiseOldest { to: state.oldest.max(oldest) });
            actions.extend(horizon.max(state.horizon).map(|to| PlannedAction::RaiseHorizon { to }));
        }
        OwnershipCommand::CancelImport { id, span } => {
            require(!next.owned.covers(span.keys()), RangeRejection::Adopted)?;
            next.last_move = next.last_move.max(Some(id));
            if let Some(cancelled) = next.import.take_if(|import| import.id == id) {
                next.garbage.insert(&cancelled.span);
            }
        }
        OwnershipCommand::Freeze { id, span } => {
            require(next.owned.covers(span.keys()), RangeRejection::WrongKeys)?;
            next.export = Some(begin(&mut next, id, span)?);
            next.frozen_after = state.applied_up_to();
        }
        OwnershipCommand::EndExport { id, span, moved } => {
            require(moved || next.owned.covers(span.keys()), RangeRejection::Adopted)?;
            next.last_move = next.last_move.max(Some(id));
            if next.export.take_if(|export| export.id == id && export.span == span).is_some() && moved {
                next.owned.remove(&span);
                next.garbage.insert(&span);
                next.changed = at;
            }
        }
        OwnershipCommand::CancelExport { id, span } => {
            require(next.export.as_ref().is_none_or(|export| export.id != id), RangeRejection::Frozen)?;
            require(next.owned.covers(span.keys()), RangeRejection::Adopted)?;
            next.last_move = next.last_move.max(Some(id));
        }
        OwnershipCommand::Clear { span } => {
            require(!span.keys().is_empty() && next.garbage.covers(span.keys()), RangeRejection::WrongKeys)?;
            next.garbage.remove(&span);
            actions.push(PlannedAction::DeleteRows(span));
        }
        OwnershipCommand::Reassign { span, is_owned, last_move } => {
            reassign(&mut next, at, span, is_owned, last_move)?
        }
        OwnershipCommand::BeginRestore { id, spans } => begin_restore(&mut next, at, id, spans)?,
        OwnershipCommand::Restore { id, step, commit_ts, mutations } => {
            let running = next.restore.as_mut().filter(|restore| restore.id == id && restore.step <= step);
            let restore = running.ok_or(RangeRejection::RestoreNotRunning)?;
            let is_outside = KeySet::Writes(&mutations).any(|key| !restore.spans.contains(key), |_| true);
            require(!is_outside, RangeRejection::WrongKeys)?;
            (restore.step, next.changed) = (step, at);
            if !mutations.is_empty() {
                restore.commit_ts = Some(commit_ts);
            }
            actions.push(PlannedAction::PutRows { commit_ts, mutations });
        }
        OwnershipCommand::ReclaimExport { id } => {
            if let Some(Transfer { span, .. }) = next.export.take_if(|export| export.id == id) {
                next.stale.push(StaleKeys {
                    span,
                    complete_up_to: next.frozen_after,
                    newest: next.frozen_after,
                });
            }
        }
        OwnershipCommand::ReleaseStale { backup_until } => {
            next.stale.retain(|stale| stale.newest < backup_until && next.owned.overlaps(stale.span.keys()));
        }
        OwnershipCommand::EndRestore { id, commit_ts } => {
            (next.last_restore, next.changed) = (next.last_restore.max(id), at);
            if let Some(ended) = next.restore.take_if(|restore| restore.id <= id) {
                let commit_ts = commit_ts.max(ended.commit_ts.unwrap_or_default());
                actions.push(PlannedAction::AdvanceTimestamp { to: state.last_commit_ts.max(commit_ts) });
            }
        }
    }
    actions.extend((next != *state.ownership).then(|| PlannedAction::SetOwnership(next.into())));
    Ok(actions)
}

fn require(condition: bool, rejection: RangeRejection) -> Result<(), RangeRejection> {
    if condition { Ok(()) } else { Err(rejection) }
}

fn begin(ownership: &mut Ownership, id: MoveId, span: Span) -> Result<Transfer, RangeRejection> {
    let is_idle = ownership.import.is_none() && ownership.export.is_none();
    require(is_idle && Some(id) > ownership.last_move, RangeRejection::MoveNotRunning(id))?;
    require(!ownership.is_restoring(span.keys()), RangeRejection::Restoring)?;
    ownership.last_move = Some(id);
    Ok(Transfer { id, span })
}

fn reassign(
    ownership: &mut Ownership,
    at: LogIndex,
    span: Span,
    is_owned: bool,
    last_move: Option<MoveId>,
) -> Result<(), RangeRejection> {
    let is_moving =
        ownership.import.iter().chain(&ownership.export).any(|it| it.span.keys().overlaps(span.keys()));
    require(ownership.last_move == last_move && !is_moving, RangeRejection::Moving)?;
    if is_owned {
        require(!ownership.garbage.overlaps(span.keys()), RangeRejection::NotCleared)?;
        ownership.owned.insert(&span);
    } else {
        require(ownership.owned.covers(span.keys()), RangeRejection::WrongKeys)?;
        ownership.owned.remove(&span);
        ownership.garbage.insert(&span);
    }
    ownership.changed = at;
    Ok(())
}

fn begin_restore(
    ownership: &mut Ownership,
    at: LogIndex,
    id: Timestamp,
    spans: SpanSet,
) -> Result<(), RangeRejection> {
    let running = ownership.restore.as_ref().map(|restore| restore.id);
    require(id > ownership.last_restore && Some(id) >= running, RangeRejection::RestoreNotRunning)?;
    let is_moving = ownership.import.iter().chain(&ownership.export).any(|it| spans.overlaps(it.span.keys()));
    require(!is_moving, RangeRejection::Moving)?;
    if running != Some(id) {
        (ownership.restore, ownership.changed) =
            (Some(Restoring { id, spans, step: 0, commit_ts: None }), at);
    }
    Ok(())
}

fn imported(ownership: &Ownership, id: MoveId) -> Result<Span, RangeRejection> {
    let running = ownership.import.as_ref().filter(|import| import.id == id);
    Ok(running.ok_or(RangeRejection::MoveNotRunning(id))?.span.clone())
}

fn import(span: &Span, index: LogIndex, writes: &Writes) -> Result<Vec<PlannedAction>, RangeRejection> {
    let mut actions = Vec::new();
    for write in writes.iter() {
        let is_outside = KeySet::Writes(&write.mutations).any(|key| !span.keys().contains(key), |_| true);
        require(!is_outside, RangeRejection::WrongKeys)?;
        let (commit_ts, mutations) = (write.commit_ts, write.mutations);
        let first = CommitPosition { commit_ts, index };
        actions.extend(write.request_id.map(|request| PlannedAction::RememberRequest { request, first }));
        actions.extend((!mutations.is_empty()).then_some(PlannedAction::PutRows { commit_ts, mutations }));
    }
    Ok(actions)
}
