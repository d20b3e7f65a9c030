//! The registers of a HyperLogLog. The hash function, the estimator and the string format are those of Redis. So a
//! value can move between both systems, and gives the same count in each.
//!
//! The header has 16 bytes: `HYLL`, the encoding, three zeroes, and a cached count in little-endian order. We never use
//! the cache, because `PFCOUNT` would have to write it. The registers follow in one of two encodings:
//!
//! - *Dense*: six bits for each register, starting at the least significant bit of each byte.
//! - *Sparse*: runs of equal registers. `00nnnnnn` and `01nnnnnn nnnnnnnn` are `n + 1` zeroes. `1vvvvvnn` is `n + 1`
//!   times the value `v + 1`.

use std::f64::consts::LN_2;

use crate::error::{CommandError, Result};

const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
/// The highest value that an element can give to a register.
const MAX_RANK: usize = (u64::BITS - INDEX_BITS + 1) as usize;
const HASH_SEED: u64 = 0xadc8_3b19;

const HEADER_BYTES: usize = 16;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
/// The highest bit of the cached count marks it as invalid.
const NO_CACHED_COUNT: u64 = 1 << 63;
const DENSE_BYTES: usize = REGISTERS * 6 / 8;
/// The default of `hll-sparse-max-bytes` in Redis.
const MAX_SPARSE_BYTES: usize = 3000;

const NOT_A_SKETCH: CommandError =
    CommandError::fixed("WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPTED: CommandError = CommandError::fixed("INVALIDOBJ Corrupted HLL object detected");

#[derive(derive_more::Debug)]
#[debug("Sketch")]
pub struct Sketch {
    registers: Vec<u8>,
    /// A dense sketch never becomes sparse again.
    pub is_dense: bool,
}

impl Default for Sketch {
    fn default() -> Self {
        Self { registers: vec![0; REGISTERS], is_dense: false }
    }
}

impl Sketch {
    pub fn registers(&self) -> &[u8] {
        &self.registers
    }

    /// Returns whether a register has changed.
    pub fn add(&mut self, element: &[u8]) -> bool {
        let hash = murmur_hash_64a(element);
        let rank = ((hash >> INDEX_BITS).trailing_zeros() as usize + 1).min(MAX_RANK) as u8;
        let register = self.registers.get_mut((hash % REGISTERS as u64) as usize);
        register.filter(|register| **register < rank).map(|register| *register = rank).is_some()
    }

    /// Adds all elements of an encoded sketch.
    pub fn merge(&mut self, encoded: &[u8]) -> Result<()> {
        match encoded.split_at_checked(HEADER_BYTES) {
            Some(([b'H', b'Y', b'L', b'L', SPARSE, ..], runs)) => self.merge_sparse(runs).ok_or(CORRUPTED),
            Some(([b'H', b'Y', b'L', b'L', DENSE, ..], packed)) if packed.len() == DENSE_BYTES => {
                self.merge_dense(packed);
                Ok(())
            }
            _ => Err(NOT_A_SKETCH),
        }
    }

    fn merge_dense(&mut self, packed: &[u8]) {
        self.is_dense = true;
        for ([a, b, c, d], &[low, middle, high]) in
            self.registers.as_chunks_mut().0.iter_mut().zip(packed.as_chunks().0)
        {
            *a = (*a).max(low & 0x3f);
            *b = (*b).max((low >> 6 | middle << 2) & 0x3f);
            *c = (*c).max((middle >> 4 | high << 4) & 0x3f);
            *d = (*d).max(high >> 2);
        }
    }

    fn merge_sparse(&mut self, mut runs: &[u8]) -> Option<()> {
        let mut registers = self.registers.as_mut_slice();
        while let Some(&byte) = runs.split_off_first() {
            let (value, last_index) = match byte >> 6 {
                0 => (0, usize::from(byte)),
                1 => (0, usize::from(byte & 0x3f) << 8 | usize::from(*runs.split_off_first()?)),
                _ => ((byte >> 2 & 0x1f) + 1, usize::from(byte & 3)),
            };
            let run = registers.split_off_mut(..=last_index)?;
            if value > 0 {
                run.iter_mut().for_each(|register| *register = value.max(*register));
            }
        }
        registers.is_empty().then_some(())
    }

    pub fn encode(&self) -> Vec<u8> {
        let sparse = if self.is_dense { None } else { self.encode_sparse() };
        sparse.unwrap_or_else(|| self.encode_dense())
    }

    fn encode_dense(&self) -> Vec<u8> {
        let mut out = header(DENSE);
        out.resize(HEADER_BYTES + DENSE_BYTES, 0);
        let packed = out.split_at_mut(HEADER_BYTES).1.as_chunks_mut().0;
        for (bytes, &[a, b, c, d]) in packed.iter_mut().zip(self.registers.as_chunks().0) {
            *bytes = [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2];
        }
        out
    }

    /// Returns `None` if a register or the result is too large.
    fn encode_sparse(&self) -> Option<Vec<u8>> {
        let mut out = header(SPARSE);
        for run in self.registers.chunk_by(|left, right| left == right) {
            match (*run.first()?, run.len() - 1) {
                (0, last_index @ ..64) => out.push(last_index as u8),
                (0, last_index) => out.extend((0x4000 | last_index as u16).to_be_bytes()),
                (value @ ..=32, _) => {
                    out.extend(run.chunks(4).map(|part| 0x80 | (value - 1) << 2 | (part.len() - 1) as u8));
                }
                _ => return None,
            }
        }
        (out.len() <= MAX_SPARSE_BYTES).then_some(out)
    }

    /// Algorithm 6 in Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches" (2017).
    pub fn estimate(&self) -> u64 {
        let mut histogram = [0_u32; MAX_RANK + 1];
        for register in &self.registers {
            if let Some(count) = histogram.get_mut(usize::from(*register)) {
                *count += 1;
            }
        }
        let [empty, between @ .., full] = histogram.map(f64::from);
        let m = REGISTERS as f64;
        let z = between.iter().rev().fold(m * tau(1.0 - full / m), |z, count| (z + count) / 2.0);
        (0.5 / LN_2 * m * m / (z + m * sigma(empty / m))).round() as u64
    }
}

fn header(encoding: u8) -> Vec<u8> {
    [b"HYLL".as_slice(), &[encoding, 0, 0, 0], &NO_CACHED_COUNT.to_le_bytes()].concat()
}

/// Both series below have converged after this many terms.
const SERIES_TERMS: i32 = 64;

/// The correction for registers that are zero: `x + Σ x^(2^k) · 2^(k-1)`.
fn sigma(x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let powers = std::iter::successors(Some(x * x), |power| Some(power * power));
    (0..SERIES_TERMS).zip(powers).fold(x, |sum, (k, power)| sum + power * 2_f64.powi(k))
}

/// The correction for registers that have the highest value: `(1 - x - Σ (1 - x^(2^-k))² · 2^-k) / 3`.
fn tau(x: f64) -> f64 {
    let roots = std::iter::successors(Some(x.sqrt()), |root| Some(root.sqrt()));
    (1..SERIES_TERMS).zip(roots).fold(1.0 - x, |sum, (k, root)| sum - (1.0 - root).powi(2) * 0.5_f64.powi(k))
        / 3.0
}

fn murmur_hash_64a(data: &[u8]) -> u64 {
    let multiply = |number: u64| number.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let mix = |number: u64| number ^ number >> 47;
    let (words, tail) = data.as_chunks();
    let mut hash = HASH_SEED ^ multiply(data.len() as u64);
    for word in words {
        hash = multiply(hash ^ multiply(mix(multiply(u64::from_le_bytes(*word)))));
    }
    if !tail.is_empty() {
        hash = multiply(hash ^ tail.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte)));
    }
    mix(multiply(mix(hash)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sketch_of(count: u32) -> Sketch {
        let mut sketch = Sketch::default();
        for number in 0..count {
            sketch.add(format!("element-{number}").as_bytes());
        }
        sketch
    }

    #[test]
    fn bytes_and_counts_equal_those_of_redis() {
        assert_eq!(
            sketch_of(3).encode(),
            b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80\x50\x40\x80\x47\x71\x88\x57\x2f\x84\x51\x19"
        );
        assert_eq!([0, 1000, 100_000].map(|count| sketch_of(count).estimate()), [0, 994, 100_917]);
    }

    #[test]
    fn both_encodings_round_trip() {
        for (count, is_dense) in [(0, false), (1000, false), (10_000, true)] {
            let (sketch, mut decoded) = (sketch_of(count), Sketch::default());
            decoded.merge(&sketch.encode()).unwrap();
            assert_eq!((decoded.registers, decoded.is_dense), (sketch.registers, is_dense));
        }
    }

    #[test]
    fn runs_must_cover_exactly_all_registers() {
        for runs in [b"".as_slice(), b"\x7f", b"\x7f\xfe", b"\x7f\xff\x80"] {
            assert!(Sketch::default().merge(&[&header(SPARSE), runs].concat()).is_err());
        }
    }
}
