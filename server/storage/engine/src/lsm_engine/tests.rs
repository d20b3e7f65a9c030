//! Test hooks that observe the store, and tests of its internals.

use xxhash_rust::xxh3::xxh3_64;

use super::background::MAX_BACKLOG_FACTOR;
use super::levels::bytes_of;
use super::manifest::{self, ListedTable, ManifestEntry};
use super::store::LsmStore;
use super::strategy::first_level_bytes;
use super::table::TableInfo;
use super::value_files::ValueFileList;
use super::{LsmEngine, LsmOptions};
use crate::test_support::small_options;
use crate::{Batch, Engine, KeyspaceName};

impl LsmEngine {
    pub(crate) fn is_flushing(&self) -> bool {
        self.store.background.flusher.is_running()
    }

    pub(crate) fn known_tables(&self) -> usize {
        self.store.trees().values().map(|version| version.levels.tables().count()).sum()
    }

    pub(crate) fn wait_for_background_work(&self) {
        let work = &self.store.background;
        while [&work.flusher, &work.compactor, &work.filter_builder, &work.cleaner]
            .iter()
            .any(|thread| thread.is_running())
        {
            std::thread::sleep(super::POLL_INTERVAL);
        }
    }
}

#[test]
fn a_manifest_matches_the_documented_bytes() {
    let info = TableInfo {
        id: 6,
        first: "a".into(),
        last: "z".into(),
        entries: 3,
        bytes: 120,
        garbage_bytes: 33,
        has_lost_values: false,
        checksum: [0x11; 16],
        key_list_checksum: [0x22; 16],
    };
    let mut runs = vec![Vec::new(); 7];
    runs[0].push(ListedTable { info, moved_before: Some("m".into()) });
    let values = ValueFileList { next: 5, dead: vec![4], damaged: [(3, "z".into())].into() };
    let entries =
        [ManifestEntry { id: 2, name: "rows".into(), next_table_id: 7, runs, values, kept: Vec::new() }];
    let documented = crate::tests::documented_bytes("The manifest");
    let encoded = manifest::encode(&entries, 1).unwrap();
    assert_eq!(encoded, documented, "{encoded:02x?}");
    assert_eq!(manifest::decode(&documented).unwrap(), entries);
}

#[test]
fn a_slow_flush_does_not_keep_the_tables_that_a_compaction_replaces() {
    let dir = tempfile::tempdir().unwrap();
    let store = LsmStore::open(dir.path(), small_options()).unwrap();
    let rows = KeyspaceName::new("rows").unwrap();
    store.create_keyspace(&rows).unwrap();
    for _ in 0..store.options.flushed_runs {
        let mut batch = Batch::default();
        batch.put(&rows, "key", "value");
        store.insert(batch).unwrap();
        store.flush().unwrap();
    }
    let _unfinished_flush = store.seal_memtables();
    assert!(store.compact_once(&store.keyspace_trees()[0]).unwrap());
    let kept = store.trees()[&rows].unlisted_files().unwrap();
    assert!(kept.is_empty(), "{kept:?}");
}

/// Writes 800 rows. A compaction runs only when the flushed runs pile up, or when `must_wait` stops the writer. Returns
/// the largest size of the first level, as a multiple of its limit.
fn first_level_under_constant_load(must_wait: fn(&LsmStore) -> bool) -> u64 {
    let dir = tempfile::tempdir().unwrap();
    let store = LsmStore::open(dir.path(), small_options()).unwrap();
    let rows = KeyspaceName::new("rows").unwrap();
    store.create_keyspace(&rows).unwrap();
    let (tree, options) = (&store.keyspace_trees()[0], &store.options);
    let (limit, mut largest) = (first_level_bytes(options, u64::MAX), 0);
    for number in 0..800_u64 {
        while must_wait(&store)
            || store.levels_of(tree).flushed.len() >= MAX_BACKLOG_FACTOR * options.flushed_runs
        {
            assert!(store.compact_once(tree).unwrap());
        }
        let mut batch = Batch::default();
        batch.put(&rows, xxh3_64(&number.to_be_bytes()).to_be_bytes().to_vec(), vec![0; 256]);
        store.insert(batch).unwrap();
        if number % 8 == 0 {
            store.flush().unwrap();
        }
        let levels = store.levels_of(tree);
        largest = largest.max(bytes_of(&levels.level(levels.first_level(limit)).0));
    }
    largest / limit
}

#[test]
fn the_first_level_stays_small_under_a_constant_load() {
    let factor = first_level_under_constant_load(|store| store.pacing.must_wait());
    assert!(factor <= 6, "{factor}");
}

#[test]
fn a_paced_writer_waits_for_the_steps_of_the_compactor() {
    const WRITES: u64 = 100;
    let dir = tempfile::tempdir().unwrap();
    // A step pays for one write. No flush becomes due, so this thread is the only compactor.
    let options = LsmOptions { table_bytes: 32 * 100, ..LsmOptions::default() };
    let engine = LsmEngine::open(dir.path(), options).unwrap();
    let rows = KeyspaceName::new("rows").unwrap();
    engine.create_keyspace(&rows).unwrap();
    let pacing = &engine.store.pacing;
    pacing.record_step(true);
    let mut steps = 0;
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for number in 0..WRITES {
                let mut batch = Batch::default();
                batch.put(&rows, number.to_be_bytes().to_vec(), vec![0; 92]);
                engine.write(batch).unwrap();
            }
        });
        while !writer.is_finished() {
            if pacing.must_wait() {
                pacing.record_step(true);
                steps += 1;
            }
            std::thread::sleep(super::POLL_INTERVAL);
        }
    });
    assert!(steps >= WRITES - 2, "{steps}");
}

#[test]
fn control_without_pacing_the_first_level_grows() {
    let factor = first_level_under_constant_load(|_| false);
    assert!(factor >= 10, "{factor}");
}
