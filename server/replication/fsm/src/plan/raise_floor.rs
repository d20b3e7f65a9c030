//! Adds raft keys to the *key floor*: the set of keys that the group no longer accepts for new log entries.
//!
//! The floor must not contain a key that is still in use. Otherwise the group would reject all further entries. The
//! control group knows the state of all keys, so it adds only *closed* keys. No node encrypts with a closed key. Other
//! groups can check only their own log:
//!
//! - If the log is not encrypted yet, the command is rejected. Otherwise the floor could contain the key that the group
//!   will use first.
//! - If the log is encrypted, the entry with this command is encrypted too. The key of that entry is in use,
//!   so the command must not add it. The group cannot know which keys *other* nodes still use. So the
//!   proposer must first ask the control group whether the keys in the command are closed.

use elastickv_types::{KeyId, Purpose};

use super::answer::PlannedChange;
use super::checks::{must_have_purpose, row, wrong_state};
use super::{EntryForm, EntryHeader};
use crate::command::KeyIdSet;
use crate::state::{ControlState, GroupState, KeyState, PlannedAction, Rejection, RequiredKeyState};

pub fn plan(state: &GroupState, header: EntryHeader, keys: &KeyIdSet) -> Result<PlannedChange, Rejection> {
    if let EntryForm::Encrypted(own) = header.form
        && keys.contains(own)
    {
        return Err(Rejection::FloorHoldsOwnKey { key: own });
    }
    match (&state.control, header.form) {
        (Some(control), _) => keys.iter().try_for_each(|key| must_be_closed(control, key))?,
        (None, EntryForm::Clear) => return Err(Rejection::FloorBeforeCutover),
        (None, EntryForm::Encrypted(_)) => {}
    }
    let at = header.index;
    let (existing, new): (Vec<_>, Vec<_>) = keys.iter().partition(|key| state.raft.floor.contains_key(key));
    if new.is_empty() {
        let since = existing.iter().filter_map(|key| state.raft.floor.get(key)).max();
        return Ok(PlannedChange::already_made(since.copied().unwrap_or(at)));
    }
    let actions = new.into_iter().map(|key| PlannedAction::RaiseFloor { key, at });
    Ok(PlannedChange::new(at, actions.collect()))
}

fn must_be_closed(control: &ControlState, key: KeyId) -> Result<(), Rejection> {
    let found = row(control, key)?;
    must_have_purpose(key, found, Purpose::Raft)?;
    match found.state {
        KeyState::Closed { .. } | KeyState::Retired { .. } => Ok(()),
        _ => Err(wrong_state(key, found, RequiredKeyState::Closed)),
    }
}
