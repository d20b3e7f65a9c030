//! Tests the steps of the garbage collector.

use elastickv_engine::{Batch, Direction, Engine};
use elastickv_types::Timestamp;

use super::support::*;
use crate::gc::{self, GcBudget, GcCursor, GcStep};
use crate::{RowError, RowLatch, RowReader};

fn versions(engine: &dyn Engine) -> Vec<u64> {
    stored_keys(engine).iter().map(|key| key.commit_ts.get()).collect()
}

#[test]
fn a_tombstone_is_removed_together_with_the_oldest_version_of_its_key() {
    let engine = engine();
    (1..=4).for_each(|at| put(&engine, b"k", ts(at), Some(b"v"), 0));
    put(&engine, b"k", ts(5), None, 0);
    let mut next = Some(GcCursor::round(ts(9)));
    let mut seen = Vec::new();
    while let Some(cursor) = next {
        next = gc_step(&engine, &RowLatch::default(), &cursor, 2).cursor;
        seen.push(versions(&engine));
    }
    assert_eq!(seen, [vec![5, 3, 2, 1], vec![5, 1], vec![]]);
}

#[test]
fn the_cursor_and_the_deletions_are_written_atomically() {
    let engine = engine();
    engine.create_keyspace(&name("meta")).unwrap();
    (1..=9).for_each(|at| put(&engine, b"k", ts(at), Some(b"v"), 0));
    engine.persist().unwrap();
    let budget = GcBudget { rows: count(4), bytes: usize::MAX };
    let round = GcCursor::round(ts(9));
    let write_cursor = |step: &GcStep, batch: &mut Batch| {
        batch.put(&name("meta"), &b"cursor"[..], step.cursor.as_ref().unwrap().encode());
    };
    let latch = RowLatch::default();
    gc::step(&latch.hold(), &engine, &ROWS, &TaggingCipher, &round, budget, write_cursor).unwrap();
    assert_eq!(engine.unpersisted(), 1);
    let engine = engine.crash(0);
    assert_eq!(versions(&engine).len(), 9);
    assert_eq!(engine.view().unwrap().get(&name("meta"), b"cursor").unwrap(), None);
}

#[test]
fn a_step_is_limited_by_the_bytes_of_its_deletions() {
    let engine = engine();
    (1..=9).for_each(|at| put(&engine, &[b'k'; 100], ts(at), Some(b"v"), 0));
    let view = engine.view().unwrap();
    let rows = RowReader { oldest: ts(9), ..reader(&*view) };
    let round = GcCursor::round(ts(9));
    let step = rows.collect(&round, GcBudget { rows: count(100), bytes: 200 }).unwrap();
    assert_eq!((step.deletions.len(), step.visited), (2, 3));
    let cursor = step.cursor.unwrap();
    let step = rows.collect(&cursor, GcBudget { rows: count(100), bytes: 10_000 }).unwrap();
    assert_eq!((step.deletions.len(), step.cursor), (6, None));
}

#[test]
fn reads_below_the_oldest_timestamp_are_refused() {
    let engine = engine();
    put(&engine, b"k", ts(1), Some(b"v"), 0);
    let view = engine.view().unwrap();
    let rows = RowReader { oldest: ts(5), ..reader(&*view) };
    let reads: [&dyn Fn(Timestamp) -> Result<(), RowError>; 4] = [
        &|at| rows.get(b"k", at).map(drop),
        &|at| rows.scan(&request("", "", at, Direction::Forward), None, UNLIMITED).map(drop),
        &|at| rows.history(b"k", at, UNLIMITED).map(drop),
        &|at| rows.digest(at).map(drop),
    ];
    for read in reads {
        assert!(read(ts(5)).is_ok());
        let refused = read(ts(4)).unwrap_err();
        let RowError::ReadTimestampCompacted { asked, oldest } = refused else { panic!("{refused}") };
        assert_eq!((asked, oldest), (ts(4), ts(5)));
    }
}
