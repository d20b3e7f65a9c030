//! The sidecar: a file with the keys a node needs before it can read anything else.
//!
//! The cluster replicates its key table through the log and the store. But both are encrypted, so a node needs the keys
//! before it can read them. Each node therefore keeps a copy of the keys in a separate file. This file also stores the
//! node's last epoch for each key. The epoch is a restart counter, and is part of every nonce.
//!
//! The keys in the sidecar are wrapped, so the content is not secret. However, its integrity is critical: if
//! damage lowered an epoch, nonces would repeat. A checksum protects the content.

use std::collections::BTreeMap;

use elastickv_types::{
    ClusterId, Commitment, GroupId, KekLabel, KeyId, LoadToken, LocalEpoch, LogIndex, NodeName, Purpose,
    WrappedKey,
};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::epoch::{self, WriterRegistration};
use crate::error::{KeyringError, SidecarFormatError};
use crate::load_mark::LoadMark;
use crate::table::{KeyState, KeyTable, KeyTableEntry};

mod file;
mod format;
mod hints;
mod text;

pub use file::{DurableSidecar, SIDECAR_DIR, SidecarFile, SidecarOwner};
pub(crate) use format::{ParsedSidecar, decode, encode};
pub use hints::{HintedMember, KeyHints};

/// The maximum number of keys in a cluster, not counting retired keys.
pub const MAX_KEYS: usize = 4096;
/// The maximum length of each text in a KEK label.
pub const MAX_LABEL_BYTES: usize = 2048;
/// The maximum number of groups with an encrypted log.
pub const MAX_GROUPS: usize = 8192;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sidecar {
    pub cluster: ClusterId,
    pub node: NodeName,
    pub load: LoadMark,
    /// The log index of the last key table change in this file. It refers to the log of the control group.
    pub applied: LogIndex,
    /// The index from which rows are encrypted.
    pub storage_cutover: Option<LogIndex>,
    /// The index from which each group's log entries are encrypted. Indexes of different groups are not
    /// comparable.
    pub raft_cutovers: BTreeMap<GroupId, LogIndex>,
    pub active: ActiveKeys,
    /// Present if this sidecar was rebuilt.
    pub epoch_floor: Option<EpochFloor>,
    pub keys: BTreeMap<KeyId, SidecarKey>,
}

/// Prevents the reuse of epochs after a sidecar was rebuilt from an old key table. Newer keys are then missing in the
/// sidecar, and the node gets them again from the log. The node may have used these keys before the rebuild. So their
/// epochs must begin above this floor.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EpochFloor {
    /// The last log index that this node may have applied before the rebuild.
    pub until: LogIndex,
    /// The highest epoch that this node may have used before the rebuild, with any key.
    #[serde(rename = "local_epoch")]
    pub epoch: LocalEpoch,
}

/// The active key of each purpose, which encrypts all new data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ActiveKeys {
    pub storage: KeyId,
    pub raft: KeyId,
}

impl ActiveKeys {
    pub fn get(self, purpose: Purpose) -> KeyId {
        match purpose {
            Purpose::Storage => self.storage,
            Purpose::Raft => self.raft,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SidecarKey {
    pub purpose: Purpose,
    pub state: KeyState,
    #[serde(with = "text")]
    pub wrapped: WrappedKey,
    #[serde(with = "text")]
    pub commitment: Commitment,
    #[serde(with = "text")]
    pub created: Timestamp,
    /// This node's last epoch for this key, and the load token of the process that used this epoch.
    #[serde(rename = "local_epoch")]
    pub epoch: LocalEpoch,
    #[serde(rename = "load_token", with = "text")]
    pub token: LoadToken,
    pub kek: KekLabel,
}

impl Sidecar {
    /// Builds the next sidecar after a change of the key table. This node's own epochs are kept from `last`.
    pub(crate) fn with_table(
        last: Option<&Sidecar>,
        node: &NodeName,
        load: LoadMark,
        table: &KeyTable,
    ) -> Result<Self, KeyringError> {
        let active =
            ActiveKeys { storage: table.active(Purpose::Storage)?, raft: table.active(Purpose::Raft)? };
        if let Some(last) = last.filter(|last| last.cluster != table.cluster) {
            return Err(KeyringError::OtherCluster { recorded: last.cluster, asked: table.cluster });
        }
        let epoch_floor = last.and_then(|last| last.epoch_floor);
        let mut keys = BTreeMap::new();
        for (&key, entry) in &table.keys {
            let held = last.and_then(|last| last.keys.get(&key));
            keys.insert(key, SidecarKey::of(key, entry, held, epoch_floor, load.token())?);
        }
        Ok(Self {
            cluster: table.cluster,
            node: last.map_or(node, |last| &last.node).clone(),
            load: last.map_or(load, |last| last.load),
            applied: table.index,
            storage_cutover: table.storage_cutover,
            raft_cutovers: last.map_or_default(|last| last.raft_cutovers.clone()),
            active,
            epoch_floor,
            keys,
        })
    }

    /// Checks the constraints that the field types cannot express. Runs after reading and before writing.
    pub(crate) fn check(&self) -> Result<(), SidecarFormatError> {
        check_limit("keys", self.keys.len(), MAX_KEYS)?;
        check_limit("raft_envelope_cutover_index", self.raft_cutovers.len(), MAX_GROUPS)?;
        for purpose in Purpose::ALL {
            self.check_purpose(purpose)?;
        }
        for (key, entry) in &self.keys {
            let at = |field: &str| format!("keys.{key}.{field}");
            if !(0..=LAST_SECOND).contains(&entry.created.as_second()) {
                return Err(SidecarFormatError::invalid(at("created"), "is out of range"));
            }
            for (field, text) in
                [("provider", &entry.kek.provider), ("key", &entry.kek.key), ("version", &entry.kek.version)]
            {
                check_limit(&at(&format!("kek.{field}")), text.len(), MAX_LABEL_BYTES)?;
            }
        }
        Ok(())
    }

    /// Checks the keys of one purpose. Exactly one must be active, and `active` must name it. At most one is installed.
    fn check_purpose(&self, purpose: Purpose) -> Result<(), SidecarFormatError> {
        let invalid = |reason: &str| Err(SidecarFormatError::invalid(format!("active.{purpose}"), reason));
        let Some(entry) = self.keys.get(&self.active.get(purpose)) else {
            return invalid("names a key that does not exist");
        };
        if entry.purpose != purpose {
            return invalid(&format!("names a {} key", entry.purpose));
        }
        for state in [KeyState::Active, KeyState::Installed] {
            let mut same = self.keys.iter().filter(|(_, key)| key.purpose == purpose && key.state == state);
            if let Some((second, _)) = same.nth(1) {
                let reason = format!("is {}, like another key", state.as_str());
                return Err(SidecarFormatError::invalid(format!("keys.{second}.state"), reason));
            }
        }
        if entry.state != KeyState::Active {
            return invalid(&format!("names a key that is {}", entry.state.as_str()));
        }
        Ok(())
    }

    /// The highest epoch in this sidecar, over all keys.
    pub(crate) fn reached(&self) -> Option<LocalEpoch> {
        self.keys.values().map(|key| key.epoch).max()
    }

    /// The registrations of the process that has the token `load`.
    pub(crate) fn registrations(&self, load: LoadToken) -> impl Iterator<Item = WriterRegistration> {
        self.keys.iter().filter_map(move |(&key, &SidecarKey { purpose, epoch, token, .. })| {
            let registration = WriterRegistration { key, purpose, epoch, token };
            (token == load && epoch != LocalEpoch::EXHAUSTED).then_some(registration)
        })
    }
}

/// The last second that RFC 3339 can represent.
const LAST_SECOND: i64 = 253_402_300_799;

fn check_limit(field: &str, found: usize, limit: usize) -> Result<(), SidecarFormatError> {
    if found <= limit {
        return Ok(());
    }
    Err(SidecarFormatError::invalid(field, format_args!("has {found} entries; the limit is {limit}")))
}

impl SidecarKey {
    fn of(
        key: KeyId,
        entry: &KeyTableEntry,
        held: Option<&SidecarKey>,
        epoch_floor: Option<EpochFloor>,
        load: LoadToken,
    ) -> Result<Self, KeyringError> {
        let (epoch, token) = match held {
            None => {
                let lost = epoch_floor.filter(|it| entry.index <= it.until).map(|it| it.epoch);
                epoch::first_epoch(entry.registered, lost, load)
            }
            Some(held) if held.commitment == entry.commitment && held.purpose == entry.purpose => {
                (held.epoch, held.token)
            }
            Some(_) => return Err(KeyringError::KeyConflict { key }),
        };
        Ok(Self {
            purpose: entry.purpose,
            state: entry.state,
            wrapped: entry.wrapped.clone(),
            commitment: entry.commitment,
            created: entry.created,
            epoch,
            token,
            kek: entry.kek.clone(),
        })
    }

    /// Moves a key to its next epoch, for the process with the token `load`. The highest epoch, `EXHAUSTED`, is never
    /// registered. Only the first process that reaches this epoch may use it.
    pub(crate) fn advance(&mut self, load: LoadToken) {
        if self.epoch != LocalEpoch::EXHAUSTED {
            self.token = load;
        }
        self.epoch = self.epoch.next().unwrap_or(LocalEpoch::EXHAUSTED);
    }

    /// Whether the key is active but has no usable epoch. The last epochs are reserved for keys that the cluster has
    /// `replaced`. The very last epoch is unusable if an earlier process has used it.
    pub(crate) fn is_used_up(&self, load: LoadToken, replaced: bool) -> bool {
        let used_before = self.epoch == LocalEpoch::EXHAUSTED && self.token != load;
        let reserved = self.epoch > LocalEpoch::RESERVED_ABOVE && !replaced;
        self.state == KeyState::Active && (used_before || reserved)
    }

    pub(crate) fn warn_of_exhaustion(&self, key: KeyId) {
        if self.epoch > LocalEpoch::WARN_ABOVE && self.state.is_unfinished() {
            let (purpose, epoch) = (self.purpose, self.epoch);
            tracing::warn!(%key, %purpose, %epoch, "few local epochs are left under this key: rotate it");
        }
    }
}

impl KeyTable {
    fn active(&self, purpose: Purpose) -> Result<KeyId, KeyringError> {
        let active = |entry: &KeyTableEntry| entry.purpose == purpose && entry.state == KeyState::Active;
        let found = self.keys.iter().find(|(_, entry)| active(entry));
        found.map(|(key, _)| *key).ok_or(KeyringError::NoActiveKey { purpose })
    }
}
