//! Compresses, encrypts and authenticates a manifest or a block.
//!
//! ```text
//! stored   flags u8 ‖ salt 32 ‖ body ‖ tag 16            flags: 01 if the body is compressed
//! AAD      checksum of the header ‖ flags ‖ salt ‖ name
//! ```

use bytes::Bytes;
use elastickv_crypto::{KeyMaterial, OBJECT_SALT_BYTES, OBJECT_TAG_BYTES};
use elastickv_fsm::record;
use elastickv_sys::random::{SharedRandom, SystemRandom};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{KeyId, Purpose};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};

use crate::storage::MAX_OBJECT_BYTES;

const COMPRESSED: u8 = 1;
const PREFIX_BYTES: usize = 1 + OBJECT_SALT_BYTES;

#[derive(derive_more::Debug)]
#[debug("ObjectCipher")]
pub struct ObjectCipher {
    /// Without a key, the tag is only a checksum.
    key: Option<KeyMaterial>,
    header_checksum: [u8; 32],
    random: SharedRandom,
    pub(crate) compresses: bool,
}

pub(crate) fn new_key() -> (KeyId, KeyMaterial) {
    let random = SystemRandom::shared();
    let id = KeyId::from_u32(random.u64() as u32 | 1).expect("the id is not zero");
    (id, KeyMaterial::generate(id, Purpose::Storage, |bytes| random.fill(bytes)))
}

/// Identifies a key, but does not reveal it. The header has this value, so a wrapped key cannot be replaced with another.
pub(crate) fn key_check(key: &KeyMaterial) -> [u8; OBJECT_TAG_BYTES] {
    key.encrypt_object(&[0; OBJECT_SALT_BYTES], &[], &mut [])
}

impl ObjectCipher {
    pub(crate) fn new(key: Option<KeyMaterial>, header_checksum: [u8; 32]) -> Self {
        Self { key, header_checksum, random: SystemRandom::shared(), compresses: true }
    }

    pub(crate) fn key(&self) -> Option<&KeyMaterial> {
        self.key.as_ref()
    }

    /// For temporary files. The key exists only in this value.
    pub fn temporary() -> Self {
        Self::new(Some(new_key().1), [0; 32])
    }

    pub fn encrypt_record(&self, name: &str, content: &impl Serialize) -> Bytes {
        self.encrypt(name, &record::encode(content))
    }

    /// `None` unless the bytes are authentic, and were written under this name.
    pub fn decrypt_record<T: Serialize + DeserializeOwned>(&self, name: &str, stored: Vec<u8>) -> Option<T> {
        record::decode(&self.decrypt(name, stored)?).ok()
    }

    fn associated_data(&self, prefix: &[u8], name: &str) -> Vec<u8> {
        let name = if SafetyRule::BackupObjectNames.is_disabled() { "" } else { name };
        [&self.header_checksum, prefix, name.as_bytes()].concat()
    }

    pub(crate) fn encrypt(&self, name: &str, content: &[u8]) -> Bytes {
        let compressed =
            self.compresses.then(|| snap::raw::Encoder::new().compress_vec(content).ok()).flatten();
        let compressed = compressed.filter(|compressed| compressed.len() < content.len());
        let mut salt = [0; OBJECT_SALT_BYTES];
        self.random.fill(&mut salt);
        let flags = [if compressed.is_some() { COMPRESSED } else { 0 }];
        let content = compressed.as_deref().unwrap_or(content);
        let mut object = Vec::with_capacity(PREFIX_BYTES + content.len() + OBJECT_TAG_BYTES);
        [&flags[..], &salt, content].iter().for_each(|part| object.extend_from_slice(part));
        let (prefix, body) = object.split_at_mut(PREFIX_BYTES);
        let aad = self.associated_data(prefix, name);
        let tag = match &self.key {
            Some(key) => key.encrypt_object(&salt, &aad, body),
            None => checksum(&aad, body),
        };
        object.extend(tag);
        object.into()
    }

    pub(crate) fn decrypt(&self, name: &str, mut object: Vec<u8>) -> Option<Vec<u8>> {
        let (prefix, rest) = object.split_first_chunk_mut::<PREFIX_BYTES>()?;
        let (body, tag) = rest.split_last_chunk_mut::<OBJECT_TAG_BYTES>()?;
        let (aad, [flags, salt @ ..]) = (self.associated_data(prefix, name), *prefix);
        let is_authentic = match &self.key {
            Some(key) => key.decrypt_object(&salt, &aad, body, tag),
            None => checksum(&aad, body) == *tag,
        };
        match flags {
            0 if is_authentic => Some(body.to_vec()),
            COMPRESSED if is_authentic && snap::raw::decompress_len(body).ok()? <= MAX_OBJECT_BYTES => {
                snap::raw::Decoder::new().decompress_vec(body).ok()
            }
            _ => None,
        }
    }
}

fn checksum(aad: &[u8], body: &[u8]) -> [u8; OBJECT_TAG_BYTES] {
    let hash = Sha256::new().chain_update(aad).chain_update(body).finalize();
    hash.first_chunk().copied().unwrap_or_default()
}
