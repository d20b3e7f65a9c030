//! Runs random writes with read sets and request ids, and compares the results with a simple model.
//!
//! The test runs on both storage engines. One replica applies entries in batches of random size. A second replica
//! applies one entry at a time. Between entries, the second replica may collect garbage or restart. Both replicas have
//! to give the same answers. Another test disables one rule at a time and checks that the comparison with the model
//! then fails.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;

use elastickv_engine::model::ModelEngine;
use elastickv_engine::test_support::{TempLsmEngine, TestEngine};
use elastickv_engine::{Direction, KeyRange};
use elastickv_mvcc::gc::{self, GcBudget, GcCursor};
use elastickv_mvcc::{CleartextCipher, ReadPins, RowLatch};
use elastickv_sys::random::SharedRandom;
use elastickv_test_support::random::SeededRandom;
use elastickv_types::*;

use super::replica::TestReplica;
use crate::*;

const ENTRIES: usize = 60;

/// A small set of keys. Some contain zero bytes, and some are prefixes of others.
const KEYS: [&[u8]; 9] = [b"\0", b"\0\0", b"\0\x01", b"a", b"a\0", b"a\0\x01", b"a\xff", b"b", b"\xff\xff"];

type WriteResult = Result<CommittedWrite, WriteRejection>;

/// Keeps every version that was ever written, in no particular order.
#[derive(Default)]
struct Model {
    versions: Vec<(Vec<u8>, Timestamp)>,
    requests: BTreeMap<RequestId, CommitPosition>,
    last: Timestamp,
    oldest: Timestamp,
}

impl Model {
    fn take(&mut self, index: LogIndex, batch: &WriteBatch) -> Vec<WriteResult> {
        self.oldest = self.oldest.max(batch.bounds.oldest);
        batch.writes.iter().map(|write| self.write(index, &write)).collect()
    }

    fn write(&mut self, index: LogIndex, write: &Write) -> WriteResult {
        let commit_ts = write.commit_ts;
        if let Some(first) = write.request_id.and_then(|request| self.requests.get(&request)) {
            return Ok(CommittedWrite { commit_ts: first.commit_ts, index: first.index, repeated: true });
        }
        if commit_ts <= self.last {
            return Err(WriteRejection::StaleTimestamp { proposed: commit_ts, last: self.last });
        }
        if let Some(reads) = &write.reads {
            self.check_reads(reads)?;
        }
        self.last = commit_ts;
        self.versions.extend(write.mutations.iter().map(|mutation| (mutation.key().to_vec(), commit_ts)));
        if let Some(request) = write.request_id {
            self.requests.insert(request, CommitPosition { commit_ts, index });
        }
        Ok(CommittedWrite { commit_ts, index, repeated: false })
    }

    fn check_reads(&self, reads: &ReadSet) -> Result<(), WriteRejection> {
        if reads.at() < self.oldest {
            return Err(WriteRejection::ReadTimestampCompacted { asked: reads.at(), oldest: self.oldest });
        }
        let was_read = |key: &[u8]| {
            let in_span = |span: KeySpan<'_>| key >= span.start && (span.end.is_empty() || key < span.end);
            reads.keys().any(|read| read == key) || reads.spans().any(in_span)
        };
        let newer = self.versions.iter().filter(|(key, at)| *at > reads.at() && was_read(key));
        match newer.min_by(|one, other| one.0.cmp(&other.0).then(other.1.cmp(&one.1))) {
            None => Ok(()),
            Some((key, commit_ts)) => {
                Err(WriteRejection::Conflict { key: key.clone().into(), commit_ts: *commit_ts })
            }
        }
    }
}

/// Runs a step of garbage collection. Returns the number of deleted rows.
fn collect(replica: &TestReplica<impl TestEngine>, next: &mut Option<GcCursor>, rows: usize) -> usize {
    let watermark = ReadPins::new(replica.applied.state.oldest).watermark();
    let cursor = next.take().unwrap_or(GcCursor::start(watermark));
    let budget = GcBudget { rows: NonZeroUsize::new(rows).unwrap(), bytes: usize::MAX };
    let (latch, engine) = (RowLatch::default(), replica.store.engine());
    let step =
        gc::step(&latch.hold(), engine, &replica.rows, &CleartextCipher, &cursor, budget, |_, _| {}).unwrap();
    *next = step.cursor;
    step.deletions.len()
}

fn count_rows(replica: &TestReplica<impl TestEngine>) -> usize {
    let view = replica.store.engine().view().unwrap();
    view.range(&replica.rows, KeyRange::ALL, Direction::Forward).unwrap().count()
}

struct WriteGenerator {
    rng: SharedRandom,
    now: u64,
    requests: u64,
}

impl WriteGenerator {
    fn below(&self, limit: u64) -> u64 {
        self.rng.u64() % limit
    }

    fn key(&self) -> &'static [u8] {
        KEYS[self.below(KEYS.len() as u64) as usize]
    }

    fn entry(&mut self) -> WriteBatch {
        let oldest = if self.below(8) == 0 { self.now.saturating_sub(self.below(30)) } else { 0 };
        let writes: Vec<_> = (0..self.below(5)).map(|_| self.write()).collect();
        let bounds = TimestampBounds { oldest: Timestamp::from_u64(oldest), ..TimestampBounds::default() };
        WriteBatch { bounds, writes: Writes::of(&writes) }
    }

    fn write(&mut self) -> Write {
        self.now += self.below(4);
        let behind = if self.below(12) == 0 { self.below(4) } else { 0 };
        let commit_ts = Timestamp::from_u64(self.now.saturating_sub(behind));
        let mutations = (0..self.below(3)).map(|_| match self.below(3) {
            0 => Mutation::Delete { key: self.key() },
            _ => Mutation::Put { key: self.key(), value: b"v", expire_at: self.below(2) },
        });
        let mutations = Mutations::of(mutations.collect::<Vec<_>>()).unwrap();
        let reads = (self.below(3) > 0).then(|| self.reads()).flatten();
        Write { commit_ts, request_id: self.request(), reads, mutations }
    }

    fn request(&mut self) -> Option<RequestId> {
        let number = match self.below(4) {
            0 => return None,
            1 => self.below(self.requests + 1),
            _ => {
                self.requests += 1;
                self.requests
            }
        };
        let mut id = [0; 16];
        id[5] = number as u8;
        id[6] = 0x70;
        id[8..].copy_from_slice(&(1 << 63 | number).to_be_bytes());
        Some(RequestId::from_bytes(id))
    }

    fn reads(&self) -> Option<ReadSet> {
        let at = Timestamp::from_u64(self.now.saturating_sub(self.below(12)));
        let mut reads = ReadSet::builder(at)?;
        (0..self.below(3)).for_each(|_| reads.key(self.key()).unwrap());
        for _ in 0..self.below(2) {
            let start = if self.below(4) == 0 { &b""[..] } else { self.key() };
            let end = if self.below(4) == 0 { &b""[..] } else { self.key() };
            reads.span(KeySpan { start, end });
        }
        Some(reads.build())
    }
}

#[derive(Default, Debug)]
struct Stats {
    written: usize,
    repeated: usize,
    conflicts: usize,
    compacted: usize,
    stale: usize,
    collected: usize,
}

impl Stats {
    fn note(&mut self, answers: &[WriteResult]) {
        for answer in answers {
            *match answer {
                Ok(written) if written.repeated => &mut self.repeated,
                Ok(_) => &mut self.written,
                Err(WriteRejection::Conflict { .. }) => &mut self.conflicts,
                Err(WriteRejection::ReadTimestampCompacted { .. }) => &mut self.compacted,
                Err(WriteRejection::StaleTimestamp { .. }) => &mut self.stale,
                Err(rejection) => panic!("{rejection}"),
            } += 1;
        }
    }
}

/// Runs one seed. Returns the first entry whose answer differs from the answer of the model.
fn run<S: TestEngine>(seed: u64, rules: PlanningRules, stats: &mut Stats) -> Result<(), String> {
    let mut generator = WriteGenerator { rng: SeededRandom::shared(seed), now: 1, requests: 0 };
    let new_replica = || TestReplica::<S>::new(GroupId::CONTROL, rules);
    let (mut model, mut batched, mut other) = (Model::default(), new_replica(), new_replica());
    let entries: Vec<_> = (0..ENTRIES).map(|_| generator.entry()).collect();
    let commands: Vec<_> = entries.iter().cloned().map(Command::WriteBatch).collect();
    let mut answers = Vec::new();
    while answers.len() < ENTRIES {
        let end = ENTRIES.min(answers.len() + 1 + generator.below(5) as usize);
        answers.extend(batched.apply(&commands[answers.len()..end]));
    }
    for ((index, entry), found) in (0..).map(LogIndex::new).zip(&entries).zip(&answers) {
        let expected = model.take(index, entry);
        if *found != CommandAnswer::Writes(expected.clone()) {
            return Err(format!("entry {index}: expected {expected:?}, found {found:?}"));
        }
        stats.note(&expected);
    }
    let mut cursor = None;
    for (command, answer) in commands.into_iter().zip(answers) {
        assert_eq!(other.apply(&[command]), [answer], "seed {seed}");
        match generator.below(10) {
            0 => other.restart(),
            1..=4 => stats.collected += collect(&other, &mut cursor, 1 + generator.below(20) as usize),
            _ => {}
        }
    }
    assert_eq!((&other.applied, &other.tables), (&batched.applied, &batched.tables), "seed {seed}");
    assert!(count_rows(&other) <= count_rows(&batched));
    Ok(())
}

fn run_seeds<S: TestEngine>(seeds: u64) {
    let mut stats = Stats::default();
    for seed in 0..seeds {
        run::<S>(seed, PlanningRules::default(), &mut stats)
            .unwrap_or_else(|failure| panic!("seed {seed}, {failure}"));
    }
    // The test is only meaningful if every kind of answer occurs.
    let runs = seeds as usize;
    assert!(stats.written > 20 * runs, "{stats:?}");
    assert!(stats.repeated > 5 * runs && stats.conflicts > 5 * runs, "{stats:?}");
    assert!(stats.compacted > runs && stats.stale > runs && stats.collected > runs, "{stats:?}");
}

#[test]
fn answers_match_the_model() {
    run_seeds::<ModelEngine>(200);
}

#[test]
fn answers_match_the_model_with_the_real_engine() {
    run_seeds::<TempLsmEngine>(12);
}

#[test]
fn disabled_rules_are_detected() {
    for rule in [PlanningRule::ReadSets, PlanningRule::Idempotency, PlanningRule::Timestamps] {
        let fails =
            |seed| run::<ModelEngine>(seed, PlanningRules::without(rule), &mut Stats::default()).is_err();
        let found = (0..50).filter(|seed| fails(*seed)).count();
        assert!(found > 40, "{found} of 50 runs miss {rule:?}");
    }
}
