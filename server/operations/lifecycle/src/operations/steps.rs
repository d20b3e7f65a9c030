//! Creates the log entries of an operation. Most steps require preflight checks. Their functions take a `GateProof`,
//! which shows that the checks passed. Some entries also record the membership that was checked.

use elastickv_fsm::{
    BootstrapStep, BoundedList, Command, CommandOrigin, GroupChange, GroupCommand, InstallStep, KeyIdSet,
    MAX_KEYS, NewKey, OperationCommand, OperationEnd, OperationPhase, OperationStep, ReasonText, RefusalName,
    RetireStep, RewrappedKey, StepCommand,
};
use elastickv_types::{KeyId, LogIndex, Purpose};

use crate::preflight::{
    ForBootstrap, ForClosing, ForRaft, ForRetirement, ForRewrap, ForRotation, ForStorage, GateProof,
};

fn step(origin: CommandOrigin, last: bool, step: OperationStep) -> Command {
    Command::Step(StepCommand { origin, last, step })
}

pub fn bootstrap(
    proof: GateProof<ForBootstrap>,
    origin: CommandOrigin,
    last: bool,
    storage: NewKey,
    raft: NewKey,
) -> Command {
    let bootstrap = BootstrapStep { storage, raft, membership: proof.membership() };
    step(origin, last, OperationStep::Bootstrap(Box::new(bootstrap)))
}

pub fn enable_storage(proof: GateProof<ForStorage>, origin: CommandOrigin, last: bool) -> Command {
    step(origin, last, OperationStep::EnableStorage { membership: proof.membership() })
}

/// Creates the entry after which the control group encrypts its log.
pub fn enable_raft(proof: GateProof<ForRaft>, origin: CommandOrigin) -> Command {
    let membership = proof.membership();
    Command::Group(GroupCommand { origin, change: GroupChange::EnableRaft { membership } })
}

pub fn install(
    _proof: GateProof<ForRotation>,
    origin: CommandOrigin,
    purpose: Purpose,
    key: NewKey,
    replaces: KeyId,
) -> Command {
    step(origin, false, OperationStep::Install(Box::new(InstallStep { purpose, key, replaces })))
}

pub fn close(_proof: GateProof<ForClosing>, origin: CommandOrigin, key: KeyId) -> Command {
    step(origin, false, OperationStep::Close { key })
}

/// Makes the group reject new entries that are encrypted with the key. The key must be closed.
pub fn raise_floor(origin: CommandOrigin, key: KeyId) -> Option<Command> {
    let keys = KeyIdSet::new([key].into())?;
    Some(Command::Group(GroupCommand { origin, change: GroupChange::RaiseFloor { keys } }))
}

pub fn retire(
    proof: GateProof<ForRetirement>,
    origin: CommandOrigin,
    key: KeyId,
    closed: LogIndex,
) -> Command {
    step(origin, true, OperationStep::Retire(RetireStep { key, closed, membership: proof.membership() }))
}

/// This step needs no proof. The driver has already checked that all required members have the key.
pub fn activate(origin: CommandOrigin, key: KeyId, replaces: KeyId) -> Command {
    step(origin, true, OperationStep::Activate { key, replaces })
}

pub fn rewrap(
    _proof: GateProof<ForRewrap>,
    origin: CommandOrigin,
    keys: BoundedList<RewrappedKey, MAX_KEYS>,
) -> Command {
    step(origin, true, OperationStep::Rewrap(keys))
}

pub fn end(origin: CommandOrigin, ending: OperationEnd) -> Command {
    Command::Operation(OperationCommand { origin, phase: OperationPhase::End(ending) })
}

/// Creates the result of a refused operation. `name` and `text` are truncated to fit into the history.
pub fn refusal(name: &str, text: impl ToString) -> OperationEnd {
    OperationEnd::Refused {
        name: RefusalName::truncated(name),
        text: ReasonText::truncated(&text.to_string()),
    }
}
