//! Opcodes 03, 04 and 05: the lifecycle of encryption keys.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use elastickv_types::{LogIndex, Purpose};

use super::fields::{self, FieldResult};
use super::{Opcode, put, wire};
use crate::command::{
    BootstrapStep, BoundedList, Command, CommandOrigin, GroupChange, GroupCommand, InstallStep, KeyIdSet,
    MAX_KEYS, OperationCommand, OperationEnd, OperationKind, OperationPhase, OperationStep, ReasonText,
    RefusalName, RetireStep, RewrappedKey, StepCommand, UnixMillis, WriterRegistryRow,
};
use crate::decode_fields::{self, DecodeError, FieldLimits};
use crate::encode_fields::append_list;

/// Limits for the list of rewrapped keys. Each element contains at least a key id and a hash of the key.
const REWRAPPED: FieldLimits = FieldLimits {
    field: 1,
    max_count: MAX_KEYS,
    too_many: "too many keys are rewrapped",
    bytes: 39..=usize::MAX,
    within: &[],
};

pub fn registration_to_wire(registration: &WriterRegistryRow) -> wire::Registration {
    wire::Registration {
        key: registration.key.get(),
        writer: Some(fields::writer_to_wire(&registration.writer)),
    }
}

pub fn registration_from_wire(raw: &wire::Registration) -> FieldResult<WriterRegistryRow> {
    let writer = raw.writer.as_ref().ok_or("the registration has no writer")?;
    Ok(WriterRegistryRow { key: fields::key_id(raw.key)?, writer: fields::writer(writer)? })
}

/// Encodes a step. The bootstrap step has its own opcode. All other steps share one opcode.
pub fn put_step(command: &StepCommand, out: &mut BytesMut) {
    let StepCommand { origin, last, step } = command;
    let change = match step {
        OperationStep::Bootstrap(bootstrap) => {
            return put(Opcode::Bootstrap, &bootstrap_to_wire(origin, *last, bootstrap), out);
        }
        OperationStep::Install(install) => wire::Change::Install(wire::Install {
            purpose: u32::from(install.purpose.as_u8()),
            key: Some(fields::new_key_to_wire(&install.key)),
            replaces: install.replaces.get(),
        }),
        OperationStep::Rewrap(keys) => {
            wire::Change::Rewrap(append_list(Vec::new(), REWRAPPED.field, keys.iter().map(rewrapped_to_wire)))
        }
        OperationStep::Retire(retire) => wire::Change::Retire(wire::Retire {
            key: retire.key.get(),
            closed: retire.closed.get(),
            membership: Some(fields::log_id_to_wire(retire.membership)),
        }),
        OperationStep::EnableStorage { membership } => wire::Change::EnableStorage(wire::Cutover {
            membership: Some(fields::log_id_to_wire(*membership)),
        }),
        OperationStep::Activate { key, replaces } => {
            wire::Change::Activate(wire::Activate { key: key.get(), replaces: replaces.get() })
        }
        OperationStep::Close { key } => wire::Change::Close(wire::Close { key: key.get() }),
    };
    put(Opcode::KeyChange, &key_change(origin, *last, change), out);
}

pub fn group_to_wire(command: &GroupCommand) -> wire::KeyChange {
    let change = match &command.change {
        GroupChange::EnableRaft { membership } => {
            wire::Change::EnableRaft(wire::Cutover { membership: Some(fields::log_id_to_wire(*membership)) })
        }
        GroupChange::RaiseFloor { keys } => {
            wire::Change::RaiseFloor(wire::RaiseFloor { keys: keys.iter().map(|key| key.get()).collect() })
        }
    };
    key_change(&command.origin, false, change)
}

pub fn operation_to_wire(command: &OperationCommand) -> wire::KeyChange {
    let phase = match &command.phase {
        OperationPhase::Begin { kind, purpose, since, deadline, membership } => {
            wire::Phase::Begin(wire::Begin {
                kind: kind.as_u32(),
                since_ms: since.get(),
                deadline_ms: deadline.get(),
                membership: Some(fields::log_id_to_wire(*membership)),
                purpose: purpose.map(|purpose| u32::from(purpose.as_u8())),
            })
        }
        OperationPhase::End(OperationEnd::Done { changed, first }) => {
            wire::Phase::Done(wire::DoneMessage { changed: *changed, first: first.get() })
        }
        OperationPhase::End(OperationEnd::Refused { name, text }) => wire::Phase::Refused(wire::Refused {
            text: text.as_str().to_owned(),
            name: name.as_str().to_owned(),
        }),
        OperationPhase::End(OperationEnd::DeadlinePassed) => wire::Phase::DeadlinePassed(()),
    };
    key_change(&command.origin, false, wire::Change::Phase(wire::PhaseMessage { phase: Some(phase) }))
}

fn key_change(origin: &CommandOrigin, last: bool, change: wire::Change) -> wire::KeyChange {
    wire::KeyChange { change: Some(change), last, origin: Some(fields::origin_to_wire(origin)) }
}

fn bootstrap_to_wire(origin: &CommandOrigin, last: bool, bootstrap: &BootstrapStep) -> wire::Bootstrap {
    wire::Bootstrap {
        storage: Some(fields::new_key_to_wire(&bootstrap.storage)),
        raft: Some(fields::new_key_to_wire(&bootstrap.raft)),
        membership: Some(fields::log_id_to_wire(bootstrap.membership)),
        last,
        origin: Some(fields::origin_to_wire(origin)),
    }
}

fn rewrapped_to_wire(rewrapped: &RewrappedKey) -> wire::Rewrapped {
    wire::Rewrapped {
        key: rewrapped.key.get(),
        commitment: Bytes::copy_from_slice(rewrapped.commitment.as_bytes()),
        wrapping: Some(fields::wrapping_to_wire(&rewrapped.wrapping)),
    }
}

pub fn bootstrap_from_wire(raw: wire::Bootstrap) -> Result<StepCommand, DecodeError> {
    let bootstrap = BootstrapStep {
        storage: fields::new_key(raw.storage)?,
        raft: fields::new_key(raw.raft)?,
        membership: fields::log_id(raw.membership)?,
    };
    let origin = fields::origin(raw.origin)?;
    Ok(StepCommand { origin, last: raw.last, step: OperationStep::Bootstrap(Box::new(bootstrap)) })
}

pub fn key_change_from_wire(raw: wire::KeyChange) -> Result<Command, DecodeError> {
    let origin = fields::origin(raw.origin)?;
    let step = |step| Ok(Command::Step(StepCommand { origin: origin.clone(), last: raw.last, step }));
    let group = |change| match raw.last {
        false => Ok(Command::Group(GroupCommand { origin: origin.clone(), change })),
        true => Err(DecodeError::Invalid("a change to the log of a group cannot end an operation")),
    };
    match raw.change.ok_or("the change is missing")? {
        wire::Change::Install(install) => step(OperationStep::Install(Box::new(install_from_wire(install)?))),
        wire::Change::Rewrap(rewrap) => step(rewrap_from_wire(&rewrap)?),
        wire::Change::Retire(retire) => step(OperationStep::Retire(RetireStep {
            key: fields::key_id(retire.key)?,
            closed: LogIndex::new(retire.closed),
            membership: fields::log_id(retire.membership)?,
        })),
        wire::Change::EnableStorage(cutover) => {
            step(OperationStep::EnableStorage { membership: fields::log_id(cutover.membership)? })
        }
        wire::Change::EnableRaft(cutover) => {
            group(GroupChange::EnableRaft { membership: fields::log_id(cutover.membership)? })
        }
        wire::Change::Activate(activate) => step(OperationStep::Activate {
            key: fields::key_id(activate.key)?,
            replaces: fields::key_id(activate.replaces)?,
        }),
        wire::Change::Close(close) => step(OperationStep::Close { key: fields::key_id(close.key)? }),
        wire::Change::RaiseFloor(floor) => group(floor_from_wire(&floor)?),
        wire::Change::Phase(_) if raw.last => {
            Err(DecodeError::Invalid("begin and end cannot be the last step"))
        }
        wire::Change::Phase(message) => {
            Ok(Command::Operation(OperationCommand { origin, phase: phase_from_wire(message)? }))
        }
    }
}

fn install_from_wire(raw: wire::Install) -> Result<InstallStep, DecodeError> {
    Ok(InstallStep {
        purpose: purpose_from_wire(raw.purpose)?,
        key: fields::new_key(raw.key)?,
        replaces: fields::key_id(raw.replaces)?,
    })
}

fn rewrap_from_wire(raw: &Bytes) -> Result<OperationStep, DecodeError> {
    let keys = decode_fields::read_list(raw, &REWRAPPED, |rewrapped: wire::Rewrapped| {
        Ok(RewrappedKey {
            key: fields::key_id(rewrapped.key)?,
            commitment: fields::commitment(&rewrapped.commitment)?,
            wrapping: fields::wrapping(rewrapped.wrapping)?,
        })
    })?;
    Ok(OperationStep::Rewrap(BoundedList::new(keys).ok_or(REWRAPPED.too_many)?))
}

fn purpose_from_wire(raw: u32) -> FieldResult<Purpose> {
    u8::try_from(raw).ok().and_then(Purpose::from_u8).ok_or("unknown key purpose")
}

/// Ids have to be sorted and unique, so that each set has exactly one encoding.
fn floor_from_wire(raw: &wire::RaiseFloor) -> FieldResult<GroupChange> {
    if !raw.keys.is_sorted_by(|one, next| one < next) {
        return Err("the ids of the key floor are not sorted");
    }
    let keys = raw.keys.iter().map(|key| fields::key_id(*key)).collect::<FieldResult<BTreeSet<_>>>()?;
    Ok(GroupChange::RaiseFloor { keys: KeyIdSet::new(keys).ok_or("the key floor has no keys or too many")? })
}

fn phase_from_wire(raw: wire::PhaseMessage) -> FieldResult<OperationPhase> {
    Ok(match raw.phase.ok_or("the phase of the operation is missing")? {
        wire::Phase::Begin(begin) => OperationPhase::Begin {
            kind: OperationKind::from_u32(begin.kind).ok_or("unknown kind of operation")?,
            purpose: begin.purpose.map(purpose_from_wire).transpose()?,
            since: UnixMillis::new(begin.since_ms),
            deadline: UnixMillis::new(begin.deadline_ms),
            membership: fields::log_id(begin.membership)?,
        },
        wire::Phase::Done(done) => OperationPhase::End(OperationEnd::Done {
            changed: done.changed,
            first: LogIndex::new(done.first),
        }),
        wire::Phase::Refused(refused) => OperationPhase::End(OperationEnd::Refused {
            name: RefusalName::new(refused.name)
                .ok_or("the name of the refusal is too long or has control characters")?,
            text: ReasonText::new(refused.text)
                .ok_or("the text of the refusal is too long or has control characters")?,
        }),
        wire::Phase::DeadlinePassed(_) => OperationPhase::End(OperationEnd::DeadlinePassed),
    })
}
