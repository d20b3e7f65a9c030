//! The `aes-gcm` implementation, which detects processor features at run time.

use aes_gcm::Aes256Gcm;
use aes_gcm::aead::inout::InOutBuf;
use aes_gcm::aead::{AeadInOut, KeyInit};

use super::{AuthTag, Cipher, KEY_BYTES, MessageTooLong, Nonce, TagMismatch, clear_stack};

/// The maximum stack use of a call.
const CALL_STACK_BYTES: usize = 8 << 10;

pub(crate) struct RustCrypto(Box<Aes256Gcm>);

impl Cipher for RustCrypto {
    fn new(key: &[u8; KEY_BYTES]) -> Self {
        Self(Box::new(Aes256Gcm::new(key.into())))
    }

    fn encrypt(&self, nonce: &Nonce, aad: &[u8], text: &mut [u8]) -> Result<AuthTag, MessageTooLong> {
        let encrypted = self.0.encrypt_inout_detached(nonce.into(), aad, InOutBuf::from(text));
        encrypted.map(Into::into).map_err(|_| MessageTooLong)
    }

    fn decrypt(&self, nonce: &Nonce, aad: &[u8], text: &mut [u8], tag: &AuthTag) -> Result<(), TagMismatch> {
        let decrypted = self.0.decrypt_inout_detached(nonce.into(), aad, InOutBuf::from(text), tag.into());
        decrypted.map_err(|_| TagMismatch)
    }

    fn clear_call_stack() {
        clear_stack::<{ CALL_STACK_BYTES / size_of::<u64>() }>();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// This test fails to compile if the `zeroize` feature of a dependency gets disabled.
    #[test]
    fn keys_are_cleared_when_dropped() {
        fn cleared<T: zeroize::ZeroizeOnDrop>() {}
        cleared::<Aes256Gcm>();
        cleared::<zeroize::Zeroizing<[u8; KEY_BYTES]>>();
    }
}
