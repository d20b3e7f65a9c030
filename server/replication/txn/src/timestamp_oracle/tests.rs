use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use elastickv_test_support::clock::ManualClock;
use proptest::prelude::*;

use super::*;

const START: u64 = 1_700_000_000_000;

fn ms(ms: u64) -> Timestamp {
    Timestamp::from_unix_ms(ms)
}

fn oracle_at(unix_ms: u64) -> (Arc<ManualClock>, TimestampOracle) {
    let manual = ManualClock::at_unix_ms(unix_ms);
    (manual.clone(), TimestampOracle::new(HybridClock::new(manual)))
}

fn is_settled(settled: &mut (impl Future<Output = ()> + Unpin)) -> bool {
    let mut context = Context::from_waker(Waker::noop());
    std::pin::Pin::new(settled).poll(&mut context) == Poll::Ready(())
}

fn assign(oracle: &TimestampOracle, term: u64, count: u64) -> BatchTimestamps {
    oracle.assign(Term::new(term), count).unwrap().unwrap()
}

#[test]
fn a_new_leader_starts_above_the_inherited_ceiling() {
    let (_, oracle) = oracle_at(START);
    let inherited = ms(START + 9_000);
    oracle.start_term(Term::new(4), inherited);
    let first = assign(&oracle, 4, 1);
    assert!(first.range.first > inherited);
    assert_eq!(first.ceiling, Some(first.range.last.saturating_add_ms(90)));
}

#[test]
fn a_leader_allocates_nothing_before_its_own_ceiling_is_committed() {
    let (_, oracle) = oracle_at(START);
    oracle.start_term(Term::new(4), ms(START + 9_000));
    assert_eq!(oracle.allocate(Term::new(4), 1), Ok(None));
    oracle.record_committed(Term::new(3), ms(START + 30_000));
    assert_eq!(oracle.allocate(Term::new(4), 1), Ok(None), "the ceiling of another term does not count");
    oracle.record_committed(Term::new(4), ms(START + 19_000));
    let allocated = oracle.allocate(Term::new(4), 200_000).unwrap().unwrap();
    assert!(allocated.first > ms(START + 9_000) && allocated.last <= ms(START + 19_000));
    assert_eq!(oracle.allocate(Term::new(4), 20_000 << 16), Ok(None), "the range would exceed the ceiling");
}

#[test]
fn an_old_term_gets_no_timestamps() {
    let (_, oracle) = oracle_at(START);
    oracle.start_term(Term::new(4), ms(START));
    oracle.start_term(Term::new(6), ms(START + 5));
    assert_eq!(oracle.assign(Term::new(4), 1).unwrap_err(), TermChanged);
    assert_eq!(oracle.allocate(Term::new(4), 1), Err(TermChanged));
}

#[test]
fn a_reader_waits_only_for_writes_up_to_its_timestamp() {
    let (manual, oracle) = oracle_at(START);
    oracle.start_term(Term::new(1), Timestamp::ZERO);
    let early = assign(&oracle, 1, 3);
    manual.advance(Duration::from_millis(10));
    let at = ms(START + 5);
    let mut waits = pin!(oracle.wait_until_settled(at));
    let late = assign(&oracle, 1, 1);
    assert!(late.range.first > at && !is_settled(&mut waits));
    drop(early);
    assert!(is_settled(&mut waits));
    assert!(is_settled(&mut pin!(oracle.wait_until_settled(at))));
    assert!(!is_settled(&mut pin!(oracle.wait_until_settled(late.range.first))));
}

#[test]
fn a_batch_far_below_the_ceiling_does_not_raise_it() {
    let (manual, oracle) = oracle_at(START);
    oracle.start_term(Term::new(1), Timestamp::ZERO);
    let first = assign(&oracle, 1, 1);
    assert!(assign(&oracle, 1, 1).ceiling.is_some(), "the first batch is not committed yet");
    first.record_committed();
    assert_eq!(assign(&oracle, 1, 1).ceiling, None);
    manual.advance(Duration::from_millis(201));
    assert!(assign(&oracle, 1, 1).ceiling.is_some());
}

#[derive(Clone, Debug)]
enum Event {
    Advance(u64),
    Jump(u64),
    /// Elect a leader, which may be the current leader.
    Elect(usize),
    /// Propose a batch, which is committed or lost.
    Write(u64, bool),
    Allocate(u64),
    Renew,
    /// Read at a timestamp that is this many milliseconds ahead of the clock.
    Read(u64),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        4 => (0u64..7_000).prop_map(Event::Advance),
        1 => (0..2 * START).prop_map(Event::Jump),
        2 => (0usize..3).prop_map(Event::Elect),
        6 => (1u64..5_000, any::<bool>()).prop_map(|(count, committed)| Event::Write(count, committed)),
        3 => (1u64..200_000).prop_map(Event::Allocate),
        2 => Just(Event::Renew),
        2 => (0u64..9_000).prop_map(Event::Read),
    ]
}

proptest! {
    /// Three nodes have different clocks, and one node is the leader at any time. Every timestamp must be
    /// above all earlier timestamps and must not exceed the ceiling.
    #[test]
    fn timestamps_increase_across_leader_changes_and_clock_jumps(events in prop::collection::vec(event(), 1..200)) {
        let nodes = [0, 60_000, 30_000].map(|apart| oracle_at(START + apart));
        let (mut leader, mut term) = (0, Term::new(1));
        let (mut ceiling, mut last_commit) = (Timestamp::ZERO, Timestamp::ZERO);
        let mut promised = Timestamp::ZERO;
        nodes[0].1.start_term(term, ceiling);
        for event in events {
            let oracle = &nodes[leader].1;
            match event {
                Event::Advance(by) => nodes.iter().for_each(|(manual, _)| manual.advance(Duration::from_millis(by))),
                Event::Jump(to) => nodes[leader].0.jump_to_unix_ms(to),
                Event::Elect(next) => {
                    (leader, term) = (next, Term::new(term.get() + 1));
                    nodes[next].1.start_term(term, ceiling.max(last_commit));
                }
                Event::Write(count, committed) => {
                    let batch = oracle.assign(term, count).unwrap().unwrap();
                    prop_assert!(batch.range.first > promised);
                    if committed {
                        batch.record_committed();
                        ceiling = ceiling.max(batch.ceiling.unwrap_or_default());
                        last_commit = batch.range.last;
                        promised = batch.range.last;
                        prop_assert!(batch.range.last <= ceiling);
                    }
                }
                Event::Allocate(count) => {
                    if let Some(allocated) = oracle.allocate(term, count).unwrap() {
                        prop_assert!(allocated.first > promised && allocated.last <= ceiling);
                        promised = allocated.last;
                    }
                }
                Event::Renew => {
                    if let Some(to) = oracle.renewal(oracle.clock().now()) {
                        ceiling = ceiling.max(to);
                        oracle.record_committed(term, to);
                    }
                }
                Event::Read(ahead) => {
                    let at = oracle.clock().now().saturating_add_ms(ahead);
                    if at <= oracle.ceiling().limit() {
                        prop_assert!(is_settled(&mut pin!(oracle.wait_until_settled(at))));
                        promised = promised.max(at);
                    }
                }
            }
        }
    }
}
