//! Encryption of the files of stores and snapshots, and of log records (ADR 110).
//!
//! Each file has its own key, which is derived from a storage DEK and the context of the file. So files need no
//! registered writer. A position in a file may be written more than once, so a part of each nonce is random.

use zeroize::Zeroizing;

use crate::aead::{Aead, AwsLc, NONCE_BYTES, TAG_BYTES};
use crate::key::{KeyMaterial, SecretBytes, derive, empty_secret};

pub const FILE_NONCE_BYTES: usize = 8;
/// The random part of the nonce, and the tag.
pub type FileSeal = [u8; FILE_NONCE_BYTES + TAG_BYTES];

const SECRET_LABEL: &[u8] = b"elastickv files";

/// The source of the keys of all files under one DEK.
#[expect(missing_debug_implementations, reason = "a key must not be printed")]
pub struct FileSecret(SecretBytes);

#[expect(missing_debug_implementations, reason = "a key must not be printed")]
pub struct FileKey(Aead<AwsLc>);

impl FileSecret {
    pub(crate) fn of(material: &KeyMaterial) -> Self {
        let mut secret = empty_secret();
        secret.copy_from_slice(Zeroizing::new(derive(material.secret(), SECRET_LABEL)).as_slice());
        Self(secret)
    }

    /// `context` must contain random bytes that no other file has.
    pub fn key(&self, context: &[u8]) -> FileKey {
        FileKey(Aead::new(&Zeroizing::new(derive(&self.0, context))))
    }
}

fn nonce(position: u32, random: &[u8]) -> [u8; NONCE_BYTES] {
    let mut nonce = [0; NONCE_BYTES];
    let (front, back) = nonce.split_at_mut(size_of::<u32>());
    front.copy_from_slice(&position.to_be_bytes());
    back.copy_from_slice(random);
    nonce
}

impl FileKey {
    /// Encrypts in place. `random` must be new for each write of a position.
    pub fn encrypt(
        &self,
        position: u32,
        random: [u8; FILE_NONCE_BYTES],
        aad: &[u8],
        text: &mut [u8],
    ) -> FileSeal {
        let tag =
            self.0.encrypt(&nonce(position, &random), aad, text).expect("a record is smaller than 64 GiB");
        let mut seal = [0; _];
        let (front, back) = seal.split_at_mut(FILE_NONCE_BYTES);
        front.copy_from_slice(&random);
        back.copy_from_slice(&tag);
        seal
    }

    /// Decrypts in place. If the result is `false`, the text is not authentic, and `text` is undefined.
    #[must_use]
    pub fn decrypt(&self, position: u32, aad: &[u8], text: &mut [u8], seal: &FileSeal) -> bool {
        seal.split_last_chunk()
            .is_some_and(|(random, tag)| self.0.decrypt(&nonce(position, random), aad, text, tag).is_ok())
    }
}
