//! The replicated key table, as seen by this node at one index.

use std::collections::BTreeMap;

use elastickv_types::{
    ClusterId, Commitment, KekLabel, KeyId, LoadToken, LocalEpoch, LogIndex, Purpose, WrappedKey,
};
use jiff::Timestamp;

/// The state of a key. It never goes back to an earlier state.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KeyState {
    /// The key has been distributed, but it is not in use yet.
    Installed,
    Active,
    /// The key has been replaced. Nodes that do not have the new key yet still encrypt with this key.
    Retiring,
    /// The key decrypts existing data but encrypts nothing new. The next step is to retire the key.
    Closed,
}

impl KeyState {
    pub fn as_str(self) -> &'static str {
        match self {
            KeyState::Installed => "installed",
            KeyState::Active => "active",
            KeyState::Retiring => "retiring",
            KeyState::Closed => "closed",
        }
    }

    /// Whether a key in this state encrypts data now or may do so later.
    pub(crate) fn is_unfinished(self) -> bool {
        self <= KeyState::Retiring
    }

    pub fn may_encrypt(self) -> bool {
        matches!(self, KeyState::Active | KeyState::Retiring)
    }
}

/// The epoch that this node has registered with the cluster for one key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RegisteredEpoch {
    pub epoch: LocalEpoch,
    pub token: LoadToken,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyTableEntry {
    pub purpose: Purpose,
    pub state: KeyState,
    /// The index of the entry that added the key.
    pub index: LogIndex,
    pub created: Timestamp,
    pub wrapped: WrappedKey,
    pub commitment: Commitment,
    pub kek: KekLabel,
    pub registered: Option<RegisteredEpoch>,
}

/// The key table of the control group after the entry at `index`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyTable {
    pub cluster: ClusterId,
    pub index: LogIndex,
    /// The index from which rows are encrypted.
    pub storage_cutover: Option<LogIndex>,
    pub keys: BTreeMap<KeyId, KeyTableEntry>,
    pub retired: BTreeMap<KeyId, Purpose>,
}
