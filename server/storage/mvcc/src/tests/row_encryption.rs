//! Tests the encryption of rows.

use std::sync::Arc;

use bytes::Bytes;
use elastickv_crypto::ENVELOPE_OVERHEAD_BYTES;
use elastickv_keyring::{KeyLookupError, Keystore};
use elastickv_test_support::test_keys;
use elastickv_types::{LogIndex, Timestamp};

use crate::*;

const VALUE: &[u8] = b"canary";
const OVERHEAD: usize = ROW_HEADER_BYTES + ENVELOPE_OVERHEAD_BYTES;

fn row_key(user_key: &[u8], at: u64) -> Bytes {
    RowKey::encode(user_key, Timestamp::from_u64(at))
}

fn draft(body: &[u8]) -> RowDraft<'_> {
    RowDraft { tombstone: body.is_empty(), expire_at: 7, body }
}

fn node() -> (Arc<Keystore>, KeystoreCipher) {
    let keys = test_keys::keystore("n1");
    (keys.clone(), KeystoreCipher::new(keys, EncryptedOnly::default()))
}

fn encrypting_node() -> (Arc<Keystore>, KeystoreCipher) {
    let (keys, rows) = node();
    test_keys::adopt(&keys, &test_keys::table(keys.load_token(), Some(LogIndex::new(10))));
    (keys, rows)
}

fn state_of(row: &Bytes) -> RowState {
    RowHeader::split(row.clone()).unwrap().0.state
}

#[test]
fn rows_are_encrypted_after_the_cutover_and_old_ones_stay_readable() {
    let (keys, rows) = node();
    let key = row_key(b"k", 1);
    let clear = rows.encrypt(&key, draft(VALUE)).unwrap();
    test_keys::adopt(&keys, &test_keys::table(keys.load_token(), None));
    assert_eq!(state_of(&rows.encrypt(&key, draft(VALUE)).unwrap()), RowState::Clear, "before the cutover");
    let mut table = test_keys::table(keys.load_token(), Some(LogIndex::new(11)));
    table.index = LogIndex::new(11);
    test_keys::adopt(&keys, &table);
    let encrypted = rows.encrypt(&key, draft(VALUE)).unwrap();
    assert_eq!((state_of(&encrypted), encrypted.len()), (RowState::Encrypted, OVERHEAD + VALUE.len()));
    assert!(!encrypted.windows(VALUE.len()).any(|part| part == VALUE));
    let decrypted = DecryptedRow { tombstone: false, expire_at: 7, body: Bytes::from_static(VALUE) };
    for row in [clear, encrypted] {
        assert_eq!(rows.decrypt(&key, row).unwrap(), decrypted);
    }
}

#[test]
fn encrypted_tombstones_differ_from_encrypted_empty_values() {
    let (_keys, rows) = encrypting_node();
    let key = row_key(b"k", 1);
    for tombstone in [false, true] {
        let row = rows.encrypt(&key, RowDraft { tombstone, expire_at: 0, body: &[] }).unwrap();
        assert_eq!((state_of(&row), row.len()), (RowState::Encrypted, OVERHEAD));
        assert_eq!(
            rows.decrypt(&key, row).unwrap(),
            DecryptedRow { tombstone, expire_at: 0, body: Bytes::new() }
        );
    }
}

#[test]
fn an_altered_or_moved_row_cannot_be_decrypted() {
    let (_keys, rows) = encrypting_node();
    let key = row_key(b"k", 1);
    let row = rows.encrypt(&key, draft(VALUE)).unwrap();
    for other in [row_key(b"k", 2), row_key(b"l", 1)] {
        assert!(matches!(rows.decrypt(&other, row.clone()), Err(RowError::Envelope(_))));
    }
    // The test skips bit 1, which marks the row as encrypted. If this bit is cleared, the row looks like valid
    // plaintext. A reader rejects plaintext only when all rows are known to be encrypted.
    for bit in (0..row.len() * 8).filter(|bit| *bit != 1) {
        let mut altered = row.to_vec();
        altered[bit / 8] ^= 1 << (bit % 8);
        assert!(rows.decrypt(&key, altered.into()).is_err(), "bit {bit}");
    }
}

/// A node without usable keys never falls back to plaintext.
#[test]
fn writes_and_reads_wait_until_the_keys_are_unwrapped() {
    let (keys, rows) = node();
    let table = test_keys::table(keys.load_token(), Some(LogIndex::new(10)));
    let change = keys.record(&table).unwrap();
    keys.publish(change);
    let key = row_key(b"k", 1);
    let error = rows.encrypt(&key, draft(VALUE)).unwrap_err();
    assert!(
        matches!(error, RowError::Key(KeyLookupError::NoEncryptingKey { .. })) && error.waits_for().is_some()
    );
    let (_other, encrypting) = encrypting_node();
    let row = encrypting.encrypt(&key, draft(VALUE)).unwrap();
    let error = rows.decrypt(&key, row.clone()).unwrap_err();
    assert!(
        matches!(error, RowError::Key(KeyLookupError::NotUnwrapped { .. })) && error.waits_for().is_some()
    );
    for pending in keys.pending_keys() {
        keys.add_unwrapped(test_keys::material(pending.key, pending.purpose)).unwrap();
    }
    assert_eq!(rows.decrypt(&key, row).unwrap().body, VALUE);
    assert_eq!(state_of(&rows.encrypt(&key, draft(VALUE)).unwrap()), RowState::Encrypted);
}

#[test]
fn a_snapshot_may_bring_plaintext_rows_until_the_whole_cluster_is_rewritten() {
    let (keys, _) = node();
    let encrypted_only = EncryptedOnly::default();
    let rows = KeystoreCipher::new(keys.clone(), encrypted_only.clone());
    let key = row_key(b"k", 1);
    let clear = rows.encrypt(&key, draft(VALUE)).unwrap();
    test_keys::adopt(&keys, &test_keys::table(keys.load_token(), Some(LogIndex::new(10))));
    assert!(rows.needs_encryption(&clear).unwrap() && rows.decrypt(&key, clear.clone()).is_ok());
    encrypted_only.set(true);
    assert!(matches!(rows.decrypt(&key, clear.clone()), Err(RowError::PlaintextRow)));
    // The plaintext row may be forged. Encrypting it would make it look authentic.
    assert!(matches!(rows.reencrypt(&key, clear.clone()), Err(RowError::PlaintextRow)));
    assert!(matches!(rows.prepare_outgoing(&key, clear.clone()), Err(RowError::PlaintextRow)));
    let encrypted = rows.prepare_incoming(&key, clear.clone()).unwrap();
    assert!(!rows.needs_encryption(&encrypted).unwrap());
    assert_eq!(&rows.decrypt(&key, encrypted).unwrap().body[..], VALUE);
    keys.refuse_plaintext();
    encrypted_only.set(false);
    assert!(matches!(rows.prepare_incoming(&key, clear.clone()), Err(RowError::PlaintextRow)));
    assert!(matches!(rows.decrypt(&key, clear), Err(RowError::PlaintextRow)));
}

/// Only the header tells whether a row is encrypted. A user's value may itself be a valid envelope.
#[test]
fn a_value_that_looks_like_an_envelope_is_returned_unchanged() {
    let key = row_key(b"k", 1);
    let (_other, encrypting) = encrypting_node();
    let (_, envelope) = RowHeader::split(encrypting.encrypt(&key, draft(VALUE)).unwrap()).unwrap();
    let (keys, rows) = node();
    let clear = rows.encrypt(&key, draft(&envelope)).unwrap();
    assert_eq!(rows.decrypt(&key, clear.clone()).unwrap().body, envelope);
    test_keys::adopt(&keys, &test_keys::table(keys.load_token(), Some(LogIndex::new(10))));
    assert_eq!(rows.decrypt(&key, clear.clone()).unwrap().body, envelope, "after the cutover");
    assert!(rows.needs_encryption(&clear).unwrap());
    let encrypted = rows.reencrypt(&key, clear).unwrap();
    assert_eq!(state_of(&encrypted), RowState::Encrypted);
    assert_eq!(rows.decrypt(&key, encrypted).unwrap().body, envelope, "re-encrypted");
}
