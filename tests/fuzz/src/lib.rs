//! Fuzz tests for all decoders.
//!
//! A [`FuzzTarget`] consists of a decoder, valid inputs, inputs that are expensive to decode, and a memory limit.
//! [`drive`] changes the valid inputs at random. The decoder must return a value or an error for any input.
//! It must not panic, and it must follow two memory rules.
//!
//! 1. A single allocation is at most twice the input size plus [`ALLOCATION_SLACK`]. The exceptions are
//!    compressed data and MessagePack arrays. They declare their size, and the decoder may allocate that size. It must
//!    first check that the declared size is possible and not too large.
//!    [`FuzzTarget::output`] computes the allowed size.
//! 2. The total memory in use is at most a multiple of the input size. Each decoder has its own multiple. It can be
//!    more than two, because decoded structs and tree nodes are larger than their encoding. The total also includes
//!    memory of the test itself, for example to encode the value again or to keep a file in memory.
//!
//! The first rule detects a decoder that trusts a length in the input. It also detects a list that grows by doubling,
//! or whose elements are much larger in memory than in the input. A decoder can avoid this in two ways: count the
//! elements before allocating, or read them one at a time.
//!
//! The fuzz tests need only stable Rust and run with the other tests:
//!
//! ```text
//! cargo test -p elastickv-fuzz                                   10,000 inputs per decoder
//! ELASTICKV_INPUTS=5000000 cargo test --release -p elastickv-fuzz
//! tests/fuzz/coverage/run [TARGET [RUNS]]                        coverage-guided, a million runs per decoder
//! ```

pub mod drive;
pub mod meter;
mod mutate;
mod targets;

pub use targets::TARGETS;

/// A decoder to test.
#[derive(Clone, Copy, Debug)]
pub struct FuzzTarget {
    pub name: &'static str,
    /// Decodes the input. Panics if the result is wrong.
    pub decode: fn(&[u8]),
    /// Valid inputs.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Inputs that cause the highest memory use. An attacker who knows the format would choose them.
    pub costly: fn() -> Vec<Vec<u8>>,
    /// Returns the decoded size that the input may declare, or 0 if that size is impossible. Decoders that trust no
    /// declared size use [`no_output`].
    pub output: fn(&[u8]) -> usize,
    pub memory: MemoryLimit,
}

/// The limit for memory in use: `factor` times the input, plus `fixed` for errors and fixed buffers.
#[derive(Clone, Copy, Debug)]
pub struct MemoryLimit {
    pub factor: usize,
    pub fixed: usize,
}

impl FuzzTarget {
    /// The limit for a single allocation.
    pub fn largest(&self, input: &[u8]) -> usize {
        ALLOCATION_SLACK + (2 * input.len()).max((self.output)(input))
    }
}

/// How far a single allocation may exceed twice the input size. The tests print the actual values.
pub const ALLOCATION_SLACK: usize = 4 << 10;

/// The output size of a decoder that does not decompress.
pub fn no_output(_input: &[u8]) -> usize {
    0
}

impl MemoryLimit {
    /// Twice the input, plus the text of an error.
    pub const TWICE: MemoryLimit = MemoryLimit { factor: 2, fixed: 1024 };

    pub fn bound(self, input: usize) -> usize {
        self.factor * input + self.fixed
    }
}

pub fn target(name: &str) -> Option<&'static FuzzTarget> {
    TARGETS.iter().find(|target| target.name == name)
}
