//! Steps that change the encryption stage.

use elastickv_types::{LogId, LogIndex, OperationId, Purpose};

use super::answer::PlannedChange;
use super::checks::membership_in_effect;
use super::keys::new_key;
use crate::command::{BootstrapStep, OperationKind};
use crate::state::{
    ControlState, EncryptionMilestone, GroupState, KeyState, MilestoneReached, PlannedAction, Rejection,
};

/// Creates the first storage key and the first raft key. Activates them and registers their writers.
pub fn bootstrap(
    state: &GroupState,
    control: &ControlState,
    at: LogIndex,
    bootstrap: &BootstrapStep,
) -> Result<PlannedChange, Rejection> {
    let keys = [(Purpose::Storage, &bootstrap.storage), (Purpose::Raft, &bootstrap.raft)];
    let stage = match control.stage.reach(EncryptionMilestone::Bootstrap, at)? {
        MilestoneReached::Now(stage) => stage,
        MilestoneReached::Before(first) => {
            // A repeated bootstrap must contain the keys of the first bootstrap. These keys may have been replaced
            // since then.
            let same = keys.iter().all(|(purpose, key)| {
                control.keys.get(key.id).is_some_and(|row| {
                    row.purpose == *purpose && row.created == first && row.commitment == key.commitment
                })
            });
            return match same {
                true => Ok(PlannedChange::already_made(first)),
                false => Err(Rejection::BootstrappedOtherwise { first }),
            };
        }
    };
    membership_in_effect(state, bootstrap.membership)?;
    if bootstrap.storage.id == bootstrap.raft.id {
        return Err(Rejection::KeyIdUsed { key: bootstrap.raft.id });
    }
    let mut changes = vec![PlannedAction::SetStage(stage)];
    for (purpose, key) in keys {
        changes.extend(new_key(control, at, purpose, key, KeyState::Active)?);
    }
    Ok(PlannedChange::of_keys(at, changes))
}

/// Enables encryption of rows. Replicas do not wait for each other. Each replica encrypts new rows as soon as
/// it has applied this step.
pub fn enable_storage(
    state: &GroupState,
    control: &ControlState,
    at: LogIndex,
    membership: LogId,
) -> Result<PlannedChange, Rejection> {
    match control.stage.reach(EncryptionMilestone::EncryptStorage, at)? {
        MilestoneReached::Before(first) => Ok(PlannedChange::already_made(first)),
        MilestoneReached::Now(stage) => {
            membership_in_effect(state, membership)?;
            Ok(PlannedChange::of_stage(at, stage))
        }
    }
}

/// Plans the cutover marker. All entries of this group after the marker are encrypted.
///
/// Each group has its own marker and checks it against its own state. Only the control group knows whether keys exist
/// and whether the operation is still running. So only the control group checks these two conditions.
pub fn enable_raft(
    state: &GroupState,
    at: LogIndex,
    operation: OperationId,
    membership: LogId,
) -> Result<PlannedChange, Rejection> {
    if let Some(first) = state.raft.cutover {
        return Ok(PlannedChange::already_made(first));
    }
    let mut actions = vec![PlannedAction::CutOver { at }];
    if let Some(control) = &state.control {
        match control.stage.reach(EncryptionMilestone::EncryptRaft, at)? {
            MilestoneReached::Before(first) => return Ok(PlannedChange::already_made(first)),
            MilestoneReached::Now(stage) => {
                must_be_running(control, operation)?;
                actions.extend(PlannedChange::of_stage(at, stage).actions);
            }
        }
    }
    membership_in_effect(state, membership)?;
    Ok(PlannedChange::new(at, actions))
}

fn must_be_running(control: &ControlState, operation: OperationId) -> Result<(), Rejection> {
    match control.running(operation) {
        None => Err(Rejection::OperationNotRunning { operation }),
        Some(running) if running.kind == OperationKind::EnableRaft => Ok(()),
        Some(running) => Err(Rejection::StepNotOfOperation { kind: running.kind }),
    }
}
