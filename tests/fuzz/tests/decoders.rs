//! Runs each decoder with 10,000 inputs, or 100,000 in the long version.

use elastickv_fuzz::drive::{PeakUsage, drive};
use elastickv_fuzz::meter::{self, Allocator};
use elastickv_fuzz::{ALLOCATION_SLACK, TARGETS};

#[global_allocator]
static MEMORY: Allocator = meter::allocator();

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// All cases are in one test. Separate tests would run in parallel and disturb each other's memory measurements.
#[test]
fn decoders_never_panic_or_exceed_their_memory_limits() {
    let is_full = std::env::var("ELASTICKV_SCALE").is_ok_and(|scale| scale == "full");
    let inputs = setting("ELASTICKV_INPUTS").unwrap_or(if is_full { 100_000 } else { 10_000 });
    let seed = setting("ELASTICKV_SEED").unwrap_or(1);
    let mut failed = Vec::new();
    for target in TARGETS {
        match drive(target, inputs, seed, &MEMORY) {
            Ok(PeakUsage { excess_bytes, percent_of_limit }) => println!(
                "{}: {inputs} inputs, largest allocation {excess_bytes} of {ALLOCATION_SLACK} bytes \
                 above twice the input, {percent_of_limit} % of the total limit in use",
                target.name
            ),
            Err(error) => failed.push(error),
        }
    }
    assert!(failed.is_empty(), "ELASTICKV_SEED={seed}\n{}", failed.join("\n"));
}
