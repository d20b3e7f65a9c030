//! An immutable snapshot of the node's keys. Each change creates a new snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use elastickv_crypto::{Dek, NonceSource, Raft, Storage, Usage};
use elastickv_types::{KeyId, LocalEpoch, LogIndex, Purpose};

use crate::error::KeyLookupError;
use crate::table::KeyState;

/// An unwrapped data key, with its nonces.
#[derive(derive_more::Debug)]
pub(crate) struct UnwrappedKey<U: Usage> {
    #[debug("{:?}", dek.id())]
    pub dek: Arc<Dek<U>>,
    /// `None` if this process has no epoch for the key.
    pub nonces: Option<Arc<NonceSource<U>>>,
}

#[derive(derive_more::Debug)]
pub(crate) struct KeySlot<U: Usage> {
    pub state: KeyState,
    /// `None` if the key is not unwrapped yet.
    #[debug("{:?}", dek.as_ref().map(|dek| dek.id()))]
    pub dek: Option<Arc<Dek<U>>>,
}

/// The key that encrypts new data.
#[derive(derive_more::Debug)]
pub(crate) struct EncryptingKey<U: Usage> {
    #[debug("{:?}", dek.id())]
    pub dek: Arc<Dek<U>>,
    pub nonces: Arc<NonceSource<U>>,
}

#[derive(Debug)]
pub struct PurposeKeyring<U: Usage> {
    pub(crate) slots: BTreeMap<KeyId, KeySlot<U>>,
    pub(crate) retired: BTreeSet<KeyId>,
    pub(crate) encrypting: Option<EncryptingKey<U>>,
}

impl<U: Usage> PurposeKeyring<U> {
    fn knows(&self, key: KeyId) -> bool {
        self.slots.contains_key(&key) || self.retired.contains(&key)
    }

    fn active(&self) -> Option<KeyId> {
        self.slots.iter().find(|(_, slot)| slot.state == KeyState::Active).map(|(key, _)| *key)
    }
}

#[derive(Debug)]
pub struct Keyring {
    pub(crate) storage: PurposeKeyring<Storage>,
    pub(crate) raft: PurposeKeyring<Raft>,
    pub(crate) encrypts_rows: bool,
    pub(crate) version: Option<LogIndex>,
}

/// Maps each key purpose to its part of the keyring.
pub trait KeyringUsage: Usage + Sized {
    #[doc(hidden)]
    fn ring(keyring: &Keyring) -> &PurposeKeyring<Self>;
}

impl KeyringUsage for Storage {
    fn ring(keyring: &Keyring) -> &PurposeKeyring<Self> {
        &keyring.storage
    }
}

impl KeyringUsage for Raft {
    fn ring(keyring: &Keyring) -> &PurposeKeyring<Self> {
        &keyring.raft
    }
}

impl Keyring {
    /// The index of the last change of keys or stage that this keyring reflects.
    pub fn version(&self) -> Option<LogIndex> {
        self.version
    }

    /// Looks up a key by the id in an envelope header. Decryption never tries any other key.
    pub fn key<U: KeyringUsage>(&self, key: KeyId) -> Result<&Arc<Dek<U>>, KeyLookupError> {
        let (purpose, ring) = (U::PURPOSE, U::ring(self));
        let other_purpose = |found| KeyLookupError::OtherPurpose { key, asked: purpose, found };
        match ring.slots.get(&key).map(|slot| &slot.dek) {
            Some(Some(dek)) => Ok(dek),
            Some(None) => Err(KeyLookupError::NotUnwrapped { key, purpose }),
            None if ring.retired.contains(&key) => Err(KeyLookupError::Retired { key, purpose }),
            None if self.storage.knows(key) => Err(other_purpose(Purpose::Storage)),
            None if self.raft.knows(key) => Err(other_purpose(Purpose::Raft)),
            None => Err(KeyLookupError::Unknown { key, purpose }),
        }
    }

    /// The replicated state of a key; `None` if the node does not have it.
    pub fn state<U: KeyringUsage>(&self, key: KeyId) -> Option<KeyState> {
        U::ring(self).slots.get(&key).map(|slot| slot.state)
    }

    /// The key that should encrypt new data. This node may not have unwrapped it yet.
    pub fn active(&self, purpose: Purpose) -> Option<KeyId> {
        match purpose {
            Purpose::Storage => self.storage.active(),
            Purpose::Raft => self.raft.active(),
        }
    }

    /// The key and the epoch with which this node currently encrypts.
    pub fn encrypting_key(&self, purpose: Purpose) -> Option<(KeyId, LocalEpoch)> {
        fn of<U: Usage>(ring: &PurposeKeyring<U>) -> Option<(KeyId, LocalEpoch)> {
            ring.encrypting.as_ref().map(|encrypting| (encrypting.dek.id(), encrypting.nonces.epoch()))
        }
        match purpose {
            Purpose::Storage => of(&self.storage),
            Purpose::Raft => of(&self.raft),
        }
    }
}
