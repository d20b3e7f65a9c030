//! Steps that change the table of keys.

use std::collections::BTreeSet;

use elastickv_types::{KeyId, LogIndex, Purpose};

use super::answer::PlannedChange;
use super::checks::{
    membership_in_effect, must_be_active, must_have_purpose, must_not_be_retired, row, wrong_state,
};
use super::register_writer;
use crate::command::{InstallStep, MAX_KEY_CREATION_TIME, MAX_KEYS, NewKey, RetireStep, RewrappedKey};
use crate::state::{ControlState, GroupState, KeyRow, KeyState, PlannedAction, Rejection, RequiredKeyState};

/// Adds a new key and registers the nodes that may encrypt with it (its cohort). All limits have to be
/// checked here, since every node must be able to store the key later.
pub fn new_key(
    control: &ControlState,
    at: LogIndex,
    purpose: Purpose,
    key: &NewKey,
    state: KeyState,
) -> Result<Vec<PlannedAction>, Rejection> {
    if control.keys.get(key.id).is_some() {
        return Err(Rejection::KeyIdUsed { key: key.id });
    }
    if control.keys.unretired().count() >= MAX_KEYS {
        return Err(Rejection::TooManyKeys { key: key.id });
    }
    if key.created > MAX_KEY_CREATION_TIME {
        return Err(Rejection::CreatedTooLate { key: key.id, created: key.created });
    }
    let row = KeyRow {
        purpose,
        state,
        commitment: key.commitment,
        created: at,
        created_at: key.created,
        wrapping: Some(key.wrapping.clone()),
    };
    let mut actions = vec![PlannedAction::PutKey { key: key.id, row }];
    actions.extend(register_writer::cohort(key.id, &key.cohort)?);
    Ok(actions)
}

/// Installs a new key, which is not used for encryption yet. This is the first half of a rotation.
///
/// The command names the key to be replaced. If another rotation has already replaced that key, the command is
/// rejected. If an earlier attempt has already installed a new key, the rotation reuses that key.
pub fn install(
    control: &ControlState,
    at: LogIndex,
    install: &InstallStep,
) -> Result<PlannedChange, Rejection> {
    let purpose = install.purpose;
    must_have_purpose(install.replaces, must_be_active(control, install.replaces)?, purpose)?;
    if let Some(key) = control.keys.installed(purpose) {
        return Ok(PlannedChange::already_made(row(control, key)?.created).with_key(key));
    }
    let changes = new_key(control, at, purpose, &install.key, KeyState::Installed)?;
    Ok(PlannedChange::of_keys(at, changes).with_key(install.key.id))
}

/// Activates the installed key. This is the second half of a rotation.
pub fn activate(
    control: &ControlState,
    at: LogIndex,
    key: KeyId,
    replaces: KeyId,
) -> Result<PlannedChange, Rejection> {
    let replaced = must_be_active(control, replaces)?;
    let new = row(control, key)?;
    if new.state != KeyState::Installed {
        return Err(wrong_state(key, new, RequiredKeyState::Installed));
    }
    must_have_purpose(key, new, replaced.purpose)?;
    let changes = [(replaces, replaced, KeyState::Retiring), (key, new, KeyState::Active)];
    let changes =
        changes.map(|(key, row, state)| PlannedAction::PutKey { key, row: KeyRow { state, ..row.clone() } });
    Ok(PlannedChange::of_keys(at, changes).with_key(key))
}

/// Closes a replaced key. From now on, no node encrypts with this key.
pub fn close(control: &ControlState, at: LogIndex, key: KeyId) -> Result<PlannedChange, Rejection> {
    let found = row(control, key)?;
    let change = match found.state {
        KeyState::Retiring => {
            let row = KeyRow { state: KeyState::Closed { at }, ..found.clone() };
            PlannedChange::of_keys(at, [PlannedAction::PutKey { key, row }])
        }
        KeyState::Closed { at: closed } | KeyState::Retired { closed, .. } => {
            PlannedChange::already_made(closed)
        }
        KeyState::Installed | KeyState::Active => {
            return Err(wrong_state(key, found, RequiredKeyState::Retiring));
        }
    };
    Ok(change.with_key(key))
}

/// Deletes a closed key from all keyrings.
///
/// Before this step, the leader has checked with all members that no data needs the key any more. The command
/// contains two values from that check: the membership, and the index at which the key was closed. If either
/// value differs from the current state, the command is rejected.
pub fn retire(
    state: &GroupState,
    control: &ControlState,
    at: LogIndex,
    retire: RetireStep,
) -> Result<PlannedChange, Rejection> {
    let RetireStep { key, closed: named, membership } = retire;
    let found = row(control, key)?;
    let closed = match found.state {
        KeyState::Closed { at } => at,
        KeyState::Retired { at, .. } => return Ok(PlannedChange::already_made(at).with_key(key)),
        KeyState::Installed | KeyState::Active | KeyState::Retiring => {
            return Err(wrong_state(key, found, RequiredKeyState::Closed));
        }
    };
    if closed != named {
        return Err(Rejection::CloseIndexWrong { key, closed, named });
    }
    membership_in_effect(state, membership)?;
    // The raft key must be in the key floor (the set of rejected keys) of every group. This code checks the control
    // group. The leader has checked the other groups.
    if found.purpose == Purpose::Raft && !state.raft.floor.contains_key(&key) {
        return Err(Rejection::NotInKeyFloor { key });
    }
    let row = KeyRow { state: KeyState::Retired { closed, at }, wrapping: None, ..found.clone() };
    let actions = [PlannedAction::PutKey { key, row }, PlannedAction::DropWriters { key }];
    Ok(PlannedChange::of_keys(at, actions).with_key(key))
}

/// Replaces the wrapping of all keys at once. The keys themselves stay the same.
pub fn rewrap(
    control: &ControlState,
    at: LogIndex,
    keys: &[RewrappedKey],
) -> Result<PlannedChange, Rejection> {
    let mut seen = BTreeSet::new();
    let changes = keys.iter().map(|rewrapped| {
        let key = rewrapped.key;
        if !seen.insert(key) {
            return Err(Rejection::RewrapTwice { key });
        }
        let found = must_not_be_retired(control, key)?;
        if found.commitment != rewrapped.commitment {
            return Err(Rejection::CommitmentWrong { key });
        }
        let row = KeyRow { wrapping: Some(rewrapped.wrapping.clone()), ..found.clone() };
        Ok(PlannedAction::PutKey { key, row })
    });
    let changes = changes.collect::<Result<Vec<_>, _>>()?;
    match control.keys.unretired().find(|(key, _)| !seen.contains(key)) {
        Some((key, _)) => Err(Rejection::RewrapIncomplete { key }),
        None => Ok(PlannedChange::of_keys(at, changes)),
    }
}
