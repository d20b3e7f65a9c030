//! Job commands. Only one job exists at a time. A new job can start only after the previous job has ended.
//!
//! The replicated state contains only what all members need to know for their part of the work. Key
//! operations do not wait for a job. So an operation may replace a key while a job runs. The job then also
//! rewrites the rows that are encrypted with the replaced key.

use elastickv_types::{LogIndex, OperationId, Purpose};

use super::answer::PlannedChange;
use super::checks::{control_group, membership_in_effect, must_be_active, must_have_purpose};
use crate::command::{JobChange, JobCommand, operation_created_at};
use crate::state::{ControlState, GroupState, JobPhase, PlannedAction, Rejection, RewriteJob};

pub fn plan(state: &GroupState, at: LogIndex, command: &JobCommand) -> Result<PlannedChange, Rejection> {
    let control = control_group(state)?;
    let id = command.origin.operation;
    match command.change {
        JobChange::StartRewrite { rate } => {
            let origin = command.origin.clone();
            start(control, at, RewriteJob { origin, begun: at, rate, phase: JobPhase::Running, changed: at })
        }
        JobChange::Pause => set_phase(control, at, id, JobPhase::Paused),
        JobChange::Resume => set_phase(control, at, id, JobPhase::Running),
        JobChange::Cancel => set_phase(control, at, id, JobPhase::Cancelled),
        JobChange::SetRate { rate } => {
            let job = unfinished(control, id)?;
            match job.rate == rate {
                true => Ok(PlannedChange::already_made(job.changed)),
                false => Ok(update(at, RewriteJob { rate, ..job.clone() })),
            }
        }
        JobChange::Finish { log_encrypted, membership, under } => {
            membership_in_effect(state, membership)?;
            must_have_purpose(under, must_be_active(control, under)?, Purpose::Storage)?;
            set_phase(control, at, id, JobPhase::Finished { log_encrypted, under })
        }
        JobChange::ConfirmFiles { membership } => {
            if let Some(confirmed) = control.files_encrypted {
                return Ok(PlannedChange::already_made(confirmed));
            }
            membership_in_effect(state, membership)?;
            unfinished(control, id)?;
            Ok(PlannedChange::new(at, vec![PlannedAction::ConfirmFiles { at }]))
        }
    }
}

/// Whether the state accepts a command now.
pub fn check(state: &GroupState, command: &JobCommand) -> Result<(), Rejection> {
    plan(state, LogIndex::default(), command).map(drop)
}

fn start(control: &ControlState, at: LogIndex, job: RewriteJob) -> Result<PlannedChange, Rejection> {
    let operation = job.id();
    match &control.job {
        Some(known) if known.id() == operation => return Ok(PlannedChange::already_made(known.begun)),
        Some(running) if !running.phase.is_over() => {
            return Err(Rejection::JobRunning { job: running.id(), begun: running.begun });
        }
        Some(_) | None => {}
    }
    operation_created_at(&operation).ok_or(Rejection::OperationIdUntimed { operation })?;
    if control.stage.storage().is_none() {
        return Err(Rejection::RowsNotEncrypted);
    }
    Ok(update(at, job))
}

/// Changes the phase. Does nothing if the job is already in that phase.
fn set_phase(
    control: &ControlState,
    at: LogIndex,
    id: OperationId,
    phase: JobPhase,
) -> Result<PlannedChange, Rejection> {
    let job = existing(control, id)?;
    if job.phase == phase {
        return Ok(PlannedChange::already_made(job.changed));
    }
    let job = unfinished(control, id)?;
    Ok(update(at, RewriteJob { phase, changed: at, ..job.clone() }))
}

fn existing(control: &ControlState, id: OperationId) -> Result<&RewriteJob, Rejection> {
    let job = control.job.as_ref().filter(|job| job.id() == id);
    job.ok_or(Rejection::UnknownJob { job: id })
}

fn unfinished(control: &ControlState, id: OperationId) -> Result<&RewriteJob, Rejection> {
    let job = existing(control, id)?;
    match job.phase.is_over() {
        true => Err(Rejection::JobOver { job: id, since: job.changed }),
        false => Ok(job),
    }
}

fn update(at: LogIndex, job: RewriteJob) -> PlannedChange {
    PlannedChange::new(at, vec![PlannedAction::SetJob(Box::new(job))])
}
