//! Runs random locking transactions and plain writes, and compares the results with a simple model.
//!
//! The test runs on both storage engines, with restarts. The model keeps all versions of all keys, the locks
//! and the ended transactions.

use std::collections::BTreeMap;

use elastickv_engine::model::ModelEngine;
use elastickv_engine::test_support::{TempLsmEngine, TestEngine};
use elastickv_mvcc::{CleartextCipher, RowReader};
use elastickv_sys::random::SharedRandom;
use elastickv_test_support::random::SeededRandom;
use elastickv_types::*;

use super::replica::TestReplica;
use crate::*;

const SEEDS: u64 = 40;
const OPERATIONS: u64 = 400;
const KEYS: [&str; 5] = ["a", "a\0", "b", "bb", "c"];

type Key = &'static str;
type Value = Option<u64>;

fn at(ms: u64) -> Timestamp {
    Timestamp::from_unix_ms(ms)
}

#[derive(Clone, Debug)]
enum Operation {
    Write(Vec<(Key, Value)>),
    PreWrite { start: u64, expires: u64, list: Vec<(Key, Value)> },
    Commit { start: u64, keys: Vec<Key> },
    RollBack { start: u64 },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    Done,
    /// The transaction was committed at this time.
    Committed(u64),
    /// The number of keys that have a conflict.
    Conflicts(usize),
    /// The transaction has ended, or does not hold the lock.
    NotHeld,
}

#[derive(Clone, Copy, Debug)]
struct Lock {
    start: u64,
    expires: u64,
    value: Value,
}

#[derive(Default)]
struct Model {
    versions: BTreeMap<Key, BTreeMap<u64, Value>>,
    locks: BTreeMap<Key, Lock>,
    /// For each ended transaction, its commit time, or `None` if it was rolled back.
    ended: BTreeMap<u64, Option<u64>>,
}

impl Model {
    fn value_at(&self, key: Key, now: u64) -> Value {
        self.versions.get(key)?.range(..=now).next_back().and_then(|(_, value)| *value)
    }

    fn newest(&self, key: Key) -> u64 {
        self.versions.get(key).and_then(|versions| versions.keys().next_back().copied()).unwrap_or(0)
    }

    fn end(&mut self, start: u64, committed: Option<u64>) {
        self.locks.retain(|_, lock| lock.start != start);
        self.ended.insert(start, committed);
    }

    /// Returns two lists: the expired transactions, and the keys that are locked by other transactions.
    fn conflicts(&self, keys: &[(Key, Value)], now: u64, own: Option<u64>) -> (Vec<u64>, Vec<Key>) {
        let (mut expired, mut blocked) = (Vec::new(), Vec::new());
        for (key, _) in keys {
            match self.locks.get(key) {
                Some(lock) if Some(lock.start) == own || expired.contains(&lock.start) => {}
                Some(lock) if lock.expires <= now => expired.push(lock.start),
                Some(_) => blocked.push(*key),
                None => {}
            }
        }
        (expired, blocked)
    }

    fn perform(&mut self, operation: &Operation, now: u64) -> Outcome {
        match operation {
            Operation::Write(list) => {
                let (expired, blocked) = self.conflicts(list, now, None);
                if !blocked.is_empty() {
                    return Outcome::Conflicts(1);
                }
                expired.into_iter().for_each(|start| self.end(start, None));
                for (key, value) in list {
                    self.versions.entry(key).or_default().insert(now, *value);
                }
                Outcome::Done
            }
            Operation::PreWrite { start, expires, list } => {
                if self.ended.contains_key(start) {
                    return Outcome::NotHeld;
                }
                let (expired, mut blocked) = self.conflicts(list, now, Some(*start));
                let changed = list.iter().map(|(key, _)| *key).filter(|key| self.newest(key) > *start);
                let changed: Vec<_> = changed.filter(|key| !blocked.contains(key)).collect();
                blocked.extend(changed);
                if !blocked.is_empty() {
                    return Outcome::Conflicts(blocked.len());
                }
                expired.into_iter().for_each(|start| self.end(start, None));
                for (key, value) in list {
                    self.locks.insert(key, Lock { start: *start, expires: *expires, value: *value });
                }
                Outcome::Done
            }
            Operation::Commit { start, keys } => match self.ended.get(start) {
                Some(Some(committed)) => Outcome::Committed(*committed),
                Some(None) => Outcome::NotHeld,
                None => self.commit(*start, keys, now),
            },
            Operation::RollBack { start } => match self.ended.get(start) {
                Some(Some(_)) => Outcome::NotHeld,
                _ => {
                    self.end(*start, None);
                    Outcome::Done
                }
            },
        }
    }

    fn commit(&mut self, start: u64, keys: &[Key], now: u64) -> Outcome {
        let own: BTreeMap<_, _> = self.locks.iter().filter(|(_, lock)| lock.start == start).collect();
        if own.is_empty() || keys.iter().any(|key| !own.contains_key(key)) {
            return Outcome::NotHeld;
        }
        let values: Vec<_> = own.into_iter().map(|(key, lock)| (*key, lock.value)).collect();
        for (key, value) in values {
            self.versions.entry(key).or_default().insert(now, value);
        }
        self.end(start, Some(now));
        Outcome::Committed(now)
    }
}

fn stored_value_at(replica: &TestReplica<impl TestEngine>, key: Key, now: u64) -> Value {
    let view = replica.store.engine().view().unwrap();
    let rows = RowReader { view: &*view, keyspace: &replica.rows, cipher: &CleartextCipher, oldest: at(0) };
    let found = rows.get(key.as_bytes(), at(now)).unwrap()?;
    Some(u64::from_be_bytes(found.value[..].try_into().unwrap()))
}

fn mutations(list: &[(Key, Value)]) -> Mutations {
    let mut built = MutationsBuilder::default();
    for (key, value) in list {
        let key = key.as_bytes();
        let pushed = match value {
            Some(value) => built.push(Mutation::Put { key, value: &value.to_be_bytes(), expire_at: 0 }),
            None => built.push(Mutation::Delete { key }),
        };
        pushed.unwrap();
    }
    built.build()
}

fn command(operation: &Operation, now: Timestamp) -> Command {
    match operation {
        Operation::Write(list) => {
            let write = Write { commit_ts: now, request_id: None, reads: None, mutations: mutations(list) };
            Command::WriteBatch(WriteBatch { writes: Writes::of(&[write]), ..WriteBatch::default() })
        }
        Operation::PreWrite { start, expires, list } => Command::PreWrite(PreWriteCommand {
            at: now,
            start_ts: at(*start),
            expires_at: UnixMillis::new(*expires),
            mutations: mutations(list),
        }),
        Operation::Commit { start, keys } => {
            let keys = KeyList::of(keys.iter().map(|key| key.as_bytes())).unwrap();
            Command::Resolve(ResolveCommand { start_ts: at(*start), at: now, commit: true, keys })
        }
        Operation::RollBack { start } => {
            let keys = KeyList::default();
            Command::Resolve(ResolveCommand { start_ts: at(*start), at: now, commit: false, keys })
        }
    }
}

fn outcome_of(answer: CommandAnswer) -> Outcome {
    let is_not_held = |rejection: &LockRejection| {
        use LockRejection::*;
        matches!(rejection, AlreadyEnded { .. } | NotUnderWay { .. } | NotLocked { .. })
    };
    match answer {
        CommandAnswer::Writes(writes) if writes[0].is_ok() => Outcome::Done,
        CommandAnswer::Writes(_) => Outcome::Conflicts(1),
        CommandAnswer::PreWritten(Ok(()))
        | CommandAnswer::Resolved(Ok(TransactionResolution::RolledBack { .. })) => Outcome::Done,
        CommandAnswer::Resolved(Ok(TransactionResolution::Committed(written))) => {
            Outcome::Committed(written.commit_ts.unix_ms())
        }
        CommandAnswer::PreWritten(Err(rejections)) if rejections.iter().any(is_not_held) => Outcome::NotHeld,
        CommandAnswer::PreWritten(Err(rejections)) => Outcome::Conflicts(rejections.len()),
        CommandAnswer::Resolved(Err(rejection)) if is_not_held(&rejection) => Outcome::NotHeld,
        other => panic!("{other:?}"),
    }
}

/// Generates mostly valid operations. Some operations are duplicates, are delayed or cause conflicts.
struct OperationGenerator {
    rng: SharedRandom,
    starts: Vec<u64>,
    values: u64,
}

impl OperationGenerator {
    fn below(&self, limit: u64) -> u64 {
        self.rng.u64() % limit
    }

    fn list(&mut self) -> Vec<(Key, Value)> {
        let mut keys = KEYS.to_vec();
        let count = 1 + self.below(3);
        let mut list = Vec::new();
        for _ in 0..count {
            let key = keys.swap_remove(self.below(keys.len() as u64) as usize);
            self.values += 1;
            list.push((key, (self.below(4) > 0).then_some(self.values)));
        }
        list
    }

    /// Returns the start time of a recent or a new transaction.
    fn start(&mut self, now: u64) -> u64 {
        let recent = self.starts.len().min(4) as u64;
        match self.below(recent + 1) {
            0 => {
                self.starts.push(now - 1);
                now - 1
            }
            back => self.starts[self.starts.len() - back as usize],
        }
    }

    fn operation(&mut self, model: &Model, now: u64) -> Operation {
        match self.below(10) {
            0..2 => Operation::Write(self.list()),
            2..6 => {
                let expires = now + self.below(60);
                Operation::PreWrite { start: self.start(now), expires, list: self.list() }
            }
            6..9 => {
                let start = self.start(now);
                let own = model.locks.iter().filter(|(_, lock)| lock.start == start).map(|(key, _)| *key);
                let mut keys: Vec<Key> = own.filter(|_| self.below(2) == 0).collect();
                if self.below(8) == 0 {
                    keys.push(KEYS[self.below(5) as usize]);
                }
                Operation::Commit { start, keys }
            }
            _ => Operation::RollBack { start: self.start(now) },
        }
    }
}

#[derive(Default, Debug)]
struct Stats {
    outcome_of: BTreeMap<String, u64>,
    expired_rollbacks: u64,
    restarts: u64,
}

/// Runs one seed. Returns the first difference from the model.
fn run<S: TestEngine>(seed: u64, rules: PlanningRules, stats: &mut Stats) -> Result<(), String> {
    let mut generator = OperationGenerator { rng: SeededRandom::shared(seed), starts: Vec::new(), values: 0 };
    let (mut model, mut replica) = (Model::default(), TestReplica::<S>::new(GroupId::CONTROL, rules));
    let mut now = 1;
    for number in 0..OPERATIONS {
        now += 1 + generator.below(9);
        let operation = generator.operation(&model, now);
        let held = model.locks.len();
        let answer = replica.apply(&[command(&operation, at(now))]).remove(0);
        let (expected, found) = (model.perform(&operation, now), outcome_of(answer));
        if expected != found {
            return Err(format!("operation {number}, {operation:?}: {found:?} instead of {expected:?}"));
        }
        if matches!(operation, Operation::Write(_)) && model.locks.len() < held {
            stats.expired_rollbacks += 1;
        }
        let kind = format!("{operation:?}").split([' ', '(']).next().unwrap().to_owned();
        let how = format!("{expected:?}").split('(').next().unwrap().to_owned();
        *stats.outcome_of.entry(format!("{kind} {how}")).or_default() += 1;
        for key in KEYS {
            let then = now - generator.below(now);
            let (expected, found) = (model.value_at(key, then), stored_value_at(&replica, key, then));
            if expected != found {
                return Err(format!("after {number}, {operation:?}: {key:?} is {found:?}, not {expected:?}"));
            }
        }
        let locked = replica.tables.locks.statistics();
        if locked.keys != model.locks.len() {
            return Err(format!("after {number}: {locked:?}, but the model has {} locks", model.locks.len()));
        }
        let first = model.locks.values().map(|lock| lock.expires).min();
        assert_eq!(locked.first.map(|lock| lock.expires_at.get()), first, "after {number}");
        if generator.below(40) == 0 {
            replica.restart();
            stats.restarts += 1;
        }
    }
    Ok(())
}

fn all<S: TestEngine>(seeds: u64) {
    let mut stats = Stats::default();
    for seed in 0..seeds {
        run::<S>(seed, PlanningRules::default(), &mut stats)
            .unwrap_or_else(|difference| panic!("seed {seed}: {difference}"));
    }
    // The test is only meaningful if every kind of result occurs.
    for kind in ["Write Done", "Write Conflicts", "PreWrite Done", "PreWrite Conflicts", "PreWrite NotHeld"] {
        assert!(stats.outcome_of.get(kind).is_some_and(|count| *count > seeds), "{kind}: {stats:?}");
    }
    for kind in ["Commit Committed", "Commit NotHeld", "RollBack Done", "RollBack NotHeld"] {
        assert!(stats.outcome_of.get(kind).is_some_and(|count| *count > seeds / 2), "{kind}: {stats:?}");
    }
    assert!(stats.expired_rollbacks > seeds && stats.restarts > seeds, "{stats:?}");
}

#[test]
fn transactions_match_the_model() {
    all::<ModelEngine>(SEEDS);
}

#[test]
fn transactions_match_the_model_with_the_real_engine() {
    all::<TempLsmEngine>(SEEDS / 5);
}

#[test]
fn control_without_locks_the_results_differ_from_the_model() {
    let rules = PlanningRules::without(PlanningRule::Locks);
    assert!((0..SEEDS).any(|seed| run::<ModelEngine>(seed, rules, &mut Stats::default()).is_err()));
}
