//! Checks that are common to several commands.

use elastickv_types::{KeyId, LogId, Purpose};

use crate::state::{ControlState, GroupState, KeyRow, KeyState, Rejection, RequiredKeyState};

pub fn control_group(state: &GroupState) -> Result<&ControlState, Rejection> {
    state.control.as_deref().ok_or(Rejection::NotControlGroup)
}

/// Fails if the membership has changed since the leader ran its preflight checks.
pub fn membership_in_effect(state: &GroupState, named: LogId) -> Result<(), Rejection> {
    match state.membership {
        Some(effective) if effective == named => Ok(()),
        effective => Err(Rejection::MembershipChanged { named, effective }),
    }
}

pub fn row(control: &ControlState, key: KeyId) -> Result<&KeyRow, Rejection> {
    control.keys.get(key).ok_or(Rejection::UnknownKey { key })
}

pub fn wrong_state(key: KeyId, row: &KeyRow, wanted: RequiredKeyState) -> Rejection {
    Rejection::KeyStateWrong { key, found: row.state, wanted }
}

pub fn must_have_purpose(key: KeyId, row: &KeyRow, purpose: Purpose) -> Result<(), Rejection> {
    if row.purpose == purpose { Ok(()) } else { Err(Rejection::KeyPurposeWrong { key, found: row.purpose }) }
}

/// Fails if the key is not active, for example because another rotation has already replaced it.
pub fn must_be_active(control: &ControlState, key: KeyId) -> Result<&KeyRow, Rejection> {
    let found = row(control, key)?;
    match found.state {
        KeyState::Active => Ok(found),
        _ => Err(wrong_state(key, found, RequiredKeyState::Active)),
    }
}

pub fn must_not_be_retired(control: &ControlState, key: KeyId) -> Result<&KeyRow, Rejection> {
    let found = row(control, key)?;
    match found.state.is_retired() {
        true => Err(wrong_state(key, found, RequiredKeyState::Held)),
        false => Ok(found),
    }
}
