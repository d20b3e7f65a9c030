//! Reads fail for a while: the store gives nothing up, and works again afterwards.

use elastickv_sys::files::{Files, SystemFiles};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_test_support::failing_files::{EACCES, EIO, FailingFiles, FailureRule, FailureRules, FileCall};

use super::*;

const ROWS: u8 = 20;
const VALUE: [u8; 100] = [1; 100];

fn open_failing(dir: &Path) -> (LsmEngine, FailureRules) {
    let (files, failures) = FailingFiles::over(SystemFiles::shared());
    (open_with(dir, LsmOptions { files, reserve_bytes: 0, ..LsmOptions::default() }, &["rows"]), failures)
}

fn open_with_one_table(dir: &Path) -> (LsmEngine, FailureRules) {
    let (engine, failures) = open_failing(dir);
    (0..ROWS).for_each(|row| put(&engine, "rows", [row], VALUE));
    engine.persist().unwrap();
    engine.wait_for_background_work();
    (engine, failures)
}

fn read(engine: &LsmEngine, row: u8) -> Result<Option<Bytes>> {
    engine.view()?.get(&name("rows"), &[row])
}

#[test]
fn reads_and_flushes_work_again_after_the_errors() {
    for error in [EIO, EACCES] {
        let dir = temp_dir();
        let (engine, failures) = open_with_one_table(dir.path());
        failures.add(FailureRule::every(FileCall::Read, error).on("/keyspaces/"));
        assert!(matches!(read(&engine, 1), Err(EngineError::Unreadable { .. })));
        assert!(matches!(engine.count_files(), Err(EngineError::Unreadable { .. })));
        // The flush of a deletion looks up the old value.
        let mut batch = Batch::default();
        batch.delete(&name("rows"), vec![0]);
        engine.write(batch).unwrap();
        assert!(matches!(engine.persist(), Err(EngineError::Unreadable { .. })));
        engine.review_damage().unwrap();
        assert_eq!(engine.damage().has_lost_keys, error == EIO);

        failures.clear();
        engine.review_damage().unwrap();
        assert!(!engine.damage().has_lost_keys);
        engine.persist().unwrap();
        assert_eq!(
            (read(&engine, 0).unwrap(), read(&engine, 1).unwrap()),
            (None, Some(VALUE.to_vec().into()))
        );
    }
}

#[test]
fn a_flush_of_new_keys_needs_no_read() {
    let dir = temp_dir();
    let (engine, failures) = open_failing(dir.path());
    failures.add(FailureRule::every(FileCall::Read, EIO).on("/keyspaces/"));
    put(&engine, "rows", [0], VALUE);
    engine.persist().unwrap();
}

#[test]
fn a_lost_value_returns_with_its_table() {
    let dir = temp_dir();
    let (engine, failures) = open_with_one_table(dir.path());
    failures.add(FailureRule::every(FileCall::Read, EIO).on("/tables/0"));
    assert_eq!(read(&engine, 1).unwrap().unwrap(), LOST_VALUE);
    failures.clear();
    engine.review_damage().unwrap();
    assert_eq!(read(&engine, 1).unwrap().unwrap(), VALUE[..]);
}

/// Returns how many values can be found again after a restart.
fn compact_during_errors() -> usize {
    let dir = temp_dir();
    let (engine, failures) = open_with_one_table(dir.path());
    failures.add(FailureRule::every(FileCall::Read, EIO).on("/tables/0"));
    // This compacts on the thread of the test, where the rule can be disabled.
    let mut batch = Batch::default();
    batch.delete(&name("rows"), vec![0]);
    engine.write(batch).unwrap();
    engine.reclaim_space(&|| false).unwrap();
    drop(engine);

    let (engine, _) = open_failing(dir.path());
    let lost = engine.lost_values(&name("rows"), &Bytes::new(), usize::MAX).unwrap();
    assert_eq!(lost.len(), usize::from(ROWS - 1));
    let found = engine.find_lost_values(&name("rows"), &lost).unwrap();
    assert!(found.iter().all(|(_, value)| *value == VALUE[..]));
    found.len()
}

#[test]
fn a_new_keyspace_does_not_replace_the_missing_directory_of_its_store() {
    let dir = tempfile::tempdir().unwrap();
    let store = dir.path().join("store");
    let (engine, _) = open_failing(&store);
    SystemFiles.rename(&store, &dir.path().join("away")).unwrap();

    engine.create_keyspace(&name("new")).unwrap_err();

    assert!(!store.exists());
}

#[test]
fn a_compaction_keeps_the_table_whose_values_it_could_not_read() {
    assert_eq!(compact_during_errors(), usize::from(ROWS - 1));
    SafetyRule::KeptTables.set_disabled_in_thread(true);
    assert_eq!(compact_during_errors(), 0);
}
