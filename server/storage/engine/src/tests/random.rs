//! Runs the same random operations on an engine and on plain maps, and compares the results.

use std::ops::{Bound, RangeBounds};

use proptest::prelude::*;

use super::*;
use crate::model::ModelEngine;

const KEYSPACES: [&str; 3] = ["a", "b", "c.d-1"];

#[derive(Clone, Debug)]
enum EngineCall {
    Create(KeyspaceName),
    Drop(KeyspaceName),
    Write(Batch),
    Range(KeyspaceName, KeyRange, Direction),
    Persist,
    OpenView,
    CompareView(usize),
    CloseView(usize),
    Erase,
    Reopen,
}

fn keyspace() -> impl Strategy<Value = KeyspaceName> {
    prop_oneof![6 => Just(0), 3 => Just(1), 1 => Just(2)].prop_map(|at: usize| name(KEYSPACES[at]))
}

fn key() -> impl Strategy<Value = Bytes> {
    let short = proptest::collection::vec(prop_oneof![Just(0_u8), Just(1), Just(255)], 1..4);
    prop_oneof![
        9 => short.prop_map(Bytes::from),
        1 => (0..3_usize).prop_map(|more| Bytes::from(vec![1; MAX_KEY_BYTES - more])),
    ]
}

fn value() -> impl Strategy<Value = Bytes> {
    (any::<u8>(), prop_oneof![Just(0_usize), 1..400_usize, 400..6000_usize])
        .prop_map(|(byte, length)| Bytes::from(vec![byte; length]))
}

fn batch() -> impl Strategy<Value = Batch> {
    let change = (keyspace(), key(), proptest::option::weighted(0.7, value()));
    proptest::collection::vec(change, 0..12).prop_map(|changes| {
        let mut batch = Batch::default();
        for (keyspace, key, value) in changes {
            match value {
                Some(value) => batch.put(&keyspace, key, value),
                None => batch.delete(&keyspace, key),
            }
        }
        batch
    })
}

fn bound() -> impl Strategy<Value = Bound<Bytes>> {
    let key = prop_oneof![9 => key(), 1 => Just(Bytes::new())];
    (0..3_u8, key).prop_map(|(kind, key)| match kind {
        0 => Bound::Unbounded,
        1 => Bound::Included(key),
        _ => Bound::Excluded(key),
    })
}

fn range() -> impl Strategy<Value = KeyRange> {
    (bound(), bound()).prop_map(|(start, end)| KeyRange { start, end })
}

fn direction() -> impl Strategy<Value = Direction> {
    prop_oneof![Just(Direction::Forward), Just(Direction::Backward)]
}

fn step() -> impl Strategy<Value = EngineCall> {
    prop_oneof![
        3 => keyspace().prop_map(EngineCall::Create),
        1 => keyspace().prop_map(EngineCall::Drop),
        20 => batch().prop_map(EngineCall::Write),
        8 => (keyspace(), range(), direction()).prop_map(|(keyspace, range, direction)| EngineCall::Range(keyspace, range, direction)),
        2 => Just(EngineCall::Persist),
        3 => Just(EngineCall::OpenView),
        3 => any::<usize>().prop_map(EngineCall::CompareView),
        2 => any::<usize>().prop_map(EngineCall::CloseView),
        1 => Just(EngineCall::Erase),
        2 => Just(EngineCall::Reopen),
    ]
}

fn run<S: TestEngine>(steps: Vec<EngineCall>) {
    let (mut subject, mut maps) = (S::new(), Maps::new());
    let mut views: Vec<(Arc<dyn View>, Maps)> = Vec::new();
    for step in steps {
        let engine = subject.engine();
        match step {
            EngineCall::Create(keyspace) => {
                engine.create_keyspace(&keyspace).unwrap();
                maps.entry(keyspace).or_default();
            }
            EngineCall::Drop(keyspace) => {
                engine.drop_keyspace(&keyspace).unwrap();
                maps.remove(&keyspace);
            }
            EngineCall::Write(batch) => write(engine, &mut maps, batch),
            EngineCall::Range(keyspace, range, direction) => {
                compare_range(&*engine.view().unwrap(), &maps, &keyspace, range, direction);
            }
            EngineCall::Persist => engine.persist().unwrap(),
            EngineCall::OpenView => views.push((engine.view().unwrap(), maps.clone())),
            EngineCall::CompareView(_) | EngineCall::CloseView(_) if views.is_empty() => {}
            EngineCall::CompareView(which) => {
                let (view, maps) = &views[which % views.len()];
                compare(&**view, maps);
            }
            EngineCall::CloseView(which) => drop(views.swap_remove(which % views.len())),
            EngineCall::Erase => {
                views.clear();
                engine.erase().unwrap();
                compare(&*engine.view().unwrap(), &maps);
            }
            EngineCall::Reopen => {
                views.clear();
                subject.reopen();
                compare(&*subject.engine().view().unwrap(), &maps);
            }
        }
        assert!(subject.engine().keyspaces().unwrap().iter().eq(maps.keys()));
    }
    views.push((subject.engine().view().unwrap(), maps));
    for (view, maps) in &views {
        compare(&**view, maps);
    }
}

fn write(engine: &dyn Engine, maps: &mut Maps, batch: Batch) {
    let legal = batch.ops().iter().all(|op| {
        let (BatchOp::Put { keyspace, .. } | BatchOp::Delete { keyspace, .. }) = op;
        maps.contains_key(keyspace)
    });
    match engine.write(batch.clone()) {
        Ok(()) if legal => apply(maps, &batch),
        Err(EngineError::NoKeyspace { .. }) if !legal => {}
        other => panic!("legal: {legal}, result: {other:?}"),
    }
}

fn compare_range(
    view: &dyn View,
    maps: &Maps,
    keyspace: &KeyspaceName,
    range: KeyRange,
    direction: Direction,
) {
    let Some(map) = maps.get(keyspace) else {
        assert!(matches!(view.get(keyspace, b"k"), Err(EngineError::NoKeyspace { .. })));
        return;
    };
    let bounds = (range.start.clone(), range.end.clone());
    let mut expected: Vec<_> = map.clone().into_iter().filter(|(key, _)| bounds.contains(key)).collect();
    if direction == Direction::Backward {
        expected.reverse();
    }
    assert!(pairs(view, keyspace.as_str(), range, direction) == expected);
}

/// The number of test cases: `usual`, unless `PROPTEST_CASES` is set.
fn cases(usual: u32) -> ProptestConfig {
    let configured = ProptestConfig::default();
    let cases = std::env::var("PROPTEST_CASES").map_or(usual, |_| configured.cases);
    ProptestConfig { cases, max_shrink_iters: 1000, failure_persistence: None, ..configured }
}

proptest! {
    #![proptest_config(cases(40))]

    #[test]
    fn the_engine_matches_plain_maps(steps in proptest::collection::vec(step(), 1..120)) {
        run::<TempLsmEngine>(steps);
    }
}

proptest! {
    #![proptest_config(cases(100))]

    #[test]
    fn the_model_matches_plain_maps(steps in proptest::collection::vec(step(), 1..120)) {
        run::<ModelEngine>(steps);
    }

    #[test]
    fn a_crashed_model_keeps_persisted_batches_and_some_later_ones(
        persisted in proptest::collection::vec(batch(), 0..8),
        later in proptest::collection::vec(batch(), 0..8),
        left in 0..10_usize,
    ) {
        let (engine, mut expected) = (ModelEngine::new(), empty_maps(&KEYSPACES));
        create(&engine, &KEYSPACES);
        persisted.iter().for_each(|batch| engine.write(batch.clone()).unwrap());
        engine.persist().unwrap();
        later.iter().for_each(|batch| engine.write(batch.clone()).unwrap());
        prop_assert_eq!(engine.unpersisted(), later.len());
        let after = engine.crash(left);
        assert!(matches!(engine.view(), Err(EngineError::Fault { .. })));
        for batch in persisted.iter().chain(later.iter().take(left)) {
            apply(&mut expected, batch);
        }
        compare(&*after.view().unwrap(), &expected);
    }
}
