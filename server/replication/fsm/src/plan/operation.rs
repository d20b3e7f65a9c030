//! Key operations. Only one operation runs at a time, and each operation takes effect only once.
//!
//! An operation begins with a log entry. It ends with its last step, with a rejection, or with an explicit
//! end entry. If an operation is still running after its deadline, the leader proposes an end entry. Replicas
//! take the time from that entry and not from their clocks.

use elastickv_types::{LogIndex, OperationId};

use super::answer::PlannedChange;
use super::checks::{control_group, membership_in_effect};
use super::{CommandAnswer, Decision};
use crate::command::{
    CommandOrigin, OperationCommand, OperationEnd, OperationKind, OperationPhase, UnixMillis,
    operation_created_at,
};
use crate::state::{
    ChangeResult, CompletedSteps, ControlState, GroupState, OperationRecord, OperationResult, PlannedAction,
    Rejection, RunningOperation,
};

/// Maximum clock skew between a client and the leader.
const MAX_CLOCK_SKEW_MS: u64 = 10 * 60 * 1000;

pub fn plan(state: &GroupState, at: LogIndex, command: &OperationCommand) -> Result<Decision, Rejection> {
    let control = control_group(state)?;
    let origin = &command.origin;
    match &command.phase {
        OperationPhase::Begin { kind, purpose, since, deadline, membership } => {
            if let Some(result) = earlier_result(control, origin, *kind)? {
                return Ok(Decision::done(Ok(result)));
            }
            let running = RunningOperation {
                origin: origin.clone(),
                kind: *kind,
                purpose: *purpose,
                since: *since,
                deadline: *deadline,
                begun: at,
                steps: CompletedSteps::default(),
            };
            Ok(match may_begin(control, *kind).and_then(|()| membership_in_effect(state, *membership)) {
                Ok(()) => {
                    PlannedChange::new(at, vec![PlannedAction::SetRunning(Some(Box::new(running)))]).into()
                }
                // Another operation may be running. The rejection does not affect that operation.
                Err(rejection) => record_outcome(control, &running, at, origin.at, Err(rejection)),
            })
        }
        OperationPhase::End(ending) => plan_end(control, at, origin, ending),
    }
}

/// The result of an earlier attempt of this operation, or `None` if the operation is new.
fn earlier_result(
    control: &ControlState,
    origin: &CommandOrigin,
    kind: OperationKind,
) -> Result<Option<ChangeResult>, Rejection> {
    let operation = origin.operation;
    let check_kind = |found: OperationKind| match found == kind {
        true => Ok(()),
        false => Err(Rejection::OperationIdReused { operation, kind: found }),
    };
    if let Some(record) = control.history.record(operation) {
        check_kind(record.kind)?;
        return record.outcome.clone().map(Some);
    }
    if let Some(running) = control.running(operation) {
        check_kind(running.kind)?;
        return Ok(Some(ChangeResult { changed: false, first: running.begun, key: None }));
    }
    let created = operation_created_at(&operation).ok_or(Rejection::OperationIdUntimed { operation })?;
    if control.history.may_have_forgotten(created) {
        return Err(Rejection::OperationIdExpired { operation });
    }
    if created > origin.at.saturating_add(MAX_CLOCK_SKEW_MS) {
        return Err(Rejection::OperationIdAhead { operation, created, at: origin.at });
    }
    Ok(None)
}

/// Fails if an operation of this kind cannot begin now.
pub fn may_begin(control: &ControlState, kind: OperationKind) -> Result<(), Rejection> {
    if let Some(running) = &control.running {
        let (running, kind, begun) = (running.origin.operation, running.kind, running.begun);
        return Err(Rejection::OperationRunning { running, kind, begun });
    }
    if kind.needs_bootstrap() && control.stage.bootstrap().is_none() {
        return Err(Rejection::NotBootstrapped);
    }
    Ok(())
}

fn plan_end(
    control: &ControlState,
    at: LogIndex,
    origin: &CommandOrigin,
    ending: &OperationEnd,
) -> Result<Decision, Rejection> {
    let Some(running) = control.running(origin.operation) else {
        return Ok(Decision::done(result_of_ended(control, origin.operation)));
    };
    let result = match ending {
        OperationEnd::Done { changed, first } => {
            let key = running.steps.iter().rev().find_map(|(_, done)| done.key);
            Ok(ChangeResult { changed: *changed, first: *first, key })
        }
        OperationEnd::Refused { name, text } => {
            Err(Rejection::Refused { name: name.clone(), text: text.clone() })
        }
        OperationEnd::DeadlinePassed if origin.at < running.deadline => {
            return Err(Rejection::DeadlineNotReached { deadline: running.deadline, at: origin.at });
        }
        OperationEnd::DeadlinePassed => Err(Rejection::DeadlinePassed { deadline: running.deadline }),
    };
    Ok(end(control, running, at, origin.at, result))
}

pub(super) fn result_of_ended(control: &ControlState, operation: OperationId) -> OperationResult {
    let is_expired = |created| control.history.may_have_forgotten(created);
    match control.history.record(operation) {
        Some(record) => record.outcome.clone(),
        None if operation_created_at(&operation).is_some_and(is_expired) => {
            Err(Rejection::OperationIdExpired { operation })
        }
        None => Err(Rejection::OperationNotRunning { operation }),
    }
}

/// Ends the running operation and calls [`record_outcome`].
pub(super) fn end(
    control: &ControlState,
    running: &RunningOperation,
    at: LogIndex,
    time: UnixMillis,
    outcome: OperationResult,
) -> Decision {
    let mut decision = record_outcome(control, running, at, time, outcome);
    decision.actions.insert(0, PlannedAction::SetRunning(None));
    decision
}

/// Adds the record of an operation to the history, and answers with its outcome.
fn record_outcome(
    control: &ControlState,
    running: &RunningOperation,
    at: LogIndex,
    time: UnixMillis,
    outcome: OperationResult,
) -> Decision {
    let answer = CommandAnswer::Done(outcome.clone());
    let CommandOrigin { operation, actor, reason, .. } = running.origin.clone();
    let record =
        Box::new(OperationRecord { operation, kind: running.kind, at: time, actor, reason, outcome });
    let expired = control.history.records_to_delete(time).into_iter().map(|at| PlannedAction::Forget { at });
    Decision { actions: expired.chain([PlannedAction::Remember { at, record }]).collect(), answer }
}
