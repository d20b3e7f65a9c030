//! Creates data keys. A key is generated and wrapped here, unless the request contains a wrapped key.

use elastickv_crypto::{KeyMaterial, WrapContext};
use elastickv_fsm::{BoundedList, Cohort, KeyRows, KeyWrapping, MAX_KEYS, NewKey, RewrappedKey, UnixMillis};
use elastickv_kek::{KekError, WrappedDataKey};
use elastickv_sys::random::Random;
use elastickv_types::{ErrorReason, KeyId, Purpose, WrappedKey};

use super::{SuppliedKey, SuppliedValues};
use crate::keks::{KEK_TIMEOUT, Keks};
use crate::ports::{ClusterView, KekProbe};

/// Why a key could not be created or used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DekError {
    #[error(transparent)]
    Kek(#[from] KekError),
    #[error("a wrapped key was supplied without its key id")]
    WithoutId,
    #[error("the setting kek names the KEK that has leaked: {0}")]
    Leaked(String),
    #[error("both supplied keys have id {0}")]
    SameId(KeyId),
    #[error("the KEK label is too long, or has more than one line")]
    Label,
    #[error(
        "{0} was named as a writer, but has not passed the preflight checks, or is at another local epoch"
    )]
    Writer(String),
}

impl DekError {
    pub fn reason(&self) -> ErrorReason {
        match self {
            DekError::Kek(KekError::Mismatch { .. }) => ErrorReason::KekMismatch,
            DekError::Kek(error) if error.is_transient() => ErrorReason::KekUnavailable,
            DekError::Kek(_) | DekError::Leaked(_) => ErrorReason::KekRefused,
            DekError::WithoutId | DekError::SameId(_) => ErrorReason::BadKeyId,
            DekError::Label => ErrorReason::BadKekLabel,
            DekError::Writer(_) => ErrorReason::WriterMismatch,
        }
    }

    /// Whether a retry is likely to succeed.
    pub fn is_transient(&self) -> bool {
        matches!(self, DekError::Kek(error) if error.is_transient())
    }
}

pub struct DekGenerator<'a> {
    pub view: &'a ClusterView,
    pub keks: &'a Keks,
    pub random: &'a dyn Random,
    pub now: UnixMillis,
}

impl DekGenerator<'_> {
    pub async fn generate_pair(
        &self,
        supplied: &SuppliedValues,
        cohort: &Cohort,
    ) -> Result<[NewKey; 2], DekError> {
        check_writers(supplied, cohort)?;
        let storage = self.key(Purpose::Storage, &supplied.storage, cohort, None).await?;
        let raft = self.key(Purpose::Raft, &supplied.raft, cohort, Some(storage.id)).await?;
        match storage.id == raft.id {
            true => Err(DekError::SameId(raft.id)),
            false => Ok([storage, raft]),
        }
    }

    pub async fn generate(
        &self,
        purpose: Purpose,
        supplied: &SuppliedValues,
        cohort: &Cohort,
    ) -> Result<NewKey, DekError> {
        check_writers(supplied, cohort)?;
        self.key(purpose, supplied.key(purpose), cohort, None).await
    }

    async fn key(
        &self,
        purpose: Purpose,
        supplied: &SuppliedKey,
        cohort: &Cohort,
        taken: Option<KeyId>,
    ) -> Result<NewKey, DekError> {
        let cluster = self.view.cluster;
        let (id, commitment, wrapped) = match (supplied.id, &supplied.wrapped) {
            (None, Some(_)) => return Err(DekError::WithoutId),
            (Some(id), Some(wrapped)) => {
                let key = self.unwrap_key(id, purpose, wrapped).await?;
                let by = self.keks.current.label();
                (id, key.commitment(), WrappedDataKey { key: wrapped.clone(), by })
            }
            (given, None) => {
                let id = given.unwrap_or_else(|| unused_id(&self.view.control.keys, taken, self.random));
                let key = KeyMaterial::generate(id, purpose, |bytes| self.random.fill(bytes));
                (id, key.commitment(), self.keks.wrap(cluster, &key).await?)
            }
        };
        let wrapping = KeyWrapping::new(wrapped.key, wrapped.by).ok_or(DekError::Label)?;
        Ok(NewKey { id, wrapping, commitment, created: self.now, cohort: cohort.clone() })
    }

    /// Checks the keys that came with a request.
    pub async fn check_supplied(&self, supplied: &SuppliedValues) -> Result<(), DekError> {
        for purpose in Purpose::ALL {
            match supplied.key(purpose) {
                SuppliedKey { id: None, wrapped: Some(_) } => return Err(DekError::WithoutId),
                SuppliedKey { id: Some(id), wrapped: Some(wrapped) } => {
                    self.unwrap_key(*id, purpose, wrapped).await?;
                }
                SuppliedKey { wrapped: None, .. } => {}
            }
        }
        match (supplied.storage.id, supplied.raft.id) {
            (Some(storage), Some(raft)) if storage == raft => Err(DekError::SameId(raft)),
            _ => Ok(()),
        }
    }

    /// Unwraps a key with the current KEK. The preflight checks have shown that the members have this KEK too.
    async fn unwrap_key(
        &self,
        key: KeyId,
        purpose: Purpose,
        wrapped: &WrappedKey,
    ) -> Result<KeyMaterial, DekError> {
        let context = WrapContext { cluster: self.view.cluster, key, purpose };
        Ok(self.keks.unwrap_without_commitment(context, wrapped).await?)
    }

    /// Wraps all keys again with the current KEK. Retired keys are skipped.
    pub async fn rewrap_all(&self) -> Result<BoundedList<RewrappedKey, MAX_KEYS>, DekError> {
        let cluster = self.view.cluster;
        let mut keys = Vec::new();
        for (id, row) in self.view.control.keys.unretired() {
            let Some(old) = &row.wrapping else { continue };
            let context = WrapContext { cluster, key: id, purpose: row.purpose };
            let (key, _) = self.keks.unwrap(context, old.wrapped(), row.commitment, KEK_TIMEOUT).await?;
            let wrapped = self.keks.wrap(cluster, &key).await?;
            let wrapping = KeyWrapping::new(wrapped.key, wrapped.by).ok_or(DekError::Label)?;
            keys.push(RewrappedKey { key: id, commitment: row.commitment, wrapping });
        }
        Ok(BoundedList::new(keys).expect("the list has room for all keys"))
    }
}

/// Wraps a random test key. Members unwrap this key to prove that they have the KEK.
pub async fn probe(view: &ClusterView, keks: &Keks, random: &dyn Random) -> Result<KekProbe, DekError> {
    let id = unused_id(&view.control.keys, None, random);
    let key = KeyMaterial::generate(id, Purpose::Storage, |bytes| random.fill(bytes));
    let wrapped = keks.wrap(view.cluster, &key).await?;
    if view.control.upkeep.has_leaked(&wrapped.by) {
        return Err(DekError::Leaked(wrapped.by.key));
    }
    Ok(KekProbe { key: id, purpose: key.purpose(), commitment: key.commitment(), wrapped })
}

/// Returns an id that the cluster has never used. The id also differs from `taken`.
fn unused_id(keys: &KeyRows, taken: Option<KeyId>, random: &dyn Random) -> KeyId {
    loop {
        let raw = (random.u64() >> 32) as u32;
        let fresh = KeyId::from_u32(raw).filter(|id| keys.get(*id).is_none() && Some(*id) != taken);
        if let Some(id) = fresh {
            return id;
        }
    }
}

/// `cohort` lists the members that will be registered as writers of the new key. Checks that each writer in the request
/// is in this list, with the same epoch.
fn check_writers(supplied: &SuppliedValues, cohort: &Cohort) -> Result<(), DekError> {
    let in_cohort = |given: &super::SuppliedWriter| {
        cohort.iter().any(|writer| writer.node == given.node && writer.epoch == given.epoch)
    };
    match supplied.writers.iter().find(|given| !in_cohort(given)) {
        Some(given) => Err(DekError::Writer(given.node.to_string())),
        None => Ok(()),
    }
}
