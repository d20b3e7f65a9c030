//! Stores with several journals. fjall starts a new journal after 64 MB.

use std::fs;
use std::os::unix::fs::FileExt;

use elastickv_sys::dir_tree;

use super::*;

const VALUE: usize = 512 * 1024;

fn options() -> FjallOptions {
    FjallOptions { memtable_bytes: 8 << 20, ..small_options() }
}

fn journals(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut journals: Vec<_> =
        entries.filter(|path| path.extension().is_some_and(|ending| ending == "jnl")).collect();
    journals.sort_by_key(|path| path.file_stem().unwrap().to_string_lossy().parse::<u64>().unwrap());
    journals
}

fn write(engine: &FjallEngine, number: u64) {
    let mut batch = Batch::default();
    // Use few keys, so that the store stays small.
    batch.put(&name("rows"), vec![(number % 8) as u8], vec![number as u8; VALUE]);
    batch.put(&name("counter"), "last", number.to_be_bytes().to_vec());
    engine.write(batch).unwrap();
}

fn assert_holds(engine: &FjallEngine, last: u64) {
    let view = engine.view().unwrap();
    assert_eq!(view.get(&name("counter"), b"last").unwrap().unwrap(), last.to_be_bytes()[..]);
    for number in last - 7..=last {
        let value = view.get(&name("rows"), &[(number % 8) as u8]).unwrap().unwrap();
        assert!(value.len() == VALUE && value.iter().all(|byte| *byte == number as u8), "{number}");
    }
}

/// Creates a closed store with two journals, and returns its last batch.
fn two_journals(dir: &Path) -> u64 {
    let mut number = 0;
    for _ in 0..20 {
        let engine = open_with(dir, options(), &["rows", "counter"]);
        let started = number;
        while journals(dir).len() < 2 {
            number += 1;
            assert!(number < started + 1000, "no second journal was created");
            write(&engine, number);
        }
        // These batches are only in the second journal.
        for _ in 0..4 {
            number += 1;
            write(&engine, number);
        }
        drop(engine);
        // fjall may already have removed the first journal. In that case, try again.
        if journals(dir).len() == 2 {
            return number;
        }
    }
    panic!("the first journal is always gone when the store is closed");
}

#[test]
fn journals_are_replayed_in_order_and_removed() {
    let dir = temp_dir();
    let last = two_journals(dir.path());
    let engine = open_store(dir.path(), options());
    assert_holds(&engine, last);
    for number in last + 1..last + 400 {
        write(&engine, number);
        assert!(journals(dir.path()).len() <= 3);
    }
    drop(engine);
    let engine = open_store(dir.path(), options());
    assert_holds(&engine, last + 399);
    engine.erase().unwrap();
    assert_eq!(journals(dir.path()).len(), 1);
    assert_holds(&engine, last + 399);
}

/// A keyspace that contains only tombstones may have no table after a compaction. fjall then cannot tell that the
/// keyspace is flushed, and would keep all journals.
#[test]
fn an_idle_empty_keyspace_does_not_prevent_journal_removal() {
    // After five flushes with deletions, a compaction removes all tables of the keyspace.
    const DELETIONS: u8 = 5;
    let dir = temp_dir();
    // The memtable is larger than a journal, so each flush starts a new journal.
    let engine = open_store(dir.path(), FjallOptions { memtable_bytes: 66 << 20, ..small_options() });
    create(&engine, &["locks", "rows"]);
    let mut max_journals = 0;
    for flushes in 0..DELETIONS + 5 {
        if flushes < DELETIONS {
            let mut batch = Batch::default();
            batch.delete(&name("locks"), "one");
            engine.write(batch).unwrap();
        }
        for number in 0u64.. {
            put(&engine, "rows", [number as u8 % 8], vec![number as u8; VALUE]);
            if engine.is_flushing() {
                break;
            }
        }
        wait_for_flush(&engine);
        max_journals = max_journals.max(journals(dir.path()).len());
    }
    assert!(max_journals <= 4, "{max_journals} journals");
}

#[test]
fn damage_in_an_older_journal_is_detected() {
    let dir = temp_dir();
    let last = two_journals(dir.path());
    let older = journals(dir.path()).remove(0);
    for at in [20, VALUE as u64 * 3, 60 << 20] {
        let damaged = temp_dir();
        dir_tree::copy(dir.path(), damaged.path(), &|_| ()).unwrap();
        let journal = damaged.path().join(older.file_name().unwrap());
        let file = fs::File::options().read(true).write(true).open(journal).unwrap();
        let mut byte = [0];
        file.read_exact_at(&mut byte, at).unwrap();
        file.write_all_at(&[byte[0] ^ 4], at).unwrap();
        match FjallEngine::open(damaged.path(), options()) {
            Err(EngineError::Unopenable { reason, .. }) => assert!(reason.contains(".jnl"), "{reason}"),
            Err(error) => panic!("flipped at {at}: {error}"),
            // Opening may succeed if the tables already contain all data of the damaged journal.
            Ok(engine) => assert_holds(&engine, last),
        }
    }
}

#[test]
fn a_missing_older_journal_is_detected() {
    let dir = temp_dir();
    let last = two_journals(dir.path());
    fs::remove_file(journals(dir.path()).remove(0)).unwrap();
    match FjallEngine::open(dir.path(), options()) {
        Err(error) => assert!(matches!(error, EngineError::Unopenable { .. }), "{error}"),
        Ok(engine) => assert_holds(&engine, last),
    }
}

#[test]
fn a_store_without_a_journal_is_refused() {
    let dir = temp_dir();
    drop(open_with(dir.path(), options(), &["rows"]));
    fs::remove_file(dir.path().join("0.jnl")).unwrap();
    let error = FjallEngine::open(dir.path(), options()).unwrap_err();
    assert!(matches!(error, EngineError::Unopenable { .. }), "{error}");
}

#[test]
fn an_interrupted_creation_can_be_repeated() {
    for has in [&["lock"][..], &["lock", "0.jnl"], &["lock", "keyspaces/", "0.jnl"], &["keyspaces/"]] {
        let dir = temp_dir();
        for part in has {
            match part.strip_suffix('/') {
                Some(part) => fs::create_dir(dir.path().join(part)).unwrap(),
                None => fs::File::create(dir.path().join(part)).unwrap().set_len(64 << 20).unwrap(),
            }
        }
        open_with(dir.path(), options(), &["rows"]);
    }
    let dir = temp_dir();
    fs::write(dir.path().join("something"), b"unrelated data").unwrap();
    let error = FjallEngine::open(dir.path(), options()).unwrap_err();
    assert!(matches!(error, EngineError::Unopenable { .. }), "{error}");
    assert!(dir.path().join("something").exists());
}
