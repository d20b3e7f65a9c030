//! Keeps the keys of this node's files, and the hints that open them, in step with the cluster (ADR 110).
//!
//! A key is in the hints on the disk before it encrypts a file. So a lost sidecar loses no key.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::{GroupHandle, Member, Membership};
use elastickv_crypto::{Storage, WrapContext};
use elastickv_keyring::{
    FileKeys, FileSecrets, HintedMember, KeyHints, KeyState, Keystore, Sidecar, SidecarKey,
};
use elastickv_lifecycle::KEK_TIMEOUT;
use elastickv_proto::v1;
use elastickv_sys::files::SharedFiles;
use elastickv_sys::worker::WorkerError;
use elastickv_sys::{periodic, task};
use elastickv_types::{ClusterId, Commitment, KekLabel, KeyId, LoadToken, LocalEpoch, Purpose, WrappedKey};
use parking_lot::Mutex;

use super::KeyManager;
use crate::identity::LocalIdentity;

const OBJECTION_TIME: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub struct FileKeyManager {
    pub keys: Arc<FileKeys>,
    files: SharedFiles,
    data_dir: PathBuf,
    identity: Arc<LocalIdentity>,
    /// What is on the disk. Locked while the file is written.
    hints: Mutex<Option<KeyHints>>,
}

/// The members that the hints name. Their roles are unknown.
pub fn hinted_membership(hints: &KeyHints) -> Membership {
    let member = |HintedMember { name, address, store_id }: HintedMember| {
        Some((name.full_id(), Member::new(name, address.parse().ok()?, store_id)))
    };
    Membership { voters: Vec::new(), members: hints.members.iter().cloned().filter_map(member).collect() }
}

fn hinted_member(member: &Member) -> HintedMember {
    HintedMember { name: member.name.clone(), address: member.address.to_string(), store_id: member.store_id }
}

fn invited_key(key: &v1::SidecarKey) -> Option<(KeyId, SidecarKey)> {
    let v1::Kek { provider, key: name, version } = key.kek.clone()?;
    let entry = SidecarKey {
        purpose: Purpose::Storage,
        state: KeyState::Active,
        wrapped: WrappedKey::new(key.wrapped.clone())?,
        commitment: Commitment::from_slice(&key.commitment)?,
        created: jiff::Timestamp::from_millisecond(key.created_ms.try_into().ok()?).ok()?,
        epoch: LocalEpoch::ZERO,
        token: LoadToken::new(0),
        kek: KekLabel { provider, key: name, version },
    };
    Some((KeyId::from_u32(key.key_id)?, entry))
}

impl FileKeyManager {
    pub fn new(files: SharedFiles, data_dir: &Path, identity: Arc<LocalIdentity>) -> Self {
        Self { keys: Arc::default(), files, data_dir: data_dir.to_owned(), identity, hints: Mutex::default() }
    }

    /// A start calls this before it opens any store.
    pub fn read_hints(&self) -> io::Result<Option<KeyHints>> {
        let hints = KeyHints::read(&*self.files, &self.data_dir)?;
        self.hints.lock().clone_from(&hints);
        Ok(hints)
    }

    /// Reads beneath the encryption, which would take each file for plaintext while it has no keys.
    pub fn manifest_keys(&self) -> io::Result<BTreeSet<KeyId>> {
        elastickv_datadir::manifest_keys(&*self.files, &self.data_dir)
    }

    /// Calls `check` with the path and the correct content of the hints, which cannot change meanwhile.
    pub fn with_file(&self, check: impl FnOnce(&Path, &[u8]) -> io::Result<()>) -> io::Result<()> {
        let hints = self.hints.lock();
        hints.as_ref().map_or(Ok(()), |hints| check(&KeyHints::path(&self.data_dir), &hints.to_bytes()?))
    }

    fn change_hints(&self, change: impl FnOnce(&mut KeyHints)) -> io::Result<()> {
        let mut written = self.hints.lock();
        let mut hints = written.clone().unwrap_or_default();
        change(&mut hints);
        if written.as_ref() != Some(&hints) {
            hints.write(&*self.files, &self.data_dir)?;
            *written = Some(hints);
        }
        self.identity.record_encrypted_files().map_err(io::Error::other)
    }

    /// No member can confirm the old files of a single node. But a forged store can also name a single member, so the
    /// real members first get some time to object.
    pub(super) async fn notice_if_alone(self: Arc<Self>, control: GroupHandle) {
        loop {
            periodic::sleep(OBJECTION_TIME).await;
            if control.status().membership.members.len() == 1 {
                return self.keys.set_alone();
            }
        }
    }

    pub(super) async fn follow(self: Arc<Self>, store: Arc<Keystore>, control: GroupHandle) {
        let worker = control.supervisor().worker("keys of files");
        let mut changes = store.changes();
        let mut followed = None;
        loop {
            let state = control.applied().state;
            let is_due = state.control.is_some_and(|state| state.encrypts_files())
                || self.keys.current_key().is_some();
            let position =
                Some((*changes.borrow_and_update(), state.membership, self.keys.refuses_plaintext()));
            if is_due && followed != position {
                let updated = task::in_place(|| self.update(&store, &control.status().membership));
                followed = worker.record_round(updated.map_err(WorkerError::permanent)).and(position);
            } else {
                worker.end_round();
            }
            tokio::select! {
                Ok(()) = changes.changed() => {}
                () = periodic::sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// The sidecar never goes back, unlike the state of a store that is rebuilt.
    fn update(&self, store: &Keystore, membership: &Membership) -> io::Result<()> {
        let Some(recorded) = store.recorded() else { return Ok(()) };
        let sidecar = recorded.sidecar();
        let secrets = self.secrets_of(store, sidecar);
        if !matches!(secrets.get(&sidecar.active.storage), Some(Some(_))) {
            return Ok(());
        }
        self.change_hints(|hints| {
            let has_same_keys = |copy: &Sidecar| {
                copy.applied == sidecar.applied && copy.raft_cutovers == sidecar.raft_cutovers
            };
            if !hints.sidecar.as_ref().is_some_and(has_same_keys) {
                hints.sidecar = Some(sidecar.clone());
            }
            if !membership.members.is_empty() {
                hints.members = membership.members.values().map(hinted_member).collect();
            }
            hints.invited_keys.clear();
            hints.encrypted_only |= self.keys.refuses_plaintext();
        })?;
        self.keys.load(secrets, sidecar.active.storage);
        Ok(())
    }

    fn secrets_of(&self, store: &Keystore, sidecar: &Sidecar) -> FileSecrets {
        let keyring = store.keyring();
        let mut loaded = self.keys.secrets();
        let storage_keys = sidecar.keys.iter().filter(|(_, key)| key.purpose == Purpose::Storage);
        let secret = |(id, _): (&KeyId, _)| {
            (*id, loaded.remove(id).flatten().or_else(|| keyring.key::<Storage>(*id).ok()?.file_secret()))
        };
        storage_keys.map(secret).collect()
    }
}

impl KeyManager {
    /// A new member has created its store and its log before it knew the cluster. This replaces these empty files.
    pub(crate) async fn encrypt_files_of_new_member(
        &self,
        cluster: ClusterId,
        key: &v1::SidecarKey,
        control: &GroupHandle,
    ) -> Result<(), String> {
        if self.store.recorded().is_some() {
            return Ok(());
        }
        let (id, entry) = invited_key(key).ok_or("cannot decode the key for files")?;
        let context = WrapContext { cluster, key: id, purpose: Purpose::Storage };
        let unwrapped = self.keks().unwrap(context, &entry.wrapped, entry.commitment, KEK_TIMEOUT).await;
        let (material, _) = unwrapped.map_err(|error| error.to_string())?;
        let add = |hints: &mut KeyHints| {
            hints.invited_keys.retain(|(known, _)| *known != id);
            hints.invited_keys.push((id, entry));
        };
        task::in_place(|| self.files.change_hints(add))
            .map_err(|error| format!("cannot write its key hints: {error}"))?;
        let mut secrets = self.files.keys.secrets();
        secrets.insert(id, material.file_secret());
        self.files.keys.load(secrets, id);
        let replaced = async {
            control.erase_store(|| true).await?;
            control.begin_log_segment().await
        };
        replaced.await.map_err(|error| format!("cannot encrypt its files: {error}"))
    }
}
