//! Runs a decoder with generated inputs, and checks that it does not panic or exceed its memory limits.

use std::panic::{AssertUnwindSafe, catch_unwind};

use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::meter::{Allocator, MemoryUse, measure};
use crate::{ALLOCATION_SLACK, FuzzTarget, mutate};

/// The maximum number of input bytes that an error message shows.
const MAX_SHOWN_BYTES: usize = 64 << 10;

/// One of this many inputs is derived from a memory-intensive input. These inputs are long, so they are used rarely.
const COSTLY_ONE_IN: u64 = 1000;

/// The highest memory use of a target.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PeakUsage {
    /// How far the largest allocation exceeds twice the input size. If the output is larger, its size is used instead.
    pub excess_bytes: usize,
    /// The peak of the total memory in use, in percent of the limit.
    pub percent_of_limit: usize,
}

/// Runs a target with this many inputs. The same seed creates the same inputs.
///
/// # Errors
///
/// Returns the first input, in hex, that makes the decoder panic or use too much memory.
pub fn drive(target: &FuzzTarget, inputs: u64, seed: u64, memory: &Allocator) -> Result<PeakUsage, String> {
    let seeds = (target.seeds)();
    let mut peak = PeakUsage::default();
    let mut feed = |input: &[u8]| -> Result<(), String> {
        let usage = feed(target, input, memory)?;
        let allowed = target.largest(input) - ALLOCATION_SLACK;
        peak.excess_bytes = peak.excess_bytes.max(usage.largest.saturating_sub(allowed));
        peak.percent_of_limit =
            peak.percent_of_limit.max(100 * usage.peak / target.memory.bound(input.len()));
        Ok(())
    };
    let costly = (target.costly)();
    for input in seeds.iter().chain(&costly) {
        feed(input)?;
    }
    let mut random = StdRng::seed_from_u64(seed);
    for number in 1..=inputs {
        let from = if number % COSTLY_ONE_IN == 0 { &costly } else { &seeds };
        feed(&mutate::input(from, &mut random))?;
    }
    Ok(peak)
}

/// Runs a target with one input and returns its memory use.
///
/// # Errors
///
/// Returns the input, in hex, if the decoder panics or uses too much memory.
pub fn feed(target: &FuzzTarget, input: &[u8], memory: &Allocator) -> Result<MemoryUse, String> {
    let (outcome, usage) = measure(memory, || catch_unwind(AssertUnwindSafe(|| (target.decode)(input))));
    let shown = input.get(..MAX_SHOWN_BYTES).unwrap_or(input);
    let describe_input = || format!("{}: {} bytes, {}", target.name, input.len(), hex::encode(shown));
    if outcome.is_err() {
        return Err(format!("panic on {}", describe_input()));
    }
    let (requested, limit) = (usage.largest, target.largest(input));
    if requested > limit {
        return Err(format!(
            "one allocation of {requested} bytes, the limit is {limit}: {}",
            describe_input()
        ));
    }
    let (in_use, limit) = (usage.peak, target.memory.bound(input.len()));
    if in_use > limit {
        return Err(format!("{in_use} bytes in use, the limit is {limit}: {}", describe_input()));
    }
    Ok(usage)
}
