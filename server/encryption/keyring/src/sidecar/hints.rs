//! `key-hints.json`: what a node with encrypted files needs to know before it can read them (ADR 110).
//!
//! The store has the same facts, but only the keys open the store. Nothing authenticates this file. A forger who
//! changes it can stop the node, but cannot make the members accept the node.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use elastickv_sys::files::{Files, is_damage};
use elastickv_sys::small_file;
use elastickv_types::{KeyId, LogIndex, NodeName, StoreId};
use serde::{Deserialize, Serialize};

use super::{ParsedSidecar, Sidecar, SidecarKey, decode, encode};
use crate::table::{KeyTable, KeyTableEntry};

const FILE: &str = "key-hints.json";
const VERSION: u64 = 1;
const MAX_BYTES: u64 = 16 << 20;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KeyHints {
    /// All files of the cluster are encrypted, so any other file is damage.
    pub encrypted_only: bool,
    /// After a missed change of the KEK, these nodes have the keys in their new form.
    pub members: Vec<HintedMember>,
    /// The keys from the invitations of a new member, which has no sidecar yet. The last one encrypts.
    pub invited_keys: Vec<(KeyId, SidecarKey)>,
    /// The sidecar as of the last change of keys. Its epochs are outdated.
    pub sidecar: Option<Sidecar>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HintedMember {
    pub name: NodeName,
    pub address: String,
    pub store_id: StoreId,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct HintsJson {
    version: u64,
    encrypted_only: bool,
    members: Vec<HintedMember>,
    invited_keys: Vec<(KeyId, SidecarKey)>,
    sidecar: Option<serde_json::Value>,
    /// Of the compact form, while this field is empty.
    crc32c: String,
}

impl HintsJson {
    fn checksum(&self) -> serde_json::Result<String> {
        Ok(format!("{:08x}", elastickv_crc::crc32c(&serde_json::to_vec(self)?)))
    }
}

impl KeyHints {
    pub fn path(data_dir: &Path) -> PathBuf {
        data_dir.join(FILE)
    }

    /// Returns `None` if the file and its copy are missing or damaged.
    pub fn read(files: &dyn Files, data_dir: &Path) -> io::Result<Option<Self>> {
        small_file::read(&Self::path(data_dir), |path| match files.read(path, MAX_BYTES) {
            Err(error) if is_damage(&error) => Ok(None),
            bytes => Ok(Self::from_bytes(&bytes?)),
        })
    }

    pub fn write(&self, files: &dyn Files, data_dir: &Path) -> io::Result<()> {
        small_file::replace(files, &Self::path(data_dir), &self.to_bytes()?)
    }

    pub fn to_bytes(&self) -> io::Result<Vec<u8>> {
        let sidecar = self.sidecar.as_ref().map(encode).transpose().map_err(io::Error::other)?;
        let mut json = HintsJson {
            version: VERSION,
            encrypted_only: self.encrypted_only,
            members: self.members.clone(),
            invited_keys: self.invited_keys.clone(),
            sidecar: sidecar.map(|bytes| serde_json::from_slice(&bytes)).transpose()?,
            crc32c: String::new(),
        };
        json.crc32c = json.checksum()?;
        let mut bytes = serde_json::to_vec_pretty(&json)?;
        bytes.push(b'\n');
        Ok(bytes)
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let mut json: HintsJson = serde_json::from_slice(bytes).ok()?;
        let written = std::mem::take(&mut json.crc32c);
        if json.version != VERSION || written != json.checksum().ok()? {
            return None;
        }
        let sidecar = match json.sidecar.map(|value| decode(value.to_string().as_bytes())) {
            None => None,
            Some(Ok(ParsedSidecar::Known(sidecar))) => Some(*sidecar),
            Some(_) => return None,
        };
        let HintsJson { encrypted_only, members, invited_keys, .. } = json;
        Some(Self { encrypted_only, members, invited_keys, sidecar })
    }

    /// The key of new files.
    pub fn current_key(&self) -> Option<KeyId> {
        let invited = self.invited_keys.last().map(|(key, _)| *key);
        self.sidecar.as_ref().map(|sidecar| sidecar.active.storage).or(invited)
    }
}

impl Sidecar {
    /// The table from which this sidecar was made, without what only the store knows.
    pub fn key_table(&self) -> KeyTable {
        let entry = |key: &SidecarKey| KeyTableEntry {
            purpose: key.purpose,
            state: key.state,
            index: LogIndex::default(),
            created: key.created,
            wrapped: key.wrapped.clone(),
            commitment: key.commitment,
            kek: key.kek.clone(),
            registered: None,
        };
        KeyTable {
            cluster: self.cluster,
            index: self.applied,
            storage_cutover: self.storage_cutover,
            keys: self.keys.iter().map(|(id, key)| (*id, entry(key))).collect(),
            retired: BTreeMap::new(),
        }
    }
}
