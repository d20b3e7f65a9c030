//! The table of the cluster's data keys.
//!
//! ```text
//! bootstrap ──────────────▶ Active ── another is activated ──▶ Retiring ── close ──▶ Closed ── retire ──▶ Retired
//! install ──▶ Installed ──▶
//! ```
//!
//! A retired key stays in the table, so that its id is never used again. Only its key material is removed.

use std::collections::BTreeMap;

use elastickv_types::{Commitment, KeyId, LogIndex, Purpose};
use serde::{Deserialize, Serialize};

use crate::command::{KeyWrapping, UnixMillis};

#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display, Serialize, Deserialize)]
#[display("{}", self.as_str())]
pub enum KeyState {
    /// All nodes know the key, but they do not encrypt with it yet.
    Installed,
    Active,
    /// The key was replaced. A node still encrypts with this key until it is registered for the new key.
    Retiring,
    /// No node encrypts with the key any more.
    Closed {
        at: LogIndex,
    },
    /// The key was deleted from all keyrings.
    Retired {
        closed: LogIndex,
        at: LogIndex,
    },
}

impl KeyState {
    pub fn as_u8(self) -> u8 {
        match self {
            KeyState::Installed => 1,
            KeyState::Active => 2,
            KeyState::Retiring => 3,
            KeyState::Closed { .. } => 4,
            KeyState::Retired { .. } => 5,
        }
    }

    pub fn as_str(self) -> &'static str {
        match self {
            KeyState::Installed => "installed",
            KeyState::Active => "active",
            KeyState::Retiring => "retiring",
            KeyState::Closed { .. } => "closed",
            KeyState::Retired { .. } => "retired",
        }
    }

    /// Whether nodes may encrypt with a key in this state.
    pub fn encrypts(self) -> bool {
        matches!(self, KeyState::Active | KeyState::Retiring)
    }

    pub fn is_retired(self) -> bool {
        matches!(self, KeyState::Retired { .. })
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyRow {
    pub purpose: Purpose,
    pub state: KeyState,
    pub commitment: Commitment,
    /// Index of the entry that added the key. It orders keys by age.
    pub created: LogIndex,
    pub created_at: UnixMillis,
    /// The wrapped key, or `None` for a retired key.
    pub wrapping: Option<KeyWrapping>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KeyRows(BTreeMap<KeyId, KeyRow>);

impl FromIterator<(KeyId, KeyRow)> for KeyRows {
    fn from_iter<T: IntoIterator<Item = (KeyId, KeyRow)>>(rows: T) -> Self {
        Self(rows.into_iter().collect())
    }
}

impl KeyRows {
    pub fn get(&self, key: KeyId) -> Option<&KeyRow> {
        self.0.get(&key)
    }

    pub fn iter(&self) -> impl Iterator<Item = (KeyId, &KeyRow)> {
        self.0.iter().map(|(id, row)| (*id, row))
    }

    pub fn unretired(&self) -> impl Iterator<Item = (KeyId, &KeyRow)> {
        self.iter().filter(|(_, row)| !row.state.is_retired())
    }

    pub fn active(&self, purpose: Purpose) -> Option<KeyId> {
        self.in_state(purpose, KeyState::Active).next()
    }

    /// The key that waits for activation. Each purpose has at most one installed key.
    pub fn installed(&self, purpose: Purpose) -> Option<KeyId> {
        self.in_state(purpose, KeyState::Installed).next()
    }

    pub(super) fn put(&mut self, key: KeyId, row: KeyRow) {
        self.0.insert(key, row);
    }

    pub(super) fn in_state(&self, purpose: Purpose, state: KeyState) -> impl Iterator<Item = KeyId> {
        self.iter().filter(move |(_, row)| row.purpose == purpose && row.state == state).map(|(id, _)| id)
    }
}
