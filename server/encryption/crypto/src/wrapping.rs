//! Key wrapping: a wrapping key encrypts the data keys. The wrapping key is not stored with the data.
//!
//! ```text
//! wrapped   nonce 12 random ‖ ciphertext 32 ‖ tag 16
//! AAD       "elastickv/dek/v1" ‖ cluster id 16 ‖ key id u32 ‖ purpose u8
//! ```
//!
//! Random nonces are safe here. A wrapping key is used so rarely that a collision is practically impossible.

use bytes::{BufMut, Bytes};
use elastickv_types::{ClusterId, KeyId, Purpose, WrappedKey};

use crate::aead::{Aead, KEY_BYTES, NONCE_BYTES, RustCrypto, TAG_BYTES};
use crate::key::{KeyMaterial, derive, empty_secret};
use crate::{CryptoError, Result};

const AAD_LABEL: &[u8; 16] = b"elastickv/dek/v1";
const AAD_BYTES: usize = 16 + 16 + 4 + 1;
const WRAPPED_BYTES: usize = NONCE_BYTES + KEY_BYTES + TAG_BYTES;

const FINGERPRINT_LABEL: &[u8] = b"elastickv kek";
const FINGERPRINT_BYTES: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WrapContext {
    pub cluster: ClusterId,
    pub key: KeyId,
    pub purpose: Purpose,
}

impl WrapContext {
    /// The additional authenticated data (AAD). All providers of wrapping keys use the same AAD.
    pub fn aad(&self) -> [u8; AAD_BYTES] {
        let mut out = [0; AAD_BYTES];
        let mut rest = &mut out[..];
        rest.put_slice(AAD_LABEL);
        rest.put_slice(self.cluster.as_bytes());
        rest.put_u32(self.key.get());
        rest.put_u8(self.purpose.as_u8());
        out
    }
}

impl KeyMaterial {
    /// The context for wrapping this key in a cluster.
    pub fn context(&self, cluster: ClusterId) -> WrapContext {
        WrapContext { cluster, key: self.id(), purpose: self.purpose() }
    }
}

/// A wrapping key held by this process. It cannot be cloned, printed or read.
#[expect(missing_debug_implementations, reason = "a key must not be printed")]
pub struct WrappingKey {
    aead: Aead<RustCrypto>,
    fingerprint: [u8; FINGERPRINT_BYTES],
}

impl WrappingKey {
    pub const BYTES: usize = KEY_BYTES;
    /// The length of a wrapped key.
    pub const WRAPPED_BYTES: usize = WRAPPED_BYTES;

    /// Creates a key from the bytes that `read` fills in.
    pub fn load<E>(read: impl FnOnce(&mut [u8; KEY_BYTES]) -> Result<(), E>) -> Result<Self, E> {
        let mut secret = empty_secret();
        read(&mut secret)?;
        let [a, b, c, d, ..] = derive(&secret, FINGERPRINT_LABEL);
        Ok(Self { aead: Aead::new(&secret), fingerprint: [a, b, c, d] })
    }

    /// A few derived bytes that distinguish wrapping keys without revealing anything about them.
    pub fn fingerprint(&self) -> [u8; FINGERPRINT_BYTES] {
        self.fingerprint
    }

    pub fn wrap(&self, cluster: ClusterId, key: &KeyMaterial, random: impl FnOnce(&mut [u8])) -> WrappedKey {
        let mut nonce = [0; NONCE_BYTES];
        random(&mut nonce);
        let mut out = Vec::with_capacity(WRAPPED_BYTES);
        out.put_slice(&nonce);
        let mut buffer = empty_secret();
        buffer.copy_from_slice(key.secret().as_slice());
        let aad = key.context(cluster).aad();
        let tag =
            self.aead.encrypt(&nonce, &aad, buffer.as_mut_slice()).expect("a key is short enough to encrypt");
        out.put_slice(buffer.as_slice());
        out.put_slice(&tag);
        WrappedKey::new(Bytes::from(out)).expect("a wrapped key has a valid length")
    }

    pub fn unwrap(&self, context: WrapContext, wrapped: &WrappedKey) -> Result<KeyMaterial> {
        let WrapContext { key, purpose, .. } = context;
        let refused = CryptoError::Wrapping { key, purpose };
        let wrapped: &[u8; WRAPPED_BYTES] = wrapped.as_bytes().as_ref().try_into().map_err(|_| refused)?;
        let (nonce, encrypted) = wrapped.split_first_chunk().ok_or(refused)?;
        let (ciphertext, tag) = encrypted.split_last_chunk().ok_or(refused)?;
        let mut secret = empty_secret();
        secret.copy_from_slice(ciphertext);
        let decrypted = self.aead.decrypt(nonce, &context.aad(), secret.as_mut_slice(), tag);
        decrypted.map_err(|_| refused)?;
        Ok(KeyMaterial::unwrapped(key, purpose, secret))
    }
}
