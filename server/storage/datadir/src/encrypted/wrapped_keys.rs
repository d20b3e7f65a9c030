//! Finds the keys that open the files of a data directory, without reading an encrypted file.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use elastickv_crypto::KeyMaterial;
use elastickv_keyring::{FileKeys, KeyHints, KeyState, Sidecar, SidecarKey};
use elastickv_sys::files::{Files, is_damage};
use elastickv_types::{KeyId, Purpose};

use super::pages;
use crate::{GROUPS_DIR, state_dir};

#[derive(Clone, Debug)]
pub struct WrappedFileKeys {
    /// All storage keys that may have encrypted a file.
    pub keys: BTreeMap<KeyId, SidecarKey>,
    current: KeyId,
    encrypted_only: bool,
}

/// The keys that the manifests of all stores name. The result is empty if no store is encrypted.
pub fn manifest_keys(files: &dyn Files, data_dir: &Path) -> io::Result<BTreeSet<KeyId>> {
    let groups = data_dir.join(GROUPS_DIR);
    let names = if files.exists(&groups)? { files.list(&groups)? } else { Vec::new() };
    let mut keys = BTreeSet::new();
    for name in names.iter().filter(|name| name.parse::<u64>().is_ok()) {
        match pages::key_of(files, &state_dir(&groups.join(name)).join("manifest")) {
            Err(error) if is_damage(&error) || error.kind() == io::ErrorKind::NotADirectory => {}
            key => keys.extend(key?),
        }
    }
    Ok(keys)
}

impl WrappedFileKeys {
    /// Takes the keys from the sidecar or from its copy in the hints, whichever is newer.
    pub fn of(hints: &KeyHints, sidecar: Option<&Sidecar>) -> Option<Self> {
        let newest = hints.sidecar.iter().chain(sidecar).max_by_key(|sidecar| sidecar.applied);
        let recorded = newest.iter().flat_map(|sidecar| sidecar.keys.clone());
        let mut keys = BTreeMap::from_iter(hints.invited_keys.iter().cloned().chain(recorded));
        keys.retain(|_, key| key.purpose == Purpose::Storage && key.state != KeyState::Installed);
        let hinted = hints.current_key().filter(|id| keys.get(id).is_some_and(|key| key.state.may_encrypt()));
        let current = hinted.or(newest.map(|sidecar| sidecar.active.storage))?;
        Some(Self { keys, current, encrypted_only: hints.encrypted_only })
    }

    /// A file whose key is not in `unwrapped` cannot be opened, but is not damaged. The error is the current key, if
    /// that is missing.
    pub fn load(&self, unwrapped: &[KeyMaterial], into: &FileKeys) -> Result<(), KeyId> {
        let secret = |id: KeyId| unwrapped.iter().find(|key| key.id() == id)?.file_secret();
        into.load(self.keys.keys().map(|id| (*id, secret(*id))).collect(), self.current);
        if self.encrypted_only {
            into.refuse_plaintext();
        }
        into.current_key().map(drop).ok_or(self.current)
    }
}
