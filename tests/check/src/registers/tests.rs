//! Hand-written histories with and without anomalies.

use super::RegisterAction::{Delete, Get, Put};
use super::*;
use crate::CommitOutcome;

const A: RegisterAction = Put(Value(1));
const B: RegisterAction = Put(Value(2));

fn found(value: u64) -> RegisterAction {
    Get((value > 0).then_some(Value(value)))
}

fn ok(action: RegisterAction, begun: u64, ended: u64) -> RegisterOperation {
    RegisterOperation { call: ClientCall::committed(0, begun, ended), key: 7, action }
}

fn unknown(action: RegisterAction, begun: u64, ended: u64) -> RegisterOperation {
    let mut operation = ok(action, begun, ended);
    operation.call.outcome = CommitOutcome::Unknown;
    operation
}

fn refused(action: RegisterAction, begun: u64, ended: u64) -> RegisterOperation {
    let mut operation = ok(action, begun, ended);
    operation.call.outcome = CommitOutcome::Aborted;
    operation
}

fn assert_valid(history: &[RegisterOperation]) {
    let findings = check(history);
    assert!(findings.is_clean(), "{findings}");
}

fn assert_invalid(history: &[RegisterOperation]) -> String {
    let findings = check(history);
    assert_eq!(findings.count(Anomaly::NotLinearizable), 1, "{findings}");
    findings.to_string()
}

#[test]
fn sequential_calls_see_the_last_value() {
    assert_valid(&[
        ok(found(0), 0, 1),
        ok(A, 2, 3),
        ok(found(1), 4, 5),
        ok(Delete, 6, 7),
        ok(found(0), 8, 9),
    ]);
    let text = assert_invalid(&[ok(A, 2, 3), ok(B, 4, 5), ok(found(1), 6, 7)]);
    assert!(
        text.contains("key 7: 2 of 3 calls can be ordered; the value is then 2, and the next calls are"),
        "{text}"
    );
    assert!(text.contains("Get(Some(Value(1)))"), "{text}");
    assert_invalid(&[ok(A, 2, 3), ok(found(0), 4, 5)]);
    assert_invalid(&[ok(A, 2, 3), ok(Delete, 4, 5), ok(found(1), 6, 7)]);
    assert_invalid(&[ok(found(1), 0, 1), ok(A, 2, 3)]);
    assert_invalid(&[ok(found(3), 0, 1)]);
}

#[test]
fn once_a_read_has_seen_a_running_write_all_later_reads_must_see_it() {
    assert_valid(&[ok(A, 0, 9), ok(found(0), 1, 2), ok(found(1), 3, 4)]);
    assert_valid(&[ok(A, 0, 9), ok(found(1), 1, 4), ok(found(0), 2, 3)]);
    assert_invalid(&[ok(A, 0, 9), ok(found(1), 1, 2), ok(found(0), 3, 4)]);
}

#[test]
fn a_later_get_must_not_return_an_older_value() {
    assert_invalid(&[ok(A, 0, 1), ok(B, 2, 9), ok(found(2), 3, 4), ok(found(1), 5, 6)]);
}

#[test]
fn all_gets_see_the_same_order_of_puts() {
    assert_valid(&[ok(A, 0, 9), ok(B, 0, 9), ok(found(1), 10, 11), ok(found(1), 12, 13)]);
    assert_invalid(&[ok(A, 0, 9), ok(B, 0, 9), ok(found(1), 10, 11), ok(found(2), 12, 13)]);
}

#[test]
fn calls_without_an_answer_take_effect_late_or_never() {
    assert_valid(&[unknown(A, 0, 1), ok(found(0), 2, 3), ok(found(0), 4, 5)]);
    assert_valid(&[unknown(A, 0, 1), ok(found(0), 2, 3), ok(B, 4, 5), ok(found(1), 6, 7)]);
    assert_invalid(&[unknown(A, 0, 1), ok(found(1), 2, 3), ok(found(0), 4, 5)]);
    assert_invalid(&[unknown(A, 0, 1), ok(found(1), 2, 3), ok(B, 4, 5), ok(found(1), 6, 7)]);
    assert_valid(&[ok(A, 0, 1), unknown(Delete, 2, 3), ok(found(1), 4, 5), ok(found(0), 6, 7)]);
    assert_invalid(&[
        ok(A, 0, 1),
        unknown(Delete, 2, 3),
        ok(found(0), 4, 5),
        ok(B, 6, 7),
        ok(found(0), 8, 9),
    ]);
}

#[test]
fn values_of_rejected_puts_must_not_be_read() {
    assert_valid(&[refused(A, 0, 1), ok(found(0), 2, 3)]);
    assert_invalid(&[refused(A, 0, 1), ok(found(1), 2, 3)]);
}

#[test]
fn keys_are_checked_separately() {
    let of = |key, action, begun| RegisterOperation { key, ..ok(action, begun, begun + 1) };
    assert_valid(&[of(1, A, 0), of(2, found(0), 2), of(1, found(1), 4)]);
    let findings = check(&[of(1, A, 0), of(1, found(0), 2), of(2, A, 0), of(2, found(0), 2), of(3, A, 0)]);
    assert_eq!(findings.count(Anomaly::NotLinearizable), 2, "{findings}");
}

#[test]
fn a_put_with_an_unknown_outcome_gets_an_end_time_if_possible() {
    let c = Put(Value(3));
    let prepared = prepare::intervals(&[
        unknown(A, 0, 1),
        unknown(B, 1, 2),
        unknown(c, 2, 3),
        ok(c, 3, 4),
        unknown(Delete, 4, 5),
        unknown(found(0), 5, 6),
        refused(A, 6, 7),
        ok(found(2), 7, 20),
        ok(found(2), 8, 10),
        ok(found(3), 9, 30),
    ]);
    let ends: Vec<_> = prepared.iter().map(|call| (call.action, call.end.map(|end| end.0))).collect();
    assert_eq!(ends[..4], [(B, Some(10)), (c, None), (c, Some(4)), (Delete, None)]);
    assert_eq!(ends[4..], [(found(2), Some(20)), (found(2), Some(10)), (found(3), Some(30))]);
}

#[test]
fn search_handles_many_calls_without_an_answer() {
    // The search stays fast because `prepare` drops each unknown put, or gives it an end time.
    let mut history = Vec::new();
    for round in 0..2_000 {
        let at = round * 10;
        history.push(unknown(Put(Value(2 * round + 1)), at, at + 1));
        history.push(ok(Put(Value(2 * round + 2)), at + 2, at + 3));
        let late = if round % 3 == 0 { 2 * round + 1 } else { 2 * round + 2 };
        history.push(ok(found(late), at + 4, at + 5));
    }
    assert_valid(&history);
    history.push(ok(found(1), 90_000, 90_001));
    assert_invalid(&history);
}

#[test]
fn search_handles_100_000_calls_of_one_key() {
    let calls = (0..100_000).map(|at| {
        let action = if at % 2 == 0 { Put(Value(at / 2 + 1)) } else { found(at / 2 + 1) };
        ok(action, at * 10, at * 10 + 15)
    });
    assert_valid(&calls.collect::<Vec<_>>());
}
