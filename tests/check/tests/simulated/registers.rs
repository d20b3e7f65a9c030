//! Single puts, deletes and gets, with lost answers and delayed puts.

use elastickv_check::registers::{RegisterAction, RegisterOperation, Value, check};
use elastickv_check::{ClientCall, CommitOutcome, ElapsedNanos, Findings};
use rand::RngExt;
use rand::rngs::StdRng;

use crate::store::{CommitNumber, SimulatedStore};
use crate::{assert_found, assert_no_findings};

const CLIENTS: usize = 6;
const KEYS: u64 = 5;
const STEPS: usize = 3_000;

/// Number of commits after which a version counts as old.
const OLD_VERSION_AGE: u64 = 60;

/// On average, one of this many calls gets no answer.
const LOST_RESPONSE_ONE_IN: u32 = 15;

/// The bug of the simulated store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RegisterBug {
    /// A get returns an old value.
    StaleRead,
    /// A put is acknowledged but not applied.
    LostWrite,
    /// A put is applied again after it was overwritten.
    AppliedTwice,
    /// A put is applied, but it is reported as rejected.
    RefusedButApplied,
}

enum CallPhase {
    Idle,
    Requested(RegisterOperation),
    Answered(RegisterOperation),
}

struct RegisterSimulation {
    random: StdRng,
    bug: Option<RegisterBug>,
    steps_before_bug: usize,
    /// How many times the bug may happen, and how many times it has happened.
    max_injections: usize,
    injected: usize,
    time: u64,
    value: u64,
    store: SimulatedStore<Option<Value>>,
    late: Vec<RegisterOperation>,
    history: Vec<RegisterOperation>,
}

fn run(bug: Option<RegisterBug>, max_injections: usize, mut random: StdRng) -> (Findings, bool) {
    let steps_before_bug = random.random_range(100..STEPS / 2);
    let mut simulation = RegisterSimulation {
        random,
        bug,
        steps_before_bug,
        max_injections,
        injected: 0,
        time: 0,
        value: 0,
        store: SimulatedStore::default(),
        late: Vec::new(),
        history: Vec::new(),
    };
    let mut clients: Vec<_> = (0..CLIENTS).map(|_| CallPhase::Idle).collect();
    for _ in 0..STEPS {
        let client = simulation.random.random_range(0..CLIENTS);
        let phase = std::mem::replace(&mut clients[client], CallPhase::Idle);
        clients[client] = simulation.step(client as u32, phase);
        if !simulation.late.is_empty() && simulation.random.random_ratio(1, 30) {
            let operation = simulation.late.remove(0);
            simulation.apply(&operation);
        }
    }
    for (client, mut phase) in clients.into_iter().enumerate() {
        while !matches!(phase, CallPhase::Idle) {
            phase = simulation.step(client as u32, phase);
        }
    }
    (check(&simulation.history), simulation.injected > 0)
}

impl RegisterSimulation {
    fn step(&mut self, client: u32, phase: CallPhase) -> CallPhase {
        self.time += 10;
        self.steps_before_bug = self.steps_before_bug.saturating_sub(1);
        match phase {
            CallPhase::Idle => CallPhase::Requested(self.request(client)),
            CallPhase::Requested(operation) => CallPhase::Answered(self.respond(operation)),
            CallPhase::Answered(mut operation) => {
                operation.call.ended = ElapsedNanos(self.time);
                self.history.push(operation);
                CallPhase::Idle
            }
        }
    }

    fn bug_happens(&mut self, bug: RegisterBug) -> bool {
        let bug_happens =
            self.bug == Some(bug) && self.steps_before_bug == 0 && self.injected < self.max_injections;
        self.injected += usize::from(bug_happens);
        bug_happens
    }

    fn request(&mut self, client: u32) -> RegisterOperation {
        let call = ClientCall::committed(client, self.time, self.time);
        let action = match self.random.random_range(0..10) {
            0 => RegisterAction::Delete,
            1..3 => {
                self.value += 1;
                RegisterAction::Put(Value(self.value))
            }
            _ => RegisterAction::Get(None),
        };
        RegisterOperation { call, key: self.random.random_range(0..KEYS), action }
    }

    fn respond(&mut self, mut operation: RegisterOperation) -> RegisterOperation {
        if matches!(operation.action, RegisterAction::Get(_)) {
            operation.action = RegisterAction::Get(self.get(operation.key));
            return operation;
        }
        if self.random.random_ratio(1, LOST_RESPONSE_ONE_IN) {
            operation.call.outcome = CommitOutcome::Unknown;
            match self.random.random_range(0..3) {
                0 => {}
                1 => self.late.push(operation),
                _ => self.apply(&operation),
            }
        } else if self.bug_happens(RegisterBug::RefusedButApplied) {
            operation.call.outcome = CommitOutcome::Aborted;
            self.apply(&operation);
        } else if !self.bug_happens(RegisterBug::LostWrite) {
            self.apply(&operation);
            if let Some(old) = self.overwritten_long_ago(operation.key)
                && self.bug_happens(RegisterBug::AppliedTwice)
            {
                self.store.write(vec![(operation.key, old)]);
            }
        }
        operation
    }

    fn get(&mut self, key: u64) -> Option<Value> {
        let now = self.store.read(key, self.store.newest());
        match self.overwritten_long_ago(key) {
            Some(old) if old.is_some() && self.bug_happens(RegisterBug::StaleRead) => old,
            _ => now,
        }
    }

    /// Returns a value that was replaced a long time ago, so that its replacement has already been acknowledged.
    fn overwritten_long_ago(&self, key: u64) -> Option<Option<Value>> {
        let ago = |commits| Some(CommitNumber(self.store.newest().0.checked_sub(commits)?));
        let old = self.store.read(key, ago(OLD_VERSION_AGE)?);
        (self.store.read(key, ago(OLD_VERSION_AGE / 2)?) != old).then_some(old)
    }

    fn apply(&mut self, operation: &RegisterOperation) {
        let value = match operation.action {
            RegisterAction::Put(value) => Some(value),
            RegisterAction::Delete | RegisterAction::Get(_) => None,
        };
        self.store.write(vec![(operation.key, value)]);
    }
}

#[test]
fn correct_store_has_no_findings() {
    assert_no_findings(|random| run(None, 0, random));
}

#[test]
fn a_single_bug_is_often_found_and_a_repeated_bug_is_always_found() {
    for (bug, at_least) in [
        (RegisterBug::StaleRead, 90),
        (RegisterBug::LostWrite, 30),
        (RegisterBug::AppliedTwice, 30),
        (RegisterBug::RefusedButApplied, 30),
    ] {
        assert_found(&format!("{bug:?}"), at_least, |random| run(Some(bug), 1, random));
        assert_found(&format!("{bug:?}, repeated"), 100, |random| run(Some(bug), 20, random));
    }
}
