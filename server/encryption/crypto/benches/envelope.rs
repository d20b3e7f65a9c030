//! Compares the speed of envelopes with the speed of plain AES-GCM. To keep the comparison fair, both use a prepared
//! key and authenticate the same amount of additional data.
//!
//! `cargo bench -p elastickv-crypto --bench envelope`
//!
//! Plain AES-GCM is measured in two ways. The "raw" variant encrypts the text in place. The "copied" variant copies the
//! text first, as an envelope does. Decryption always includes a copy. The envelopes must reach the speeds in `FLOORS`
//! and must not allocate.

#![allow(clippy::disallowed_methods, clippy::indexing_slicing, clippy::print_stdout, reason = "a benchmark")]

mod support;

use std::hint::black_box;

use aes_gcm::aead::inout::InOutBuf;
use aes_gcm::aead::{AeadInOut, KeyInit};
use bytes::{BufMut, BytesMut};
use elastickv_crypto::{
    Dek, EntryContext, FreshNonce, KeyMaterial, NonceSalt, NonceSource, ROW_HEADER_BYTES, Raft, Result,
    RowContext, Storage, Usage, cipher_name,
};
use elastickv_types::{FullNodeId, GroupId, KeyId, LocalEpoch};
use support::{Contender, race, random};

const SIZES: [usize; 4] = [64, 1 << 10, 16 << 10, 1 << 20];
const ROW_KEY: &[u8] = b"user-000001\x00\x01\xff\xff\xff\xff\xff\xff\xff\xfe";
const ROW: RowContext<'static> = RowContext { header: &[2, 0, 0, 0, 0, 0, 0, 0, 0], row_key: ROW_KEY };
const ENTRY: EntryContext = EntryContext { group: GroupId::CONTROL };
const ROW_AAD: usize = 6 + ROW_HEADER_BYTES + ROW_KEY.len();
const ENTRY_AAD: usize = 15;
const KEY: [u8; 32] = [7; 32];
const NONCE: [u8; 12] = [3; 12];

/// Each pair has a size in bytes and a minimum speed. The speed is a fraction of the speed of the "raw" variant.
const FLOORS: [(usize, f64); 2] = [(1 << 10, 0.80), (16 << 10, 0.90)];

fn main() {
    println!("encrypting with {}", cipher_name());
    println!(
        "{:>15} {:>8} | {:>9} {:>9} {:>9} {:>9} | ratio raw, copied",
        "", "bytes", "ours ns", "raw", "copied", "aes-gcm"
    );
    for size in SIZES {
        let plain = random(size);
        compare(
            "storage",
            &plain,
            ROW_AAD,
            |dek: &Dek<Storage>, nonce, out| dek.encrypt(nonce, ROW, black_box(&plain), out),
            |dek, encrypted, out| dek.decrypt(ROW, encrypted, out),
        );
        compare(
            "raft",
            &plain,
            ENTRY_AAD,
            |dek: &Dek<Raft>, nonce, out| {
                dek.encrypt(nonce, ENTRY, out, |out| out.put_slice(black_box(&plain)))
            },
            |dek, encrypted, out| dek.decrypt(ENTRY, encrypted, out),
        );
    }
}

/// Measures one kind of envelope in both directions.
fn compare<U: Usage>(
    name: &str,
    plain: &[u8],
    aad: usize,
    encrypt: impl Fn(&Dek<U>, FreshNonce<U>, &mut BytesMut) -> Result<()>,
    decrypt: impl Fn(&Dek<U>, &[u8], &mut BytesMut) -> Result<()>,
) {
    let (dek, nonces) = key::<U>();
    let (mut encrypted, mut decrypted) = (BytesMut::new(), BytesMut::new());
    let ours: Contender<'_> = Box::new(|| {
        encrypted.clear();
        encrypt(&dek, nonces.next().expect("fresh"), &mut encrypted).expect("short enough");
        black_box(&encrypted);
    });
    let contenders =
        vec![ours, raw::encrypt(plain, aad), raw::encrypt_copied(plain, aad), other::encrypt(plain, aad)];
    report(&format!("{name} encrypt"), plain.len(), contenders);
    let ours: Contender<'_> = Box::new(|| {
        decrypted.clear();
        decrypt(&dek, black_box(&encrypted), &mut decrypted).expect("the ciphertext is valid");
        black_box(&decrypted);
    });
    let contenders =
        vec![ours, raw::decrypt(plain, aad), raw::decrypt(plain, aad), other::decrypt(plain, aad)];
    report(&format!("{name} decrypt"), plain.len(), contenders);
}

fn report(doing: &str, size: usize, mut contenders: Vec<Contender<'_>>) {
    contenders[0]();
    let warm = allocation_counter::measure(|| (0..100).for_each(|_| contenders[0]()));
    assert_eq!(warm.count_total, 0, "{doing} of {size} bytes allocates");
    let times = race(&mut contenders);
    let (strict, copied) = (times[1] / times[0], times[2] / times[0]);
    let floor = FLOORS.iter().find(|(of, _)| *of == size).map_or(0.0, |(_, floor)| *floor);
    let verdict = if strict >= floor { "" } else { "below its floor" };
    println!(
        "{doing:>15} {size:>8} | {:>9.0} {:>9.0} {:>9.0} {:>9.0} | {strict:.2} {copied:.2} {verdict}",
        times[0], times[1], times[2], times[3]
    );
}

fn key<U: Usage>() -> (Dek<U>, NonceSource<U>) {
    let id = KeyId::from_u32(1).expect("not zero");
    let material = KeyMaterial::generate(id, U::PURPOSE, |bytes| bytes.copy_from_slice(&KEY));
    let dek = Dek::new(material).expect("of the right purpose");
    let node = FullNodeId::of_name("n1").short();
    let nonces = NonceSource::new(&dek, node, LocalEpoch::ZERO, NonceSalt::new(1));
    (dek, nonces)
}

/// The crate `aes-gcm`, for comparison.
mod other {
    use super::*;

    fn cipher() -> aes_gcm::Aes256Gcm {
        aes_gcm::Aes256Gcm::new(&KEY.into())
    }

    pub fn encrypt(plain: &[u8], aad: usize) -> Contender<'static> {
        let (cipher, mut text, aad) = (cipher(), plain.to_vec(), vec![1; aad]);
        Box::new(move || {
            let text = InOutBuf::from(black_box(&mut text[..]));
            black_box(cipher.encrypt_inout_detached(&NONCE.into(), &aad, text).expect("short enough"));
        })
    }

    pub fn decrypt(plain: &[u8], aad: usize) -> Contender<'static> {
        let (cipher, mut text, aad) = (cipher(), plain.to_vec(), vec![1; aad]);
        let encrypted = cipher.encrypt_inout_detached(&NONCE.into(), &aad, InOutBuf::from(&mut text[..]));
        let (tag, ciphertext) = (encrypted.expect("short enough"), text.clone());
        Box::new(move || {
            text.copy_from_slice(black_box(&ciphertext));
            let decrypted =
                cipher.decrypt_inout_detached(&NONCE.into(), &aad, InOutBuf::from(&mut text[..]), &tag);
            decrypted.expect("the ciphertext is valid");
            black_box(&text);
        })
    }
}

/// The crate `aws-lc-rs`, which the envelopes use.
mod raw {
    use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};

    use super::*;

    fn cipher() -> LessSafeKey {
        LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &KEY).expect("of the right length"))
    }

    fn nonce() -> Nonce {
        Nonce::assume_unique_for_key(NONCE)
    }

    pub fn encrypt(plain: &[u8], aad: usize) -> Contender<'static> {
        let (cipher, mut text, aad) = (cipher(), plain.to_vec(), vec![1; aad]);
        Box::new(move || {
            let encrypted =
                cipher.seal_in_place_separate_tag(nonce(), Aad::from(&aad), black_box(&mut text[..]));
            let _ = black_box(encrypted.expect("short enough"));
        })
    }

    pub fn encrypt_copied(plain: &[u8], aad: usize) -> Contender<'_> {
        let (cipher, mut text, aad) = (cipher(), plain.to_vec(), vec![1; aad]);
        Box::new(move || {
            text.copy_from_slice(black_box(plain));
            let encrypted =
                cipher.seal_in_place_separate_tag(nonce(), Aad::from(&aad), black_box(&mut text[..]));
            let _ = black_box(encrypted.expect("short enough"));
        })
    }

    pub fn decrypt(plain: &[u8], aad: usize) -> Contender<'static> {
        let (cipher, mut text, aad) = (cipher(), plain.to_vec(), vec![1; aad]);
        let tag = cipher.seal_in_place_separate_tag(nonce(), Aad::from(&aad), &mut text[..]);
        let (tag, ciphertext) = (tag.expect("short enough"), text.clone());
        Box::new(move || {
            text.copy_from_slice(black_box(&ciphertext));
            let decrypted =
                cipher.open_in_place_separate_tag(nonce(), Aad::from(&aad), tag.as_ref(), &mut text);
            decrypted.expect("the ciphertext is valid");
            black_box(&text);
        })
    }
}
