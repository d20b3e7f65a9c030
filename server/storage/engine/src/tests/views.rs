//! Views that stay open while their tables are replaced.

use elastickv_sys::files::SystemFiles;
use elastickv_test_support::failing_files::{ENOSPC, FailingFiles, FailureRule, FileCall};

use super::*;

const ROWS: u32 = 2048;

fn write_rows(engine: &dyn Engine, byte: u8) {
    let mut batch = Batch::default();
    (0..ROWS).for_each(|row| batch.put(&name("rows"), row.to_be_bytes().to_vec(), vec![byte; 1024]));
    engine.write(batch).unwrap();
}

fn filled_store(dir: &Path, options: LsmOptions) -> LsmEngine {
    let engine = open_with(dir, options, &["rows"]);
    write_rows(&engine, 0);
    engine.erase().unwrap();
    engine.wait_for_background_work();
    engine
}

/// Replaces all rows several times, so that compactions replace the tables.
fn overwrite(engine: &LsmEngine) {
    for byte in 1..=8 {
        write_rows(engine, byte);
        engine.persist().unwrap();
    }
    engine.wait_for_background_work();
}

fn assert_first_rows(view: Arc<dyn View>) {
    let expected = (0..ROWS).map(|row| (row.to_be_bytes().to_vec().into(), vec![0; 1024].into()));
    assert!(pairs(&*view, "rows", KeyRange::ALL, Direction::Forward).into_iter().eq(expected));
}

#[test]
fn the_cleanup_after_a_failed_flush_keeps_the_tables_of_a_view() {
    let (dir, (files, failures)) = (temp_dir(), FailingFiles::over(SystemFiles::shared()));
    let engine = filled_store(dir.path(), LsmOptions { files, ..options_with_memtable(64 << 20) });
    let rows = engine.view().unwrap();
    overwrite(&engine);
    write_rows(&engine, 9);
    failures.add(FailureRule::once(FileCall::Sync, ENOSPC).on("/tables/"));
    assert!(matches!(engine.persist(), Err(EngineError::Full { .. })));
    overwrite(&engine);
    assert_first_rows(rows);
    let files = std::fs::read_dir(dir.path().join("keyspaces/1/tables")).unwrap();
    assert_eq!(files.count(), engine.known_tables(), "the end of the view completes the cleanup");
}

#[test]
fn a_view_survives_the_removal_of_its_keyspace_and_the_end_of_the_engine() {
    let dir = temp_dir();
    let engine = filled_store(dir.path(), options_with_memtable(64 << 20));
    let rows = engine.view().unwrap();
    engine.drop_keyspace(&name("rows")).unwrap();
    drop(engine);
    assert!(LsmEngine::is_in_use(&SystemFiles, dir.path()).unwrap());
    assert_first_rows(rows);
}
