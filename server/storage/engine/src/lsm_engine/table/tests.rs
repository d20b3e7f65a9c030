//! Compares the tables with those of lsm-tree.

use std::ops::Bound;

use lsm_tree::table::Writer;
use lsm_tree::table::filter::standard_bloom::Builder as BloomBuilder;
use lsm_tree::{Cache, Checksum, SeqNo, Table};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::lsm_engine::manifest::ManifestEntry;
use crate::{LsmEngine, LsmOptions};

fn key(number: u32) -> Bytes {
    format!("key/{number:08}").into()
}

/// Has only even keys.
fn random_entries(count: u32, random: &mut StdRng) -> Vec<Entry> {
    let entry = |number| Entry {
        key: key(2 * number + 2),
        value: random.random_ratio(9, 10).then(|| vec![number as u8; random.random_range(0..300)].into()),
        hidden_bytes: random.random_range(0..3),
    };
    (0..count).map(entry).collect()
}

fn check_reader(reader: &TableReader, entries: &[Entry], random: &mut StdRng) {
    let end = 2 * entries.len() as u32 + 4;
    for number in 0..end {
        let expected = entries.binary_search_by_key(&&key(number), |entry| &entry.key);
        assert!(
            reader.get(&key(number)).unwrap().as_ref() == expected.ok().map(|at| &entries[at]),
            "{number}"
        );
    }
    for _ in 0..200 {
        let start = random.random_range(0..end);
        let [start, end] =
            [start, start + random.random_range(0..200)].map(|number| match random.random_range(0..21) {
                0 => Bound::Unbounded,
                1..=10 => Bound::Included(key(number)),
                _ => Bound::Excluded(key(number)),
            });
        let range = KeyRange { start, end };
        let inside = entries.iter().filter(|it| !range.starts_after(&it.key) && !range.ends_before(&it.key));
        for direction in [Direction::Forward, Direction::Backward] {
            let found = reader.range(range.clone(), direction).map(io::Result::unwrap);
            assert!(found.eq(directed(inside.clone().cloned(), direction)), "{range:?} {direction:?}");
        }
    }
}

#[test]
fn lsm_tree_and_the_engine_read_the_tables_of_each_other() {
    let dir = tempfile::tempdir().unwrap();
    let engine = LsmEngine::open(dir.path(), LsmOptions::default()).unwrap();
    let keyspace = ManifestEntry { id: 1, name: "rows".to_owned(), ..ManifestEntry::default() };
    let tree = engine.store.open_tree(keyspace, false).unwrap().tree;
    let mut random = StdRng::seed_from_u64(1);
    // The largest table has several index blocks and filters.
    for count in [1, 40, 7000] {
        let entries = random_entries(count, &mut random);
        let ours = TableFile::create(&tree, &entries).unwrap();
        check_reader(ours.trusted_reader().unwrap(), &entries, &mut random);

        let cache = Arc::new(Cache::with_capacity_bytes(1 << 20));
        let read = Table::recover(ours.path(TABLES), Checksum::from_raw(0), 0, 0, cache, None, false, false)
            .unwrap();
        assert_eq!((read.id(), read.metadata.item_count), (ours.info.id, ours.info.entries));
        assert!(read.iter().map(|item| Entry::from_table(item.unwrap())).eq(entries.iter().cloned()));
        for entry in &entries {
            let found = read.get(&entry.key, SeqNo::MAX, BloomBuilder::get_hash(&entry.key)).unwrap();
            assert!(found.map(Entry::from_table).as_ref() == Some(entry));
        }

        let info = TableInfo { id: 1000 + ours.info.id, ..ours.info.clone() };
        let path = dir.path().join(info.id.to_string());
        let mut writer =
            Writer::new(path.clone(), info.id, 0).unwrap().use_partitioned_index().use_partitioned_filter();
        entries.iter().for_each(|entry| writer.write(entry.clone().into_table()).unwrap());
        writer.finish().unwrap();
        check_reader(&TableReader::open(&tree, &info, path).unwrap(), &entries, &mut random);
    }
}
