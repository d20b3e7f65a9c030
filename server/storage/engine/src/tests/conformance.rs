//! Examples of the behaviour that every engine must have. The random tests cover the rest.

use std::ops::{Bound, RangeBounds};

use super::*;
use crate::model::ModelEngine;

macro_rules! conformance {
    ($($test:ident),* $(,)?) => {
        mod lsm {
            $(#[test] fn $test() { super::$test::<super::TempLsmEngine>(); })*
        }
        mod model {
            $(#[test] fn $test() { super::$test::<super::ModelEngine>(); })*
        }
    };
}

conformance!(
    a_batch_with_an_unknown_keyspace_has_no_effect,
    keys_and_values_of_every_legal_length,
    ranges_work_in_both_directions_with_all_bounds,
    a_view_does_not_change,
    a_view_outlives_its_keyspace,
    many_views_do_not_change,
    a_recreated_keyspace_is_empty,
    disk_usage_grows_with_the_data,
);

fn prepared<S: TestEngine>() -> S {
    let subject = S::new();
    create(subject.engine(), &["a"]);
    subject
}

fn keys(view: &dyn View, range: KeyRange, direction: Direction) -> Vec<Vec<u8>> {
    pairs(view, "a", range, direction).into_iter().map(|(key, _)| key.to_vec()).collect()
}

fn a_batch_with_an_unknown_keyspace_has_no_effect<S: TestEngine>() {
    let subject = prepared::<S>();
    let engine = subject.engine();
    let mut batch = Batch::default();
    batch.put(&name("a"), "k", "v");
    batch.put(&name("missing"), "k", "v");
    let Err(EngineError::NoKeyspace { keyspace, .. }) = engine.write(batch) else { panic!() };
    assert_eq!(keyspace, name("missing"));
    let view = engine.view().unwrap();
    assert_eq!(get(&*view, "a", b"k"), None);
    assert!(matches!(view.get(&name("missing"), b"k"), Err(EngineError::NoKeyspace { .. })));
    let range = view.range(&name("missing"), KeyRange::ALL, Direction::Forward);
    assert!(matches!(range.err(), Some(EngineError::NoKeyspace { .. })));
}

fn keys_and_values_of_every_legal_length<S: TestEngine>() {
    let mut subject = prepared::<S>();
    let engine = subject.engine();
    let longest = vec![7_u8; MAX_KEY_BYTES];
    let mut batch = Batch::default();
    batch.put(&name("a"), vec![0], Bytes::new());
    batch.put(&name("a"), longest.clone(), "long");
    batch.put(&name("a"), vec![7; MAX_KEY_BYTES - 1], "shorter");
    batch.put(&name("a"), vec![9], vec![3; 16 * 1024 * 1024 + 4096]);
    engine.write(batch).unwrap();
    for length in [0, MAX_KEY_BYTES + 1, MAX_KEY_BYTES + 2, 200_000] {
        let mut batch = Batch::default();
        batch.put(&name("a"), "beside", "v");
        batch.delete(&name("a"), vec![7; length]);
        assert!(matches!(engine.write(batch), Err(EngineError::KeyLength { .. })), "{length}");
    }
    for _ in 0..2 {
        let view = subject.engine().view().unwrap();
        assert_eq!(get(&*view, "a", [0]), Some(Vec::new()), "an empty value must exist");
        assert_eq!(get(&*view, "a", &longest), Some(b"long".into()));
        assert_eq!(get(&*view, "a", [9]).unwrap().len(), 16 * 1024 * 1024 + 4096);
        assert_eq!(get(&*view, "a", b"beside"), None);
        assert_eq!((get(&*view, "a", []), get(&*view, "a", [7; 200_000])), (None, None));
        // Bounds may be longer than any valid key.
        let beyond = Bytes::from(vec![7; 200_000]);
        let after = KeyRange { start: Bound::Included(beyond.clone()), end: Bound::Unbounded };
        assert_eq!(keys(&*view, after, Direction::Forward), [[9]]);
        let start = Bound::Excluded(Bytes::from(vec![7; MAX_KEY_BYTES - 1]));
        let before = KeyRange { start, end: Bound::Excluded(beyond) };
        assert!(keys(&*view, before, Direction::Backward) == [longest.clone()]);
        drop(view);
        subject.reopen();
    }
}

fn ranges_work_in_both_directions_with_all_bounds<S: TestEngine>() {
    let subject = prepared::<S>();
    let engine = subject.engine();
    let stored = [b"b".to_vec(), b"ba".to_vec(), b"d".to_vec()];
    for key in &stored {
        put(engine, "a", key, b"v");
    }
    let view = engine.view().unwrap();
    let points = ["a", "b", "b\0", "ba", "c", "d", "e"].map(Bytes::from);
    let both = points.into_iter().flat_map(|key| [Bound::Included(key.clone()), Bound::Excluded(key)]);
    let all_bounds: Vec<_> = both.chain([Bound::Unbounded]).collect();
    for start in &all_bounds {
        for end in &all_bounds {
            let range = KeyRange { start: start.clone(), end: end.clone() };
            let bounds = (start.clone(), end.clone());
            let mut expected = stored.to_vec();
            expected.retain(|key| bounds.contains(&Bytes::from(key.clone())));
            assert_eq!(keys(&*view, range.clone(), Direction::Forward), expected, "{bounds:?}");
            expected.reverse();
            assert_eq!(keys(&*view, range, Direction::Backward), expected, "{bounds:?}");
        }
    }
}

fn a_view_does_not_change<S: TestEngine>() {
    let subject = prepared::<S>();
    let engine = subject.engine();
    put(engine, "a", b"changed", b"old");
    put(engine, "a", b"deleted", b"old");
    let view = engine.view().unwrap();
    let mut pairs = view.range(&name("a"), KeyRange::ALL, Direction::Forward).unwrap();
    assert_eq!(pairs.next().unwrap().unwrap(), ("changed".into(), "old".into()));
    for round in 0..200_u32 {
        let mut batch = Batch::default();
        batch.put(&name("a"), "changed", vec![0; 100]);
        batch.delete(&name("a"), "deleted");
        batch.put(&name("a"), round.to_be_bytes().to_vec(), vec![1; 100]);
        engine.write(batch).unwrap();
    }
    assert_eq!(pairs.next().unwrap().unwrap(), ("deleted".into(), "old".into()));
    assert!(pairs.next().is_none());
    drop(pairs);
    assert_eq!(keys(&*view, KeyRange::ALL, Direction::Backward), [b"deleted", b"changed"]);
    assert_eq!(keys(&*engine.view().unwrap(), KeyRange::ALL, Direction::Forward).len(), 201);
}

fn many_views_do_not_change<S: TestEngine>() {
    let mut subject = S::new();
    subject.reopen();
    let engine = subject.engine();
    let mut views = vec![engine.view().unwrap()];
    engine.create_keyspace(&name("a")).unwrap();
    for round in 0..40_u8 {
        put(engine, "a", b"k", [round; 900]);
        views.push(engine.view().unwrap());
    }
    for round in 0..40 {
        assert_eq!(get(&*views[round + 1], "a", b"k"), Some(vec![round as u8; 900]));
    }
}

fn a_view_outlives_its_keyspace<S: TestEngine>() {
    let subject = prepared::<S>();
    let engine = subject.engine();
    put(engine, "a", b"k", b"old");
    let old = engine.view().unwrap();
    engine.drop_keyspace(&name("a")).unwrap();
    assert!(matches!(engine.view().unwrap().get(&name("a"), b"k"), Err(EngineError::NoKeyspace { .. })));
    engine.create_keyspace(&name("a")).unwrap();
    put(engine, "a", b"k", b"new");
    assert_eq!(get(&*old, "a", b"k"), Some(b"old".into()));
    assert_eq!(get(&*engine.view().unwrap(), "a", b"k"), Some(b"new".into()));
}

fn a_recreated_keyspace_is_empty<S: TestEngine>() {
    let mut subject = S::new();
    for round in 0..5_u8 {
        for text in ["a", "b"] {
            subject.engine().create_keyspace(&name(text)).unwrap();
            assert_eq!(get(&*subject.engine().view().unwrap(), text, b"k"), None, "{round}");
            put(subject.engine(), text, b"k", text.as_bytes());
        }
        if round % 2 == 0 {
            subject.reopen();
        }
        let view = subject.engine().view().unwrap();
        assert_eq!((get(&*view, "a", b"k"), get(&*view, "b", b"k")), (Some(b"a".into()), Some(b"b".into())));
        drop(view);
        subject.engine().drop_keyspace(&name("a")).unwrap();
        subject.engine().drop_keyspace(&name("b")).unwrap();
        if round % 3 == 0 {
            subject.reopen();
        }
    }
}

fn disk_usage_grows_with_the_data<S: TestEngine>() {
    let subject = prepared::<S>();
    let before = subject.engine().disk_bytes().unwrap();
    put(subject.engine(), "a", b"k", [9; 1024 * 1024]);
    subject.engine().persist().unwrap();
    let after = subject.engine().disk_bytes().unwrap();
    assert!(after >= before + 1024 * 1024 && after < before + 8 * 1024 * 1024, "{before} {after}");
}

#[test]
fn erasing_waits_for_open_views() {
    assert_erasing_waits_for_open_views(store_with_short_erase_deadline());
    assert_erasing_waits_for_open_views(ModelEngine::new());
}

fn assert_erasing_waits_for_open_views(subject: impl TestEngine) {
    create(subject.engine(), &["a"]);
    put(subject.engine(), "a", b"k", b"v");
    let view = subject.engine().view().unwrap();
    let error = subject.engine().erase().unwrap_err();
    let EngineError::TimedOut { waits_for, .. } = error else { panic!("{error}") };
    assert_eq!(waits_for, "1 open views");
    assert_eq!(get(&*view, "a", b"k"), Some(b"v".into()));
    drop(view);
    subject.engine().erase().unwrap();
    assert_eq!(get(&*subject.engine().view().unwrap(), "a", b"k"), Some(b"v".into()));
}

#[test]
fn an_open_store_cannot_be_opened_again() {
    let subject = prepared::<TempLsmEngine>();
    put(subject.engine(), "a", b"k", b"v");
    let again = LsmEngine::open(subject.dir.path(), subject.options.clone());
    assert!(matches!(again, Err(EngineError::Locked { .. })));
    assert_eq!(get(&*subject.engine().view().unwrap(), "a", b"k"), Some(b"v".into()));
}
