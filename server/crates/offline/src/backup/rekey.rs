//! Unwraps the keys of a backup with a KEK, checks the keys, and wraps them for another cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use elastickv_crypto::{KeyMaterial, WrapContext};
use elastickv_fsm::{FreshKey, KeyWrapping};
use elastickv_kek::{Kek, KekError, WrappedDataKey};
use elastickv_sys::random::Random;
use elastickv_types::{ClusterId, KeyId, Purpose};
use tokio::time::Instant;

use super::BackupError;
use super::keys::BackupKey;
use super::verify::VerifiedBackup;

const KEK_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum RekeyError {
    #[error(transparent)]
    Kek(#[from] KekError),
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error("the KEK label is too long, or has more than one line")]
    Label,
}

#[derive(Debug)]
pub struct NewClusterKeys {
    pub cluster: ClusterId,
    pub(super) wrapped: BTreeMap<KeyId, KeyWrapping>,
    pub(super) fresh: Vec<FreshKey>,
}

/// What was successfully decrypted with a KEK.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct KekProof {
    /// Number of keys that were unwrapped and verified.
    pub keys: u64,
    /// Number of sample values that were decrypted. There is at most one sample per key.
    pub values: u64,
}

impl VerifiedBackup {
    /// Unwraps all keys in the backup. Also decrypts one sample value for each storage key that is in use.
    pub async fn prove_kek(&self, kek: &Kek) -> Result<KekProof, RekeyError> {
        let mut proof = KekProof::default();
        for (id, key, _) in self.keys() {
            let material = self.unwrap(kek, id, key).await?;
            proof.keys += 1;
            proof.values += u64::from(key.purpose == Purpose::Storage && self.prove_key(material)?);
        }
        Ok(proof)
    }

    /// Creates the initial keys of a new cluster. Rewraps the keys of the backup, and adds two new keys: storage and
    /// raft.
    pub async fn rekey(
        &self,
        kek: Option<&Kek>,
        cluster: ClusterId,
        random: &dyn Random,
    ) -> Result<NewClusterKeys, RekeyError> {
        let mut rekeyed = NewClusterKeys { cluster, wrapped: BTreeMap::new(), fresh: Vec::new() };
        let Some(kek) = kek.filter(|_| self.has_keys()) else { return Ok(rekeyed) };
        for (id, key, _) in self.keys() {
            let material = self.unwrap(kek, id, key).await?;
            let wrapping = wrapping(kek.wrap(cluster, &material, kek_deadline()).await?)?;
            rekeyed.wrapped.insert(id, wrapping);
        }
        for purpose in Purpose::ALL {
            let id = self.unused_id(&rekeyed.fresh, random);
            let material = KeyMaterial::generate(id, purpose, |bytes| random.fill(bytes));
            let wrapping = wrapping(kek.wrap(cluster, &material, kek_deadline()).await?)?;
            rekeyed.fresh.push(FreshKey { id, purpose, commitment: material.commitment(), wrapping });
        }
        Ok(rekeyed)
    }

    async fn unwrap(&self, kek: &Kek, id: KeyId, key: &BackupKey) -> Result<KeyMaterial, KekError> {
        let cluster = self.backup.manifest.cluster_id;
        let context = WrapContext { cluster, key: id, purpose: key.purpose };
        kek.unwrap(context, &key.wrapped, key.commitment, kek_deadline()).await
    }

    /// Chooses a key id that the source cluster has never used.
    fn unused_id(&self, taken: &[FreshKey], random: &dyn Random) -> KeyId {
        let control = self.head.applied.state.control.as_deref();
        loop {
            let raw = (random.u64() >> 32) as u32;
            let known = |id| control.is_some_and(|control| control.keys.get(id).is_some());
            let free = |id: &KeyId| !known(*id) && taken.iter().all(|fresh| fresh.id != *id);
            if let Some(id) = KeyId::from_u32(raw).filter(free) {
                return id;
            }
        }
    }
}

fn wrapping(wrapped: WrappedDataKey) -> Result<KeyWrapping, RekeyError> {
    KeyWrapping::new(wrapped.key, wrapped.by).ok_or(RekeyError::Label)
}

pub(crate) fn kek_deadline() -> Instant {
    Instant::now() + KEK_TIMEOUT
}
