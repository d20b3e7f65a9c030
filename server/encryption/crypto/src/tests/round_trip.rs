//! Values and commands of every length are encrypted and then decrypted.

use proptest::prelude::*;

use super::*;

fn round_trip_value(value: &[u8]) {
    let key = TestKey::<Storage>::new(1);
    let envelope = key.encrypted(value);
    assert!(envelope.len() <= value.len() + ENVELOPE_OVERHEAD_BYTES);
    let mut decrypted = BytesMut::from(&b"before"[..]);
    key.dek.decrypt(ROW, &envelope, &mut decrypted).unwrap();
    assert_eq!(&decrypted[..6], b"before");
    assert!(&decrypted[6..] == value);
}

fn round_trip_command(command: &[u8]) {
    let key = TestKey::<Raft>::new(2);
    let envelope = key.encrypted(command);
    assert_eq!(envelope.len(), command.len() + ENVELOPE_OVERHEAD_BYTES);
    let mut decrypted = BytesMut::from(&b"before"[..]);
    key.dek.decrypt(ENTRY, &envelope, &mut decrypted).unwrap();
    assert!(&decrypted[6..] == command);
}

/// Generates random bytes, a repeating pattern, or random bytes followed by a pattern.
fn bytes() -> impl Strategy<Value = Vec<u8>> {
    let random = prop::collection::vec(any::<u8>(), 0..6000);
    let repeating = (prop::collection::vec(any::<u8>(), 1..40), 1..300_usize)
        .prop_map(|(stretch, times)| stretch.repeat(times));
    let mixed = (random.clone(), repeating.clone()).prop_map(|(a, b)| [a, b].concat());
    prop_oneof![random, repeating, mixed]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn values_and_commands_round_trip(value in bytes()) {
        round_trip_value(&value);
        round_trip_command(&value);
    }
}

#[test]
fn short_values_of_every_length_round_trip() {
    for len in 0..600 {
        let random: Vec<u8> = (0..len).map(|at: usize| ((at * at * 31) >> 3) as u8).collect();
        round_trip_value(&random);
        round_trip_value(&vec![b'a'; len]);
        round_trip_command(&random);
    }
}

#[test]
fn the_longest_value_round_trips_and_a_longer_one_is_refused() {
    let key = TestKey::<Storage>::new(1);
    let mut value = vec![7; MAX_VALUE_BYTES];
    round_trip_value(&value);
    value.push(7);
    let mut out = BytesMut::from(&b"before"[..]);
    let refused = key.dek.encrypt(key.nonces.next().unwrap(), ROW, &value, &mut out);
    assert_eq!(refused, Err(CryptoError::TooLong { len: MAX_VALUE_BYTES + 1, limit: MAX_VALUE_BYTES }));
    assert_eq!(out, &b"before"[..]);
}

#[test]
fn row_keys_of_every_length_are_authenticated() {
    let key = TestKey::<Storage>::new(1);
    for len in (0..300).chain(4000..4200).chain([65_535]) {
        let row_key = vec![7; len];
        let row = RowContext { header: &HEADER, row_key: &row_key };
        let mut encrypted = BytesMut::new();
        key.dek.encrypt(key.nonces.next().unwrap(), row, b"v", &mut encrypted).unwrap();
        let longer = vec![7; len + 1];
        let moved = RowContext { header: &HEADER, row_key: &longer };
        assert!(key.dek.decrypt(moved, &encrypted, &mut BytesMut::new()).is_err());
        let mut decrypted = BytesMut::new();
        key.dek.decrypt(row, &encrypted, &mut decrypted).unwrap();
        assert_eq!(decrypted, &b"v"[..]);
    }
}
