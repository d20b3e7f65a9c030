//! Changes inputs at random, to imitate hardware faults or an attacker who knows the format.

use rand::rngs::StdRng;
use rand::{Rng, RngExt};

/// Numbers that often cause errors as a length or a count.
const RISKY_NUMBERS: [u64; 8] = [0, 1, 0x7f, 0xff, 0xffff, 0x7fff_ffff, 0xffff_ffff, u64::MAX];

/// Creates one input. It is usually a valid input with a few changes, and sometimes random bytes.
pub fn input(seeds: &[Vec<u8>], random: &mut StdRng) -> Vec<u8> {
    let seed = if seeds.is_empty() { None } else { seeds.get(random.random_range(0..seeds.len())) };
    match seed {
        Some(seed) if random.random_range(0..16) > 0 => {
            let mut bytes = seed.clone();
            for _ in 0..random.random_range(1..5) {
                change(&mut bytes, seeds, random);
            }
            bytes
        }
        _ => noise(random.random_range(0..256), random),
    }
}

fn noise(len: usize, random: &mut StdRng) -> Vec<u8> {
    let mut bytes = vec![0; len];
    random.fill_bytes(&mut bytes);
    bytes
}

fn change(bytes: &mut Vec<u8>, seeds: &[Vec<u8>], random: &mut StdRng) {
    let at = random.random_range(0..=bytes.len());
    match random.random_range(0..9) {
        0 => flip(bytes, at, random),
        1 => set(bytes, at, &[random.random()]),
        2 => bytes.truncate(at),
        3 => drop(bytes.splice(at..at, noise(random.random_range(0..32), random))),
        4 => set(bytes, at, &vec![0; random.random_range(0..64)]),
        5 => number(bytes, at, random),
        6 => drop(bytes.drain(at..(at + random.random_range(0..16)).min(bytes.len()))),
        7 => splice(bytes, at, seeds, random),
        _ => {
            let copied = bytes.get(..at).unwrap_or_default().to_vec();
            bytes.extend(copied);
        }
    }
}

fn set(bytes: &mut [u8], at: usize, to: &[u8]) {
    bytes.iter_mut().skip(at).zip(to).for_each(|(byte, to)| *byte = *to);
}

fn flip(bytes: &mut [u8], at: usize, random: &mut StdRng) {
    let bit = 1 << random.random_range(0..8);
    bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= bit);
}

/// Writes one of the [`RISKY_NUMBERS`], plus or minus at most 1. The width and the byte order are random.
fn number(bytes: &mut [u8], at: usize, random: &mut StdRng) {
    let risky = RISKY_NUMBERS.get(random.random_range(0..RISKY_NUMBERS.len())).copied().unwrap_or_default();
    let near = risky.wrapping_add(random.random_range(0..3)).wrapping_sub(1);
    let width = 1 << random.random_range(0..4);
    let big: Vec<u8> = near.to_be_bytes().into_iter().skip(8 - width).collect();
    let little: Vec<u8> = near.to_le_bytes().into_iter().take(width).collect();
    set(bytes, at, if random.random() { &big } else { &little });
}

/// Replaces the bytes from `at` on with the end of another valid input.
fn splice(bytes: &mut Vec<u8>, at: usize, seeds: &[Vec<u8>], random: &mut StdRng) {
    if let Some(other) = seeds.get(random.random_range(0..seeds.len())) {
        bytes.truncate(at);
        bytes.extend(other.iter().skip(random.random_range(0..=other.len())));
    }
}
