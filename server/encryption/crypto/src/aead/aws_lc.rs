//! The `aws-lc-rs` implementation. The library selects the fastest assembly code at run time, and zeroes its own keys.
//! However, each call leaves GCM's authentication key (the GHASH key) on the stack. This crate zeroes that copy.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, UnboundKey};

use super::{AuthTag, Cipher, KEY_BYTES, MessageTooLong, Nonce, TagMismatch, clear_stack};

/// The maximum stack use of a call.
const CALL_STACK_BYTES: usize = 4 << 10;

pub(crate) struct AwsLc(Box<LessSafeKey>);

impl Cipher for AwsLc {
    fn new(key: &[u8; KEY_BYTES]) -> Self {
        let key = UnboundKey::new(&AES_256_GCM, key).expect("the cipher takes keys of this length");
        Self(Box::new(LessSafeKey::new(key)))
    }

    fn encrypt(&self, nonce: &Nonce, aad: &[u8], text: &mut [u8]) -> Result<AuthTag, MessageTooLong> {
        let nonce = aws_lc_rs::aead::Nonce::assume_unique_for_key(*nonce);
        let tag =
            self.0.seal_in_place_separate_tag(nonce, Aad::from(aad), text).map_err(|_| MessageTooLong)?;
        tag.as_ref().try_into().map_err(|_| MessageTooLong)
    }

    fn decrypt(&self, nonce: &Nonce, aad: &[u8], text: &mut [u8], tag: &AuthTag) -> Result<(), TagMismatch> {
        let nonce = aws_lc_rs::aead::Nonce::assume_unique_for_key(*nonce);
        let decrypted = self.0.open_in_place_separate_tag(nonce, Aad::from(aad), tag, text);
        decrypted.map(|_| ()).map_err(|_| TagMismatch)
    }

    fn clear_call_stack() {
        clear_stack::<{ CALL_STACK_BYTES / size_of::<u64>() }>();
    }
}

/// Detects the same processor features as the library.
#[cfg(target_arch = "x86_64")]
pub(super) fn name() -> &'static str {
    let aes = is_x86_feature_detected!("aes") && is_x86_feature_detected!("pclmulqdq");
    let wide = is_x86_feature_detected!("vaes") && is_x86_feature_detected!("vpclmulqdq");
    match (aes, wide && is_x86_feature_detected!("avx512f")) {
        (true, true) => "aws-lc: vaes (512 bit), clmul",
        (true, false) => "aws-lc: aes-ni, clmul",
        (false, _) => "aws-lc: soft (slow)",
    }
}

#[cfg(target_arch = "aarch64")]
pub(super) fn name() -> &'static str {
    match std::arch::is_aarch64_feature_detected!("aes") {
        true => "aws-lc: armv8 aes, pmull",
        false => "aws-lc: soft (slow)",
    }
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
pub(super) fn name() -> &'static str {
    "aws-lc: soft (slow)"
}
