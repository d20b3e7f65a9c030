//! Unwraps the keys of a starting node. If its files are encrypted, this comes before anything is opened or changed,
//! because a missing key must never look like damage (ADR 110).

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::{GroupWaitReason, Membership};
use elastickv_crypto::{KeyMaterial, WrapContext};
use elastickv_datadir::WrappedFileKeys;
use elastickv_kek::KekError;
use elastickv_kek::kms::KmsService;
use elastickv_keyring::{
    DurableSidecar, KeyHints, KeyLookupError, Sidecar, SidecarFile, SidecarKey, SidecarOwner,
};
use elastickv_lifecycle::Keks;
use elastickv_sys::backoff::Backoff;
use elastickv_sys::task::in_place;
use elastickv_types::{ClusterId, KekLabel, KeyId};
use futures_util::future::join_all;

use super::BootContext;
use crate::exit::StopReason;
use crate::keys::{KekSettings, KeyPeers, hinted_membership, kek_name};
use crate::refusal::{self, OTHER_KEK, SIDECAR_LOST};

/// How often a locked node asks whether its KEK is back.
const UNLOCK_INTERVAL: Duration = Duration::from_secs(3);
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);
/// A wait is reported only if it takes longer than this.
const REPORT_AFTER: Duration = Duration::from_millis(500);
const EVIDENCE: &str = "the files of this node are encrypted";

struct WantedKeys {
    cluster: ClusterId,
    keys: BTreeMap<KeyId, SidecarKey>,
    peers: Arc<KeyPeers>,
    /// If so, a revoked KEK locks the node.
    has_encrypted_data: bool,
    /// If so, the node waits for the keys. Otherwise it unwraps them later.
    has_encrypted_files: bool,
}

fn encrypting_keys(sidecar: &Sidecar) -> BTreeMap<KeyId, SidecarKey> {
    sidecar.keys.clone().into_iter().filter(|(_, entry)| entry.state.may_encrypt()).collect()
}

impl BootContext<'_> {
    pub(super) fn sidecar_file(&self) -> SidecarFile {
        let owner = SidecarOwner { node: self.config.node_name.clone(), cluster: self.identity.cluster_id() };
        SidecarFile::of(self.files.clone(), &self.config.data_dir, owner)
    }

    pub(super) fn required_keks(&self) -> Result<&Arc<KekSettings>, StopReason> {
        let what = "encryption is enabled, but no KEK is set: this node could not unwrap any key";
        self.keks
            .ok_or_else(|| StopReason::refused("KekMissing", what, "pass the KEK of the cluster with --kek"))
    }

    /// Waits until the keys of the files are unwrapped, and returns them. Returns `None` if no file is encrypted.
    pub(super) async fn unlock_files(&self) -> Result<Option<Vec<KeyMaterial>>, StopReason> {
        let dir = &self.config.data_dir;
        let hints = in_place(|| self.opener.file_keys.read_hints())
            .map_err(|error| refusal::data_dir(dir, &error))?;
        if hints.is_none() && !self.identity.has_encrypted_files() {
            return Ok(None);
        }
        let mut named = Default::default();
        if hints.is_none() {
            named = in_place(|| self.opener.file_keys.manifest_keys())
                .map_err(|error| refusal::data_dir(dir, &error))?;
        }
        if !self.config.encryption.enabled {
            return Err(refusal::not_enabled(EVIDENCE));
        }
        let settings = self.required_keks()?;
        let hints = hints.unwrap_or_default();
        let file = self.sidecar_file();
        let found = in_place(|| file.load())?;
        let sidecar = found.as_ref().map(DurableSidecar::sidecar);
        let missing = || refusal::sidecar_missing(&**self.files, file.path(), EVIDENCE);
        if sidecar.is_none() && hints.sidecar.is_some() {
            return Err(missing());
        }
        let wrapped = WrappedFileKeys::of(&hints, sidecar).ok_or_else(missing)?;
        if is_behind(sidecar, &hints) || named.iter().any(|key| !wrapped.keys.contains_key(key)) {
            let what =
                "the files use newer keys than the sidecar has: the sidecar was restored from an old copy";
            return Err(StopReason::refused("SidecarBehindRaftLog", what, SIDECAR_LOST));
        }
        let mut keys = wrapped.keys.clone();
        keys.extend(sidecar.map_or_default(encrypting_keys));
        let wanted = WantedKeys {
            cluster: self.identity.cluster_id().ok_or_else(missing)?,
            keys,
            peers: KeyPeers::new(self.peers.clone(), hinted_membership(&hints)),
            has_encrypted_data: true,
            has_encrypted_files: true,
        };
        let unwrapped = self.wait_for_keys(settings, &wanted).await?;
        // A crash may have come between the first hints and this record.
        in_place(|| self.identity.record_encrypted_files())
            .map_err(|error| refusal::data_dir(dir, &io::Error::other(error)))?;
        wrapped.load(&unwrapped, &self.opener.file_keys.keys).map_err(|_| missing())?;
        Ok(Some(unwrapped))
    }

    /// For a node whose files are not encrypted. If the KEK is unavailable, the keys are unwrapped later.
    pub(super) async fn unwrap_encrypting_keys(
        &self,
        settings: &KekSettings,
        sidecar: &Sidecar,
        members: &Membership,
    ) -> Result<Vec<KeyMaterial>, StopReason> {
        let wanted = WantedKeys {
            cluster: sidecar.cluster,
            keys: encrypting_keys(sidecar),
            peers: KeyPeers::new(self.peers.clone(), members.clone()),
            has_encrypted_data: sidecar.storage_cutover.is_some() || !sidecar.raft_cutovers.is_empty(),
            has_encrypted_files: false,
        };
        self.wait_for_keys(settings, &wanted).await
    }

    /// Fails if the KEK is wrong, and waits while it is revoked.
    async fn wait_for_keys(
        &self,
        settings: &KekSettings,
        wanted: &WantedKeys,
    ) -> Result<Vec<KeyMaterial>, StopReason> {
        let startup = self.startup;
        let mut backoff = Backoff::new(FIRST_RETRY_DELAY, UNLOCK_INTERVAL);
        loop {
            let (unwrapped, errors) = self.try_unwrapping(&settings.keks.get(), wanted).await?;
            let revocation =
                errors.iter().find(|(_, error)| wanted.has_encrypted_data && error.is_revocation());
            let is_locked = startup.locked.borrow().is_some();
            let delay = match (revocation, errors.first()) {
                (Some((_, revocation)), _) => {
                    startup.set_locked(Some(revocation.to_string()));
                    UNLOCK_INTERVAL
                }
                (None, Some(_)) if is_locked => UNLOCK_INTERVAL,
                (None, Some((key, error))) if wanted.has_encrypted_files => {
                    startup.set_key_error(*key, error.to_string());
                    backoff.next_delay()
                }
                (None, _) => {
                    startup.set_locked(None);
                    startup.set_waiting(None);
                    errors.iter().for_each(
                        |(_, error)| tracing::warn!(%error, "cannot unwrap a key yet; startup continues"),
                    );
                    return Ok(unwrapped);
                }
            };
            drop(unwrapped);
            tokio::time::sleep(delay).await;
        }
    }

    async fn try_unwrapping(
        &self,
        keks: &Keks,
        wanted: &WantedKeys,
    ) -> Result<(Vec<KeyMaterial>, Vec<(KeyLookupError, KekError)>), StopReason> {
        let lookup = |(&key, entry): (&KeyId, &SidecarKey)| KeyLookupError::NotUnwrapped {
            key,
            purpose: entry.purpose,
        };
        let mut unwrapping = pin!(join_all(wanted.keys.iter().map(|(&key, entry)| {
            unwrap(
                keks,
                &wanted.peers,
                WrapContext { cluster: wanted.cluster, key, purpose: entry.purpose },
                entry,
            )
        })));
        let results = match tokio::time::timeout(REPORT_AFTER, &mut unwrapping).await {
            Ok(results) => results,
            Err(_) => {
                self.startup.set_waiting(wanted.keys.first_key_value().map(lookup).map(GroupWaitReason::Key));
                unwrapping.await
            }
        };
        let mut unwrapped = Vec::new();
        let mut errors = Vec::new();
        for ((key, entry), result) in wanted.keys.iter().zip(results) {
            match result {
                Ok(material) => unwrapped.push(material),
                // The cluster may have retired a closed key, and then changed its KEK. No file has such a key.
                Err(error) if !entry.state.may_encrypt() && !error.is_transient() => {}
                Err(KekError::Mismatch { .. }) => return Err(mismatch(*key, entry, keks)),
                Err(error) => errors.push((lookup((key, entry)), error)),
            }
        }
        Ok((unwrapped, errors))
    }
}

fn is_behind(sidecar: Option<&Sidecar>, hints: &KeyHints) -> bool {
    sidecar.zip(hints.sidecar.as_ref()).is_some_and(|(sidecar, copy)| sidecar.applied < copy.applied)
}

async fn unwrap(
    keks: &Keks,
    key_peers: &KeyPeers,
    context: WrapContext,
    entry: &SidecarKey,
) -> Result<KeyMaterial, KekError> {
    match key_peers.unwrap(keks, context, &entry.wrapped, entry.commitment).await {
        Err(error) if keks.previous.is_some() && !matches!(error, KekError::Mismatch { .. }) => {
            let refusal = keks.refusal(context, &entry.wrapped, &entry.kek).await;
            Err(refusal.filter(KekError::is_revocation).unwrap_or(error))
        }
        result => result,
    }
}

fn mismatch(key: KeyId, entry: &SidecarKey, keks: &Keks) -> StopReason {
    let configured: Vec<_> =
        std::iter::once(&keks.current).chain(&keks.previous).map(|kek| kek_name(&kek.label())).collect();
    let (purpose, wrapped_by, configured) = (entry.purpose, kek_name(&entry.kek), configured.join(" and "));
    let text = format!("{purpose} key {key} was wrapped by {wrapped_by}, and {configured} cannot unwrap it");
    let KekLabel { provider, key: permanent_id, .. } = &entry.kek;
    let remedy = if provider == KmsService::Aws.scheme() {
        format!("{OTHER_KEK}; if an alias was moved, add --kek-previous {provider}://{permanent_id}")
    } else if provider == KmsService::Pkcs11.scheme() {
        let uri = format!("{provider}:{permanent_id}?module-path=/LIB&pin-source=/FILE");
        format!("{OTHER_KEK}; if a label was moved to another key, add --kek-previous '{uri}'")
    } else {
        OTHER_KEK.to_owned()
    };
    StopReason::refused("KekMismatch", text, remedy)
}
