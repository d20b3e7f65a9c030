//! Encryption of log entries, and updates of the node's keystore from the replicated state.
//!
//! The replicated state contains the keys and the cutovers (the log indexes at which encryption begins). But a node
//! needs its keys before it can read that state, because the log and the store are encrypted. So the node keeps a copy
//! of the keys in a local file, the sidecar. This module updates the sidecar when the state changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use elastickv_crypto::{
    Compression, CryptoError, ENVELOPE_OVERHEAD_BYTES, EntryContext, EnvelopeHeader, Raft, Storage,
};
use elastickv_fsm::{Command, ControlState, GroupState, KeyRow, encode_encrypted, encode_payload};
use elastickv_keyring::{
    FileKeys, KeyAndNonce, KeyLookupError, KeyState, KeyTable, KeyTableEntry, KeyringError, Keystore,
    RegisteredEpoch,
};
use elastickv_mvcc::{CleartextCipher, EncryptedOnly, KeystoreCipher, SharedRowCipher};
use elastickv_types::{ClusterId, FullNodeId, GroupId, KeyId, LogIndex, Purpose};

/// The keys of a node. Empty if the node was started without encryption.
#[derive(Clone, derive_more::Debug)]
#[debug("NodeKeys({})", if _0.is_some() { "held" } else { "none" })]
pub struct NodeKeys(Option<EnabledKeys>);

#[derive(Clone)]
struct EnabledKeys {
    store: Arc<Keystore>,
    /// Returns `None` until the node is invited into a cluster.
    cluster: Arc<dyn Fn() -> Option<ClusterId> + Send + Sync>,
    me: FullNodeId,
    compression: Compression,
    files: Arc<FileKeys>,
}

/// Why this node cannot encrypt data, decrypt data or update its sidecar.
#[derive(Debug, thiserror::Error)]
pub enum NodeKeysError {
    #[error("this node was started without encryption, but the cluster's data is encrypted")]
    NotEnabled,
    #[error("this node does not know its cluster yet")]
    NoCluster,
    #[error("a key of the cluster has no wrapped form, but is not retired")]
    NoWrapping,
    #[error(transparent)]
    Key(#[from] KeyLookupError),
    #[error(transparent)]
    Keyring(KeyringError),
    #[error("cannot decrypt data: {0}")]
    Envelope(#[from] CryptoError),
}

impl From<KeyringError> for NodeKeysError {
    fn from(error: KeyringError) -> Self {
        match error {
            KeyringError::Lookup(lookup) => Self::Key(lookup),
            KeyringError::Crypto(error) => Self::Envelope(error),
            other => Self::Keyring(other),
        }
    }
}

impl NodeKeysError {
    /// Returns the lookup error if a key is only temporarily unavailable on this node.
    pub fn waits_for(&self) -> Option<KeyLookupError> {
        match self {
            NodeKeysError::Key(key) if key.is_temporary() => Some(*key),
            _ => None,
        }
    }
}

impl NodeKeys {
    pub fn none() -> Self {
        Self(None)
    }

    pub fn held(
        store: Arc<Keystore>,
        me: FullNodeId,
        cluster: Arc<dyn Fn() -> Option<ClusterId> + Send + Sync>,
    ) -> Self {
        Self(Some(EnabledKeys {
            store,
            cluster,
            me,
            compression: Compression::IfSmaller,
            files: Arc::default(),
        }))
    }

    /// Applies to rows. Log entries are never compressed.
    pub fn with_compression(self, compression: Compression) -> Self {
        Self(self.0.map(|enabled| EnabledKeys { compression, ..enabled }))
    }

    pub fn with_file_keys(self, files: Arc<FileKeys>) -> Self {
        Self(self.0.map(|enabled| EnabledKeys { files, ..enabled }))
    }

    pub fn store(&self) -> Option<&Arc<Keystore>> {
        self.0.as_ref().map(|enabled| &enabled.store)
    }

    /// Whether this node has the given storage key, in wrapped or unwrapped form.
    pub fn knows(&self, key: KeyId) -> bool {
        self.store().is_some_and(|store| store.keyring().state::<Storage>(key).is_some())
    }

    /// The *key version* of this node: the index of the last change of keys or stage that is in effect here.
    pub fn version(&self) -> Option<LogIndex> {
        self.store()?.keyring().version()
    }

    /// Returns a cipher, which encrypts and decrypts the rows of one group. While `encrypted_only` is set, the cipher
    /// treats a plaintext row as an error.
    pub fn cipher(&self, encrypted_only: EncryptedOnly) -> SharedRowCipher {
        match &self.0 {
            Some(enabled) => Arc::new(
                KeystoreCipher::new(enabled.store.clone(), encrypted_only)
                    .with_compression(enabled.compression),
            ),
            None => Arc::new(CleartextCipher),
        }
    }

    /// The key id in the header of an encrypted entry. The id is not authenticated until the entry is decrypted.
    pub fn key_id_of(envelope: &[u8]) -> Result<KeyId, NodeKeysError> {
        Ok(EnvelopeHeader::<Raft>::parse(envelope)?.key())
    }

    /// Encodes a command as the payload of a log entry.
    pub fn payload(
        &self,
        group: GroupId,
        command: &Command,
        encrypted: bool,
    ) -> Result<Bytes, NodeKeysError> {
        if !encrypted {
            return Ok(encode_payload(command));
        }
        let KeyAndNonce { dek, nonce } = self.enabled()?.store.key_and_nonce::<Raft>()?;
        let encrypt = |out: &mut BytesMut, put: &mut dyn FnMut(&mut BytesMut)| {
            Ok(dek.encrypt(nonce, EntryContext { group }, out, put)?)
        };
        encode_encrypted(command, ENVELOPE_OVERHEAD_BYTES, encrypt)
    }

    /// Decrypts a log entry, and returns its command.
    pub fn decrypt(&self, group: GroupId, envelope: &Bytes) -> Result<Bytes, NodeKeysError> {
        let decrypted = self.decrypt_entry(group, envelope);
        if let (Some(enabled), Err(error)) = (&self.0, &decrypted) {
            match error {
                NodeKeysError::Key(lookup) => enabled.store.failures().record_lookup_error(lookup),
                NodeKeysError::Envelope(error) => enabled.store.failures().record_crypto_error(error),
                _ => {}
            }
        }
        decrypted
    }

    fn decrypt_entry(&self, group: GroupId, envelope: &Bytes) -> Result<Bytes, NodeKeysError> {
        let key = Self::key_id_of(envelope)?;
        let keyring = self.enabled()?.store.keyring();
        let dek = keyring.key::<Raft>(key).map_err(|error| match error {
            // A data group can be ahead of the control group, which has yet to deliver the key.
            KeyLookupError::Unknown { key, purpose } if group != GroupId::CONTROL => {
                KeyLookupError::NotUnwrapped { key, purpose }
            }
            other => other,
        })?;
        let mut command = BytesMut::with_capacity(envelope.len());
        dek.decrypt(EntryContext { group }, envelope, &mut command)?;
        Ok(command.freeze())
    }

    /// Fails if rows must be encrypted and no key is available to encrypt them.
    pub fn can_encrypt_rows(&self) -> Result<(), NodeKeysError> {
        let Some(enabled) = &self.0 else { return Ok(()) };
        let keyring = enabled.store.keyring();
        match enabled.store.encrypts_rows() && keyring.encrypting_key(Purpose::Storage).is_none() {
            true => Err(KeyLookupError::NoEncryptingKey { purpose: Purpose::Storage }.into()),
            false => Ok(()),
        }
    }

    /// Whether this node has the keys that it needs to encrypt new data. Without these keys, the node cannot propose
    /// anything.
    pub fn can_encrypt(&self, state: &GroupState) -> bool {
        let Some(enabled) = &self.0 else { return true };
        let encrypted = [
            (Purpose::Storage, enabled.store.encrypts_rows()),
            (Purpose::Raft, state.raft.cutover.is_some()),
        ];
        let keyring = enabled.store.keyring();
        encrypted
            .into_iter()
            .all(|(purpose, encrypted)| !encrypted || keyring.encrypting_key(purpose).is_some())
    }

    /// Copies the keys, the encryption stage and the cutover from `state` to the sidecar. The cutover of a data group
    /// is only in the state of that group.
    pub fn record(&self, group: GroupId, state: &GroupState) -> Result<(), NodeKeysError> {
        if group != GroupId::CONTROL {
            return Ok(());
        }
        let enabled = self.enabled()?;
        if let Some(table) = enabled.table(state)? {
            // This only stores the keys. The caller activates them later with `publish`.
            drop(enabled.store.record(&table)?);
        }
        if let Some(cutover) = state.raft.cutover {
            enabled.store.record_cutover(group, cutover)?;
        }
        Ok(())
    }

    /// Activates the keys and the encryption settings of `state` on this node.
    pub fn publish(&self, state: &GroupState) -> Result<(), NodeKeysError> {
        let Some(enabled) = &self.0 else { return Ok(()) };
        self.follow_rewrite(state);
        match enabled.table(state)? {
            Some(table) => enabled.store.publish_table(&table),
            None if state.control.is_some() => enabled.store.publish_no_keys(),
            None => {}
        }
        Ok(())
    }

    /// If `state` shows that the cluster has encrypted all its rows or files, all replicas of this node refuse others.
    pub(crate) fn follow_rewrite(&self, state: &GroupState) {
        let (Some(enabled), Some(control)) = (&self.0, &state.control) else { return };
        if control.rewritten().is_some() {
            enabled.store.refuse_plaintext();
        }
        if control.files_encrypted.is_some() {
            enabled.files.refuse_plaintext();
        }
    }

    fn enabled(&self) -> Result<&EnabledKeys, NodeKeysError> {
        self.0.as_ref().ok_or(NodeKeysError::NotEnabled)
    }
}

impl EnabledKeys {
    fn table(&self, state: &GroupState) -> Result<Option<KeyTable>, NodeKeysError> {
        if keys_of(state).is_none() {
            return Ok(None);
        }
        key_table(state, (self.cluster)().ok_or(NodeKeysError::NoCluster)?, self.me)
    }
}

/// The key table for node `me`. Only the control group has a key table, and only after its first key command. Returns
/// `None` in all other cases.
pub fn key_table(
    state: &GroupState,
    cluster: ClusterId,
    me: FullNodeId,
) -> Result<Option<KeyTable>, NodeKeysError> {
    use elastickv_fsm::KeyState as Replicated;
    let Some((control, index)) = keys_of(state) else { return Ok(None) };
    let (mut keys, mut retired) = (BTreeMap::new(), BTreeMap::new());
    for (id, row) in control.keys.iter() {
        let state = match row.state {
            Replicated::Installed => KeyState::Installed,
            Replicated::Active => KeyState::Active,
            Replicated::Retiring => KeyState::Retiring,
            Replicated::Closed { .. } => KeyState::Closed,
            Replicated::Retired { .. } => {
                retired.insert(id, row.purpose);
                continue;
            }
        };
        let wrapping = row.wrapping.as_ref().ok_or(NodeKeysError::NoWrapping)?;
        let writer = control.writers.of(id, me);
        let key = KeyTableEntry {
            purpose: row.purpose,
            state,
            index: row.created,
            created: created(row),
            wrapped: wrapping.wrapped().clone(),
            commitment: row.commitment,
            kek: wrapping.kek().clone(),
            registered: writer.map(|writer| RegisteredEpoch { epoch: writer.epoch, token: writer.token }),
        };
        keys.insert(id, key);
    }
    Ok(Some(KeyTable { cluster, index, storage_cutover: control.stage.storage(), keys, retired }))
}

fn keys_of(state: &GroupState) -> Option<(&ControlState, LogIndex)> {
    let control = state.control.as_deref()?;
    Some((control, control.control_index?))
}

/// The fallback values are never used, because the state machine rejects creation times that are out of range.
fn created(row: &KeyRow) -> jiff::Timestamp {
    let ms = i64::try_from(row.created_at.get()).unwrap_or(i64::MAX);
    jiff::Timestamp::from_millisecond(ms).unwrap_or(jiff::Timestamp::UNIX_EPOCH)
}
