//! Fuzzing with slightly modified and with random bytes.

use std::panic::catch_unwind;

use proptest::prelude::*;

use super::*;

fn storage_seeds() -> Vec<Vec<u8>> {
    let key = TestKey::<Storage>::new(1);
    [&b""[..], b"v", &[b'a'; 300]].iter().map(|value| key.encrypted(value).to_vec()).collect()
}

fn raft_seeds() -> Vec<Vec<u8>> {
    let key = TestKey::<Raft>::new(2);
    [&b""[..], b"a command"].iter().map(|command| key.encrypted(command).to_vec()).collect()
}

/// Valid compressed blocks.
fn compressed_seeds() -> Vec<Vec<u8>> {
    let values = [vec![b'a'; 300], b"abcdefgh".repeat(40), [vec![0; 100], vec![1; 100]].concat()];
    let compress = |value: &Vec<u8>| snap::raw::Encoder::new().compress_vec(value).unwrap();
    values.iter().map(compress).collect()
}

/// Generates random bytes, or a seed with some bytes replaced. The seed is sometimes also truncated.
fn mutated(seeds: Vec<Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let changes = prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4);
    let almost = (prop::sample::select(seeds), changes, prop::option::of(any::<prop::sample::Index>()));
    let almost = almost.prop_map(|(mut bytes, changes, cut)| {
        for (at, byte) in changes {
            *at.get_mut(&mut bytes) = byte;
        }
        if let Some(cut) = cut {
            bytes.truncate(cut.index(bytes.len()));
        }
        bytes
    });
    prop_oneof![4 => almost, 1 => prop::collection::vec(any::<u8>(), 0..200)]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4000))]

    #[test]
    fn storage_envelopes(data in mutated(storage_seeds())) {
        fuzz::storage_envelope(&data);
    }

    #[test]
    fn raft_envelopes(data in mutated(raft_seeds())) {
        fuzz::raft_envelope(&data);
    }

    #[test]
    fn compressed_values(data in mutated(compressed_seeds())) {
        fuzz::compressed_value(&data);
    }

    #[test]
    fn wrapped_keys(data in mutated(vec![vec![0; 60]])) {
        fuzz::wrapped_key(&data);
    }
}

/// If a block states an enormous uncompressed length, the decoder must refuse it before allocating memory.
#[test]
fn decompression_bombs_are_refused() {
    let one_too_long = vec![0; MAX_VALUE_BYTES + 1];
    fuzz::compressed_value(&snap::raw::Encoder::new().compress_vec(&one_too_long).unwrap());
    fuzz::compressed_value(&[&[0xff, 0xff, 0xff, 0xff, 0x0f][..], &[0xfe; 70_000]].concat());
}

/// Control test: a fuzz target can fail. This target expects invalid input, so a valid wrapped key must make it panic.
#[test]
fn control_a_fuzz_target_can_fail() {
    let cluster = ClusterId::from_bytes([2; 16]);
    let wrapped = wrapping_key(1).wrap(cluster, &material(1, Purpose::Raft), |nonce| nonce.fill(1));
    assert!(catch_unwind(|| fuzz::wrapped_key(wrapped.as_bytes())).is_err());
}
