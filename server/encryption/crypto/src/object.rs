//! Encryption of the objects of a backup.
//!
//! Many nodes write one backup, and they share no counter. So each object has its own key, which is derived from the
//! key of the backup and a random salt. That key encrypts one message, and needs no unique nonce.

use zeroize::Zeroizing;

use crate::aead::{Aead, AwsLc, NONCE_BYTES, TAG_BYTES};
use crate::key::{KeyMaterial, derive};

pub const OBJECT_SALT_BYTES: usize = 32;
pub const OBJECT_TAG_BYTES: usize = TAG_BYTES;
const LABEL: &[u8] = b"elastickv backup";
const NONCE: [u8; NONCE_BYTES] = [0; NONCE_BYTES];

impl KeyMaterial {
    fn object_key(&self, salt: &[u8; OBJECT_SALT_BYTES]) -> Aead<AwsLc> {
        Aead::new(&Zeroizing::new(derive(self.secret(), &[LABEL, salt].concat())))
    }

    /// Encrypts in place and returns the tag. `salt` must be random, and new for each call.
    pub fn encrypt_object(
        &self,
        salt: &[u8; OBJECT_SALT_BYTES],
        aad: &[u8],
        text: &mut [u8],
    ) -> [u8; TAG_BYTES] {
        self.object_key(salt).encrypt(&NONCE, aad, text).expect("an object is smaller than 64 GiB")
    }

    /// Decrypts in place. If the result is `false`, the object is not authentic, and `text` is undefined.
    #[must_use]
    pub fn decrypt_object(
        &self,
        salt: &[u8; OBJECT_SALT_BYTES],
        aad: &[u8],
        text: &mut [u8],
        tag: &[u8; TAG_BYTES],
    ) -> bool {
        self.object_key(salt).decrypt(&NONCE, aad, text, tag).is_ok()
    }
}
