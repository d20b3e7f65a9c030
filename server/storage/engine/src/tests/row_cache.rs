//! A cached lookup must return the same pair as a seek in the same view.

use proptest::prelude::*;

use super::*;

fn versioned(prefix: u8, version: u8) -> Vec<u8> {
    [&[prefix][..], &[version; SUFFIX_BYTES]].concat()
}

fn assert_matches_a_seek(view: &dyn View, keyspace: &str, prefix: u8) {
    let all = pairs(view, keyspace, KeyRange::ALL, Direction::Forward);
    let expected = all.into_iter().find(|(key, _)| key[0] == prefix);
    assert_eq!(view.first_with_prefix(&name(keyspace), &[prefix]).unwrap(), expected);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 30, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn old_and_new_views_share_the_cache(steps in proptest::collection::vec((0..8, 0..2_usize, 0..3_u8, any::<u8>()), 200)) {
        const KEYSPACES: [&str; 2] = ["a", "b"];
        let subject = TempLsmEngine::with(LsmOptions::default());
        let engine = subject.engine();
        create(engine, &KEYSPACES);
        let mut views = vec![engine.view().unwrap()];
        for (action, keyspace, prefix, number) in steps {
            let (keyspace, key) = (KEYSPACES[keyspace], versioned(prefix, number % 3));
            match action {
                0 => put(engine, keyspace, key, [number]),
                1 => {
                    let mut batch = Batch::default();
                    batch.delete(&name(keyspace), key);
                    engine.write(batch).unwrap();
                }
                2 => views.insert(0, engine.view().unwrap()),
                _ => assert_matches_a_seek(&*views[usize::from(number % 4) % views.len()], keyspace, prefix),
            }
        }
    }
}

#[derive(Debug)]
struct ConstantRewriter;

impl ValueRewriter for ConstantRewriter {
    fn rewrite(&self, _: &str, _: &[u8], _: &Bytes) -> Option<Bytes> {
        Some("new".into())
    }

    fn throttle_delay(&self) -> Duration {
        Duration::ZERO
    }
}

/// Otherwise, a node could read a row whose key was retired.
#[test]
fn the_cache_returns_no_value_from_before_a_rewrite() {
    let subject = TempLsmEngine::new();
    let engine = subject.engine();
    create(engine, &["rows"]);
    put(engine, "rows", versioned(1, 0), "old");
    let read = || engine.view().unwrap().first_with_prefix(&name("rows"), &[1]).unwrap().unwrap().1;
    assert_eq!(read(), "old");
    engine.rewrite_values(&|| false, &ConstantRewriter).unwrap();
    assert_eq!(read(), "new");
}

#[test]
fn stores_that_share_a_cache_do_not_see_each_others_rows() {
    let options = small_options();
    let subjects = ["first", "second"].map(|value| (value, TempLsmEngine::with(options.clone())));
    for (value, subject) in &subjects {
        create(subject.engine(), &["rows"]);
        put(subject.engine(), "rows", versioned(1, 0), value);
    }
    for (value, subject) in &subjects {
        let found = subject.engine().view().unwrap().first_with_prefix(&name("rows"), &[1]).unwrap();
        assert_eq!(found.unwrap().1, *value);
    }
}
