//! Compares a change feed with the list of all commits.

use std::collections::BTreeMap;

use elastickv_engine::{Batch, Engine};
use elastickv_types::Span;
use proptest::prelude::*;

use super::support::*;
use crate::*;

/// A commit timestamp, a key and a value. The value is `None` for a deletion.
type Change = (u64, u8, Option<u8>);

#[derive(Clone, Debug)]
enum Event {
    Commit(BTreeMap<u8, Option<u8>>),
    /// A commit arrives in a snapshot, so `RecentChanges` does not record it.
    Snapshot(BTreeMap<u8, Option<u8>>),
    Step,
    /// The client starts a new feed at the resolved timestamp.
    Resume,
    /// A new feed starts at the position of the old one, which may be within a transaction.
    Replace,
}

fn event() -> impl Strategy<Value = Event> {
    let transaction = || prop::collection::btree_map(0_u8..8, any::<Option<u8>>(), 1..6);
    prop_oneof![
        6 => transaction().prop_map(Event::Commit),
        1 => transaction().prop_map(Event::Snapshot),
        4 => Just(Event::Step),
        1 => Just(Event::Resume),
        2 => Just(Event::Replace),
    ]
}

/// Generates limits that a few rows can exceed.
fn small_limits() -> impl Strategy<Value = FeedLimits> {
    (0_usize..2000, 1_usize..40, 1_usize..500, 0_usize..500).prop_map(
        |(window_bytes, scanned_rows, page, more)| FeedLimits {
            window_bytes,
            scanned_rows,
            page_bytes: page,
            max_page_bytes: page + more,
        },
    )
}

fn step(
    feed: &mut ChangeFeed,
    engine: &dyn Engine,
    recent: &RecentChanges,
    oldest: u64,
    now: u64,
) -> Result<Vec<Change>> {
    let view = engine.view().unwrap();
    let rows = RowReader { oldest: ts(oldest), ..reader(&*view) };
    let plain =
        |ChangedVersion { key, version }| (version.commit_ts.get(), key[0], version.value.first().copied());
    Ok(feed.step(&rows, recent, ts(now))?.into_iter().map(plain).collect())
}

proptest! {
    #[test]
    fn each_change_is_returned_once_and_in_order(
        events in prop::collection::vec(event(), 0..60),
        limits in small_limits(),
        index_bytes in 0_usize..3000,
    ) {
        let (engine, recent) = (engine(), RecentChanges::new(ts(1), index_bytes));
        let spans = [(1, 3), (4, 7)].map(|(start, end)| Span { start: vec![start].into(), end: vec![end].into() });
        let new_feed = |position| ChangeFeed::of_spans(&spans, position, limits);
        let (mut feed, mut now) = (new_feed(FeedPosition::after(ts(1))), 1);
        let (mut committed, mut returned) = (Vec::<Change>::new(), Vec::<Change>::new());
        for event in events {
            match &event {
                Event::Commit(transaction) | Event::Snapshot(transaction) => {
                    now += 1 + now % 3;
                    let mut batch = Batch::default();
                    for (&key, &value) in transaction.iter().rev() {
                        put(&engine, &[key], ts(now), value.as_ref().map(std::slice::from_ref), 0);
                        batch.put(&ROWS, RowKey::encode(&[key], ts(now)), "");
                    }
                    let watched = transaction.range(1..3).chain(transaction.range(4..7));
                    committed.extend(watched.map(|(&key, &value)| (now, key, value)));
                    match event {
                        Event::Commit(_) => recent.record(AddedRows::of(&batch, &ROWS)),
                        _ => recent.skip_to(ts(now)),
                    }
                }
                Event::Step => returned.extend(step(&mut feed, &engine, &recent, 0, now).unwrap()),
                Event::Resume => {
                    returned.retain(|change| change.0 <= feed.resolved().get());
                    feed = new_feed(FeedPosition::after(feed.resolved()));
                }
                Event::Replace => feed = new_feed(feed.position().clone()),
            }
            let resolved = committed.iter().filter(|change| change.0 <= feed.resolved().get()).count();
            prop_assert!(committed.starts_with(&returned) && returned.len() >= resolved);
        }
        while feed.resolved() < ts(now) {
            returned.extend(step(&mut feed, &engine, &recent, 0, now).unwrap());
        }
        prop_assert_eq!(returned, committed);
    }
}

#[test]
fn the_index_rules_out_a_conflict_only_if_the_key_is_unchanged() {
    for index_bytes in [0, 1 << 20] {
        let recent = RecentChanges::new(ts(10), index_bytes);
        let commit = |key: &[u8], at| {
            let mut batch = Batch::default();
            batch.put(&ROWS, RowKey::encode(key, ts(at)), "");
            recent.record(AddedRows::of(&batch, &ROWS));
        };
        let changed_after =
            |key: &[u8], times: [u64; 2]| times.map(|at| recent.may_have_changed(key, ts(at)));
        commit(b"a", 20);
        commit(b"b", 15);
        assert_eq!(changed_after(b"a", [19, 20]), [true, false], "a commit before the first check");
        commit(b"a", 30);
        assert_eq!(changed_after(b"a", [29, 30]), [true, false]);
        assert_eq!(changed_after(b"b", [14, 20]), [true, false], "other keys do not matter");
        commit(b"a", 25);
        assert_eq!(changed_after(b"a", [29, 30]), [true, false], "commits can arrive out of order");
        recent.skip_to(ts(40));
        assert_eq!(changed_after(b"b", [39, 40]), [true, false], "a snapshot can change any key");
    }
}

#[test]
fn a_feed_fails_once_garbage_collection_has_overtaken_it() {
    let (engine, recent) = (engine(), RecentChanges::new(ts(20), 0));
    put(&engine, b"a", ts(11), Some(b"1"), 0);
    put(&engine, b"a", ts(20), Some(b"2"), 0);
    let mut feed = ChangeFeed::new(b"", b"", ts(10), FeedLimits { page_bytes: 1, ..FeedLimits::default() });
    assert_eq!(step(&mut feed, &engine, &recent, 10, 20).unwrap(), [(11, b'a', Some(b'1'))]);
    let error = step(&mut feed, &engine, &recent, 20, 20).unwrap_err();
    assert!(matches!(error, RowError::ReadTimestampCompacted { oldest, .. } if oldest == ts(20)), "{error}");
}
