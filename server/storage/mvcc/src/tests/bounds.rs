//! Each step visits a bounded number of rows, even if there are many versions, tombstones or keys.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use elastickv_engine::{Direction, Engine, KeyRange, KeyValueIter, KeyspaceName, View};

use super::support::*;
use crate::{DeleteRangeLimit, PageLimit, ScanRequest};

#[derive(Debug)]
struct CountingView {
    view: Arc<dyn View>,
    rows: AtomicUsize,
}

impl View for CountingView {
    fn get(&self, keyspace: &KeyspaceName, key: &[u8]) -> elastickv_engine::Result<Option<Bytes>> {
        self.rows.fetch_add(1, Ordering::Relaxed);
        self.view.get(keyspace, key)
    }

    fn range<'v>(
        &'v self,
        keyspace: &KeyspaceName,
        range: KeyRange,
        direction: Direction,
    ) -> elastickv_engine::Result<KeyValueIter<'v>> {
        let counted = move |_: &_| {
            self.rows.fetch_add(1, Ordering::Relaxed);
        };
        Ok(Box::new(self.view.range(keyspace, range, direction)?.inspect(counted)))
    }
}

/// The number of rows by which a page may exceed its limit, in order to finish the current key.
const MAX_ROWS_PER_KEY: usize = 40;

fn counting(engine: &dyn Engine) -> CountingView {
    CountingView { view: engine.view().unwrap(), rows: AtomicUsize::new(0) }
}

#[test]
fn a_page_visits_a_bounded_number_of_rows() {
    let engine = engine();
    (1..=3_000).for_each(|at| put(&engine, b"busy", ts(at), Some(b"value"), 0));
    for number in 0..1_000u32 {
        put(&engine, &number.to_be_bytes(), ts(1), None, 0);
    }
    put(&engine, b"\xff", ts(1), Some(b"last"), 0);
    let limit = PageLimit { pairs: count(10), bytes: 1_000, visited: 100 };
    let directions = [Direction::Forward, Direction::Backward];
    for (at, direction) in [1, 1_500, 3_000].into_iter().flat_map(|at| directions.map(|way| (ts(at), way))) {
        let request = ScanRequest { keys_only: true, ..request("", "", at, direction) };
        let (mut token, mut keys, mut pages) = (None, Vec::new(), 0);
        loop {
            let view = counting(&engine);
            let page = reader(&view).scan(&request, token.as_ref(), limit).unwrap();
            let visited = view.rows.load(Ordering::Relaxed);
            assert!(visited <= limit.visited + MAX_ROWS_PER_KEY, "{visited} rows at {at} {direction:?}");
            keys.extend(page.pairs.into_iter().map(|pair| pair.key));
            pages += 1;
            assert!(pages < 40, "too many pages: the scan does not seek or does not advance");
            token = page.next;
            if token.is_none() {
                break;
            }
        }
        let mut expected = [Bytes::from_static(b"busy"), Bytes::from_static(b"\xff")];
        if direction == Direction::Backward {
            expected.reverse();
        }
        assert_eq!(keys, expected);
        assert!(pages > 10);
    }
}

#[test]
fn a_point_read_visits_one_row_or_two_in_the_past() {
    let engine = engine();
    (1..=1_000).for_each(|at| put(&engine, b"busy", ts(at), Some(b"value"), 0));
    for (at, rows) in [(ts(1_000), 1), (ts(500), 2)] {
        let view = counting(&engine);
        assert_eq!(reader(&view).get(b"busy", at).unwrap().unwrap().commit_ts, at);
        assert_eq!(view.rows.load(Ordering::Relaxed), rows);
    }
}

#[test]
fn a_page_of_a_delete_range_visits_a_bounded_number_of_rows() {
    let engine = engine();
    for number in 0..1_000u32 {
        put(&engine, &number.to_be_bytes(), ts(1), (number % 10 == 0).then_some(&b""[..]), 0);
    }
    let limit = DeleteRangeLimit { keys: count(7), bytes: 1_000, visited: 50 };
    let (mut from, mut keys) = (Some(Bytes::new()), 0);
    while let Some(start) = from {
        let view = counting(&engine);
        let page = reader(&view).deletable_keys(&start, b"", limit).unwrap();
        assert!(view.rows.load(Ordering::Relaxed) <= limit.visited + MAX_ROWS_PER_KEY);
        keys += page.keys.len();
        from = page.next;
    }
    assert_eq!(keys, 100);
}
