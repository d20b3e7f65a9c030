use std::num::NonZeroUsize;
use std::sync::Arc;

use elastickv_engine::model::ModelEngine;
use elastickv_engine::{Direction, KeyRange, SharedEngine};
use elastickv_fsm::{AppliedState, GroupTables, MembershipRecord};
use elastickv_mvcc::CleartextCipher;
use elastickv_types::GroupId;

use super::*;
use crate::node_keys::NodeKeys;
use crate::tests::{log_id, open_replica, put_version, rows};

const PAGE: &str = include_str!("../../../../../../docs/internals/formats/scan-token.md");

fn ts(raw: u64) -> Timestamp {
    Timestamp::from_u64(raw)
}

fn documented(name: &str) -> Bytes {
    let row = PAGE.lines().find_map(|line| line.strip_prefix(&format!("| {name} | `")));
    let digits = row.unwrap_or_else(|| panic!("no row called {name}")).trim_end_matches("` |");
    hex::decode(digits).unwrap().into()
}

fn open(engine: &SharedEngine) -> Replica {
    open_replica(GroupId::CONTROL, engine.clone(), NodeKeys::none())
}

fn put(replica: &Replica, key: &[u8], at: u64) {
    put_version(replica, &CleartextCipher, key, at, b"v");
}

/// Raises the oldest readable timestamp, as a log entry does.
fn raise(replica: &Replica, oldest: u64) {
    let mut applied = replica.applied();
    applied.state.oldest = ts(oldest);
    applied.last = Some(log_id(1, applied.last.map_or(1, |last| last.index.get() + 1)));
    replica.switch(applied, replica.membership(), GroupTables::default()).unwrap();
}

fn budget(rows: usize) -> GcBudget {
    GcBudget { rows: NonZeroUsize::new(rows).unwrap(), bytes: 1 << 20 }
}

fn rows_left(replica: &Replica) -> usize {
    replica.engine.view().unwrap().range(&rows(replica), KeyRange::ALL, Direction::Forward).unwrap().count()
}

/// Three keys with three versions each, at timestamps 1 to 9.
fn filled() -> (SharedEngine, Replica) {
    let engine: SharedEngine = Arc::new(ModelEngine::default());
    let replica = open(&engine);
    for (at, key) in (1..=9).zip([b"a", b"b", b"c"].iter().cycle()) {
        put(&replica, *key, at);
    }
    (engine, replica)
}

#[test]
fn garbage_collection_resumes_after_a_restart_and_does_not_repeat_a_round() {
    let (engine, replica) = filled();
    let pins = ReadPins::new(ts(0));
    assert!(!replica.needs_gc(&pins));
    raise(&replica, 6);
    assert!(replica.needs_gc(&pins));
    let step = replica.gc_step(&pins, budget(4)).unwrap();
    assert_eq!(step, GcStepResult { visited: 4, deleted: 1, undecryptable: 0, ends_round: false });
    drop(replica);

    let replica = open(&engine);
    let pins = ReadPins::new(ts(0));
    let step = replica.gc_step(&pins, budget(99)).unwrap();
    assert_eq!(step, GcStepResult { visited: 5, deleted: 2, undecryptable: 0, ends_round: true });
    assert_eq!((rows_left(&replica), replica.needs_gc(&pins)), (6, false));
    drop(replica);

    let replica = open(&engine);
    assert!(!replica.needs_gc(&ReadPins::new(ts(0))), "the round would be repeated");
}

#[test]
fn versions_visible_to_a_pin_are_kept() {
    let (_engine, replica) = filled();
    let pins = ReadPins::new(ts(0));
    let pin = pins.pin(ts(3)).unwrap();
    raise(&replica, 9);
    replica.gc_step(&pins, budget(99)).unwrap();
    assert_eq!(rows_left(&replica), 9, "the pin sees the first version of each key");
    drop(pin);
    replica.gc_step(&pins, budget(99)).unwrap();
    assert_eq!(rows_left(&replica), 3);
}

#[test]
fn collection_restarts_for_a_new_generation_of_rows() {
    let (_engine, replica) = filled();
    let pins = ReadPins::new(ts(0));
    raise(&replica, 9);
    replica.gc_step(&pins, budget(99)).unwrap();
    assert!(!replica.needs_gc(&pins));
    let applied = AppliedState { generation: replica.applied().generation.next(), ..replica.applied() };
    replica.engine.create_keyspace(&replica.keyspaces.rows(applied.generation)).unwrap();
    replica.switch(applied, MembershipRecord::default(), GroupTables::default()).unwrap();
    put(&replica, b"k", 1);
    put(&replica, b"k", 2);
    replica.gc_step(&pins, budget(99)).unwrap();
    assert_eq!(rows_left(&replica), 1);
}

#[test]
fn rows_of_a_snapshot_are_uncounted_until_a_round_has_reached_them() {
    let (_engine, replica) = filled();
    let pins = ReadPins::new(ts(0));
    assert!(replica.has_counted_all_writes());
    let mut applied = AppliedState { generation: replica.applied().generation.next(), ..replica.applied() };
    applied.state.last_commit_ts = ts(9);
    replica.engine.create_keyspace(&replica.keyspaces.rows(applied.generation)).unwrap();
    replica.switch(applied, MembershipRecord::default(), GroupTables::default()).unwrap();
    for oldest in [8, 9] {
        assert!(!replica.has_counted_all_writes());
        raise(&replica, oldest);
        replica.gc_step(&pins, budget(99)).unwrap();
    }
    assert!(replica.has_counted_all_writes());
}

#[test]
fn a_large_row_counts_as_several_written_rows() {
    let (_engine, replica) = filled();
    let mut batch = Batch::default();
    batch.put(&rows(&replica), "small", vec![0; BYTES_PER_COUNTED_ROW]);
    batch.put(&rows(&replica), "large", vec![0; 2 * BYTES_PER_COUNTED_ROW + 1]);
    batch.put(replica.keyspaces.meta(), "not a row", "value");
    assert_eq!(count_rows(&batch, &rows(&replica)), 1 + 3);
}

#[test]
fn the_record_matches_its_documentation() {
    let allowed = ReadPins::new(ts(0x0102_0304_0506_0708)).watermark();
    let generation = Generation::from_u64(3);
    let between = GcProgress { generation, collected: ts(9), cursor: None };
    let within = GcProgress { cursor: Some(GcCursor::start(allowed)), ..between.clone() };
    for (name, progress) in [("gc, between two rounds", between), ("gc, in a round", within)] {
        assert_eq!(hex::encode(progress.encode()), hex::encode(documented(name)), "{name}");
        assert_eq!(GcProgress::decode(documented(name), allowed).as_ref(), Ok(&progress));
    }
    for cut in 0..FIXED_BYTES {
        assert!(GcProgress::decode(documented("gc, in a round").slice(..cut), allowed).is_err());
    }
    assert!(GcProgress::decode(documented("gc, in a round"), ReadPins::new(ts(5)).watermark()).is_err());
    let later = [&[2], &documented("gc, between two rounds")[1..]].concat();
    assert!(GcProgress::decode(later.into(), allowed).is_err());
}
