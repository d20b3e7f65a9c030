//! Optimistic transactions on lists, with validated read sets and lost answers.

use elastickv_check::lists::{Element, Key, Transaction, check};
use elastickv_check::{ClientCall, CommitOutcome, ElapsedNanos, Findings};
use rand::RngExt;
use rand::rngs::StdRng;

use crate::store::{CommitNumber, SimulatedStore};
use crate::{assert_found, assert_no_findings};

const CLIENTS: usize = 8;
const KEYS: u64 = 6;
const STEPS: usize = 1_500;

/// Number of commits after which a version counts as old.
const OLD_VERSION_AGE: u64 = 40;

/// On average, one of this many calls gets no answer.
const LOST_RESPONSE_ONE_IN: u32 = 12;

/// A bug of the simulated store. The bug happens once in a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ListBug {
    /// A transaction commits although its read set has changed.
    NoValidation,
    /// A read-only transaction gets an old snapshot.
    StaleSnapshot,
    /// After a lost answer, the commit is sent again. It conflicts with its first attempt and is reported as aborted.
    ForgottenRequest,
    /// After a lost answer, the commit is sent again and applied twice.
    AppliedTwice,
    /// A commit is acknowledged but not applied.
    LostCommit,
    /// A commit is acknowledged, but one of its keys is not written.
    PartialCommit,
    /// A commit is applied, but it is reported as aborted.
    AbortedButApplied,
}

enum TransactionPhase {
    Idle,
    /// The transaction has read its snapshot.
    Reading(Transaction, CommitNumber),
    /// The transaction has committed, and its answer is on the way.
    Answered(Transaction),
}

struct ListSimulation {
    random: StdRng,
    bug: Option<ListBug>,
    steps_before_bug: usize,
    injected: bool,
    time: u64,
    element: u64,
    store: SimulatedStore<Vec<Element>>,
    /// Commits that arrive after their clients have given up.
    late: Vec<(Transaction, CommitNumber)>,
    history: Vec<Transaction>,
}

fn run(bug: Option<ListBug>, mut random: StdRng) -> (Findings, bool) {
    let steps_before_bug = random.random_range(100..STEPS / 2);
    let mut simulation = ListSimulation {
        random,
        bug,
        steps_before_bug,
        injected: false,
        time: 0,
        element: 0,
        store: SimulatedStore::default(),
        late: Vec::new(),
        history: Vec::new(),
    };
    let mut clients: Vec<_> = (0..CLIENTS).map(|_| TransactionPhase::Idle).collect();
    for _ in 0..STEPS {
        let client = simulation.random.random_range(0..CLIENTS);
        let phase = std::mem::replace(&mut clients[client], TransactionPhase::Idle);
        clients[client] = simulation.step(client as u32, phase);
        simulation.apply_late();
    }
    simulation.finish(clients);
    (check(&simulation.history), simulation.injected)
}

impl ListSimulation {
    fn step(&mut self, client: u32, phase: TransactionPhase) -> TransactionPhase {
        self.time += 10;
        self.steps_before_bug = self.steps_before_bug.saturating_sub(1);
        match phase {
            TransactionPhase::Idle => self.begin(client),
            TransactionPhase::Reading(transaction, at) => {
                TransactionPhase::Answered(self.commit(transaction, at))
            }
            TransactionPhase::Answered(mut transaction) => {
                transaction.call.ended = ElapsedNanos(self.time);
                self.history.push(transaction);
                TransactionPhase::Idle
            }
        }
    }

    /// Whether the bug happens now.
    fn bug_happens(&mut self, bug: ListBug) -> bool {
        let bug_happens = self.bug == Some(bug) && self.steps_before_bug == 0 && !self.injected;
        self.injected |= bug_happens;
        bug_happens
    }

    fn begin(&mut self, client: u32) -> TransactionPhase {
        let call = ClientCall::committed(client, self.time, self.time);
        let first = self.random.random_range(0..KEYS);
        let keys: Vec<_> = (0..self.random.random_range(1..=3)).map(|more| (first + more) % KEYS).collect();
        let appended = self.random.random_range(0..=keys.len());
        let mut at = self.store.newest();
        if appended == 0 && self.overwritten_long_ago(keys[0]) && self.bug_happens(ListBug::StaleSnapshot) {
            at = self.commits_ago(OLD_VERSION_AGE);
        }
        let reads = keys.iter().map(|&key| (Key(key), self.store.read(key, at))).collect();
        let appends = keys[..appended].iter().map(|&key| {
            self.element += 1;
            (Key(key), Element(self.element))
        });
        let appends = appends.collect();
        TransactionPhase::Reading(Transaction { call, reads, appends }, at)
    }

    fn commits_ago(&self, commits: u64) -> CommitNumber {
        CommitNumber(self.store.newest().0.saturating_sub(commits))
    }

    /// Whether the key was overwritten a long time ago. If so, the writer has already received its answer.
    fn overwritten_long_ago(&self, key: u64) -> bool {
        let (old, less_old) = (self.commits_ago(OLD_VERSION_AGE), self.commits_ago(OLD_VERSION_AGE / 2));
        self.store.read(key, old) != self.store.read(key, less_old)
    }

    fn commit(&mut self, mut transaction: Transaction, at: CommitNumber) -> Transaction {
        if transaction.appends.is_empty() {
            return transaction;
        }
        if !self.random.random_ratio(1, LOST_RESPONSE_ONE_IN) {
            transaction.call.outcome = self.try_commit(&transaction, at);
            return transaction;
        }
        transaction.call.outcome = CommitOutcome::Unknown;
        match self.random.random_range(0..3) {
            0 => {}
            1 => self.late.push((transaction.clone(), at)),
            _ => {
                let first = self.try_commit(&transaction, at);
                if first == CommitOutcome::Committed && self.bug_happens(ListBug::ForgottenRequest) {
                    transaction.call.outcome = CommitOutcome::Aborted;
                } else if first == CommitOutcome::Committed && self.bug_happens(ListBug::AppliedTwice) {
                    self.append(&transaction, self.store.newest());
                }
            }
        }
        transaction
    }

    fn try_commit(&mut self, transaction: &Transaction, at: CommitNumber) -> CommitOutcome {
        let keys = || transaction.reads.iter().map(|(key, _)| key.0);
        if keys().all(|key| self.store.written(key) <= at) {
            if transaction.call.outcome == CommitOutcome::Committed && self.bug_happens(ListBug::LostCommit) {
                return CommitOutcome::Committed;
            }
            let mut applied = transaction.clone();
            if applied.appends.len() > 1 && self.bug_happens(ListBug::PartialCommit) {
                applied.appends.pop();
            }
            self.append(&applied, at);
            return CommitOutcome::Committed;
        }
        if transaction.call.outcome == CommitOutcome::Unknown {
            return CommitOutcome::Aborted;
        }
        let overwritten = transaction.appends.iter().any(|(key, _)| self.store.written(key.0) > at);
        if overwritten && self.bug_happens(ListBug::NoValidation) {
            self.append(transaction, at);
            return CommitOutcome::Committed;
        }
        if self.bug_happens(ListBug::AbortedButApplied) {
            self.append(transaction, self.store.newest());
        }
        CommitOutcome::Aborted
    }

    /// Reads each list as of commit `at`, appends the new element, and writes the result.
    fn append(&mut self, transaction: &Transaction, at: CommitNumber) {
        let writes = transaction.appends.iter().map(|&(key, element)| {
            let mut list = self.store.read(key.0, at);
            list.push(element);
            (key.0, list)
        });
        self.store.write(writes.collect());
    }

    fn apply_late(&mut self) {
        if !self.late.is_empty() && self.random.random_ratio(1, 20) {
            let (transaction, at) = self.late.remove(0);
            self.try_commit(&transaction, at);
        }
    }

    /// Finishes all running transactions and then reads all keys.
    fn finish(&mut self, clients: Vec<TransactionPhase>) {
        for (client, mut phase) in clients.into_iter().enumerate() {
            while !matches!(phase, TransactionPhase::Idle) {
                phase = self.step(client as u32, phase);
            }
        }
        self.time += 10;
        let call = ClientCall::committed(0, self.time, self.time + 1);
        let at = self.store.newest();
        let reads = (0..KEYS).map(|key| (Key(key), self.store.read(key, at))).collect();
        self.history.push(Transaction { call, reads, appends: Vec::new() });
    }
}

#[test]
fn correct_store_has_no_findings() {
    assert_no_findings(|random| run(None, random));
}

#[test]
fn single_bugs_are_found() {
    // This bug overwrites an append. If that append has an unknown outcome, the checker cannot detect the loss.
    assert_found("no validation", 90, |random| run(Some(ListBug::NoValidation), random));
    let always_found = [
        ListBug::StaleSnapshot,
        ListBug::ForgottenRequest,
        ListBug::AppliedTwice,
        ListBug::LostCommit,
        ListBug::PartialCommit,
        ListBug::AbortedButApplied,
    ];
    for bug in always_found {
        assert_found(&format!("{bug:?}"), 100, |random| run(Some(bug), random));
    }
}
