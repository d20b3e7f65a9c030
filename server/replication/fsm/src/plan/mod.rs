//! Planning: deciding what a command does.
//!
//! Planning reads the group's state, the entry, and the rows that a write refers to. It uses nothing that can
//! differ between replicas, such as a clock or the state of other groups. So the result is the same on every
//! replica. Planning fails only if the rows cannot be read, and then this node stops.
//!
//! A command can be refused in two ways:
//!
//! - [`WrongEntryForm`]: the entry is not encrypted as required. For example, the proposer did not know yet that the
//!   log is now encrypted. The request or operation continues, and the proposer proposes the command again. The state
//!   does not change, with one exception: if the entry was decrypted, its key is recorded as still in use.
//! - [`Rejection`]: the state does not allow the change. If an operation is rejected, it ends, and the
//!   history records the reason.
//!
//! The result is a list of [`PlannedAction`]s in the order in which they have to be performed.

mod answer;
mod catalog;
mod ceiling;
mod checks;
mod cluster_version;
mod committed_data;
mod entry_form;
mod job;
mod keys;
mod lock;
mod lock_rejection;
mod operation;
mod ownership;
mod raise_floor;
mod range_answer;
mod register_writer;
mod rules;
mod stage;
mod step;
mod transaction;
mod write_batch;

use elastickv_mvcc::RowError;
use elastickv_types::{KeyId, LogIndex};

use crate::command::{Command, GroupChange, GroupCommand};
use crate::state::{GroupState, PlannedAction, Rejection};

pub use answer::{CommandAnswer, CommittedWrite, Decision, RegistryUpdate, TransactionResolution};
pub use catalog::check as check_catalog_command;
pub use committed_data::{ChangedKey, CommittedData, NoCommittedData};
pub(crate) use committed_data::{UnwrittenVersions, smaller_key};
pub use entry_form::{WrongEntryForm, check_entry_header, is_always_clear};
pub use job::check as check_job_command;
pub use lock_rejection::LockRejection;
pub use operation::may_begin as check_operation_start;
pub use range_answer::{RangeChange, RangeRejection};
pub use rules::{PlanningRule, PlanningRules};
pub use write_batch::check_request_age;

/// Whether a log entry is in plaintext or encrypted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EntryForm {
    Clear,
    /// The entry is encrypted with this raft key.
    Encrypted(KeyId),
}

/// The index and the form of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EntryHeader {
    pub index: LogIndex,
    pub form: EntryForm,
}

/// Plans a command. This is a pure function with the same result on every replica.
pub fn plan(
    state: &GroupState,
    data: &dyn CommittedData,
    rules: PlanningRules,
    header: EntryHeader,
    command: Command,
) -> Result<Decision, RowError> {
    if let Err(wrong_form) = entry_form::check(&state.raft, rules, header, &command) {
        let mut decision = Decision::wrong_form(wrong_form);
        // A replay of the log would decrypt this entry again. So record that its key is still in use.
        if wrong_form == WrongEntryForm::EncryptedAlthoughExempt {
            decision.actions.extend(entry_form::record_key(header));
        }
        return Ok(decision);
    }
    let mut decision = match command {
        Command::WriteBatch(batch) => write_batch::plan(state, data, rules, header.index, &batch)?,
        Command::Ceiling(bounds) => ceiling::plan(state, bounds),
        Command::PreWrite(command) => lock::plan_prewrite(state, data, rules, command)?,
        Command::Resolve(command) => lock::plan_resolve(state, data.locks(), rules, header.index, &command)
            .unwrap_or_else(|rejection| Decision::answer_only(CommandAnswer::Resolved(Err(rejection)))),
        Command::RegisterWriter(registration) => register_writer::plan(state, registration),
        Command::Step(command) => into_decision(step::plan(state, header.index, &command)),
        Command::Group(GroupCommand { origin, change: GroupChange::EnableRaft { membership } }) => {
            into_decision(stage::enable_raft(state, header.index, origin.operation, membership))
        }
        Command::Group(GroupCommand { change: GroupChange::RaiseFloor { keys }, .. }) => {
            into_decision(raise_floor::plan(state, header, &keys))
        }
        Command::Operation(command) => into_decision(operation::plan(state, header.index, &command)),
        Command::Job(command) => into_decision(job::plan(state, header.index, &command)),
        Command::RaiseVersion { to, membership } => {
            into_decision(cluster_version::plan(state, header.index, to, membership))
        }
        Command::Upkeep(change) => {
            let planned = answer::PlannedChange::new(header.index, vec![PlannedAction::ChangeUpkeep(change)]);
            into_decision(checks::control_group(state).map(|_| planned))
        }
        Command::Catalog(command) => {
            range_answer::decision(header.index, catalog::plan(state, header.index, command))
        }
        Command::Ownership(command) => {
            range_answer::decision(header.index, ownership::plan(state, header.index, command))
        }
        Command::Transaction(command) => transaction::plan(state, data, rules, header.index, command)?,
    };
    decision.actions.extend(entry_form::record_key(header));
    Ok(decision.with_keyring_updates())
}

/// Converts a result into a decision. An `Err` produces no actions, so it is not added to the history of operations.
fn into_decision(result: Result<impl Into<Decision>, Rejection>) -> Decision {
    result.map_or_else(|rejection| Decision::done(Err(rejection)), Into::into)
}

#[cfg(test)]
mod tests;
