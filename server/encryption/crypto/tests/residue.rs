//! Preparing and using a key leaves no copy of it on the stack.
//!
//! A function that has returned leaves its data on the stack, below the frame of the test. The test reads that memory
//! through `/proc/self/mem`.

#![cfg(target_os = "linux")]
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    clippy::indexing_slicing,
    reason = "the test reads its own memory"
)]

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;

use aes_gcm::aes::Aes256;
use aes_gcm::aes::cipher::{BlockCipherEncrypt, KeyInit};
use bytes::BytesMut;
use elastickv_crypto::{
    Dek, KeyMaterial, NonceSalt, NonceSource, RowContext, Storage, WrapContext, WrappingKey,
};
use elastickv_types::{ClusterId, FullNodeId, KeyId, LocalEpoch, Purpose};

const BELOW: usize = 48 << 10;
const HALF_A_KEY: usize = 16;
const MASK: u8 = 0xa5;

/// Computes byte `at` of the key. The search must not keep a copy of the key, because it could find that copy.
fn byte(at: usize) -> u8 {
    (at as u8).wrapping_mul(37).wrapping_add(0x5b)
}

fn fill(key: &mut [u8]) {
    key.iter_mut().enumerate().for_each(|(at, into)| *into = byte(at));
}

/// Returns the GHASH key in three common representations. GCM derives this key from the AES key, to compute tags. The
/// key must not appear on this thread's stack. So another thread computes the key and XORs it with `MASK`.
fn ghash_keys() -> &'static [[u8; HALF_A_KEY]; 3] {
    static MASKED: OnceLock<[[u8; HALF_A_KEY]; 3]> = OnceLock::new();
    let computed = || {
        let mut key = [0; 2 * HALF_A_KEY];
        fill(&mut key);
        let mut block = [0; HALF_A_KEY].into();
        Aes256::new(&key.into()).encrypt_block(&mut block);
        let swapped = u128::from_be_bytes(block.into());
        // The third form is the key multiplied by x, as in RFC 8452, appendix A.
        let field = if swapped >> 127 == 1 { 0xc200_0000_0000_0000_0000_0000_0000_0001 } else { 0 };
        let forms = [block.into(), swapped.to_le_bytes(), (swapped << 1 ^ field).to_le_bytes()];
        forms.map(|form: [u8; HALF_A_KEY]| form.map(|byte| byte ^ MASK))
    };
    MASKED.get_or_init(|| std::thread::spawn(computed).join().unwrap())
}

/// Counts copies of secrets in the stack below this frame. The secrets are the GHASH key and the two halves of the AES
/// key. The test searches for each half separately, because AES uses each half as one round key.
#[inline(never)]
fn copies() -> usize {
    let here = 0_u8;
    let top = std::ptr::from_ref(&here) as usize;
    let mut left = vec![0; BELOW];
    // The following calls overwrite a part of the stack, so the search cannot find secrets in that part.
    let memory = File::open("/proc/self/mem").unwrap();
    memory.read_exact_at(&mut left, (top - BELOW) as u64).unwrap();
    let tags = ghash_keys();
    left.windows(HALF_A_KEY)
        .filter(|found| [0, HALF_A_KEY].into_iter().any(|half| is_half(found, half)) || is_any(found, tags))
        .count()
}

fn is_any(found: &[u8], masked: &[[u8; HALF_A_KEY]]) -> bool {
    masked.iter().any(|form| found.iter().zip(form).all(|(byte_found, masked)| *byte_found == masked ^ MASK))
}

fn is_half(found: &[u8], from: usize) -> bool {
    found.iter().enumerate().all(|(at, byte_found)| *byte_found == byte(from + at))
}

/// Grows the stack to the size that the test searches, and overwrites it. This removes data from earlier tests.
#[inline(never)]
fn grow_stack() {
    ghash_keys();
    let mut reached = [1_u8; BELOW + 4096];
    std::hint::black_box(&mut reached);
}

#[test]
fn a_data_key_leaves_no_copy_on_the_stack() {
    grow_stack();
    let dek = Dek::<Storage>::new(material()).unwrap();
    assert_eq!(copies(), 0);
    drop(dek);
    assert_eq!(copies(), 0);
}

fn material() -> KeyMaterial {
    KeyMaterial::generate(KeyId::from_u32(1).unwrap(), Purpose::Storage, fill)
}

/// The test tries many lengths, because the cipher uses different SIMD code for different lengths.
#[test]
fn encrypting_and_decrypting_leave_no_copy_on_the_stack() {
    grow_stack();
    let dek = Dek::<Storage>::new(material()).unwrap();
    let node = FullNodeId::of_name("n1").short();
    let nonces = NonceSource::new(&dek, node, LocalEpoch::ZERO, NonceSalt::new(1));
    let row = RowContext { header: &[2, 0, 0, 0, 0, 0, 0, 0, 0], row_key: b"key" };
    for len in [0, 1, 16, 100, 1000, 1 << 10, 16 << 10, 100_000] {
        let (mut envelope, mut value) = (BytesMut::with_capacity(len + 64), BytesMut::with_capacity(len));
        dek.encrypt(nonces.next().unwrap(), row, &vec![7; len], &mut envelope).unwrap();
        assert_eq!(copies(), 0, "encrypting {len} bytes");
        dek.decrypt(row, &envelope, &mut value).unwrap();
        assert_eq!(copies(), 0, "decrypting {len} bytes");
        envelope[40 - 16] ^= 1;
        assert!(dek.decrypt(row, &envelope, &mut value).is_err());
        assert_eq!(copies(), 0, "refusing {len} bytes");
    }
}

#[test]
fn commitments_and_wrapping_leave_no_copy_on_the_stack() {
    grow_stack();
    let material = material();
    std::hint::black_box(material.commitment());
    assert_eq!(copies(), 0, "its commitment");
    let wrapping = WrappingKey::load(|bytes| {
        bytes.iter_mut().enumerate().for_each(|(at, into)| *into = at as u8 ^ 0xa5);
        Ok::<(), ()>(())
    });
    let (wrapping, cluster) = (wrapping.unwrap(), ClusterId::from_bytes([3; 16]));
    let wrapped = wrapping.wrap(cluster, &material, |nonce| nonce.fill(9));
    assert_eq!(copies(), 0, "wrapping it");
    let context = WrapContext { cluster, key: material.id(), purpose: material.purpose() };
    let again = wrapping.unwrap(context, &wrapped).unwrap();
    assert_eq!(copies(), 0, "unwrapping it");
    drop(again);
}

#[test]
fn a_wrapping_key_leaves_no_copy_on_the_stack() {
    grow_stack();
    let loaded = WrappingKey::load(|bytes| {
        fill(bytes);
        Ok::<(), ()>(())
    });
    assert_eq!(copies(), 0);
    assert!(loaded.is_ok());
}

/// Control test: a copy on the stack is found.
#[test]
fn control_a_copy_on_the_stack_is_found() {
    #[inline(never)]
    fn leave() {
        let mut key = [0; 4096];
        fill(&mut key[..32]);
        std::hint::black_box(&key);
    }
    grow_stack();
    leave();
    assert!(copies() > 0);
}

/// Control test: a copy of the GHASH key alone is found as well.
#[test]
fn control_a_ghash_key_on_the_stack_is_found() {
    #[inline(never)]
    fn leave() {
        let mut left = [0; 4096];
        left.iter_mut().zip(ghash_keys()[2]).for_each(|(into, masked)| *into = masked ^ MASK);
        std::hint::black_box(&left);
    }
    grow_stack();
    leave();
    assert!(copies() > 0);
}
