//! Nonces that never repeat.
//!
//! ```text
//! nonce   short node id u16 ‖ local epoch u16 ‖ salt u32 ‖ counter u32
//! ```
//!
//! The *epoch* is a number that a node increases each time it starts, separately for each key. Within an epoch, each
//! encryption has its own counter value. Nonces are therefore unique. An epoch can still repeat if an old disk image is
//! restored. In that case, the random salt of each [`NonceSource`] keeps the nonces different.
//!
//! A [`FreshNonce`] permits one encryption. Only a `NonceSource` can create it, and it cannot be copied. Nonces are
//! unique only per key, so a `FreshNonce` works only with the key for which it was created.

use std::marker::PhantomData;
use std::sync::atomic::{AtomicU64, Ordering};

use elastickv_types::{KeyId, LocalEpoch, ShortNodeId};

use crate::aead::NONCE_BYTES;
use crate::key::{Dek, Usage};
use crate::{CryptoError, Result, nonce_hooks};

/// Four random bytes per nonce source.
#[derive(Clone, Copy, PartialEq, Eq, derive_more::Debug)]
#[debug("NonceSalt(..)")]
pub struct NonceSalt(u32);

impl NonceSalt {
    pub const fn new(raw: u32) -> Self {
        Self(raw)
    }
}

/// The node and the epoch in a nonce.
pub(crate) fn writer(nonce: &[u8; NONCE_BYTES]) -> (ShortNodeId, LocalEpoch) {
    let [node_high, node_low, epoch_high, epoch_low, ..] = *nonce;
    let node = ShortNodeId::new(u16::from_be_bytes([node_high, node_low]));
    (node, LocalEpoch::new(u16::from_be_bytes([epoch_high, epoch_low])))
}

/// Creates the nonces of one process for one key.
#[derive(Debug)]
pub struct NonceSource<U: Usage> {
    key: KeyId,
    node: ShortNodeId,
    epoch: LocalEpoch,
    salt: NonceSalt,
    /// The number of requested nonces. This field has 64 bits, so it never wraps around.
    created: AtomicU64,
    usage: PhantomData<fn() -> U>,
}

impl<U: Usage> NonceSource<U> {
    /// The number of nonces per source.
    pub const CAPACITY: u64 = u32::MAX as u64;

    /// The caller guarantees that no other source was ever created for this key, node, epoch and salt.
    pub fn new(key: &Dek<U>, node: ShortNodeId, epoch: LocalEpoch, salt: NonceSalt) -> Self {
        let created = AtomicU64::new(nonce_hooks::skipped_nonces());
        Self { key: key.id(), node, epoch, salt, created, usage: PhantomData }
    }

    pub fn next(&self) -> Result<FreshNonce<U>> {
        // Relaxed ordering is enough: it only matters that no two calls get the same value.
        let before = self.created.fetch_add(1, Ordering::Relaxed);
        let counter =
            u32::try_from(before + 1).map_err(|_| CryptoError::NoncesExhausted { key: self.key })?;
        let fields = [
            u64::from(self.node.get()) << 48 | u64::from(self.epoch.get()) << 32 | u64::from(self.salt.0),
            u64::from(counter) << 32,
        ];
        let mut bytes = [0; NONCE_BYTES];
        bytes
            .iter_mut()
            .zip(fields.iter().flat_map(|field| field.to_be_bytes()))
            .for_each(|(to, byte)| *to = byte);
        nonce_hooks::created(self.key, &bytes);
        Ok(FreshNonce { key: self.key, bytes, usage: PhantomData })
    }

    /// The number of nonces created so far.
    pub fn used(&self) -> u64 {
        self.created.load(Ordering::Relaxed).min(Self::CAPACITY)
    }

    pub fn epoch(&self) -> LocalEpoch {
        self.epoch
    }

    /// Skips all nonces before this counter value, so that tests can exhaust a source.
    #[cfg(any(test, feature = "testing"))]
    pub fn skip_to(&self, counter: u32) {
        self.created.fetch_max(u64::from(counter).saturating_sub(1), Ordering::Relaxed);
    }
}

/// Permission for one encryption with one key.
#[derive(derive_more::Debug)]
#[debug("FreshNonce(of key {key})")]
pub struct FreshNonce<U: Usage> {
    key: KeyId,
    bytes: [u8; NONCE_BYTES],
    usage: PhantomData<fn() -> U>,
}

impl<U: Usage> FreshNonce<U> {
    pub(crate) fn spend(self, key: KeyId) -> Result<[u8; NONCE_BYTES]> {
        if self.key != key {
            return Err(CryptoError::ForeignNonce { created_for: self.key, key });
        }
        Ok(self.bytes)
    }
}
