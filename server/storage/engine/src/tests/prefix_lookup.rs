//! A lookup must return the same pair as a seek, and must read few blocks.

use proptest::prelude::*;

use super::*;

fn versioned(prefix: u32, version: u64) -> Vec<u8> {
    [&prefix.to_be_bytes()[..], &(!version).to_be_bytes()].concat()
}

fn look_up(view: &dyn View, prefix: u32) -> Option<KeyValue> {
    view.first_with_prefix(&name("rows"), &prefix.to_be_bytes()).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 20, failure_persistence: None, ..ProptestConfig::default() })]

    /// The tables are so small that each gets a filter after a few useless lookups.
    #[test]
    fn lookups_match_seeks(steps in proptest::collection::vec((0..20, 0..12_u32, 0..6_u64), 300)) {
        let subject = TempLsmEngine::new();
        let engine = subject.engine();
        create(engine, &["rows"]);
        let mut views = vec![engine.view().unwrap()];
        for (number, (action, prefix, version)) in steps.into_iter().enumerate() {
            match action {
                0..5 => put(engine, "rows", versioned(prefix, version), number.to_string()),
                5..8 => {
                    let mut batch = Batch::default();
                    batch.delete(&name("rows"), versioned(prefix, version));
                    engine.write(batch).unwrap();
                }
                8 => engine.persist().unwrap(),
                _ => {
                    views.insert(0, engine.view().unwrap());
                    views.truncate(5);
                    for view in &views {
                        let range = KeyRange::with_prefix(&prefix.to_be_bytes());
                        let expected = pairs(&**view, "rows", range, Direction::Forward).into_iter().next();
                        prop_assert_eq!(look_up(&**view, prefix), expected);
                    }
                }
            }
        }
    }
}

#[test]
fn a_lookup_passes_any_number_of_deleted_versions() {
    let subject = TempLsmEngine::new();
    create(subject.engine(), &["rows"]);
    put(subject.engine(), "rows", versioned(1, 0), "oldest");
    let mut batch = Batch::default();
    (1..100).for_each(|version| batch.delete(&name("rows"), versioned(1, version)));
    subject.engine().write(batch).unwrap();
    assert_eq!(look_up(&*subject.engine().view().unwrap(), 1).unwrap().1, "oldest");
}

/// The average number of system calls with which this thread reads files.
fn reads_per_call(prefixes: &[u32], call: impl Fn(u32)) -> f64 {
    let reads = || {
        let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        counters.lines().find_map(|line| line.strip_prefix("syscr: ")).unwrap().parse::<f64>().unwrap()
    };
    let before = reads();
    prefixes.iter().copied().for_each(call);
    (reads() - before) / prefixes.len() as f64
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_lookup_reads_about_one_block_and_a_seek_reads_one_per_run() {
    const KEYS: u32 = 3_000;
    let dir = temp_dir();
    let options = LsmOptions { caches: StoreCaches::new(64 * 1024, 1 << 20), ..LsmOptions::default() };
    let engine = open_with(dir.path(), options, &["rows"]);
    // Three runs are too few for a compaction. Each has a version of every even prefix.
    for version in 1..=3 {
        (0..KEYS).for_each(|key| put(&engine, "rows", versioned(2 * key, version), [0; 500]));
        engine.persist().unwrap();
    }
    let view = engine.view().unwrap();
    let scattered: Vec<u32> = (0..KEYS).map(|key| key * 1_009 % KEYS * 2).collect();
    let absent = |prefix| assert_eq!(look_up(&*view, prefix + 1), None);
    scattered.iter().copied().for_each(absent);
    engine.wait_for_background_work();

    let seek = |prefix: u32| {
        drop(pairs(&*view, "rows", KeyRange::with_prefix(&prefix.to_be_bytes()), Direction::Forward))
    };
    let present = |prefix| assert_eq!(look_up(&*view, prefix).unwrap().0, versioned(prefix, 3));
    let reads = [
        reads_per_call(&scattered, seek),
        reads_per_call(&scattered, present),
        reads_per_call(&scattered, absent),
    ];
    assert!(reads[0] > 2.5 && reads[1] < 1.1 && reads[2] < 0.1, "{reads:?}");
}
