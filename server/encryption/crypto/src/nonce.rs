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

/// One rewrite must be able to encrypt all rows of a node. The usual limit of 2^32 applies only to random nonces.
pub const NONCES_PER_SOURCE: u64 = 1 << 38;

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
    /// The caller guarantees that no other source was ever created for this key, node, epoch and salt.
    pub fn new(key: &Dek<U>, node: ShortNodeId, epoch: LocalEpoch, salt: NonceSalt) -> Self {
        let created = AtomicU64::new(nonce_hooks::skipped_nonces());
        Self { key: key.id(), node, epoch, salt, created, usage: PhantomData }
    }

    pub fn next(&self) -> Result<FreshNonce<U>> {
        // Relaxed ordering is enough: it only matters that no two calls get the same value.
        let counter = self.created.fetch_add(1, Ordering::Relaxed) + 1;
        if counter > NONCES_PER_SOURCE {
            return Err(CryptoError::NoncesExhausted { key: self.key });
        }
        // The counter carries over into the salt.
        let salted = (u64::from(self.salt.0) << 32).wrapping_add(counter);
        let nonce =
            u128::from(self.node.get()) << 80 | u128::from(self.epoch.get()) << 64 | u128::from(salted);
        let [_, _, _, _, bytes @ ..] = nonce.to_be_bytes();
        nonce_hooks::created(self.key, &bytes);
        Ok(FreshNonce { key: self.key, bytes, usage: PhantomData })
    }

    /// The number of nonces created so far.
    pub fn used(&self) -> u64 {
        self.created.load(Ordering::Relaxed).min(NONCES_PER_SOURCE)
    }

    pub fn epoch(&self) -> LocalEpoch {
        self.epoch
    }

    /// Skips all nonces before this counter value, so that tests can exhaust a source.
    #[cfg(any(test, feature = "testing"))]
    pub fn skip_to(&self, counter: u64) {
        self.created.fetch_max(counter.saturating_sub(1), Ordering::Relaxed);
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
