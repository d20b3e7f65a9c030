//! Random fault injection, repeatable with a seed: kills ([`KillRounds`]) or a mix of all faults ([`FaultRounds`]).
//! [`Churn`] changes ranges at random, and [`KeyReplacement`] replaces the encryption keys.

mod churn;
mod fault_rounds;
mod key_replacement;
mod kills;

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

pub use churn::{Churn, ChurnConfig, ChurnCounts};
pub use fault_rounds::{CLOCK_JUMP, FaultKind, FaultRounds};
pub use key_replacement::KeyReplacement;
pub use kills::{KillRounds, Victims};

const SEED_VARIABLE: &str = "ELASTICKV_SEED";

/// Random delay before and during a fault, so that faults hit different phases of a batch or an election.
const MAX_DELAY_MS: u64 = 400;

/// Returns the seed from the environment, or a new seed. Prints the seed, so that a failed run can be repeated.
pub fn seed() -> u64 {
    let given = std::env::var(SEED_VARIABLE).ok().and_then(|text| text.parse().ok());
    let seed = given.unwrap_or_else(rand::random);
    println!("{SEED_VARIABLE}={seed}");
    seed
}

async fn delay(random: &mut StdRng) {
    tokio::time::sleep(Duration::from_millis(random.random_range(0..MAX_DELAY_MS))).await;
}
