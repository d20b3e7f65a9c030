//! The file `keys.json` of a backup, which contains the wrapped DEKs of the cluster. Unlike the key file of a node, it
//! contains no nonce state (local epochs and load tokens). That state must never be reused.

use std::collections::BTreeMap;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use elastickv_keyring::{KeyState, KeyTableEntry};
use elastickv_types::{ClusterId, Commitment, KekLabel, KeyId, LogIndex, Purpose, WrappedKey};
use serde::{Deserialize, Serialize};

use super::{BackupError, unreadable};
use crate::local_key_state::ReplicatedKeyTable;

pub(super) const FILE: &str = "keys.json";
const VERSION: u32 = 1;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupKey {
    pub purpose: Purpose,
    pub wrapped: WrappedKey,
    pub commitment: Commitment,
    pub kek: KekLabel,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupKeys {
    pub cluster: ClusterId,
    pub keys: BTreeMap<KeyId, BackupKey>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct KeysFile {
    version: u32,
    cluster_id: ClusterId,
    control_index: u64,
    storage_envelope_cutover_index: Option<u64>,
    raft_envelope_cutover_index: BTreeMap<u64, u64>,
    active: BTreeMap<Purpose, KeyId>,
    keys: BTreeMap<KeyId, KeyRecord>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct KeyRecord {
    purpose: Purpose,
    state: String,
    /// The wrapped key in Base64.
    wrapped: String,
    #[serde(with = "hex")]
    commitment: [u8; 32],
    created: String,
    kek: KekLabel,
}

/// The content of the file.
pub(super) fn text(replicated: &ReplicatedKeyTable) -> serde_json::Result<Vec<u8>> {
    let ReplicatedKeyTable { table, cutovers } = replicated;
    let active =
        |(id, key): (&KeyId, &KeyTableEntry)| (key.state == KeyState::Active).then_some((key.purpose, *id));
    let record = KeysFile {
        version: VERSION,
        cluster_id: table.cluster,
        control_index: table.index.get(),
        storage_envelope_cutover_index: table.storage_cutover.map(LogIndex::get),
        raft_envelope_cutover_index: cutovers.iter().map(|(group, at)| (group.get(), at.get())).collect(),
        active: table.keys.iter().filter_map(active).collect(),
        keys: table.keys.iter().map(|(id, key)| (*id, KeyRecord::of(key))).collect(),
    };
    let mut text = serde_json::to_vec_pretty(&record)?;
    text.push(b'\n');
    Ok(text)
}

impl KeyRecord {
    fn of(key: &KeyTableEntry) -> Self {
        Self {
            purpose: key.purpose,
            state: key.state.as_str().to_owned(),
            wrapped: STANDARD.encode(key.wrapped.as_bytes()),
            commitment: *key.commitment.as_bytes(),
            created: key.created.to_string(),
            kek: key.kek.clone(),
        }
    }

    fn read(self) -> Option<BackupKey> {
        KeyState::from_text(&self.state)?;
        Some(BackupKey {
            purpose: self.purpose,
            wrapped: WrappedKey::new(Bytes::from(STANDARD.decode(self.wrapped).ok()?))?,
            commitment: Commitment::new(self.commitment),
            kek: self.kek,
        })
    }
}

pub(super) fn parse(path: &Path, text: &[u8]) -> Result<BackupKeys, BackupError> {
    let record: KeysFile = serde_json::from_slice(text).map_err(|error| unreadable(path, error))?;
    if record.version != VERSION {
        let reason = format!("it has version {}, but this build supports {VERSION}", record.version);
        return Err(unreadable(path, reason));
    }
    let mut keys = BTreeMap::new();
    for (id, key) in record.keys {
        keys.insert(id, key.read().ok_or_else(|| unreadable(path, format!("key {id} is invalid")))?);
    }
    Ok(BackupKeys { cluster: record.cluster_id, keys })
}
