//! Empty versions of the test hooks in `nonce_hooks.rs`, for release builds.

use elastickv_types::KeyId;

use crate::aead::NONCE_BYTES;

pub fn skipped_nonces() -> u64 {
    0
}

pub fn created(_: KeyId, _: &[u8; NONCE_BYTES]) {}
