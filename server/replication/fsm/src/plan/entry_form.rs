//! Checks whether an entry must be in plaintext or encrypted.
//!
//! Entries are in plaintext up to a special entry, the *cutover marker*. Later entries are encrypted. Two commands are
//! always in plaintext: the marker itself and `RegisterWriter`. A node may encrypt only after its `RegisterWriter`
//! command is applied, so it cannot encrypt that command.
//!
//! The header of an entry is never encrypted, and it is checked first. The header contains the id of the encryption
//! key. The *key floor* is the set of raft keys that the group no longer accepts. An entry with a key from this set is
//! rejected. It is not decrypted, because this replica may no longer have the key.

use elastickv_types::{KeyId, LogIndex};

use super::{EntryForm, EntryHeader, PlanningRule, PlanningRules};
use crate::command::Command;
use crate::state::{LogEncryption, PlannedAction};

/// Why an entry is not encrypted as required. The command has no effect, but the applied index advances.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WrongEntryForm {
    #[error("the entry is plaintext, but entries after {cutover} must be encrypted")]
    ClearAboveCutover { cutover: LogIndex },
    #[error("the entry is encrypted, but the group has no cutover yet")]
    EncryptedBeforeCutover,
    #[error("the entry is encrypted under key {key}, which the group has not accepted since {since}")]
    BelowFloor { key: KeyId, since: LogIndex },
    #[error("the entry is encrypted, but its command must be plaintext")]
    EncryptedAlthoughExempt,
}

/// Checks the header of an entry before it is decrypted.
pub fn check_entry_header(
    raft: &LogEncryption,
    rules: PlanningRules,
    header: EntryHeader,
) -> Result<(), WrongEntryForm> {
    let floor = |key| raft.floor.get(key).filter(|_| rules.is_enabled(PlanningRule::KeyFloor));
    match header.form {
        EntryForm::Clear => Ok(()),
        EntryForm::Encrypted(key) => match floor(&key) {
            Some(since) => Err(WrongEntryForm::BelowFloor { key, since: *since }),
            None if raft.encrypts(header.index) => Ok(()),
            None => Err(WrongEntryForm::EncryptedBeforeCutover),
        },
    }
}

pub(super) fn check(
    raft: &LogEncryption,
    rules: PlanningRules,
    header: EntryHeader,
    command: &Command,
) -> Result<(), WrongEntryForm> {
    check_entry_header(raft, rules, header)?;
    // If a test disables this rule, the marker itself is rejected for being in plaintext.
    if command.is_marker() && !rules.is_enabled(PlanningRule::StrictlyAbove) {
        return Err(WrongEntryForm::ClearAboveCutover { cutover: header.index });
    }
    match (header.form, raft.cutover, is_always_clear(command)) {
        (EntryForm::Clear, Some(cutover), false) if raft.encrypts(header.index) => {
            Err(WrongEntryForm::ClearAboveCutover { cutover })
        }
        (EntryForm::Encrypted(_), _, true) => Err(WrongEntryForm::EncryptedAlthoughExempt),
        _ => Ok(()),
    }
}

/// Returns an action that records the encryption key of the entry, if the entry was encrypted.
pub(super) fn record_key(header: EntryHeader) -> Option<PlannedAction> {
    match header.form {
        EntryForm::Clear => None,
        EntryForm::Encrypted(key) => Some(PlannedAction::NoteEncrypted { key, at: header.index }),
    }
}

/// Whether a command is never encrypted.
pub fn is_always_clear(command: &Command) -> bool {
    command.is_marker() || matches!(command, Command::RegisterWriter(_))
}
