//! Tests of the preflight checks: one test per check, and properties that hold for all checks.

use std::sync::LazyLock;

use elastickv_fsm::Fingerprint;
use proptest::prelude::*;

use super::*;
use crate::GateVerdict::{Blocks, NotAsked, Passes, Warns};
use crate::preflight::{ForBootstrap, ForStorage, GateProof, judge};

const GATES: [Gate; 5] =
    [Gate::Bootstrap, Gate::EnableStorage, Gate::EnableRaft, Gate::Rotate(Purpose::Raft), Gate::Rewrap];

/// A bootstrapped cluster with three voters and a learner. All members are healthy.
#[derive(Clone)]
struct Case {
    view: ClusterView,
    reports: Vec<MemberReport>,
}

impl Case {
    async fn new() -> Self {
        let sim = Sim::after(OperationKind::Bootstrap, 4).await;
        let (view, mut reports) = sim.ops[0].ask_all_members().await.unwrap();
        reports.sort_by_key(|report| report.member.name.clone());
        for report in &mut reports {
            (report.asked_ms, report.took) = (1_000_000, Duration::ZERO);
            let facts = report.answer.as_mut().unwrap();
            (facts.unix_ms, facts.probe) = (1_000_000, KekProbeResult::Unwrapped);
        }
        Self { view, reports }
    }

    fn facts(&mut self, position: usize) -> &mut MemberCapabilities {
        self.reports[position].answer.as_mut().unwrap()
    }

    fn judge(&self, gate: Gate) -> Judgement {
        judge(gate, &self.view, &self.reports, 0)
    }

    /// The result of a check for one member.
    fn found(&self, gate: Gate, check: GateCheck, position: usize) -> (GateVerdict, Option<GateProblem>) {
        let judgement = self.judge(gate);
        let name = &self.reports[position].member.name;
        let mut of =
            judgement.findings.iter().filter(|it| it.check == check && it.member.as_ref() == Some(name));
        let found = of.next().unwrap();
        assert!(of.next().is_none(), "{check:?} has one finding per member");
        (found.verdict, found.problem.clone())
    }

    fn blocker(&self, gate: Gate, check: GateCheck, position: usize) -> GateProblem {
        let (verdict, problem) = self.found(gate, check, position);
        assert_eq!(verdict, Blocks, "{gate:?}, {check:?}");
        problem.unwrap()
    }
}

fn healthy() -> Case {
    static HEALTHY: LazyLock<Case> = LazyLock::new(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.unwrap().block_on(Case::new())
    });
    HEALTHY.clone()
}

/// A healthy cluster, except for the answer of one member.
fn with(position: usize, change: impl FnOnce(&mut MemberCapabilities)) -> Case {
    let mut case = healthy();
    change(case.facts(position));
    case
}

#[test]
fn healthy_members_pass_every_gate() {
    for gate in GATES {
        let judgement = healthy().judge(gate);
        assert!(judgement.passed() && judgement.warnings().next().is_none(), "{judgement:?}");
        assert_eq!(judgement.findings.len(), 2 + 12 * 4, "one per check and member");
        assert_eq!(judgement.cohort.len(), 4);
    }
    let judgement = healthy().judge(Gate::Bootstrap);
    assert!(GateProof::<ForBootstrap>::of(&judgement).is_ok());
    assert!(GateProof::<ForStorage>::of(&judgement).is_err(), "the proof of another gate");
}

#[test]
fn a_member_that_does_not_answer_blocks_every_gate_except_rotation() {
    let mut case = healthy();
    case.reports[2].answer = Err(NoAnswer("connection refused".into()));
    for gate in GATES {
        let expected = if gate.requires_all_members() { Blocks } else { Warns };
        let problem = Some(GateProblem::NoAnswer("connection refused".into()));
        assert_eq!(case.found(gate, GateCheck::Reachable, 2), (expected, problem));
        assert_eq!(case.found(gate, GateCheck::Kek, 2).0, NotAsked);
        assert_eq!(case.judge(gate).cohort.len(), 3);
    }
    assert!(case.judge(Gate::Rotate(Purpose::Storage)).passed());
    let bootstrap = case.judge(Gate::Bootstrap);
    assert!(!bootstrap.may_pass_soon(false) && bootstrap.may_pass_soon(true));
    case.reports[1].answer = Err(NoAnswer("connection refused".into()));
    assert!(!case.judge(Gate::Rotate(Purpose::Storage)).passed(), "no majority answers");
}

#[test]
fn preflight_checks_fail_if_the_wrong_node_answers() {
    let case = with(1, |facts| facts.name = "n9".parse().unwrap());
    let problem = GateProblem::WrongNode { found: "n9".parse().unwrap() };
    assert_eq!(case.blocker(Gate::Bootstrap, GateCheck::Identity, 1), problem);
    let case = with(1, |facts| facts.store = StoreId::from_bytes([9; 16]));
    assert_eq!(case.found(Gate::Rotate(Purpose::Raft), GateCheck::Identity, 1).0, Blocks);
    let case = with(1, |facts| facts.cluster = None);
    assert_eq!(case.blocker(Gate::Bootstrap, GateCheck::Identity, 1), GateProblem::WrongCluster);
    assert_eq!(case.judge(Gate::Bootstrap).cohort.len(), 3, "an unidentified node is not registered");
}

#[test]
fn preflight_checks_fail_if_a_member_does_not_support_the_cluster_version() {
    let case = with(3, |facts| facts.versions = SupportedVersions::new(2, 3));
    let problem = case.blocker(Gate::EnableRaft, GateCheck::Version, 3).to_string();
    assert_eq!(problem, "its build build-1 does not support cluster version 1, only versions 2 to 3");
}

#[test]
fn preflight_checks_fail_if_a_member_lacks_encryption_or_a_kek() {
    let case = with(3, |facts| facts.encryption = false);
    assert_eq!(case.blocker(Gate::Bootstrap, GateCheck::Encryption, 3), GateProblem::EncryptionNotEnabled);
    assert_eq!(case.found(Gate::Bootstrap, GateCheck::Kek, 3).0, NotAsked);
    let case = with(3, |facts| facts.kek = None);
    assert_eq!(case.blocker(Gate::Bootstrap, GateCheck::Encryption, 3), GateProblem::NoKek);
}

#[test]
fn a_leader_without_a_kek_is_the_only_blocker() {
    let mut case = with(0, |facts| facts.encryption = false);
    (0..4).for_each(|position| case.facts(position).probe = KekProbeResult::NotAsked);
    let judgement = case.judge(Gate::Bootstrap);
    let blocking: Vec<_> = judgement.blockers().filter_map(|found| found.member.clone()).collect();
    assert_eq!(blocking, [case.reports[0].member.name.clone()]);
    assert!(judgement.cohort.is_empty() && GateProof::<ForBootstrap>::of(&judgement).is_err());
}

#[test]
fn a_member_must_decrypt_a_probe_to_prove_that_it_has_the_kek() {
    let cases = [
        (KekProbeResult::Mismatch, Blocks),
        (KekProbeResult::NotAsked, Blocks),
        (KekProbeResult::NoKek, Blocks),
        (KekProbeResult::Unavailable("out".into()), Blocks),
        (KekProbeResult::Refused("denied".into()), Blocks),
        (KekProbeResult::UnwrappedByPrevious, Warns),
    ];
    for (probe, expected) in cases {
        for gate in GATES {
            let expected = if gate == Gate::Rewrap { Blocks } else { expected };
            let case = with(2, |facts| facts.probe = probe.clone());
            assert_eq!(case.found(gate, GateCheck::Kek, 2).0, expected, "{probe:?}");
        }
    }
}

/// During the outage, no majority can accept a new key. That problem must be treated as temporary too.
#[test]
fn a_kek_outage_on_all_members_is_temporary() {
    let mut case = healthy();
    (0..4).for_each(|position| case.facts(position).probe = KekProbeResult::Unavailable("away".into()));
    for gate in GATES {
        assert!(!case.judge(gate).passed() && case.judge(gate).may_pass_soon(false), "{gate:?}");
    }
    for permanent in [KekProbeResult::Mismatch, KekProbeResult::Refused("denied".into())] {
        case.facts(2).probe = permanent;
        for gate in GATES {
            assert!(!case.judge(gate).may_pass_soon(false), "{gate:?}");
        }
    }
}

#[test]
fn a_diverged_member_is_a_permanent_blocker_and_a_lagging_member_a_temporary_one() {
    let case = with(2, |facts| facts.fingerprint = Fingerprint::new([0; 32]));
    for gate in GATES {
        assert_eq!(case.found(gate, GateCheck::State, 2).0, Blocks);
        assert!(!case.judge(gate).may_pass_soon(false));
    }
    let case = with(2, |facts| facts.control_index = None);
    assert_eq!(case.found(Gate::EnableRaft, GateCheck::State, 2).0, Blocks);
    assert!(case.judge(Gate::EnableRaft).may_pass_soon(false));
    assert_eq!(case.found(Gate::Rotate(Purpose::Raft), GateCheck::State, 2).0, Warns);
    let case = with(2, |facts| facts.control_index = Some(LogIndex::new(1000)));
    assert_eq!(case.blocker(Gate::EnableRaft, GateCheck::State, 2), GateProblem::StateAhead);
}

#[test]
fn a_cutover_requires_that_all_members_have_unwrapped_the_keys() {
    let case = with(3, |facts| facts.keys.iter_mut().for_each(|held| held.unwrapped = false));
    for gate in GATES {
        let expected = if gate.requires_unwrapped_keys() { Blocks } else { Warns };
        assert_eq!(case.found(gate, GateCheck::Keys, 3).0, expected, "{gate:?}");
    }
    assert!(case.judge(Gate::EnableStorage).may_pass_soon(false));
    // A key that the member does not know is treated as not unwrapped.
    let case = with(3, |facts| facts.keys.clear());
    assert_eq!(case.found(Gate::EnableStorage, GateCheck::Keys, 3).0, Blocks);
}

#[test]
fn short_ids_are_unique_among_current_and_former_members() {
    let mut case = healthy();
    let id = case.reports[1].member.id();
    let colliding = FullNodeId::from_u64(id.get() ^ 1 << 40).unwrap();
    case.view.admitted.insert(colliding);
    let problem = Some(GateProblem::NodeIdCollision { with: colliding });
    for gate in GATES {
        assert_eq!(case.found(gate, GateCheck::ShortId, 1), (Blocks, problem.clone()));
    }
}

#[test]
fn exhausted_epochs_block_every_gate_except_rotation() {
    let set =
        |epoch| with(1, |facts| facts.keys.iter_mut().for_each(|held| held.epoch = LocalEpoch::new(epoch)));
    for gate in GATES {
        let expected = if gate.requires_all_members() { Blocks } else { Warns };
        assert_eq!(set(0xffff).found(gate, GateCheck::Epochs, 1).0, expected);
        assert_eq!(set(0xff01).found(gate, GateCheck::Epochs, 1).0, Warns);
        assert_eq!(set(0xff00).found(gate, GateCheck::Epochs, 1).0, Passes);
    }
    assert!(set(0xffff).judge(Gate::Rotate(Purpose::Raft)).passed());
}

#[test]
fn preflight_checks_fail_on_large_clock_skew_but_not_on_network_latency() {
    let of_gate = |gate, unix_ms, took| {
        let mut case = with(1, |facts| facts.unix_ms = unix_ms);
        case.reports[1].took = Duration::from_millis(took);
        case.found(gate, GateCheck::Clock, 1).0
    };
    let at = |unix_ms, took| of_gate(Gate::EnableRaft, unix_ms, took);
    assert_eq!(at(1_000_400, 0), Passes);
    assert_eq!(at(1_000_600, 0), Warns);
    assert_eq!(at(999_400, 0), Warns);
    assert_eq!(at(1_000_600, 400), Passes);
    assert_eq!(at(1_011_000, 0), Blocks);
    assert_eq!(at(0, 0), Blocks);
    assert_eq!(of_gate(Gate::Rotate(Purpose::Storage), 0, 0), Warns);
}

#[test]
fn preflight_checks_fail_on_an_unsupported_file_system_or_a_full_disk() {
    let case = with(1, |facts| facts.syncs_directories = false);
    assert_eq!(case.found(Gate::Bootstrap, GateCheck::FileSystem, 1).0, Blocks);
    for (free, expected) in [(9, Blocks), (19, Warns), (20, Passes)] {
        let case = with(1, |facts| facts.disk.free = free);
        assert_eq!(case.found(Gate::Bootstrap, GateCheck::Disk, 1).0, expected);
    }
}

#[test]
fn a_membership_change_is_a_temporary_blocker() {
    let mut case = healthy();
    case.view.changing = true;
    for gate in GATES {
        assert!(!case.judge(gate).passed() && case.judge(gate).may_pass_soon(false));
    }
}

/// Adds a problem to a member.
fn add_problem(case: &mut Case, position: usize, problem: u8) {
    let Ok(facts) = &mut case.reports[position].answer else { return };
    match problem {
        0 => case.reports[position].answer = Err(NoAnswer("gone".into())),
        1 => facts.store = StoreId::from_bytes([99; 16]),
        2 => facts.versions = SupportedVersions::new(2, 2),
        3 => facts.encryption = false,
        4 => facts.probe = KekProbeResult::Mismatch,
        5 => facts.fingerprint = Fingerprint::new([1; 32]),
        6 => facts.keys.iter_mut().for_each(|held| held.unwrapped = false),
        7 => facts.keys.iter_mut().for_each(|held| held.epoch = LocalEpoch::EXHAUSTED),
        8 => facts.unix_ms = 0,
        9 => facts.syncs_directories = false,
        _ => facts.disk.free = 0,
    }
}

proptest! {
    /// Problems of one member do not affect the findings about other members. All problems are reported together.
    #[test]
    fn exactly_the_faulty_members_are_reported_as_blockers(
        problems in proptest::collection::vec((0..4usize, 0..11u8), 0..6),
        order in Just([0usize, 1, 2, 3]).prop_shuffle(),
    ) {
        let mut case = healthy();
        problems.iter().for_each(|(position, problem)| add_problem(&mut case, *position, *problem));
        let gate = Gate::EnableRaft;
        let judgement = case.judge(gate);
        let is_faulty = |position: usize| problems.iter().any(|(of, _)| *of == position);
        for (position, report) in case.reports.iter().enumerate() {
            let name = &report.member.name;
            let blocked = judgement.blockers().any(|found| found.member.as_ref() == Some(name));
            prop_assert_eq!(blocked, is_faulty(position), "{}: {:?}", name, judgement);
        }
        prop_assert_eq!(judgement.passed(), problems.is_empty());
        // The result does not depend on the order of the answers.
        let mut shuffled = case.clone();
        shuffled.reports = order.iter().map(|position| case.reports[*position].clone()).collect();
        prop_assert_eq!(shuffled.judge(gate), judgement);
    }

    /// If the checks fail, they still fail after another problem is added.
    #[test]
    fn adding_a_problem_never_makes_failed_checks_pass(
        problems in proptest::collection::vec((0..4usize, 0..11u8), 1..6),
        gate in proptest::sample::select(&GATES[..]),
    ) {
        let mut case = healthy();
        let mut passed = case.judge(gate).passed();
        for (position, problem) in problems {
            // Skip this case: a rotation ignores a member that does not answer, which hides its other problems.
            if problem == 0 && !gate.requires_all_members() {
                continue;
            }
            add_problem(&mut case, position, problem);
            let now = case.judge(gate).passed();
            prop_assert!(passed || !now);
            passed = now;
        }
    }
}
