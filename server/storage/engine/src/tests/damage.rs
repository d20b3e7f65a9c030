//! Damaged files: the store must either have the correct rows or refuse to open.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use elastickv_sys::dir_tree;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const KEYSPACES: [&str; 2] = ["a", "b"];
const BATCHES: u64 = 60;
const CASES_PER_FILE: u32 = 24;

/// Creates a closed store with tables on several levels, and returns its content.
fn create_store(dir: &Path, random: &mut StdRng) -> Maps {
    let engine = open_with(dir, small_options(), &KEYSPACES);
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

/// Opens and reads a damaged store, and writes to it. Any step may notice the damage and fail.
fn use_store(dir: &Path, expected: &Maps, random: &mut StdRng) -> Result<()> {
    let engine = LsmEngine::open(dir, small_options())?;
    let mut state = read(&engine)?;
    assert!(state == *expected, "the store has wrong rows");
    for more in 1..4 {
        write(&engine, BATCHES + more, &mut state, random)?;
    }
    engine.persist()?;
    drop(engine);
    let engine = open_store(dir, small_options());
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
            dir_tree::copy(original.path(), copy.path(), &|_| ()).unwrap();
            let how = damage(&copy.path().join(file), &mut random);
            match catch_unwind(AssertUnwindSafe(|| use_store(copy.path(), &expected, &mut random))) {
                Ok(Ok(()) | Err(EngineError::Unopenable { .. } | EngineError::Fault { .. })) => {}
                other => panic!("seed {seed}, {file:?}, case {case}, {how}: {other:?}"),
            }
        }
    }
}

/// Returns the store and the path of its table.
fn open_with_one_table(dir: &Path) -> (LsmEngine, String) {
    let engine = open_with(dir, LsmOptions { reserve_bytes: 0, ..LsmOptions::default() }, &["rows"]);
    put(&engine, "rows", "key", [1; 1000]);
    engine.persist().unwrap();
    engine.wait_for_background_work();
    let table = fs::read_dir(dir.join("keyspaces/1/tables")).unwrap().next().unwrap().unwrap().path();
    (engine, table.display().to_string())
}

fn damage_rows(table: &str) {
    File::options().write(true).open(table).unwrap().write_all_at(&[0; 100], 500).unwrap();
}

#[test]
fn a_view_names_a_damaged_table_that_a_compaction_has_replaced() {
    let dir = temp_dir();
    let (engine, table) = open_with_one_table(dir.path());
    let view = engine.view().unwrap();
    for _ in 0..20 {
        put(&engine, "rows", "key", "newer");
        engine.persist().unwrap();
        engine.wait_for_background_work();
    }
    damage_rows(&table);
    let error = view.get(&name("rows"), b"key").unwrap_err().to_string();
    assert!(error.contains("the current tables are intact") && error.contains(&table), "{error}");
}

#[test]
fn every_reader_of_a_damaged_table_names_its_file() {
    type Reader = fn(&LsmEngine) -> Result<()>;
    let get: Reader = |engine| engine.view()?.get(&name("rows"), b"key").map(drop);
    let background_compaction: Reader = |engine| {
        (0..20).try_for_each(|_| {
            let mut batch = Batch::default();
            batch.put(&name("rows"), "key", "newer");
            engine.write(batch)?;
            engine.persist().map(|()| engine.wait_for_background_work())
        })
    };
    for reader in [get, LsmEngine::erase, background_compaction] {
        let dir = temp_dir();
        let (engine, table) = open_with_one_table(dir.path());
        damage_rows(&table);
        let error = reader(&engine).unwrap_err().to_string();
        assert!(error.contains(&table), "{error}");
    }
}
