//! Damaged files: the store names each lost value, and returns all others.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use elastickv_sys::dir_tree;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const KEYSPACES: [&str; 2] = ["a", "b"];
const BATCHES: u64 = 60;
const CASES_PER_FILE: u32 = 8;

fn options() -> LsmOptions {
    LsmOptions { is_mirrored: |keyspace| keyspace.as_str() == "b", table_bytes: 8192, ..small_options() }
}

/// Creates a closed store with tables on several levels, and returns its content.
fn create_store(dir: &Path, random: &mut StdRng) -> Maps {
    let engine = open_with(dir, options(), &KEYSPACES);
    let mut state = empty_maps(&KEYSPACES);
    (1..=BATCHES).for_each(|number| write(&engine, number, &mut state, random).unwrap());
    state
}

fn write(engine: &LsmEngine, number: u64, state: &mut Maps, random: &mut StdRng) -> Result<()> {
    let mut batch = Batch::default();
    for keyspace in KEYSPACES {
        for _ in 0..random.random_range(0..4) {
            let key = format!("key {:02}", random.random_range(0..40));
            if random.random_ratio(1, 4) {
                batch.delete(&name(keyspace), key);
            } else {
                batch.put(&name(keyspace), key, vec![random.random::<u8>(); random.random_range(0..600)]);
            }
        }
        // The counter makes each state unique. Keyspace `b` has no counter, so that some batches leave `b` unchanged.
        if keyspace == "a" {
            batch.put(&name(keyspace), "counter", number.to_be_bytes().to_vec());
        }
    }
    apply(state, &batch);
    engine.write(batch)
}

fn read(engine: &LsmEngine) -> Result<Maps> {
    let view = engine.view()?;
    let mut state = empty_maps(&KEYSPACES);
    for (keyspace, rows) in &mut state {
        for pair in view.range(keyspace, KeyRange::ALL, Direction::Forward)? {
            let (key, value) = pair?;
            assert!(rows.insert(key, value).is_none());
        }
        let backward = view.range(keyspace, KeyRange::ALL, Direction::Backward)?;
        assert_eq!(backward.collect::<Result<Vec<_>>>()?.len(), rows.len());
        for number in 0..40 {
            let key = format!("key {number:02}");
            assert_eq!(view.get(keyspace, key.as_bytes())?.as_ref(), rows.get(key.as_bytes()));
        }
    }
    Ok(state)
}

/// The length of a file without trailing zeroes.
fn written(path: &Path) -> usize {
    fs::read(path).unwrap().iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

fn damage(path: &Path, random: &mut StdRng) -> String {
    let length = written(path);
    let at = random.random_range(0..length);
    let file = File::options().read(true).write(true).open(path).unwrap();
    match random.random_range(0..10) {
        0..6 => {
            let mut byte = [0];
            file.read_exact_at(&mut byte, at as u64).unwrap();
            byte[0] ^= 1 << random.random_range(0..8);
            file.write_all_at(&byte, at as u64).unwrap();
            format!("flip at {at} of {length}")
        }
        6..8 => {
            file.set_len(at as u64).unwrap();
            format!("cut at {at} of {length}")
        }
        8 => {
            let end = random.random_range(at..=length);
            file.write_all_at(&vec![0; end - at], at as u64).unwrap();
            format!("zeroes from {at} to {end} of {length}")
        }
        _ => {
            let mut bytes = vec![0; 32.min(length - at)];
            random.fill(&mut bytes[..]);
            file.write_all_at(&bytes, at as u64).unwrap();
            format!("noise at {at} of {length}")
        }
    }
}

/// Repairs a damaged store, and writes to it.
fn use_store(dir: &Path, expected: &Maps, random: &mut StdRng) -> Result<()> {
    let engine = LsmEngine::open(dir, options())?;
    for key in scrub(&engine, "a") {
        put(&engine, "a", &key, &expected[&name("a")][&key]);
    }
    let mut state = read(&engine)?;
    assert!(state == *expected, "the store has wrong rows");
    engine.wait_for_background_work();
    for more in 1..4 {
        write(&engine, BATCHES + more, &mut state, random)?;
    }
    engine.persist()?;
    drop(engine);
    let engine = open_store(dir, options());
    assert!(scrub(&engine, "a").is_empty() && engine.damage().files == 0, "a damaged file is left");
    assert!(read(&engine)? == state, "writes after the damage were lost");
    Ok(())
}

#[test]
fn a_damaged_file_never_gives_wrong_rows() {
    let seed = std::env::var("DAMAGE_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut random = StdRng::seed_from_u64(seed);
    let original = temp_dir();
    let expected = create_store(original.path(), &mut random);
    for entry in dir_tree::list(original.path()).unwrap().iter().filter(|entry| written(&entry.path) > 0) {
        let file = entry.path.strip_prefix(original.path()).unwrap();
        for case in 0..CASES_PER_FILE {
            let copy = temp_dir();
            dir_tree::copy(original.path(), copy.path()).unwrap();
            let how = damage(&copy.path().join(file), &mut random);
            match catch_unwind(AssertUnwindSafe(|| use_store(copy.path(), &expected, &mut random))) {
                Ok(Ok(())) => {}
                Ok(Err(EngineError::Unopenable { .. }))
                    if file.ends_with("manifest") && !how.starts_with("flip") => {}
                other => panic!("seed {seed}, {file:?}, case {case}, {how}: {other:?}"),
            }
        }
    }
}

const TABLE: &str = "keyspaces/1/tables/0";
const ROWS: u8 = 100;

/// Each block of the table has four rows.
fn open_with_one_table(dir: &Path, byte: u8) -> LsmEngine {
    let engine = open_with(
        dir,
        LsmOptions { reserve_bytes: 0, erase_deadline: Duration::ZERO, ..LsmOptions::default() },
        &["rows"],
    );
    (0..ROWS).for_each(|row| put(&engine, "rows", [row], [byte; 1024]));
    engine.persist().unwrap();
    engine.wait_for_background_work();
    engine
}

fn overwrite(path: &Path, offset: u64) {
    File::options().write(true).open(path).unwrap().write_all_at(&[0xaa; 100], offset).unwrap();
}

fn lost_rows(engine: &LsmEngine, direction: Direction) -> Vec<u8> {
    let all = pairs(&*engine.view().unwrap(), "rows", KeyRange::ALL, direction);
    assert_eq!(all.len(), usize::from(ROWS));
    all.iter().filter(|(_, value)| value == LOST_VALUE).map(|(key, _)| key[0]).collect()
}

#[test]
fn every_reader_of_a_damaged_block_loses_only_its_values() {
    let readers: [fn(&LsmEngine); 5] = [
        |engine| assert_eq!(get(&*engine.view().unwrap(), "rows", [5]).unwrap(), LOST_VALUE),
        |engine| assert_eq!(lost_rows(engine, Direction::Forward), [4, 5, 6, 7]),
        |engine| assert_eq!(lost_rows(engine, Direction::Backward), [7, 6, 5, 4]),
        // The erasure cannot end while the damaged table is kept.
        |engine| assert!(matches!(engine.erase(), Err(EngineError::TimedOut { .. }))),
        |engine| drop(scrub(engine, "rows")),
    ];
    for reader in readers {
        let dir = temp_dir();
        let engine = open_with_one_table(dir.path(), 1);
        overwrite(&dir.path().join(TABLE), 6000);
        reader(&engine);
        assert_eq!(engine.damage().last_file, Some(dir.path().join(TABLE)));
        assert_eq!(engine.lost_values(&name("rows"), &vec![4].into(), 2).unwrap(), [vec![5], vec![6]]);
        engine.wait_for_background_work();
        assert_eq!(lost_rows(&engine, Direction::Forward), [4, 5, 6, 7]);
        engine.review_damage().unwrap();
        assert!(dir.path().join(TABLE).exists());
        (4..8).for_each(|row| put(&engine, "rows", [row], [1; 1024]));
        engine.review_damage().unwrap();
        assert!(!dir.path().join(TABLE).exists());
    }
}

#[test]
fn a_lookup_does_not_return_a_lost_value_from_the_cache() {
    let dir = temp_dir();
    let engine = open_with(dir.path(), options(), &["rows"]);
    put(&engine, "rows", [&b"key"[..], &[0; SUFFIX_BYTES]].concat(), [1; 100]);
    engine.persist().unwrap();
    let lookup = || engine.view().unwrap().first_with_prefix(&name("rows"), b"key").unwrap().unwrap().1;
    assert_eq!(lookup(), [1; 100][..]);
    fs::remove_file(dir.path().join(TABLE)).unwrap();
    scrub(&engine, "rows");
    engine.wait_for_background_work();
    assert_eq!(engine.lost_values(&name("rows"), &Bytes::new(), 10).unwrap().len(), 1);
    assert_eq!(lookup(), LOST_VALUE);
}

#[test]
fn the_values_of_another_table_with_the_same_keys_are_not_used() {
    let dirs = [1, 2].map(|byte| {
        let dir = temp_dir();
        drop(open_with_one_table(dir.path(), byte));
        dir
    });
    fs::copy(dirs[1].path().join(TABLE), dirs[0].path().join(TABLE)).unwrap();
    assert_eq!(
        lost_rows(&open_store(dirs[0].path(), options()), Direction::Forward),
        Vec::from_iter(0..ROWS)
    );
}

#[test]
fn a_store_that_has_lost_keys_names_the_table_and_cannot_be_opened_again() {
    let dir = temp_dir();
    let engine = open_with_one_table(dir.path(), 1);
    overwrite(&dir.path().join(TABLE), 6000);
    overwrite(&dir.path().join("keyspaces/1/keys/0"), 100);
    let error = engine.view().unwrap().get(&name("rows"), &[5]).unwrap_err();
    assert!(matches!(&error, EngineError::Unreadable { reason, .. } if reason.contains(TABLE)), "{error}");
    drop(engine);
    assert!(matches!(LsmEngine::open(dir.path(), options()), Err(EngineError::Unopenable { .. })));
}
