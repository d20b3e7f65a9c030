//! Uniqueness of the nonces in envelopes.

use std::collections::HashSet;

use super::*;

fn nonce(envelope: &[u8]) -> [u8; 12] {
    *EnvelopeHeader::<Storage>::parse(envelope).unwrap().nonce()
}

fn load(epoch: u16, salt: u32) -> TestKey<Storage> {
    TestKey::of(material(1, Purpose::Storage), epoch, salt)
}

/// Simulates one process for each pair of epoch and salt, with 500 encryptions each. Counts the repeated nonces.
fn repeated_nonces(starts: &[(u16, u32)]) -> usize {
    let mut seen = HashSet::new();
    for (epoch, salt) in starts {
        let key = load(*epoch, *salt);
        seen.extend((0..500).map(|_| nonce(&key.encrypted(b"v"))));
    }
    starts.len() * 500 - seen.len()
}

#[test]
fn nonces_have_the_documented_layout() {
    let key = load(7, 0xa1b2_c3d4);
    for counter in 1..=3 {
        let expected = [0xd4, 0xc0, 0, 7, 0xa1, 0xb2, 0xc3, 0xd4, 0, 0, 0, counter];
        assert_eq!(nonce(&key.encrypted(b"v")), expected);
    }
    assert_eq!(key.nonces.used(), 3);
}

#[test]
fn an_exhausted_nonce_counter_stays_exhausted() {
    let key = load(0, 1);
    key.nonces.skip_to(u32::MAX.into());
    assert_eq!(nonce(&key.encrypted(b"v"))[2..], [0, 0, 0, 0, 0, 1, 0xff, 0xff, 0xff, 0xff]);
    assert_eq!(nonce(&key.encrypted(b"v"))[2..], [0, 0, 0, 0, 0, 2, 0, 0, 0, 0]);
    key.nonces.skip_to(crate::NONCES_PER_SOURCE);
    key.encrypted(b"v");
    for _ in 0..1000 {
        let exhausted = key.nonces.next().map(|_| ());
        assert_eq!(exhausted, Err(CryptoError::NoncesExhausted { key: key.dek.id() }));
    }
    key.nonces.skip_to(1);
    assert!(key.nonces.next().is_err());
    assert_eq!(key.nonces.used(), crate::NONCES_PER_SOURCE);
}

#[test]
fn a_nonce_is_refused_by_another_key() {
    let (one, other) = (TestKey::<Storage>::new(1), TestKey::<Storage>::new(2));
    let mut out = BytesMut::from(&b"before"[..]);
    let refused = other.dek.encrypt(one.nonces.next().unwrap(), ROW, b"v", &mut out);
    assert_eq!(refused, Err(CryptoError::ForeignNonce { created_for: one.dek.id(), key: other.dek.id() }));
    assert_eq!(out, &b"before"[..]);
}

#[test]
#[allow(clippy::disallowed_methods, reason = "threads of a test")]
fn threads_never_share_a_nonce() {
    let key = load(0, 1);
    let nonces: HashSet<_> = std::thread::scope(|scope| {
        let encrypt = || (0..5000).map(|_| nonce(&key.encrypted(b"v"))).collect::<Vec<_>>();
        let threads: Vec<_> = (0..4).map(|_| scope.spawn(encrypt)).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    assert_eq!(nonces.len(), 20_000);
}

#[test]
fn restarts_and_restored_disks_never_repeat_a_nonce() {
    let starts = [(0, 11), (1, 12), (2, 13), (1, 14), (2, 15), (0xffff, 16), (0xffff, 17)];
    assert_eq!(repeated_nonces(&starts), 0);
}

/// Control test: if two processes use the same salt and the same epoch, their nonces repeat.
#[test]
fn control_without_salt_and_epoch_nonces_repeat() {
    assert_eq!(repeated_nonces(&[0, 1, 2, 1, 2, 0xffff, 0xffff].map(|epoch| (epoch, 1))), 3 * 500);
    assert_eq!(repeated_nonces(&[(0, 1); 7]), 6 * 500);
}
