//! Scans skip the deleted keys at the head of a queue, but never a key that is visible.

use elastickv_engine::test_support::{TempLsmEngine, TestEngine};
use elastickv_engine::{Direction, Engine, View};
use proptest::prelude::*;

use super::model::{Model, ModelVersion};
use super::support::*;
use crate::{PageLimit, ScanRequest};

fn key(number: u16) -> [u8; 2] {
    number.to_be_bytes()
}

/// The first visible key, and the number of pages that were needed to find it.
fn head(view: &dyn View, at: u64) -> (Vec<u8>, usize) {
    let request = request("", "", ts(at), Direction::Forward);
    let limit = PageLimit { pairs: count(1), visited: 200, ..UNLIMITED };
    let (mut token, mut pages) = (None, 0);
    loop {
        let page = reader(view).scan(&request, token.as_ref(), limit).unwrap();
        pages += 1;
        if let Some(first) = page.pairs.first() {
            return (first.key.to_vec(), pages);
        }
        token = Some(page.next.unwrap());
    }
}

/// Returns the most pages that one read has needed.
fn consume(engine: &dyn Engine) -> usize {
    engine.create_keyspace(&ROWS).unwrap();
    (0..1_000).for_each(|number| put(engine, &key(number), ts(1), Some(b"message"), 0));
    let receive = |number| {
        let at = 2 + u64::from(number);
        let (first, pages) = head(&*engine.view().unwrap(), at);
        assert_eq!(first, key(number));
        put(engine, &first, ts(at + 1), None, 0);
        pages
    };
    (0..1_000).map(receive).max().unwrap()
}

#[test]
fn a_consumer_does_not_step_over_its_garbage_again() {
    assert_eq!(consume(TempLsmEngine::new().engine()), 1);
    // The model engine remembers no gaps.
    assert!(consume(&engine()) >= 10);
}

#[test]
fn an_old_view_reports_no_gap_over_a_later_put() {
    let subject = TempLsmEngine::new();
    let engine = subject.engine();
    engine.create_keyspace(&ROWS).unwrap();
    (0..=150).for_each(|number| put(engine, &key(number), ts(1), (number == 150).then_some(b"last"), 0));
    // In the first round, the engine does not record puts yet.
    for (at, number) in [(2, 140), (3, 100)] {
        let old = engine.view().unwrap();
        put(engine, &key(number), ts(at), Some(b"returned"), 0);
        head(&*old, 9);
        assert_eq!(head(&*engine.view().unwrap(), 9).0, key(number));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 20, ..ProptestConfig::default() })]

    /// Versions arrive in any order, and readers have old views and old timestamps.
    #[test]
    fn scans_match_the_model(steps in prop::collection::vec((0..10, 0..200_u16, 0..8_u64, 0..4_usize), 300)) {
        let (subject, mut model) = (TempLsmEngine::new(), Model::default());
        let engine = subject.engine();
        engine.create_keyspace(&ROWS).unwrap();
        let (mut views, mut live) = (Vec::new(), Vec::new());
        let write = |model: &mut Model, number, at, value: Option<&[u8]>| {
            put(engine, &key(number), ts(at), value, 0);
            model.put(&key(number), ts(at), ModelVersion { value: value.map(<[u8]>::to_vec), expire_at: 0 });
        };
        (0..200).for_each(|number| write(&mut model, number, 2, None));
        for (time, (action, number, age, view)) in (10_u64..).zip(steps) {
            match action {
                0 => {
                    write(&mut model, number, time - age, Some(b"new"));
                    live.push(number);
                }
                1 => write(&mut model, number, 1, Some(b"hidden")),
                2 | 3 => live.pop().into_iter().for_each(|number| write(&mut model, number, time, None)),
                _ => {
                    views.insert(0, (engine.view().unwrap(), model.clone()));
                    views.truncate(4);
                    let (view, model) = &views[view % views.len()];
                    let start = key(number / 50 * 40).to_vec().into();
                    let request = ScanRequest { start, ..request("", "", ts(time - age), Direction::Forward) };
                    prop_assert_eq!(reader(&**view).scan(&request, None, UNLIMITED).unwrap().pairs, model.scan(&request));
                }
            }
        }
    }
}
