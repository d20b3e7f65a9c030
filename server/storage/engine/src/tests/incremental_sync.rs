//! Tests that new tables are synced in steps. lsm-tree's own syncs bypass the failing files, so only a step can fail.

use elastickv_sys::files::SystemFiles;
use elastickv_test_support::failing_files::{ENOSPC, FailingFiles, FailureRule, FailureRules, FileCall};

use super::*;

const ROWS: u32 = 256;
/// All rows together fill eight steps.
const VALUE_BYTES: usize = 16 * 1024;

fn store_with_failing_files() -> (TempLsmEngine, FailureRules) {
    let (files, failures) = FailingFiles::over(SystemFiles::shared());
    let store = TempLsmEngine::with(LsmOptions { files, ..options_with_memtable(64 << 20) });
    create(store.engine(), &["rows"]);
    (store, failures)
}

fn fail_the_seventh_step(failures: &FailureRules) {
    failures.add(FailureRule::once(FileCall::Sync, ENOSPC).on("/tables/").after(6));
}

fn write_rows(engine: &dyn Engine, rows: impl Iterator<Item = u32>, byte: u8, maps: &mut Maps) {
    let mut batch = Batch::default();
    for row in rows {
        batch.put(&name("rows"), row.to_be_bytes().to_vec(), vec![byte; VALUE_BYTES]);
    }
    apply(maps, &batch);
    engine.write(batch).unwrap();
}

#[test]
fn a_flush_syncs_in_steps_and_can_be_repeated_after_a_failed_step() {
    let ((mut store, failures), mut maps) = (store_with_failing_files(), empty_maps(&["rows"]));
    write_rows(store.engine(), 0..ROWS, 1, &mut maps);
    let (old_view, old_maps) = (store.engine().view().unwrap(), maps.clone());
    fail_the_seventh_step(&failures);
    let failed = store.engine().persist();
    assert!(matches!(failed, Err(EngineError::Full { .. })), "{failed:?}");

    // The next flush merges two memtables, and writes only the newest values.
    write_rows(store.engine(), (0..ROWS).step_by(2), 2, &mut maps);
    store.engine().persist().unwrap();
    compare(&*old_view, &old_maps);
    drop(old_view);
    store.reopen();
    compare(&*store.engine().view().unwrap(), &maps);
}

#[test]
fn a_compaction_syncs_in_steps_and_keeps_its_input_after_a_failed_step() {
    let ((store, failures), mut maps) = (store_with_failing_files(), empty_maps(&["rows"]));
    write_rows(store.engine(), 0..ROWS, 1, &mut maps);
    store.engine().persist().unwrap();
    write_rows(store.engine(), 0..1, 2, &mut maps);
    store.engine().persist().unwrap();
    store.wait_for_background_work();
    fail_the_seventh_step(&failures);
    let erase = || store.engine().erase();
    let failed = erase();
    assert!(matches!(failed, Err(EngineError::Full { .. })), "{failed:?}");
    compare(&*store.engine().view().unwrap(), &maps);
    erase().unwrap();
    compare(&*store.engine().view().unwrap(), &maps);
}
