//! Applies random commands to two replicas and checks invariants.
//!
//! At random times, one replica restarts, crashes or installs a snapshot of the other replica. After a crash, it
//! replays the lost entries from the log. The two replicas have to stay equal. Another test hides one part of the state
//! from the planner and checks that an invariant then fails.

use std::collections::BTreeSet;

use elastickv_fsm::*;

use crate::support::invariants::Invariants;
use crate::support::random::{CommandGenerator, HiddenState};
use crate::support::{Logged, TestReplica};

const SEEDS: u64 = 60;
const ENTRIES: u64 = 400;

#[derive(Default, Debug)]
struct Stats {
    fully_encrypted: u64,
    rejections: BTreeSet<u32>,
    retired: u64,
    wrong_forms: u64,
    restarts: u64,
}

/// Runs one seed. Returns the first violated invariant.
fn run(seed: u64, hidden: HiddenState, stats: &mut Stats) -> Result<(), String> {
    let mut generator = CommandGenerator::new(seed);
    let (mut steady, mut restarted) = (TestReplica::default(), TestReplica::default());
    let mut rules = Invariants::default();
    for _ in 0..ENTRIES {
        if generator.below(60) == 0 {
            steady.append(Logged::Membership);
            restarted.append(Logged::Membership);
        }
        let (form, command) = generator.entry(steady.state());
        let index = steady.next_index();
        let decision = steady.apply_hiding(hidden, form, &command);
        rules
            .check(form, &command, &decision, steady.state())
            .map_err(|broken| format!("at {index}: {broken}"))?;
        if let CommandAnswer::Registered(Err(rejection)) | CommandAnswer::Done(Err(rejection)) =
            &decision.answer
        {
            stats.rejections.insert(rejection.code());
        }
        stats.wrong_forms += u64::from(matches!(decision.answer, CommandAnswer::WrongForm(_)));
        if hidden != HiddenState::Nothing {
            continue;
        }
        assert_eq!(decision, restarted.apply(form, &command), "seed {seed}, entry {index}");
        match generator.below(24) {
            0..=1 => restarted.restart(),
            2 => steady.install_into(&mut restarted),
            3 => restarted.crash(generator.below(101)),
            4..=5 => restarted.persist(),
            _ => continue,
        }
        stats.restarts += 1;
        let in_memory = (restarted.applied.clone(), restarted.tables.clone());
        assert_eq!(in_memory, restarted.stored(), "seed {seed}, entry {index}");
        assert_eq!(restarted.control().fingerprint(), steady.control().fingerprint());
        assert_eq!(restarted.state(), steady.state());
    }
    let control = steady.control();
    stats.fully_encrypted += u64::from(control.stage.as_str() == "fully-encrypted");
    stats.retired += control.keys.iter().filter(|(_, row)| row.state.is_retired()).count() as u64;
    Ok(())
}

#[test]
fn random_commands_keep_the_invariants() {
    let mut stats = Stats::default();
    for seed in 0..SEEDS {
        run(seed, HiddenState::Nothing, &mut stats).unwrap_or_else(|broken| panic!("seed {seed}: {broken}"));
    }
    // The test is only meaningful if operations succeed and every stage is reached.
    assert!(stats.fully_encrypted > SEEDS / 4 && stats.rejections.len() >= 17, "{stats:?}");
    assert!(stats.retired > SEEDS && stats.wrong_forms > SEEDS && stats.restarts > 10 * SEEDS, "{stats:?}");
}

#[test]
fn control_hidden_state_violates_an_invariant() {
    let rules = [
        HiddenState::Registry,
        HiddenState::Membership,
        HiddenState::Running,
        HiddenState::History,
        HiddenState::Cutover,
        HiddenState::Floor,
        HiddenState::Stage,
        HiddenState::UsedKeys,
    ];
    for hidden in rules {
        let violated = (0..SEEDS).any(|seed| run(seed, hidden, &mut Stats::default()).is_err());
        assert!(violated, "no invariant is violated without {hidden:?}");
    }
}
