//! Tests of the checkers with a small simulated store.
//!
//! If the store is correct, a checker must never report an anomaly. Other runs inject a bug into the store. Most bugs
//! must be found in every run. Some bugs are not always visible to a client. For these bugs, the test requires a
//! minimum detection rate.

#![allow(clippy::indexing_slicing, clippy::print_stdout, reason = "tests may panic and print their results")]

mod bank;
mod lists;
mod registers;
mod store;
mod timestamps;

use elastickv_check::Findings;
use rand::SeedableRng;
use rand::rngs::StdRng;

const CORRECT_RUNS: u64 = 120;
const FAULTY_RUNS: u64 = 40;

/// The result of a run, and whether the bug happened.
type SimulationResult = (Findings, bool);

fn assert_no_findings(run: impl Fn(StdRng) -> SimulationResult) {
    for seed in 0..CORRECT_RUNS {
        let (findings, injected) = run(StdRng::seed_from_u64(seed));
        assert!(!injected && findings.is_clean(), "seed {seed}: {findings}");
    }
}

/// Runs the simulation with a bug. The checker must find the bug in at least `min_percent` of the affected runs.
fn assert_found(bug: &str, min_percent: usize, run: impl Fn(StdRng) -> SimulationResult) {
    let runs: Vec<_> = (0..FAULTY_RUNS).map(|seed| run(StdRng::seed_from_u64(seed))).collect();
    let injected = runs.iter().filter(|(_, injected)| *injected).count();
    let found = runs.iter().filter(|(findings, injected)| *injected && !findings.is_clean()).count();
    println!("{bug}: injected in {injected} of {FAULTY_RUNS} runs, found in {found}");
    assert!(injected * 10 >= runs.len() * 9, "{bug} took effect in {injected} runs only");
    assert!(found * 100 >= injected * min_percent, "{bug} was found in {found} of {injected} runs");
}
