//! Runs random writes, garbage collections, pins and restarts on both engines. Compares the results with a model.

use elastickv_engine::model::ModelEngine;
use elastickv_engine::test_support::{TempLsmEngine, TestEngine};
use elastickv_engine::{Batch, Direction, Engine, View};
use elastickv_types::Timestamp;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use super::model::{Model, ModelVersion};
use super::support::*;
use crate::gc::{self, GcBudget, GcCursor, SafetyRules};
use crate::{ReadPin, ReadPins, RowReader, Watermark};

/// One tick is half a millisecond, so two test timestamps share each millisecond.
const TICK: u64 = 1 << 15;

#[derive(Clone, Debug)]
enum StoreOperation {
    Put { key: Vec<u8>, value: Vec<u8>, ttl_ms: Option<u64> },
    Delete { key: Vec<u8> },
    Wait { ticks: u64 },
    RaiseOldest { ticks_ago: u64 },
    Collect { rows: usize },
    Pin { ticks_ago: u64 },
    Unpin,
    Reopen,
}

fn operation() -> impl Strategy<Value = StoreOperation> {
    let value = prop::collection::vec(any::<u8>(), 0..40);
    prop_oneof![
        8 => (short_key(), value, prop::option::of(0u64..20))
            .prop_map(|(key, value, ttl_ms)| StoreOperation::Put { key, value, ttl_ms }),
        3 => short_key().prop_map(|key| StoreOperation::Delete { key }),
        1 => (1u64..10).prop_map(|ticks| StoreOperation::Wait { ticks }),
        3 => (0u64..12).prop_map(|ticks_ago| StoreOperation::RaiseOldest { ticks_ago }),
        6 => (1usize..9).prop_map(|rows| StoreOperation::Collect { rows }),
        1 => (0u64..12).prop_map(|ticks_ago| StoreOperation::Pin { ticks_ago }),
        1 => Just(StoreOperation::Unpin),
        1 => Just(StoreOperation::Reopen),
    ]
}

fn operations() -> impl Strategy<Value = Vec<StoreOperation>> {
    prop::collection::vec(operation(), 0..80)
}

struct TestStore<S> {
    subject: S,
    model: Model,
    now: Timestamp,
    pins: ReadPins,
    pinned: Vec<ReadPin>,
    cursor: Option<GcCursor>,
    rules: SafetyRules,
    respect_pins: bool,
    collected: usize,
}

impl<S: TestEngine> TestStore<S> {
    fn new(rules: SafetyRules, respect_pins: bool) -> Self {
        let subject = S::new();
        subject.engine().create_keyspace(&ROWS).unwrap();
        subject.engine().create_keyspace(&name("meta")).unwrap();
        let (now, pins) = (ts(1000 << 16), ReadPins::new(Timestamp::ZERO));
        let (model, pinned) = Default::default();
        Self { subject, model, now, pins, pinned, cursor: None, rules, respect_pins, collected: 0 }
    }

    fn back(&self, ticks: u64) -> Timestamp {
        ts(self.now.get() - ticks * TICK)
    }

    fn tick(&mut self, ticks: u64) -> Timestamp {
        self.now = ts(self.now.get() + ticks * TICK);
        self.now
    }

    fn write(&mut self, key: &[u8], value: Option<Vec<u8>>, ttl_ms: Option<u64>) {
        let at = self.tick(1);
        let expire_at =
            ttl_ms.map_or(0, |ms| crate::expiry::expire_at(at, std::time::Duration::from_millis(ms)));
        put(self.subject.engine(), key, at, value.as_deref(), expire_at);
        self.model.put(key, at, ModelVersion { value, expire_at });
    }

    fn act(&mut self, operation: &StoreOperation) {
        match operation {
            StoreOperation::Put { key, value, ttl_ms } => self.write(key, Some(value.clone()), *ttl_ms),
            StoreOperation::Delete { key } => self.write(key, None, None),
            StoreOperation::Wait { ticks } => drop(self.tick(*ticks)),
            StoreOperation::RaiseOldest { ticks_ago } => {
                let to = self.back(*ticks_ago);
                self.pins.raise(to);
                // A round in progress keeps its watermark.
                let watermark =
                    if self.respect_pins { self.pins.watermark() } else { Watermark::unchecked(to) };
                self.cursor.get_or_insert(GcCursor::start(watermark));
            }
            StoreOperation::Collect { rows } => self.collect(*rows),
            StoreOperation::Pin { ticks_ago } => self.pinned.extend(self.pins.pin(self.back(*ticks_ago))),
            StoreOperation::Unpin => drop(self.pinned.pop()),
            StoreOperation::Reopen => self.reopen(),
        }
    }

    fn collect(&mut self, rows: usize) {
        let Some(cursor) = self.cursor.take() else { return };
        let view = self.subject.engine().view().unwrap();
        let seen = self.rows(&*view);
        let budget = GcBudget { rows: count(rows), bytes: 100 };
        let step = gc::collect_with_rules(&seen, &cursor, budget, self.rules).unwrap();
        drop(view);
        let mut batch = Batch::default();
        step.deletions.iter().for_each(|key| batch.delete(&ROWS, key.clone()));
        batch.put(&name("meta"), &b"oldest"[..], self.pins.oldest().get().to_be_bytes().to_vec());
        match &step.cursor {
            Some(cursor) => batch.put(&name("meta"), &b"cursor"[..], cursor.encode()),
            None => batch.delete(&name("meta"), &b"cursor"[..]),
        }
        self.subject.engine().write(batch).unwrap();
        assert!(step.visited <= rows && step.undecryptable == 0);
        self.collected += step.deletions.len();
        self.cursor = step.cursor;
    }

    /// Completes the current round of garbage collection and runs another round.
    fn collect_all(&mut self) -> Timestamp {
        let watermark = self.pins.watermark();
        for rows in [7, 5] {
            self.cursor.get_or_insert(GcCursor::start(watermark));
            while self.cursor.is_some() {
                self.collect(rows);
            }
        }
        watermark.get()
    }

    /// Simulates a restart. The pins are lost. The oldest timestamp and the cursor are read from the store.
    fn reopen(&mut self) {
        self.pinned.clear();
        self.subject.reopen();
        let view = self.subject.engine().view().unwrap();
        let oldest = view.get(&name("meta"), b"oldest").unwrap();
        let oldest = oldest.map_or(0, |raw| u64::from_be_bytes(raw[..].try_into().unwrap()));
        self.pins = ReadPins::new(ts(oldest));
        let cursor = view.get(&name("meta"), b"cursor").unwrap();
        let allowed =
            if self.respect_pins { self.pins.watermark() } else { Watermark::unchecked(Timestamp::MAX) };
        self.cursor = cursor.map(|raw| GcCursor::decode(&raw, allowed).unwrap());
    }

    fn rows<'a>(&self, view: &'a dyn View) -> RowReader<'a> {
        RowReader { oldest: self.pins.oldest(), ..reader(view) }
    }

    fn check(&self) -> Result<(), String> {
        let mut timestamps: Vec<_> = self.pinned.iter().map(ReadPin::at).collect();
        timestamps.extend([0, 1, 2, 5, 9, 14].map(|back| self.back(back)));
        timestamps.extend([self.pins.oldest(), ts(self.now.get() + 30 * TICK)]);
        timestamps.retain(|at| *at >= self.pins.oldest());
        for at in timestamps {
            self.check_at(at).map_err(|found| format!("read at {at}, now {}: {found}", self.now))?;
        }
        Ok(())
    }

    fn check_at(&self, at: Timestamp) -> Result<(), String> {
        let view = self.subject.engine().view().unwrap();
        let rows = self.rows(&*view);
        for key in self.model.0.keys() {
            let found = rows.get(key, at).map_err(|error| error.to_string())?;
            let found = found.map(|found| (found.commit_ts, found.value));
            let expected = self.model.get(key, at).map(|pair| (pair.commit_ts, pair.value));
            if found != expected {
                return Err(format!("{key:?} is {found:?} and not {expected:?}"));
            }
        }
        for direction in [Direction::Forward, Direction::Backward] {
            let request = request("", "", at, direction);
            let found = rows.scan(&request, None, UNLIMITED).map_err(|error| error.to_string())?.pairs;
            let expected = self.model.scan(&request);
            if found != expected {
                return Err(format!("{direction:?} it is {found:?} and not {expected:?}"));
            }
        }
        Ok(())
    }

    fn check_history(&self) -> Result<(), String> {
        let view = self.subject.engine().view().unwrap();
        let rows = self.rows(&*view);
        let mut found = Vec::new();
        for key in self.model.0.keys() {
            let mut from = Some(Timestamp::MAX);
            while let Some(at) = from {
                let limit = crate::PageLimit { pairs: count(2), bytes: 30, visited: 100 };
                let page = rows.history(key, at, limit).map_err(|error| error.to_string())?;
                from = page.next;
                found.extend(page.versions.into_iter().map(|version| {
                    let value = (!version.tombstone).then(|| version.value.to_vec());
                    (key.clone(), version.commit_ts, ModelVersion { value, expire_at: version.expire_at })
                }));
            }
        }
        let expected = self.model.retained(self.pins.oldest());
        if found == expected { Ok(()) } else { Err(format!("history {found:?} and not {expected:?}")) }
    }

    /// Checks that the digest equals the digest of a store without garbage collection.
    fn check_digest(&self) {
        let whole = engine();
        for (key, versions) in &self.model.0 {
            for (at, written) in versions {
                put(&whole, key, *at, written.value.as_deref(), written.expire_at);
            }
        }
        let (view, other) = (self.subject.engine().view().unwrap(), whole.view().unwrap());
        let digest = self.rows(&*view).digest(self.now).unwrap();
        assert_eq!(digest, self.rows(&*other).digest(self.now).unwrap());
        assert_eq!(digest.rows as usize, self.model.retained(self.pins.oldest()).len());
    }
}

/// Performs the operations, and checks all reads after each operation that may remove rows. Returns the
/// number of collected rows.
fn run<S: TestEngine>(
    operations: &[StoreOperation],
    rules: SafetyRules,
    respect_pins: bool,
) -> Result<usize, String> {
    let mut store = TestStore::<S>::new(rules, respect_pins);
    for operation in operations {
        store.act(operation);
        if matches!(operation, StoreOperation::Collect { .. } | StoreOperation::Reopen) {
            store.check()?;
        }
    }
    store.check()?;
    store.check_history()?;
    store.check_digest();
    let watermark = store.collect_all();
    let expected = store.model.retained(watermark).into_iter().map(|(key, at, _)| (key, at));
    let stored =
        stored_keys(store.subject.engine()).into_iter().map(|key| (key.user_key.to_vec(), key.commit_ts));
    let (expected, stored): (Vec<_>, Vec<_>) = (expected.collect(), stored.collect());
    if stored != expected {
        return Err(format!("stored is {stored:?} and not {expected:?}"));
    }
    store.check()?;
    store.check_history()?;
    store.check_digest();
    Ok(store.collected)
}

proptest! {
    #![proptest_config(Config { cases: 300, ..Config::default() })]
    #[test]
    fn reads_match_the_model_in_memory(operations in operations()) {
        run::<ModelEngine>(&operations, SafetyRules::default(), true).map_err(TestCaseError::fail)?;
    }
}

proptest! {
    #![proptest_config(Config { cases: 20, ..Config::default() })]
    #[test]
    fn reads_match_the_model_on_disk(operations in operations()) {
        run::<TempLsmEngine>(&operations, SafetyRules::default(), true).map_err(TestCaseError::fail)?;
    }
}

/// Generates operations from a fixed seed, for the tests that disable a safety rule.
fn fixed_runs() -> Vec<Vec<StoreOperation>> {
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &[7; 32]);
    let mut runner = TestRunner::new_with_rng(Config::default(), rng);
    (0..150).map(|_| operations().new_tree(&mut runner).unwrap().current()).collect()
}

/// The number of runs in which a read returns a wrong result.
fn wrong_reads(rules: SafetyRules, respect_pins: bool) -> usize {
    let runs =
        fixed_runs().into_iter().map(|operations| run::<ModelEngine>(&operations, rules, respect_pins));
    runs.filter(|run| run.as_ref().is_err_and(|found| found.starts_with("read at"))).count()
}

#[test]
fn the_workload_of_the_control_tests_triggers_garbage_collection() {
    let runs = fixed_runs();
    let collected =
        runs.iter().map(|operations| run::<ModelEngine>(operations, SafetyRules::default(), true));
    let collected = collected.collect::<Result<Vec<_>, _>>().unwrap();
    assert!(collected.iter().sum::<usize>() > 500, "{collected:?}");
}

#[test]
fn control_without_anchors_values_are_lost() {
    assert!(wrong_reads(SafetyRules { keep_anchors: false, ..SafetyRules::default() }, true) > 10);
}

#[test]
fn control_removing_a_tombstone_first_resurrects_a_version() {
    assert!(wrong_reads(SafetyRules { remove_anchors_last: false, ..SafetyRules::default() }, true) > 10);
}

#[test]
fn control_without_pins_readers_lose_versions() {
    assert!(wrong_reads(SafetyRules::default(), false) > 10);
}
