//! Deleted values return their space, and no work needs much more space than the data.

use super::disk_full::SmallFileSystem;
use super::*;

const MIB: u64 = 1 << 20;
const VALUE_BYTES: u64 = 4000;

/// Writes the rows in a scattered order, so that all runs overlap.
fn fill(engine: &LsmEngine, rows: u64) {
    (0..rows)
        .for_each(|row| put(engine, "rows", (row * 7919 % rows).to_be_bytes(), [1; VALUE_BYTES as usize]));
    settle(engine);
}

fn delete(engine: &LsmEngine, rows: impl Iterator<Item = u64>) {
    let mut batch = Batch::default();
    rows.for_each(|row| batch.delete(&name("rows"), row.to_be_bytes().to_vec()));
    engine.write(batch).unwrap();
    settle(engine);
}

fn settle(engine: &LsmEngine) {
    engine.persist().unwrap();
    engine.wait_for_background_work();
}

#[test]
fn an_idle_store_frees_dense_garbage_by_itself_and_the_rest_on_request() {
    const ROWS: u64 = 4000;
    let dir = temp_dir();
    let engine = open_with(dir.path(), options_with_memtable(MIB / 2), &["rows"]);
    fill(&engine, ROWS);
    let full = engine.disk_bytes().unwrap();
    let percent = || engine.disk_bytes().unwrap() * 100 / full;
    delete(&engine, 0..ROWS / 2);
    assert!(percent() <= 55, "{}", percent());
    delete(&engine, (ROWS / 2..ROWS).step_by(10));
    let with_garbage = percent();
    assert!(with_garbage >= 48, "{with_garbage}");
    engine.reclaim_space(&|| false).unwrap();
    // Each file ends in a partly used block, and the number of files varies. So only the count of entries is exact.
    let (stored_entries, _) = engine.estimate_size(&name("rows")).unwrap();
    assert_eq!(stored_entries, ROWS * 45 / 100);
    assert!(percent() < with_garbage, "{} after {with_garbage}", percent());
    assert_eq!(
        pairs(&*engine.view().unwrap(), "rows", KeyRange::ALL, Direction::Forward).len() as u64,
        ROWS * 45 / 100
    );
}

#[test]
#[ignore = "gate: needs root"]
fn a_store_that_fills_most_of_its_disk_is_rewritten_and_compacted() {
    const ROWS: u64 = 40 * MIB / VALUE_BYTES;
    let disk = SmallFileSystem::new(48 * MIB);
    let engine = disk.open_store(LsmOptions { reserve_bytes: 2 * MIB, ..options_with_memtable(MIB / 2) });
    fill(&engine, ROWS);
    engine
        .rewrite_values(&|| false, &PausedRewrite { is_resumed: true.into(), ..PausedRewrite::default() })
        .unwrap();
    let before = disk.free_bytes();
    delete(&engine, (0..ROWS).step_by(2));
    assert!(disk.free_bytes() >= before + 18 * MIB, "{before}, {}", disk.free_bytes());
}

#[test]
#[ignore = "gate: needs root"]
fn scattered_writes_beside_an_open_view_do_not_fill_the_disk() {
    const ROWS: u64 = 33 * MIB / VALUE_BYTES;
    let disk = SmallFileSystem::new(48 * MIB);
    let engine = disk.open_store(LsmOptions {
        reserve_bytes: 2 * MIB,
        table_bytes: MIB / 4,
        ..options_with_memtable(16 * MIB)
    });
    fill(&engine, ROWS);
    engine
        .rewrite_values(&|| false, &PausedRewrite { is_resumed: true.into(), ..PausedRewrite::default() })
        .unwrap();
    let _view = engine.view().unwrap();
    for first in 0..12 {
        (first..ROWS)
            .step_by(200)
            .for_each(|row| put(&engine, "rows", row.to_be_bytes(), [2; VALUE_BYTES as usize]));
        settle(&engine);
        assert!(disk.free_bytes() >= 6 * MIB, "{} after {first}", disk.free_bytes());
    }
}

/// A follower gets into this state if it accepts new rows before it has removed the deleted ones.
#[test]
#[ignore = "gate: needs root"]
fn garbage_is_freed_after_a_flush_has_used_most_of_the_reserve() {
    const ROWS: u64 = 16 * MIB / VALUE_BYTES;
    let disk = SmallFileSystem::new(48 * MIB);
    let engine = disk.open_store(LsmOptions { reserve_bytes: 2 * MIB, ..options_with_memtable(MIB) });
    fill(&engine, ROWS);
    engine.erase().unwrap();
    disk.fill(&engine, 3 * MIB / 2);
    (0..200_u8)
        .for_each(|row| put(&engine, "rows", [0, 0, 0, 0, 0, 0, 0, 0, row], [2; VALUE_BYTES as usize]));
    delete(&engine, (0..ROWS).step_by(2));
    engine.reclaim_space(&|| false).unwrap();
    assert!(disk.free_bytes() >= 7 * MIB, "{}", disk.free_bytes());
}

/// With tables of the normal size, this store would have 8 GiB. Its writer often waits for compactions.
#[test]
#[ignore = "release: slow"]
fn a_store_with_a_thousand_tables_keeps_its_rows_and_its_size() {
    const ROWS: u64 = 4000;
    let dir = temp_dir();
    let options = LsmOptions { flushed_runs: 8, ..options_with_memtable(16 * VALUE_BYTES) };
    let engine = open_with(dir.path(), options, &["rows"]);
    fill(&engine, ROWS);
    let first = engine.disk_bytes().unwrap();
    fill(&engine, ROWS);
    assert!(engine.disk_bytes().unwrap() <= first / 10 * 13);
    assert_eq!(pairs(&*engine.view().unwrap(), "rows", KeyRange::ALL, Direction::Forward).len() as u64, ROWS);
}
