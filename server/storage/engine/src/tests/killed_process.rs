//! Processes that are killed while they write.
//!
//! The store must hold the last persisted batch, or a later batch. All keyspaces must end at the same batch.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// The variable that passes the store's directory to the child process.
const STORE: &str = "ELASTICKV_KILLED_STORE";
const WRITER: &str = "tests::killed_process::writes_until_it_is_killed";
const ROUNDS: u64 = 12;
const KEYSPACES: [&str; 2] = ["a", "b"];
const COUNTER: &str = "counter";

/// Generates a batch. The same number always gives the same batch.
fn batch(number: u64) -> Batch {
    let mut random = StdRng::seed_from_u64(number);
    let mut batch = Batch::default();
    for keyspace in KEYSPACES {
        batch.put(&name(keyspace), COUNTER, number.to_be_bytes().to_vec());
        for _ in 0..random.random_range(0..5) {
            let key = random.random_range(0..100_u8);
            if random.random_ratio(1, 4) {
                batch.delete(&name(keyspace), vec![key]);
            } else {
                batch.put(&name(keyspace), vec![key], vec![random.random(); random.random_range(0..900)]);
            }
        }
    }
    batch
}

fn last_batch(engine: &LsmEngine) -> u64 {
    get(&*engine.view().unwrap(), "a", COUNTER)
        .map_or(0, |bytes| u64::from_be_bytes(bytes.try_into().unwrap()))
}

#[test]
#[ignore = "child: only the other test starts it"]
fn writes_until_it_is_killed() {
    let Ok(store) = std::env::var(STORE) else { return };
    let engine = open_with(Path::new(&store), small_options(), &KEYSPACES);
    let mut random = rand::rng();
    let mut out = std::io::stdout().lock();
    let mut persisted = last_batch(&engine);
    for number in last_batch(&engine) + 1.. {
        engine.write(batch(number)).unwrap();
        match random.random_range(0..200) {
            0 => engine.erase().unwrap(),
            1..10 => {
                engine.persist().unwrap();
                persisted = number;
            }
            10 => engine.create_keyspace(&name("more")).unwrap(),
            11 => engine.drop_keyspace(&name("more")).unwrap(),
            _ => {}
        }
        writeln!(out, "persisted {persisted}").unwrap();
    }
}

/// Starts a writer, and kills it after `batches` batches. Returns the number of the last persisted batch.
fn kill_after(batches: u64, store: &Path) -> u64 {
    let mut writer = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", WRITER, "--ignored", "--nocapture", "--test-threads=1"])
        .env(STORE, store)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut reported = 0;
    let mut last = 0;
    for line in BufReader::new(writer.stdout.take().unwrap()).lines() {
        if let Some(number) = line.unwrap().strip_prefix("persisted ") {
            last = number.parse().unwrap();
            reported += 1;
            if reported == batches {
                writer.kill().unwrap();
            }
        }
    }
    assert!(reported >= batches, "the writer stopped after {reported} batches by itself");
    writer.wait().unwrap();
    last
}

#[test]
fn a_killed_process_loses_no_persisted_writes() {
    let store = temp_dir();
    let mut random = rand::rng();
    let mut expected = empty_maps(&KEYSPACES);
    let mut applied = 0;
    for _ in 0..ROUNDS {
        let reported = kill_after(random.random_range(1..400), store.path());
        let engine = open_store(store.path(), small_options());
        let reached = last_batch(&engine);
        assert!(reached >= reported, "{reported} batches were persisted, but only {reached} are stored");
        for number in applied + 1..=reached {
            apply(&mut expected, &batch(number));
        }
        applied = reached;
        compare(&*engine.view().unwrap(), &expected);
    }
}
