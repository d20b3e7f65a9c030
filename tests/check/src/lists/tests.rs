//! Hand-written histories with and without anomalies.

use super::*;
use crate::CommitOutcome;

/// A committed transaction without reads and appends.
fn during(begun: u64, ended: u64) -> Transaction {
    Transaction { call: ClientCall::committed(0, begun, ended), reads: Vec::new(), appends: Vec::new() }
}

impl Transaction {
    fn read(mut self, key: u64, list: &[u64]) -> Self {
        self.reads.push((Key(key), list.iter().copied().map(Element).collect()));
        self
    }

    fn append(mut self, key: u64, element: u64) -> Self {
        self.appends.push((Key(key), Element(element)));
        self
    }

    fn outcome(mut self, outcome: CommitOutcome) -> Self {
        self.call.outcome = outcome;
        self
    }
}

/// Checks that the history has only anomalies of this kind, and returns their description.
#[track_caller]
fn assert_only(kind: Anomaly, history: &[Transaction]) -> String {
    let findings = check(history);
    let text = findings.to_string();
    assert!(findings.has(kind), "{kind:?} was not found: {text}");
    assert!(text.starts_with(&format!("{} × {}\n", findings.count(kind), kind.name())), "{text}");
    text
}

fn assert_clean(history: &[Transaction]) {
    let findings = check(history);
    assert!(findings.is_clean(), "{findings}");
}

#[test]
fn valid_histories_have_no_findings() {
    assert_clean(&[]);
    assert_clean(&[
        during(0, 1).append(1, 1),
        during(2, 3).read(1, &[1]).append(1, 2).append(2, 1),
        during(4, 5).read(1, &[1, 2]).read(2, &[1]),
    ]);
    // The reader overlaps both writers, so it can be ordered between them.
    assert_clean(&[
        during(1, 2).append(1, 1),
        during(3, 4).append(1, 2),
        during(0, 5).read(1, &[1]),
        during(6, 7).read(1, &[1, 2]),
    ]);
}

#[test]
fn write_skew_is_found() {
    let history = [
        during(0, 9).read(1, &[]).append(2, 1),
        during(0, 9).read(2, &[]).append(1, 1),
        during(10, 11).read(1, &[1]).read(2, &[1]),
    ];
    let text = assert_only(Anomaly::WriteSkew, &history);
    assert!(text.contains("a cycle of 2 transactions"), "{text}");
    assert!(text.contains("T0 before T1: it read k1 without 1"), "{text}");
    assert!(text.contains("T1 before T0: it read k2 without 1"), "{text}");
}

#[test]
fn write_skew_is_found_even_if_the_appends_are_never_read() {
    let history = [during(0, 9).read(1, &[]).append(2, 1), during(0, 9).read(2, &[]).append(1, 1)];
    assert_only(Anomaly::WriteSkew, &history);
}

#[test]
fn read_skew_is_found() {
    // The snapshot has one append of a transaction, but not the other.
    let history = [
        during(0, 9).append(1, 1).append(2, 1),
        during(0, 9).read(1, &[1]).read(2, &[]),
        during(10, 11).read(2, &[1]),
    ];
    let text = assert_only(Anomaly::ReadSkew, &history);
    assert!(text.contains("T0 before T1: its 1 in k1 was read"), "{text}");
}

#[test]
fn lost_update_is_found() {
    // Both transactions read the empty list. In a serial order, the second would have seen the first append.
    let both = [
        during(0, 9).read(1, &[]).append(1, 1),
        during(0, 9).read(1, &[]).append(1, 2),
        during(10, 11).read(1, &[1, 2]),
    ];
    assert_only(Anomaly::ReadSkew, &both);
}

#[test]
fn write_cycle_is_found() {
    let history = [
        during(0, 9).append(1, 1).append(2, 1),
        during(0, 9).append(1, 2).append(2, 2),
        during(10, 11).read(1, &[1, 2]).read(2, &[2, 1]),
    ];
    assert_only(Anomaly::WriteCycle, &history);
}

#[test]
fn read_cycle_is_found() {
    let history = [during(0, 9).read(2, &[1]).append(1, 1), during(0, 9).read(1, &[1]).append(2, 1)];
    assert_only(Anomaly::ReadCycle, &history);
}

#[test]
fn stale_read_is_found_by_real_time() {
    let history = [
        during(0, 1_000).append(1, 1),
        during(5_000, 6_000).append(1, 2),
        during(7_000, 8_000).read(1, &[1]),
        during(9_000, 9_001).read(1, &[1, 2]),
    ];
    let text = assert_only(Anomaly::RealTimeCycle, &history);
    assert!(text.contains("T1 before T2: it ended 1 µs before the other began"), "{text}");
    assert!(text.contains("T2 before T1: it read k1 without 2"), "{text}");
}

#[test]
fn stale_snapshot_is_found_through_other_transactions() {
    // T3 misses the append of T0, although T0 had ended before T3 began.
    let history = [
        during(0, 1).append(1, 1),
        during(2, 3).append(2, 1),
        during(2, 6).read(2, &[1]).append(3, 1),
        during(4, 9).read(3, &[1]).read(1, &[]),
        during(10, 11).read(1, &[1]),
    ];
    assert_only(Anomaly::RealTimeCycle, &history);
}

#[test]
fn lost_append_is_found() {
    let history = [during(0, 1).append(1, 1), during(2, 3).append(1, 2), during(4, 5).read(1, &[1])];
    let findings = check(&history);
    assert_eq!(findings.count(Anomaly::LostAppend), 1, "{findings}");
    assert_eq!(findings.count(Anomaly::RealTimeCycle), 1, "{findings}");
    let overlapping = [during(0, 1).append(1, 1), during(2, 5).append(1, 2), during(4, 5).read(1, &[1])];
    assert_clean(&overlapping);
}

#[test]
fn duplicate_append_is_found() {
    let history = [
        during(0, 1).append(1, 1),
        during(0, 1).append(1, 2),
        during(2, 3).read(1, &[1, 2, 1]),
        during(4, 5).read(1, &[1, 2, 1]),
    ];
    let text = assert_only(Anomaly::DuplicateAppend, &history);
    assert!(text.contains("k1: 1, appended once, by T0, is twice in the list that T3 read"), "{text}");
}

#[test]
fn diverged_lists_are_found() {
    let history = [
        during(0, 9).append(1, 1),
        during(0, 9).append(1, 2),
        during(0, 9).read(1, &[1, 2]),
        during(0, 9).read(1, &[2]),
    ];
    let text = assert_only(Anomaly::DivergedLists, &history);
    assert!(text.contains("k1, after 0 elements: T2 read 1, T3 read 2"), "{text}");
}

#[test]
fn aborted_read_is_found() {
    let aborted = during(0, 1).append(1, 1).outcome(CommitOutcome::Aborted);
    assert_only(Anomaly::AbortedRead, &[aborted.clone(), during(2, 3).read(1, &[1])]);
    assert_clean(&[aborted, during(2, 3).read(1, &[])]);
}

#[test]
fn intermediate_read_is_found() {
    let two_appends = during(0, 9).append(1, 1).append(1, 2);
    let findings = check(&[two_appends.clone(), during(0, 9).read(1, &[1]), during(10, 11).read(1, &[1, 2])]);
    assert_eq!(findings.count(Anomaly::IntermediateRead), 1, "{findings}");
    let findings = check(&[two_appends.clone(), during(0, 9).read(1, &[1])]);
    assert_eq!(findings.count(Anomaly::IntermediateRead), 1, "the rest was never read: {findings}");
    assert_clean(&[two_appends, during(0, 9).read(1, &[1, 2]), during(0, 9).read(1, &[])]);
}

#[test]
fn read_of_own_later_append_is_found() {
    assert_only(Anomaly::OwnEffectRead, &[during(0, 1).read(1, &[1]).append(1, 1)]);
}

#[test]
fn unknown_and_reused_elements_are_found() {
    assert_only(Anomaly::ForeignElement, &[during(0, 1).read(1, &[1])]);
    assert_only(Anomaly::ReusedElement, &[during(0, 1).append(1, 1), during(0, 1).append(1, 1)]);
}

#[test]
fn transactions_with_an_unknown_outcome_take_effect_late_or_never() {
    let unknown = during(0, 1).append(1, 1).append(2, 1).outcome(CommitOutcome::Unknown);
    assert_clean(&[unknown.clone(), during(2, 3).read(1, &[]).read(2, &[])]);
    // The unknown transaction takes effect after its client has given up, and after a later transaction.
    let late = [
        unknown.clone(),
        during(2, 3).read(1, &[]),
        during(4, 5).append(2, 2),
        during(6, 7).read(1, &[]).read(2, &[2]),
        during(8, 9).read(1, &[1]).read(2, &[2, 1]),
    ];
    assert_clean(&late);
    let half = [unknown, during(2, 3).read(1, &[1]).read(2, &[])];
    assert_only(Anomaly::ReadSkew, &half);
}

#[test]
fn reads_of_a_transaction_with_an_unknown_outcome_are_checked_if_it_took_effect() {
    let read_old = |outcome| during(2, 3).read(1, &[]).append(2, 1).outcome(outcome);
    let before = during(0, 1).append(1, 1);
    let seen = during(4, 5).read(1, &[1]).read(2, &[1]);
    let unseen = during(4, 5).read(1, &[1]).read(2, &[]);
    assert_only(Anomaly::RealTimeCycle, &[before.clone(), read_old(CommitOutcome::Unknown), seen]);
    assert_clean(&[before.clone(), read_old(CommitOutcome::Unknown), unseen.clone()]);
    assert_clean(&[before, read_old(CommitOutcome::Aborted), unseen]);
}

#[test]
fn a_chain_of_reads_proves_that_transactions_with_an_unknown_outcome_took_effect() {
    // T3 read an element of T2, and T2 read an element of T1. So T1 and T2 took effect. But T1 missed the earlier
    // append of T0.
    let history = [
        during(0, 1).append(1, 1),
        during(2, 3).read(1, &[]).append(2, 1).outcome(CommitOutcome::Unknown),
        during(2, 3).read(2, &[1]).append(3, 1).outcome(CommitOutcome::Unknown),
        during(4, 5).read(3, &[1]).read(1, &[1]),
    ];
    assert_only(Anomaly::RealTimeCycle, &history);
}

/// About thirty calls overlap at any time. Each key gets 64 appends, and then the next key is used.
#[test]
fn checker_handles_100_000_transactions() {
    const APPENDS_PER_KEY: u64 = 64;
    let list = |key: u64, length| (0..length).map(|at| key * APPENDS_PER_KEY + at).collect::<Vec<_>>();
    let mut history: Vec<_> = (0..100_000)
        .map(|at| {
            let (key, length) = (at / APPENDS_PER_KEY, at % APPENDS_PER_KEY);
            let reading = during(at * 10, at * 10 + 300).read(key, &list(key, length));
            reading.append(key, at)
        })
        .collect();
    assert_clean(&history);
    // Add a stale read. It misses the last two elements of its key, although they were appended long before.
    let key = 700;
    let late = (key + 1) * APPENDS_PER_KEY * 10 + 1_000;
    history.push(during(late, late + 1).read(key, &list(key, APPENDS_PER_KEY - 2)));
    history.push(during(late, late + 1).read(key, &list(key, APPENDS_PER_KEY)));
    let text = assert_only(Anomaly::RealTimeCycle, &history);
    assert!(text.contains("a cycle of 2 transactions"), "{text}");
}

#[test]
fn shorter_cycles_are_reported_too() {
    let history = [
        during(0, 1).append(1, 1).append(3, 3),
        during(2, 3).append(1, 2).append(2, 1),
        during(2, 3).append(2, 2).append(3, 1),
        during(4, 5).read(1, &[1, 2]).read(2, &[1, 2]).read(3, &[1, 3]),
    ];
    let findings = check(&history);
    let reported = findings.to_string();
    assert_eq!(findings.count(Anomaly::WriteCycle), 1, "{reported}");
    assert_eq!(findings.count(Anomaly::RealTimeCycle), 1, "{reported}");
    assert!(reported.contains("G0, write cycle: a cycle of 3 transactions"), "{reported}");
    assert!(reported.contains("real-time cycle: a cycle of 2 transactions"), "{reported}");
}
