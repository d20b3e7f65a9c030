//! Tests re-encryption and garbage collection that run at the same time.

use bytes::Bytes;
use elastickv_engine::Batch;
use elastickv_engine::model::ModelEngine;

use super::support::*;
use crate::gc::GcCursor;
use crate::{ReplaceResult, RowLatch, RowReplacement};

/// Creates two keys. `gone` has three values and then a tombstone. `there` has one value.
fn deleted() -> ModelEngine {
    let engine = engine();
    (1..=3).for_each(|at| put(&engine, b"gone", ts(at), Some(b"value"), 0));
    put(&engine, b"gone", ts(4), None, 0);
    put(&engine, b"there", ts(1), Some(b"value"), 0);
    engine
}

/// Simulates a re-encryption: the new value of each row equals its old value.
fn rewritten(engine: &ModelEngine) -> Vec<RowReplacement> {
    let rewrite = |(raw_key, value): (Bytes, Bytes)| RowReplacement {
        raw_key,
        new_value: value.clone(),
        old_value: value,
    };
    stored(engine).into_iter().map(rewrite).collect()
}

fn collect(engine: &ModelEngine, latch: &RowLatch) {
    gc_step(engine, latch, &GcCursor::round(ts(9)), 100);
}

fn is_resurrected(engine: &ModelEngine) -> bool {
    stored_keys(engine).iter().any(|key| key.user_key == "gone")
}

#[test]
fn a_rewrite_does_not_restore_collected_rows() {
    let (engine, latch) = (deleted(), RowLatch::default());
    let rows = rewritten(&engine);
    collect(&engine, &latch);
    let replaced = latch.hold().replace(&engine, &ROWS, rows, Batch::default()).unwrap();
    assert_eq!(replaced, ReplaceResult { written: 1, outdated: 4 });
    assert!(!is_resurrected(&engine));
}

#[test]
fn a_rewrite_skips_rows_that_were_collected_after_it_read_them() {
    let (engine, latch) = (deleted(), RowLatch::default());
    let version = latch.version();
    let rows = rewritten(&engine);
    collect(&engine, &latch);
    let replaced = latch.hold().replace_since(version, &engine, &ROWS, rows, Batch::default()).unwrap();
    assert_eq!(replaced, ReplaceResult { written: 1, outdated: 4 });
    assert!(!is_resurrected(&engine));
    let (version, rows) = (latch.version(), rewritten(&engine));
    let replaced = latch.hold().replace_since(version, &engine, &ROWS, rows, Batch::default()).unwrap();
    assert_eq!(replaced, ReplaceResult { written: 1, outdated: 0 });
}

#[test]
fn control_without_the_comparison_deleted_rows_come_back() {
    let (engine, latch) = (deleted(), RowLatch::default());
    let rows = rewritten(&engine);
    collect(&engine, &latch);
    rows.into_iter().for_each(|row| put_raw(&engine, row.raw_key, row.new_value));
    assert!(is_resurrected(&engine));
}

#[test]
fn concurrent_rewriting_and_collecting_resurrects_nothing() {
    for _ in 0..50 {
        let (engine, latch) = (deleted(), RowLatch::default());
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for _ in 0..20 {
                    let (version, rows) = (latch.version(), rewritten(&engine));
                    let held = latch.hold();
                    held.replace_since(version, &engine, &ROWS, rows, Batch::default()).unwrap();
                }
            });
            scope.spawn(|| collect(&engine, &latch));
        });
        assert!(!is_resurrected(&engine));
    }
}
