//! The logic that is common to all steps of a key operation.
//!
//! A step belongs to the running operation. A repeated step returns the result of its first attempt. If the operation
//! has already ended, a step returns the result of the operation. The last step ends the operation, and a rejected step
//! also ends it. When the operation ends, its result is added to the history.

use elastickv_types::LogIndex;

use super::answer::PlannedChange;
use super::checks::control_group;
use super::{Decision, keys, operation, stage};
use crate::command::{OperationStep, StepCommand};
use crate::state::{ChangeResult, ControlState, GroupState, PlannedAction, Rejection, RunningOperation};

pub fn plan(state: &GroupState, at: LogIndex, command: &StepCommand) -> Result<Decision, Rejection> {
    let control = control_group(state)?;
    let operation = command.origin.operation;
    let Some(running) = control.running(operation) else {
        return Ok(Decision::done(operation::result_of_ended(control, operation)));
    };
    if let Some(done) = running.result_of(command.step.id()) {
        return Ok(Decision::done(Ok(done)));
    }
    match decide(state, control, running, at, &command.step) {
        Ok(PlannedChange { mut actions, done }) => {
            actions.extend(match command.last {
                true => operation::end(control, running, at, command.origin.at, Ok(done)).actions,
                false => vec![advance(running, command, done)],
            });
            Ok(PlannedChange { actions, done }.into())
        }
        Err(rejection) => Ok(operation::end(control, running, at, command.origin.at, Err(rejection))),
    }
}

fn decide(
    state: &GroupState,
    control: &ControlState,
    running: &RunningOperation,
    at: LogIndex,
    step: &OperationStep,
) -> Result<PlannedChange, Rejection> {
    if !running.allows(step.id().kind) {
        return Err(Rejection::StepNotOfOperation { kind: running.kind });
    }
    match step {
        OperationStep::Bootstrap(bootstrap) => stage::bootstrap(state, control, at, bootstrap),
        OperationStep::Install(install) => keys::install(control, at, install),
        OperationStep::Rewrap(rewrapped) => keys::rewrap(control, at, rewrapped),
        OperationStep::Retire(retire) => keys::retire(state, control, at, *retire),
        OperationStep::EnableStorage { membership } => stage::enable_storage(state, control, at, *membership),
        OperationStep::Activate { key, replaces } => keys::activate(control, at, *key, *replaces),
        OperationStep::Close { key } => keys::close(control, at, *key),
    }
}

fn advance(running: &RunningOperation, command: &StepCommand, done: ChangeResult) -> PlannedAction {
    let mut running = running.clone();
    running.steps.push((command.step.id(), done)).expect("a step beyond the limit is rejected");
    PlannedAction::SetRunning(Some(Box::new(running)))
}
