//! The cipher, AES-256-GCM. All encryption in this crate goes through this module.
//!
//! A key schedule is computed once per key. Calls work in place and do not allocate. There are two implementations.
//! `aws-lc` is several times faster, so it encrypts rows and log entries. `aes-gcm` wraps keys. Both produce the same
//! bytes. docs/internals/adr/0011-aead.md has measurements.

mod aws_lc;
mod rust_crypto;

pub(crate) use aws_lc::AwsLc;
pub(crate) use rust_crypto::RustCrypto;

use zeroize::Zeroize;

pub(crate) const KEY_BYTES: usize = 32;
pub(crate) const NONCE_BYTES: usize = 12;
pub(crate) const TAG_BYTES: usize = 16;

pub(crate) type Nonce = [u8; NONCE_BYTES];
pub(crate) type AuthTag = [u8; TAG_BYTES];

/// The maximum length of one message. A longer message would overflow the 32-bit block counter of GCM.
pub(crate) const MAX_MESSAGE_BYTES: usize = (1 << 36) - 32;

/// The message is longer than AES-GCM allows for one nonce.
#[derive(Debug)]
pub(crate) struct MessageTooLong;

/// The authentication tag does not match.
#[derive(Debug)]
pub(crate) struct TagMismatch;

/// An implementation of the cipher. It zeroes its keys when it is dropped.
pub(crate) trait Cipher: Sized {
    fn new(key: &[u8; KEY_BYTES]) -> Self;

    fn encrypt(&self, nonce: &Nonce, aad: &[u8], text: &mut [u8]) -> Result<AuthTag, MessageTooLong>;

    fn decrypt(&self, nonce: &Nonce, aad: &[u8], text: &mut [u8], tag: &AuthTag) -> Result<(), TagMismatch>;

    /// Zeroes the part of the stack that a call to the cipher has used.
    fn clear_call_stack();
}

/// A prepared key. It is stored on the heap, so moving this value does not copy the key. The key is zeroed on drop.
///
/// SIMD code also copies round keys to the stack. To remove these copies, the stack is zeroed after each use.
pub(crate) struct Aead<C>(C);

impl<C: Cipher> Aead<C> {
    pub(crate) fn new(key: &[u8; KEY_BYTES]) -> Self {
        let ready = prepare(key);
        clear_key_from_stack();
        Self(ready)
    }

    /// Encrypts in place and returns the tag.
    pub(crate) fn encrypt(
        &self,
        nonce: &Nonce,
        aad: &[u8],
        text: &mut [u8],
    ) -> Result<AuthTag, MessageTooLong> {
        let encrypted = encrypted(&self.0, nonce, aad, text);
        C::clear_call_stack();
        encrypted
    }

    /// Decrypts in place. If this fails, the content of `text` is undefined.
    pub(crate) fn decrypt(
        &self,
        nonce: &Nonce,
        aad: &[u8],
        text: &mut [u8],
        tag: &AuthTag,
    ) -> Result<(), TagMismatch> {
        let decrypted = decrypted(&self.0, nonce, aad, text, tag);
        C::clear_call_stack();
        decrypted
    }
}

/// This function must not be inlined. It needs its own stack frame, so that the caller can zero that frame afterwards.
#[inline(never)]
fn prepare<C: Cipher>(key: &[u8; KEY_BYTES]) -> C {
    C::new(key)
}

#[inline(never)]
fn encrypted<C: Cipher>(
    key: &C,
    nonce: &Nonce,
    aad: &[u8],
    text: &mut [u8],
) -> Result<AuthTag, MessageTooLong> {
    key.encrypt(nonce, aad, text)
}

#[inline(never)]
fn decrypted<C: Cipher>(
    key: &C,
    nonce: &Nonce,
    aad: &[u8],
    text: &mut [u8],
    tag: &AuthTag,
) -> Result<(), TagMismatch> {
    key.decrypt(nonce, aad, text, tag)
}

/// Zeroes the stack after each call to the cipher. A test checks that the zeroed area is large enough.
#[inline(never)]
fn clear_stack<const WORDS: usize>() {
    let mut used = [0_u64; WORDS];
    std::hint::black_box(&mut used);
}

/// Hashing a key copies it to the stack. Preparing a key does so too, because the first round keys of AES are the key.
#[inline(never)]
pub(crate) fn clear_key_from_stack() {
    let mut used = [0xff_u8; 16 << 10];
    used.zeroize();
    std::hint::black_box(&used);
}

/// Names the cipher implementation and the processor instructions in use. The server writes this text to its log.
pub fn cipher_name() -> &'static str {
    aws_lc::name()
}
