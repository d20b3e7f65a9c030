//! The keys of a node's files, and whether the node still accepts files without encryption (ADR 110).
//!
//! These keys are loaded before the store is opened, so they are not part of the [`Keystore`](crate::Keystore).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwapOption;
use elastickv_crypto::FileSecret;
use elastickv_types::{KeyId, Purpose};

use crate::KeyLookupError;

/// The storage keys that a node knows. A key that is not unwrapped has no secret.
pub type FileSecrets = BTreeMap<KeyId, Option<Arc<FileSecret>>>;

#[derive(Default, derive_more::Debug)]
#[debug("FileKeys({:?})", self.current_key())]
pub struct FileKeys {
    /// `None` while the node does not encrypt its files.
    loaded: ArcSwapOption<LoadedKeys>,
    encrypted_only: AtomicBool,
    has_used_plaintext: AtomicBool,
    is_confirmed: AtomicBool,
    is_alone: AtomicBool,
}

struct LoadedKeys {
    secrets: FileSecrets,
    current: (KeyId, Arc<FileSecret>),
}

impl FileKeys {
    /// From now on, new files are encrypted with `current`. Has no effect unless that key is unwrapped.
    pub fn load(&self, secrets: FileSecrets, current: KeyId) {
        if let Some(secret) = secrets.get(&current).cloned().flatten() {
            self.loaded.store(Some(Arc::new(LoadedKeys { secrets, current: (current, secret) })));
        }
    }

    pub fn secrets(&self) -> FileSecrets {
        self.loaded.load().as_ref().map_or_default(|loaded| loaded.secrets.clone())
    }

    pub fn current(&self) -> Option<(KeyId, Arc<FileSecret>)> {
        self.loaded.load().as_ref().map(|loaded| loaded.current.clone())
    }

    pub fn current_key(&self) -> Option<KeyId> {
        self.loaded.load().as_ref().map(|loaded| loaded.current.0)
    }

    /// Returns `None` for an unknown or retired key. A file that names such a key is damaged.
    pub fn secret(&self, key: KeyId) -> Result<Option<Arc<FileSecret>>, KeyLookupError> {
        match self.loaded.load().as_ref().and_then(|loaded| loaded.secrets.get(&key)) {
            Some(None) => Err(KeyLookupError::NotUnwrapped { key, purpose: Purpose::Storage }),
            known => Ok(known.cloned().flatten()),
        }
    }

    /// Records that all files of the cluster are encrypted. Nothing undoes this, because an older state may be forged.
    pub fn refuse_plaintext(&self) {
        self.encrypted_only.store(true, Ordering::SeqCst);
    }

    pub fn refuses_plaintext(&self) -> bool {
        self.encrypted_only.load(Ordering::SeqCst) && self.current_key().is_some()
    }

    /// Reports the use of a file without encryption, and returns whether that is allowed.
    pub fn use_plaintext(&self) -> bool {
        let is_allowed = !self.refuses_plaintext();
        self.has_used_plaintext.fetch_or(is_allowed, Ordering::SeqCst);
        is_allowed
    }

    /// Records that this process had a reason to use plaintext: it began with no data, or a member still allowed that.
    pub fn confirm_plaintext(&self) {
        self.is_confirmed.store(true, Ordering::SeqCst);
    }

    /// Records that the cluster has no other member.
    pub fn set_alone(&self) {
        self.is_alone.store(true, Ordering::SeqCst);
    }

    /// Whether new files may have forged content. They must then not look like the other encrypted files.
    pub fn is_provisional(&self) -> bool {
        self.has_unconfirmed_plaintext() && !self.is_alone.load(Ordering::SeqCst)
    }

    /// If this is true in a cluster that has encrypted all its files, the directory is an old copy or a forgery.
    pub fn has_unconfirmed_plaintext(&self) -> bool {
        self.has_used_plaintext.load(Ordering::SeqCst) && !self.is_confirmed.load(Ordering::SeqCst)
    }
}
