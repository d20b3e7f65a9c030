//! Conversion between parts of the state and protobuf messages.

use bytes::Bytes;
use elastickv_types::{ByteRate, LogIndex, OperationId};
use prost::Message;

use super::rejection::{self, kind, purpose};
use super::wire::{self, FORMAT};
use crate::codec::fields::{self, FieldResult};
use crate::command::{ActorName, ReasonText, StepId, StepKind, UnixMillis};
use crate::decode_fields::{self, DecodeError, FieldLimits};
use crate::encode_fields::append_list;
use crate::state::{
    ChangeResult, CompletedSteps, ControlState, EncryptionStage, JobPhase, KeyRow, KeyState, OperationRecord,
    RewriteJob, RunningOperation,
};

/// The number of the last field of a running operation. This field lists the completed steps.
const STEPS: u8 = 7;
/// Limits for the list of steps. The smallest valid step takes four bytes.
const STEP: FieldLimits = FieldLimits {
    field: STEPS,
    max_count: CompletedSteps::MAX_LEN,
    too_many: "has too many steps",
    bytes: 4..=usize::MAX,
    within: &[],
};
/// Limits for the parameters of a rejection: at most five numbers of up to ten bytes each.
const RECORD_LISTS: &[FieldLimits] = &[FieldLimits::once(
    8,
    &[FieldLimits { field: 2, max_count: 1, too_many: "has its values twice", bytes: 0..=50, within: &[] }],
)];

pub fn control(control: &ControlState) -> Bytes {
    let index = |index: Option<LogIndex>| index.map(LogIndex::get);
    let message = wire::Control {
        format: FORMAT,
        bootstrap: index(control.stage.bootstrap()),
        storage: index(control.stage.storage()),
        raft: index(control.stage.raft()),
        control_index: index(control.control_index),
        keyring_version: index(control.keyring_version),
        running: control.running.as_ref().map(running_bytes),
        newest_ms: control.history.newest().get(),
        forgotten_ms: control.history.forgotten().map(UnixMillis::get),
    };
    message.encode_to_vec().into()
}

/// Decodes the control record. Keys, writers, the job and past operations have separate records.
pub fn read_control(raw: Bytes) -> FieldResult<ControlState> {
    let message: wire::Control = read(raw)?;
    check_format(message.format)?;
    let index = |index: Option<u64>| index.map(LogIndex::new);
    let stage = EncryptionStage::of(index(message.bootstrap), index(message.storage), index(message.raft));
    let mut control = ControlState {
        stage: stage.ok_or("has cutovers, but no bootstrap")?,
        running: message.running.map(read_running).transpose()?,
        control_index: index(message.control_index),
        keyring_version: index(message.keyring_version),
        ..ControlState::default()
    };
    control.history.restore(UnixMillis::new(message.newest_ms), message.forgotten_ms.map(UnixMillis::new));
    Ok(control)
}

fn running_bytes(running: &RunningOperation) -> Bytes {
    let head = wire::Running {
        origin: Some(fields::origin_to_wire(&running.origin)),
        kind: running.kind.as_u32(),
        since_ms: running.since.get(),
        deadline_ms: running.deadline.get(),
        begun: running.begun.get(),
        purpose: running.purpose.map(|purpose| u32::from(purpose.as_u8())),
    };
    let steps = running.steps.iter().map(|(step, done)| wire::CompletedStep {
        sub_tag: step.kind.as_u32(),
        purpose: step.purpose.map(|purpose| u32::from(purpose.as_u8())),
        key: step.key.map(|key| key.get()),
        done: Some(done_to_wire(done)),
    });
    append_list(head.encode_to_vec(), STEPS, steps)
}

fn read_running(raw: Bytes) -> FieldResult<RunningOperation> {
    let (head, steps) = decode_fields::split_list(&raw, STEPS).map_err(reason_of)?;
    let head: wire::Running = read(head)?;
    let steps = decode_fields::read_list(&steps, &STEP, |step| Ok(read_step(step)?)).map_err(reason_of)?;
    Ok(RunningOperation {
        origin: fields::origin(head.origin)?,
        kind: kind(head.kind)?,
        purpose: head.purpose.map(purpose).transpose()?,
        since: UnixMillis::new(head.since_ms),
        deadline: UnixMillis::new(head.deadline_ms),
        begun: LogIndex::new(head.begun),
        steps: CompletedSteps::new(steps).ok_or(STEP.too_many)?,
    })
}

fn read_step(step: wire::CompletedStep) -> FieldResult<(StepId, ChangeResult)> {
    let id = StepId {
        kind: StepKind::from_u32(step.sub_tag).ok_or("has an unknown step")?,
        purpose: step.purpose.map(purpose).transpose()?,
        key: step.key.map(fields::key_id).transpose()?,
    };
    Ok((id, done_from_wire(step.done)?))
}

fn done_to_wire(done: &ChangeResult) -> wire::StoredResult {
    wire::StoredResult { changed: done.changed, first: done.first.get(), key: done.key.map(|key| key.get()) }
}

fn done_from_wire(raw: Option<wire::StoredResult>) -> FieldResult<ChangeResult> {
    let raw = raw.ok_or("has a step without a result")?;
    let key = raw.key.map(fields::key_id).transpose()?;
    Ok(ChangeResult { changed: raw.changed, first: LogIndex::new(raw.first), key })
}

pub fn job(job: &RewriteJob) -> Bytes {
    let message = wire::JobRecord {
        format: FORMAT,
        origin: Some(fields::origin_to_wire(&job.origin)),
        begun: job.begun.get(),
        rate: job.rate.map_or(0, ByteRate::get),
        phase: job.phase.as_u32(),
        changed: job.changed.get(),
        under: job.phase.under().map(|key| key.get()),
    };
    message.encode_to_vec().into()
}

pub fn read_job(raw: Bytes) -> FieldResult<RewriteJob> {
    let message: wire::JobRecord = read(raw)?;
    check_format(message.format)?;
    let under = message.under.map(fields::key_id).transpose()?;
    Ok(RewriteJob {
        origin: fields::origin(message.origin)?,
        begun: LogIndex::new(message.begun),
        rate: ByteRate::from_u64(message.rate),
        phase: JobPhase::of(message.phase, under).ok_or("has an unknown phase")?,
        changed: LogIndex::new(message.changed),
    })
}

pub fn key_row(row: &KeyRow) -> Bytes {
    let [closed, retired] = row.state.indexes().map(|index| index.map(LogIndex::get));
    let message = wire::Key {
        format: FORMAT,
        purpose: u32::from(row.purpose.as_u8()),
        state: u32::from(row.state.as_u8()),
        commitment: Bytes::copy_from_slice(row.commitment.as_bytes()),
        created: row.created.get(),
        created_ms: row.created_at.get(),
        wrapping: row.wrapping.as_ref().map(fields::wrapping_to_wire),
        closed,
        retired,
    };
    message.encode_to_vec().into()
}

pub fn read_key_row(raw: Bytes) -> FieldResult<KeyRow> {
    let message: wire::Key = read(raw)?;
    check_format(message.format)?;
    let index = |index: Option<u64>| index.map(LogIndex::new);
    let state = KeyState::of(message.state, index(message.closed), index(message.retired));
    let state = state.ok_or("has an invalid state")?;
    if state.is_retired() != message.wrapping.is_none() {
        return Err("must have a wrapped key, unless the key is retired");
    }
    Ok(KeyRow {
        purpose: purpose(message.purpose)?,
        state,
        commitment: fields::commitment(&message.commitment)?,
        created: LogIndex::new(message.created),
        created_at: UnixMillis::new(message.created_ms),
        wrapping: message.wrapping.map(|wrapping| fields::wrapping(Some(wrapping))).transpose()?,
    })
}

pub fn record(record: &OperationRecord) -> Bytes {
    let message = wire::HistoryRecord {
        format: FORMAT,
        operation: Bytes::copy_from_slice(record.operation.as_bytes()),
        kind: record.kind.as_u32(),
        at_ms: record.at.get(),
        actor: record.actor.as_str().to_owned(),
        reason: record.reason.as_str().to_owned(),
        done: record.outcome.as_ref().ok().map(done_to_wire),
        refusal: record.outcome.as_ref().err().map(rejection::to_wire),
    };
    message.encode_to_vec().into()
}

pub fn read_record(raw: Bytes) -> FieldResult<OperationRecord> {
    decode_fields::check(&raw, RECORD_LISTS).map_err(reason_of)?;
    let message: wire::HistoryRecord = read(raw)?;
    check_format(message.format)?;
    let outcome = match (message.done, message.refusal) {
        (Some(done), None) => Ok(done_from_wire(Some(done))?),
        (None, Some(refusal)) => Err(rejection::from_wire(&refusal)?),
        (None, None) | (Some(_), Some(_)) => return Err("must have exactly one outcome"),
    };
    Ok(OperationRecord {
        operation: OperationId::from_slice(&message.operation)
            .ok_or("has an operation id of the wrong length")?,
        kind: kind(message.kind)?,
        at: UnixMillis::new(message.at_ms),
        actor: ActorName::new(message.actor).ok_or("has an actor that is too long")?,
        reason: ReasonText::new(message.reason).ok_or("has a reason that is too long")?,
        outcome,
    })
}

/// Decodes a message. Unknown fields are an error, since the next write of the record would drop them.
fn read<M: Message + Default>(raw: Bytes) -> FieldResult<M> {
    decode_fields::read(raw).map_err(reason_of)
}

fn reason_of(error: DecodeError) -> &'static str {
    match error {
        DecodeError::Malformed(_) => "cannot be decoded",
        DecodeError::Unknown => "has an unknown field",
        DecodeError::Invalid(reason) => reason,
    }
}

fn check_format(format: u32) -> FieldResult<()> {
    if format == FORMAT { Ok(()) } else { Err("has an unknown format") }
}
