//! Fuzzes the decoder: mutates valid payloads and decodes them.

use elastickv_sys::random::SharedRandom;
use elastickv_test_support::random::SeededRandom;

use super::tests::samples;
use super::*;
use crate::tests::fixtures::below;

fn mutate(bytes: &mut Vec<u8>, rng: &SharedRandom) {
    let at = below(rng, bytes.len());
    match below(rng, 6) {
        0 => bytes[at] ^= 1 << below(rng, 8),
        1 => bytes[at] = rng.u64() as u8,
        2 => bytes.truncate(at.max(1)),
        3 => bytes.insert(at, rng.u64() as u8),
        4 => {
            bytes.remove(at);
            bytes.push(0);
        }
        _ => {
            let part = bytes[at..].iter().take(below(rng, 40)).copied().collect::<Vec<_>>();
            let to = below(rng, bytes.len());
            bytes.splice(to..to, part);
        }
    }
}

#[test]
fn decoding_mutated_payloads_does_not_panic() {
    let samples = samples().into_iter().chain(crate::tests::ranges::samples());
    let seeds: Vec<Bytes> = samples.map(|(_, command)| encode_payload(&command)).collect();
    let mut decoded = 0;
    for round in 0..60_000 {
        let rng = SeededRandom::shared(round);
        let mut bytes = seeds[below(&rng, seeds.len())].to_vec();
        for _ in 0..=below(&rng, 3) {
            mutate(&mut bytes, &rng);
        }
        decoded += u32::from(decode_payload(bytes.clone().into()).is_ok());
        let outcome = std::panic::catch_unwind(|| crate::fuzz::payload(&bytes));
        assert!(outcome.is_ok(), "round {round}");
    }
    // Many inputs must be accepted. Otherwise the test covers only the first checks of the decoder.
    assert!(decoded > 1000, "{decoded} were decoded");
}
