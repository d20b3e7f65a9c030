//! Stores of the previous format, which had journals.

use std::fs;

use super::*;

/// Creates a store whose tables end with `flushed_batch`.
fn old_store(journal: &[u8], flushed_batch: u64) -> tempfile::TempDir {
    let dir = temp_dir();
    let name_key = |id: u64| [&b"n"[..], &id.to_be_bytes()].concat();
    let rows = [
        (0, name_key(1), b"_batches".to_vec()),
        (0, name_key(2), b"rows".to_vec()),
        (1, b"last".to_vec(), [flushed_batch.to_be_bytes(), [0; 8]].concat()),
        (2, b"gone".to_vec(), b"old".to_vec()),
        (2, b"kept".to_vec(), b"old".to_vec()),
    ];
    for (id, key, value) in rows {
        let tree = open_plain_tree(dir.path(), id);
        tree.insert(key, value, 1);
        tree.flush_active_memtable(0).unwrap();
    }
    fs::write(dir.path().join("version"), b"FJL\x03").unwrap();
    fs::write(dir.path().join("0.jnl"), journal).unwrap();
    dir
}

#[test]
fn the_complete_batches_of_a_journal_are_kept() {
    let batch = documented_bytes("The previous format");
    for (journal, keys) in [(&batch[..], ["kept", "key"]), (&batch[..batch.len() - 1], ["gone", "kept"])] {
        let dir = old_store(journal, 1);
        for _ in 0..2 {
            let view = open_store(dir.path(), small_options()).view().unwrap();
            let rows = pairs(&*view, "rows", KeyRange::ALL, Direction::Forward);
            assert_eq!(rows.iter().map(|(key, _)| key).collect::<Vec<_>>(), keys);
            assert!(!dir.path().join("0.jnl").exists());
        }
    }
}

/// A rewrite changes values in tables, but keeps their sequence numbers.
#[test]
fn a_journal_does_not_undo_a_rewrite() {
    const SEQUENCE_OF_THE_BATCH: u64 = 0x10004;
    let dir = old_store(&documented_bytes("The previous format"), 2);
    let rows = open_plain_tree(dir.path(), 2);
    rows.insert("key", "rewritten", SEQUENCE_OF_THE_BATCH);
    rows.flush_active_memtable(0).unwrap();
    drop(rows);
    let view = open_store(dir.path(), small_options()).view().unwrap();
    assert_eq!(get(&*view, "rows", "key").unwrap(), b"rewritten");
}

#[test]
fn a_gap_between_the_tables_and_the_journal_is_refused() {
    let dir = old_store(&documented_bytes("The previous format"), 0);
    let error = LsmEngine::open(dir.path(), small_options()).unwrap_err();
    assert!(matches!(error, EngineError::Unopenable { .. }), "{error}");
}
