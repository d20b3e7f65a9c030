//! Every bit of an envelope and of its context is authenticated: flipping any bit causes an error.

use super::*;

const CONTEXT_BYTES: usize = ROW_HEADER_BYTES + ROW.row_key.len();

fn flip(bytes: &[u8], bit: usize) -> Vec<u8> {
    let mut flipped = bytes.to_vec();
    flipped[bit / 8] ^= 1 << (bit % 8);
    flipped
}

/// The expected error for a flipped bit in this byte of an envelope.
fn expected_error(at: usize, flipped: &[u8], key: KeyId, flags: u8) -> CryptoError {
    match at {
        0 => CryptoError::EnvelopeVersion { found: flipped[0] },
        1 if flipped[1] & !flags != 0 => CryptoError::EnvelopeFlags { found: flipped[1] },
        2..6 => match KeyId::from_u32(u32::from_be_bytes(flipped[2..6].try_into().unwrap())) {
            Some(found) => CryptoError::OtherKey { asked: key, found },
            None => CryptoError::NoKey,
        },
        _ => CryptoError::Integrity { key },
    }
}

/// Flips each bit of a row's header, key and envelope in turn, and decrypts. Returns the positions of the flips that
/// caused no error. If `bound` is false, decryption always gets the original header and key.
fn undetected_flips(value: &[u8], bound: bool) -> Vec<usize> {
    let key = TestKey::<Storage>::new(1);
    let intact = [&HEADER[..], ROW.row_key, &key.encrypted(value)].concat();
    let mut undetected = Vec::new();
    for bit in 0..8 * intact.len() {
        let row = flip(&intact, bit);
        let (context, envelope) = row.split_at(CONTEXT_BYTES);
        let (header, row_key) = context.split_first_chunk().unwrap();
        let context = if bound { RowContext { header, row_key } } else { ROW };
        let mut out = BytesMut::from(&b"before"[..]);
        let Err(error) = key.dek.decrypt(context, envelope, &mut out) else {
            undetected.push(bit);
            continue;
        };
        let expected = match (bit / 8).checked_sub(CONTEXT_BYTES) {
            Some(at) => expected_error(at, envelope, key.dek.id(), 1),
            None => CryptoError::Integrity { key: key.dek.id() },
        };
        assert_eq!(error, expected, "bit {bit} of a row with a value of {} bytes", value.len());
        assert_eq!(out, &b"before"[..], "a refused envelope produced output");
    }
    undetected
}

#[test]
fn every_flipped_bit_of_a_row_is_detected() {
    for value in [&b""[..], b"v", b"thirty-two bytes of some value..", &[b'a'; 200]] {
        assert_eq!(undetected_flips(value, true), [0_usize; 0]);
    }
}

/// Control test: if the envelope is not bound to its row, changes to the header and the key are not detected.
#[test]
fn control_without_the_row_binding_flips_are_undetected() {
    assert_eq!(undetected_flips(b"v", false), Vec::from_iter(0..8 * CONTEXT_BYTES));
}

#[test]
fn every_flipped_bit_of_an_entry_is_detected() {
    let key = TestKey::<Raft>::new(2);
    for command in [&b""[..], b"a command of some length"] {
        let intact = key.encrypted(command);
        for bit in 0..8 * intact.len() {
            let flipped = flip(&intact, bit);
            let expected = expected_error(bit / 8, &flipped, key.dek.id(), 0);
            let mut out = BytesMut::new();
            assert_eq!(key.dek.decrypt(ENTRY, &flipped, &mut out), Err(expected));
            assert!(out.is_empty());
        }
        for bit in 1..64 {
            let group = GroupId::from_u64(GroupId::CONTROL.get() ^ 1 << bit).unwrap();
            let moved = key.dek.decrypt(EntryContext { group }, &intact, &mut BytesMut::new());
            assert_eq!(moved, Err(CryptoError::Integrity { key: key.dek.id() }));
        }
    }
}

#[test]
fn truncated_and_extended_envelopes_are_refused() {
    let key = TestKey::<Storage>::new(1);
    let intact = key.encrypted(b"some value");
    for len in 0..intact.len() {
        let expected = match len < ENVELOPE_OVERHEAD_BYTES {
            true => CryptoError::ShortEnvelope { len },
            false => CryptoError::Integrity { key: key.dek.id() },
        };
        assert_eq!(key.dek.decrypt(ROW, &intact[..len], &mut BytesMut::new()), Err(expected));
    }
    let longer = [&intact[..], &[0]].concat();
    let refused = key.dek.decrypt(ROW, &longer, &mut BytesMut::new());
    assert_eq!(refused, Err(CryptoError::Integrity { key: key.dek.id() }));
}

/// A row cannot be decrypted as a log entry, and a log entry cannot be decrypted as a row, even with the same key.
#[test]
fn envelopes_are_refused_for_the_other_purpose() {
    let (storage, raft) = (TestKey::<Storage>::new(1), TestKey::<Raft>::new(1));
    let integrity = Err(CryptoError::Integrity { key: storage.dek.id() });
    assert_eq!(raft.dek.decrypt(ENTRY, &storage.encrypted(b"value"), &mut BytesMut::new()), integrity);
    assert_eq!(storage.dek.decrypt(ROW, &raft.encrypted(b"command"), &mut BytesMut::new()), integrity);
    let compressed = raft.dek.decrypt(ENTRY, &storage.encrypted(&[b'a'; 200]), &mut BytesMut::new());
    assert_eq!(compressed, Err(CryptoError::EnvelopeFlags { found: 1 }));
}

#[test]
fn key_material_is_refused_for_the_other_purpose() {
    let refused = Dek::<Raft>::new(material(1, Purpose::Storage)).err();
    let (asked, found) = (Purpose::Raft, Purpose::Storage);
    assert_eq!(refused, Some(CryptoError::OtherPurpose { key: key_id(1), asked, found }));
}

#[test]
fn every_change_of_a_wrapped_key_or_its_context_is_detected() {
    let kek = wrapping_key(9);
    let key = material(0x0102_0304, Purpose::Storage);
    let context = key.context(ClusterId::from_bytes([5; 16]));
    let wrapped = kek.wrap(context.cluster, &key, |nonce| nonce.fill(4));
    let bytes = wrapped.as_bytes();
    assert_eq!(bytes.len(), 60);
    let refused = |context: WrapContext, bytes: &[u8]| {
        let wrapped = WrappedKey::new(bytes.to_vec().into()).unwrap();
        let WrapContext { key, purpose, .. } = context;
        assert_eq!(kek.unwrap(context, &wrapped).err(), Some(CryptoError::Wrapping { key, purpose }));
    };
    (0..8 * bytes.len()).for_each(|bit| refused(context, &flip(bytes, bit)));
    (1..bytes.len()).for_each(|len| refused(context, &bytes[..len]));
    refused(context, &[bytes, &[0][..]].concat());
    for bit in 0..128 {
        let cluster = ClusterId::from_slice(&flip(context.cluster.as_bytes(), bit)).unwrap();
        refused(WrapContext { cluster, ..context }, bytes);
    }
    for bit in 0..32 {
        refused(WrapContext { key: key_id(context.key.get() ^ 1 << bit), ..context }, bytes);
    }
    refused(WrapContext { purpose: Purpose::Raft, ..context }, bytes);
    assert!(wrapping_key(8).unwrap(context, &wrapped).is_err());
    assert!(kek.unwrap(context, &wrapped).is_ok());
}
