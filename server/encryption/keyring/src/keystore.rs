//! The keys of a running node.
//!
//! A change of keys has two steps:
//!
//! ```text
//! record   writes the sidecar to disk, and returns an `UnpublishedKeyTable`; readers do not see it yet
//!          (then the caller makes its own state durable)
//! publish  takes the `UnpublishedKeyTable`, and shows a new keyring to readers
//! ```
//!
//! Readers load the current keyring without a lock. All changes are serialized by one lock, which is held
//! while the sidecar is written. This is acceptable because changes are rare.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::{ArcSwap, Guard};
use elastickv_crypto::{Dek, FreshNonce, KeyMaterial, NonceSource, Raft, Storage, Usage};
use elastickv_sys::random::SharedRandom;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::task;
use elastickv_types::{
    Commitment, GroupId, KekLabel, KeyId, LoadToken, LocalEpoch, LogIndex, Purpose, ShortNodeId, WrappedKey,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::epoch::{ExhaustedEpochPolicy, WriterRegistration};
use crate::error::{KeyLookupError, KeyringError, Result};
use crate::failures::DecryptionFailureCounters;
use crate::load_mark::LoadMark;
use crate::ring::{EncryptingKey, KeySlot, Keyring, KeyringUsage, PurposeKeyring, UnwrappedKey};
use crate::sidecar::{DurableSidecar, Sidecar, SidecarFile, SidecarKey, encode};
use crate::table::{KeyState, KeyTable, RegisteredEpoch};

#[derive(Debug)]
pub struct Keystore {
    file: SidecarFile,
    node: ShortNodeId,
    load: LoadToken,
    exhausted: ExhaustedEpochPolicy,
    random: SharedRandom,
    published: ArcSwap<Keyring>,
    /// The index of the sidecar when this process started.
    version_at_start: Option<LogIndex>,
    state: Mutex<KeystoreState>,
    /// Notifies subscribers when a key is recorded, published or unwrapped.
    changes: watch::Sender<u64>,
    failures: DecryptionFailureCounters,
    refuses_plaintext: AtomicBool,
}

#[derive(Debug, Default)]
struct KeystoreState {
    /// The sidecar on disk. `None` until the first key table is recorded.
    recorded: Option<DurableSidecar>,
    /// The latest replicated state of each key.
    replicated: ReplicatedKeys,
    storage: BTreeMap<KeyId, UnwrappedKey<Storage>>,
    raft: BTreeMap<KeyId, UnwrappedKey<Raft>>,
    /// The error of the first failed write. After a failed write, the content on disk is unknown until a restart.
    failed: Option<KeyringError>,
}

#[derive(Debug, Default)]
struct ReplicatedKeys {
    /// Whether the store has published its key table yet. Until then, the table in the sidecar is used.
    store_reported: bool,
    version: Option<LogIndex>,
    keys: BTreeMap<KeyId, ReplicatedKey>,
    retired: BTreeMap<KeyId, Purpose>,
    rows_encrypted: bool,
}

#[derive(Clone, Copy, Debug)]
struct ReplicatedKey {
    state: KeyState,
    index: LogIndex,
    registered: Option<RegisteredEpoch>,
}

/// A key table that is recorded but not published yet.
#[derive(Debug)]
#[must_use = "readers see the change only after it is published"]
pub struct UnpublishedKeyTable(ReplicatedKeys);

/// A key and a fresh nonce, for one encryption.
#[derive(derive_more::Debug)]
#[debug("KeyAndNonce(under key {})", dek.id())]
pub struct KeyAndNonce<U: Usage> {
    pub dek: Arc<Dek<U>>,
    pub nonce: FreshNonce<U>,
}

/// A wrapped key that is waiting to be unwrapped.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PendingKey {
    pub key: KeyId,
    pub purpose: Purpose,
    pub wrapped: WrappedKey,
    pub commitment: Commitment,
    pub kek: KekLabel,
}

/// The state of a key on this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyStatus {
    pub key: KeyId,
    pub purpose: Purpose,
    pub state: KeyState,
    pub unwrapped: bool,
    pub epoch: LocalEpoch,
    /// The number of encryptions by this process in this epoch.
    pub encryptions: u64,
}

impl Keystore {
    pub(crate) fn new(
        file: SidecarFile,
        load: LoadToken,
        exhausted: ExhaustedEpochPolicy,
        random: SharedRandom,
        recorded: Option<DurableSidecar>,
    ) -> Arc<Self> {
        let version_at_start = recorded.as_ref().map(|recorded| recorded.sidecar().applied);
        let state = KeystoreState { recorded, ..KeystoreState::default() };
        let published = ArcSwap::from_pointee(state.keyring());
        let node = file.owner().node.full_id().short();
        let (changes, _) = watch::channel(0);
        let (state, failures) = (Mutex::new(state), DecryptionFailureCounters::default());
        Arc::new(Self {
            file,
            node,
            load,
            exhausted,
            random,
            published,
            version_at_start,
            state,
            changes,
            failures,
            refuses_plaintext: AtomicBool::new(false),
        })
    }

    pub fn keyring(&self) -> Guard<Arc<Keyring>> {
        self.published.load()
    }

    /// Whether an earlier process knew a newer key table than the published one, for example before a rebuild.
    pub fn is_behind_sidecar(&self) -> bool {
        self.published.load().version < self.version_at_start
    }

    /// Returns the names of the sidecar backups. A backup may still contain keys that are now retired.
    pub fn asides(&self) -> Result<Vec<String>> {
        self.file.asides()
    }

    /// Removes the sidecar backups and returns their names.
    pub fn remove_asides(&self) -> Result<Vec<String>> {
        self.file.remove_asides()
    }

    pub fn failures(&self) -> &DecryptionFailureCounters {
        &self.failures
    }

    /// Whether the cluster encrypts new rows.
    pub fn encrypts_rows(&self) -> bool {
        self.published.load().encrypts_rows
    }

    /// Records that the cluster has encrypted all its rows. Nothing undoes this, because an older state may be forged.
    pub fn refuse_plaintext(&self) {
        self.refuses_plaintext.store(!SafetyRule::NoPlaintextRows.is_disabled(), Ordering::SeqCst);
    }

    /// Whether each plaintext row is a forgery, whatever its source.
    pub fn refuses_plaintext(&self) -> bool {
        self.refuses_plaintext.load(Ordering::SeqCst)
    }

    /// Another thread may hold this lock while it syncs the sidecar.
    fn lock_state(&self) -> MutexGuard<'_, KeystoreState> {
        self.state.try_lock().unwrap_or_else(|| task::in_place(|| self.state.lock()))
    }

    /// The load token: a random number that identifies this process. Registering as a writer requires it.
    pub fn load_token(&self) -> LoadToken {
        self.load
    }

    /// Returns the epochs that this process must register with the cluster before it encrypts. If a key has no epochs
    /// left, the key is omitted, and its old registration stays valid.
    pub fn registrations(&self) -> Vec<WriterRegistration> {
        let state = self.lock_state();
        let recorded = state.recorded.iter();
        recorded.flat_map(|recorded| recorded.sidecar().registrations(self.load)).collect()
    }

    /// Returns the [`Self::registrations`] that this node's copy of the writer registry does not contain yet. Only
    /// published keys are considered.
    pub fn unregistered(&self) -> Vec<WriterRegistration> {
        let registrations = self.registrations();
        let state = self.lock_state();
        let is_missing = |own: &WriterRegistration| {
            let expected = Some(RegisteredEpoch { epoch: own.epoch, token: own.token });
            state.replicated.keys.get(&own.key).is_some_and(|replicated| replicated.registered != expected)
        };
        registrations.into_iter().filter(is_missing).collect()
    }

    /// Signals new keys, new registrations and newly unwrapped keys.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Returns the sidecar on disk, or `None` if no key table has been recorded yet.
    pub fn recorded(&self) -> Option<DurableSidecar> {
        self.lock_state().recorded.clone()
    }

    /// Calls `check` with the path and the correct content of the sidecar, which cannot change meanwhile.
    pub fn with_sidecar_file(&self, check: impl FnOnce(&Path, &[u8]) -> io::Result<()>) -> io::Result<()> {
        let state = self.lock_state();
        // After a failed write, the file may be newer than the memory.
        let Some(recorded) = state.recorded.as_ref().filter(|_| state.failed.is_none()) else {
            return Ok(());
        };
        check(self.file.path(), &encode(recorded.sidecar()).map_err(io::Error::other)?)
    }

    /// Writes a key table to the sidecar, if the table is newer than the recorded table. An older table is not written,
    /// because it could bring back an old epoch or key state. The caller may publish the table even if it was not
    /// written, because the table is the current state of the store.
    pub fn record(&self, table: &KeyTable) -> Result<UnpublishedKeyTable> {
        let mut state = self.lock_state();
        let last = state.recorded.as_ref().map(DurableSidecar::sidecar);
        if last.is_none_or(|last| last.applied < table.index) {
            let mark = LoadMark::Settled { token: self.load };
            let next = Sidecar::with_table(last, &self.file.owner().node, mark, table)?;
            self.save(&mut state, next)?;
        }
        Ok(UnpublishedKeyTable::of(table))
    }

    /// Publishes a table without writing the sidecar. Use this if only registrations have changed, because the sidecar
    /// does not store them. Ignores a table that is older than the published table, which came from a snapshot.
    pub fn publish_table(&self, table: &KeyTable) {
        let mut state = self.lock_state();
        if state.replicated.version <= Some(table.index) {
            state.replicated = UnpublishedKeyTable::of(table).0;
            self.publish_keyring(&mut state);
        }
    }

    /// Tells readers that the store has no keys. Either the store is new, or it is being rebuilt and has not applied
    /// the first keys yet. The sidecar keeps its keys, but nothing is encrypted with them.
    pub fn publish_no_keys(&self) {
        self.publish(UnpublishedKeyTable(ReplicatedKeys { store_reported: true, ..Default::default() }));
    }

    /// Writes the cutover of a group to disk. The cutover is the log index at which encryption begins.
    pub fn record_cutover(&self, group: GroupId, at: LogIndex) -> Result<()> {
        let mut state = self.lock_state();
        let last = state.recorded.as_ref().ok_or(KeyringError::NotRecorded)?.sidecar();
        match last.raft_cutovers.get(&group) {
            Some(&recorded) if recorded == at => return Ok(()),
            Some(&recorded) => return Err(KeyringError::CutoverConflict { group, recorded, asked: at }),
            None => {}
        }
        let mut next = last.clone();
        next.raft_cutovers.insert(group, at);
        self.save(&mut state, next)
    }

    /// Shows a recorded change to readers.
    pub fn publish(&self, change: UnpublishedKeyTable) {
        let mut state = self.lock_state();
        state.replicated = change.0;
        self.publish_keyring(&mut state);
    }

    /// The keys that still have to be unwrapped, lowest id first.
    pub fn pending_keys(&self) -> Vec<PendingKey> {
        let state = self.lock_state();
        let pending = |(&key, entry): (&KeyId, &SidecarKey)| {
            let SidecarKey { purpose, wrapped, commitment, kek, .. } = entry.clone();
            PendingKey { key, purpose, wrapped, commitment, kek }
        };
        state.recorded_keys().filter(|(key, _)| !state.is_unwrapped(**key)).map(pending).collect()
    }

    /// Adds an unwrapped key. Adding the same key again has no effect. A different key with the same id is refused.
    pub fn add_unwrapped(&self, material: KeyMaterial) -> Result<()> {
        let (key, purpose) = (material.id(), material.purpose());
        let mut state = self.lock_state();
        let entry = state.entry(key, purpose)?;
        if material.commitment() != entry.commitment {
            return Err(KeyringError::KekMismatch { key });
        }
        if entry.purpose != purpose {
            return Err(KeyLookupError::OtherPurpose { key, asked: purpose, found: entry.purpose }.into());
        }
        if state.is_unwrapped(key) {
            return Ok(());
        }
        match purpose {
            Purpose::Storage => {
                let unwrapped = self.unwrapped_key(&state, material)?;
                state.storage.insert(key, unwrapped);
            }
            Purpose::Raft => {
                let unwrapped = self.unwrapped_key(&state, material)?;
                state.raft.insert(key, unwrapped);
            }
        }
        self.publish_keyring(&mut state);
        Ok(())
    }

    /// Returns a key and a nonce for one encryption. If the current epoch has no nonces left, this method first writes
    /// the next epoch to disk.
    pub fn key_and_nonce<U: KeyringUsage>(&self) -> Result<KeyAndNonce<U>> {
        loop {
            let keyring = self.published.load();
            let encrypting = U::ring(&keyring).encrypting.as_ref();
            let encrypting = encrypting.ok_or(KeyLookupError::NoEncryptingKey { purpose: U::PURPOSE })?;
            match encrypting.nonces.next() {
                Ok(nonce) => return Ok(KeyAndNonce { dek: Arc::clone(&encrypting.dek), nonce }),
                Err(elastickv_crypto::CryptoError::NoncesExhausted { key }) => {
                    self.next_epoch(key, U::PURPOSE, encrypting.nonces.epoch())?;
                }
                Err(other) => return Err(other.into()),
            }
        }
    }

    /// The state of all keys on this node, for monitoring.
    pub fn status(&self) -> Vec<KeyStatus> {
        let state = self.lock_state();
        let status = |(&key, entry): (&KeyId, &SidecarKey)| KeyStatus {
            key,
            purpose: entry.purpose,
            state: state.state_of(key, entry),
            unwrapped: state.is_unwrapped(key),
            epoch: entry.epoch,
            encryptions: state.encryptions(key),
        };
        state.recorded_keys().map(status).collect()
    }

    /// Replaces an exhausted epoch by the next epoch, unless another thread has already done so.
    pub(crate) fn next_epoch(&self, key: KeyId, purpose: Purpose, exhausted: LocalEpoch) -> Result<()> {
        let mut state = self.lock_state();
        let recorded = state.recorded.as_ref().ok_or(KeyringError::NotRecorded)?;
        let mut next = recorded.sidecar().clone();
        let entry = next.keys.get_mut(&key).ok_or(KeyLookupError::Unknown { key, purpose })?;
        if entry.epoch != exhausted {
            return Ok(());
        }
        if entry.epoch.next().is_none() {
            return Err(KeyringError::LocalEpochExhausted { key, purpose });
        }
        entry.advance(self.load);
        entry.warn_of_exhaustion(key);
        self.save(&mut state, next)?;
        let KeystoreState { recorded, storage, raft, .. } = &mut *state;
        self.renew_nonces(recorded.as_ref(), storage.get_mut(&key));
        self.renew_nonces(recorded.as_ref(), raft.get_mut(&key));
        self.publish_keyring(&mut state);
        Ok(())
    }

    fn renew_nonces<U: Usage>(
        &self,
        recorded: Option<&DurableSidecar>,
        unwrapped: Option<&mut UnwrappedKey<U>>,
    ) {
        if let Some(unwrapped) = unwrapped {
            unwrapped.nonces = self.nonces(recorded, &unwrapped.dek);
        }
    }

    fn unwrapped_key<U: Usage>(
        &self,
        state: &KeystoreState,
        material: KeyMaterial,
    ) -> Result<UnwrappedKey<U>> {
        let dek = Arc::new(Dek::new(material)?);
        let nonces = self.nonces(state.recorded.as_ref(), &dek);
        Ok(UnwrappedKey { dek, nonces })
    }

    fn nonces<U: Usage>(
        &self,
        recorded: Option<&DurableSidecar>,
        dek: &Dek<U>,
    ) -> Option<Arc<NonceSource<U>>> {
        let epoch = recorded?.epoch(dek.id(), self.load, self.exhausted)?;
        Some(Arc::new(epoch.nonces(dek, self.node, &*self.random)))
    }

    fn save(&self, state: &mut KeystoreState, next: Sidecar) -> Result<()> {
        if let Some(first) = &state.failed {
            let path = self.file.path().to_owned();
            return Err(KeyringError::ReadOnlyAfterFailure { path, first: Box::new(first.clone()) });
        }
        match self.file.save(state.recorded.as_ref(), next) {
            Ok(recorded) => {
                state.recorded = Some(recorded);
                self.changes.send_modify(|change| *change += 1);
                Ok(())
            }
            Err(error) => {
                // Other errors occur before anything is written, so the content on disk is unchanged.
                if matches!(error, KeyringError::Io { .. }) {
                    state.failed = Some(error.clone());
                }
                Err(error)
            }
        }
    }

    /// Drops keys that are no longer recorded, and publishes a new keyring.
    fn publish_keyring(&self, state: &mut KeystoreState) {
        let KeystoreState { recorded, storage, raft, .. } = &mut *state;
        let is_recorded =
            |key: &KeyId| recorded.as_ref().is_some_and(|file| file.sidecar().keys.contains_key(key));
        storage.retain(|key, _| is_recorded(key));
        raft.retain(|key, _| is_recorded(key));
        self.published.store(Arc::new(state.keyring()));
        self.changes.send_modify(|change| *change += 1);
    }
}

impl UnpublishedKeyTable {
    fn of(table: &KeyTable) -> Self {
        let keys = table.keys.iter().map(|(&key, entry)| {
            (key, ReplicatedKey { state: entry.state, index: entry.index, registered: entry.registered })
        });
        let rows_encrypted = table.storage_cutover.is_some();
        let retired = table.retired.clone();
        let version = Some(table.index);
        Self(ReplicatedKeys { store_reported: true, version, keys: keys.collect(), retired, rows_encrypted })
    }
}

impl KeystoreState {
    fn recorded_keys(&self) -> impl Iterator<Item = (&KeyId, &SidecarKey)> {
        self.recorded.iter().flat_map(|recorded| &recorded.sidecar().keys)
    }

    fn entry(&self, key: KeyId, purpose: Purpose) -> Result<&SidecarKey> {
        let entry = self.recorded.as_ref().and_then(|recorded| recorded.sidecar().keys.get(&key));
        Ok(entry.ok_or(KeyLookupError::Unknown { key, purpose })?)
    }

    fn is_unwrapped(&self, key: KeyId) -> bool {
        self.storage.contains_key(&key) || self.raft.contains_key(&key)
    }

    fn encryptions(&self, key: KeyId) -> u64 {
        fn of<U: Usage>(unwrapped: Option<&UnwrappedKey<U>>) -> u64 {
            unwrapped.and_then(|unwrapped| unwrapped.nonces.as_ref()).map_or(0, |nonces| nonces.used())
        }
        of(self.storage.get(&key)) + of(self.raft.get(&key))
    }

    fn keyring(&self) -> Keyring {
        let (encrypts_rows, version) = (self.encrypts_rows(), self.replicated.version);
        Keyring { storage: self.ring(&self.storage), raft: self.ring(&self.raft), encrypts_rows, version }
    }

    /// The answer comes from the store. Until the store has published its key table, it comes from the sidecar.
    fn encrypts_rows(&self) -> bool {
        if self.replicated.store_reported {
            return self.replicated.rows_encrypted;
        }
        self.recorded.as_ref().is_some_and(|recorded| recorded.sidecar().storage_cutover.is_some())
    }

    /// The state comes from the store. A key that is only in the sidecar is not in use yet.
    fn state_of(&self, key: KeyId, entry: &SidecarKey) -> KeyState {
        match self.replicated.keys.get(&key) {
            Some(replicated) => replicated.state,
            None if !self.replicated.store_reported => entry.state,
            None => KeyState::Installed,
        }
    }

    /// All recorded keys of a purpose, and the ids of retired ones.
    fn ring<U: Usage>(&self, unwrapped: &BTreeMap<KeyId, UnwrappedKey<U>>) -> PurposeKeyring<U> {
        let retired = self.replicated.retired.iter().filter(|(_, purpose)| **purpose == U::PURPOSE);
        let retired = retired.map(|(key, _)| *key).collect();
        let slots =
            self.recorded_keys().filter(|(_, entry)| entry.purpose == U::PURPOSE).map(|(&key, entry)| {
                let dek = unwrapped.get(&key).map(|unwrapped| Arc::clone(&unwrapped.dek));
                (key, KeySlot { state: self.state_of(key, entry), dek })
            });
        PurposeKeyring { slots: slots.collect(), retired, encrypting: self.encrypting_key(unwrapped) }
    }

    /// Chooses the newest key that this node can use for encryption. The key must be unwrapped, and its state must be
    /// active or retiring. The node must also be registered as a writer of the key. A registration with an earlier
    /// epoch is enough.
    fn encrypting_key<U: Usage>(
        &self,
        unwrapped: &BTreeMap<KeyId, UnwrappedKey<U>>,
    ) -> Option<EncryptingKey<U>> {
        let candidates = unwrapped.iter().filter_map(|(key, unwrapped)| {
            let (replicated, nonces) = (self.replicated.keys.get(key)?, unwrapped.nonces.as_ref()?);
            let registered =
                replicated.registered.is_some_and(|registered| registered.epoch <= nonces.epoch());
            let encrypting = EncryptingKey { dek: Arc::clone(&unwrapped.dek), nonces: Arc::clone(nonces) };
            (replicated.state.may_encrypt() && registered).then_some((replicated.index, encrypting))
        });
        candidates.max_by_key(|(index, _)| *index).map(|(_, encrypting)| encrypting)
    }
}

#[cfg(test)]
impl Keystore {
    /// Skips most nonces of the current epoch.
    pub(crate) fn skip_to(&self, purpose: Purpose, counter: u64) {
        let keyring = self.published.load();
        match purpose {
            Purpose::Storage => {
                keyring.storage.encrypting.iter().for_each(|encrypting| encrypting.nonces.skip_to(counter))
            }
            Purpose::Raft => {
                keyring.raft.encrypting.iter().for_each(|encrypting| encrypting.nonces.skip_to(counter))
            }
        }
    }
}
