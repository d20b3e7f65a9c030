//! After a crash, all keyspaces return to the last checkpoint.

use std::fs;

use elastickv_sys::dir_tree;

use super::*;

fn copy_of(dir: &Path) -> tempfile::TempDir {
    let copy = temp_dir();
    dir_tree::copy(dir, copy.path()).unwrap();
    copy
}

/// Returns the files of a store that crashed after it had written its tables, but before the manifest.
fn interrupted_checkpoint() -> tempfile::TempDir {
    let dir = temp_dir();
    let engine = open_with(dir.path(), LsmOptions { reserve_bytes: 0, ..LsmOptions::default() }, &["a", "b"]);
    let write = |value| ["a", "b"].map(|keyspace| put(&engine, keyspace, "key", value));
    write("old");
    engine.persist().unwrap();
    engine.wait_for_background_work();
    write("new");
    let manifest = fs::read(dir.path().join("manifest")).unwrap();
    engine.persist().unwrap();
    let crashed = copy_of(dir.path());
    fs::write(crashed.path().join("manifest"), manifest).unwrap();
    crashed
}

#[test]
fn an_interrupted_checkpoint_has_no_effect() {
    let dir = interrupted_checkpoint();
    let view = open_store(dir.path(), small_options()).view().unwrap();
    assert_eq!(["a", "b"].map(|keyspace| get(&*view, keyspace, "key").unwrap()), [b"old", b"old"]);
}

#[test]
fn an_unfinished_table_is_removed_even_if_its_last_value_looks_like_a_trailer() {
    let dir = interrupted_checkpoint();
    let unfinished = dir.path().join("keyspaces/1/tables/77");
    fs::write(&unfinished, [b"SFA!".as_slice(), &[b'x'; 34]].concat()).unwrap();
    let engine = LsmEngine::open(dir.path(), small_options()).unwrap();
    assert_eq!(get(&*engine.view().unwrap(), "a", "key").unwrap(), b"old");
    assert!(!unfinished.exists());
}

#[test]
fn an_outdated_or_missing_manifest_is_refused() {
    let mut subject = TempLsmEngine::new();
    let manifest = subject.dir.path().join("manifest");
    create(subject.engine(), &["rows"]);
    put(subject.engine(), "rows", "key", "old");
    subject.reopen();
    let outdated = fs::read(&manifest).unwrap();
    put(subject.engine(), "rows", "key", "new");
    subject.engine().erase().unwrap();
    subject.reopen();
    for content in [Some(outdated), None] {
        let copy = copy_of(subject.dir.path());
        let manifest = copy.path().join("manifest");
        content.map_or_else(|| fs::remove_file(&manifest), |bytes| fs::write(&manifest, bytes)).unwrap();
        let error = LsmEngine::open(copy.path(), small_options()).unwrap_err();
        assert!(matches!(error, EngineError::Unopenable { .. }), "{error}");
    }
}

#[test]
fn an_interrupted_creation_can_be_repeated_but_foreign_files_are_refused() {
    for (file, opens) in [("manifest.tmp", true), ("something", false)] {
        let dir = temp_dir();
        fs::write(dir.path().join(file), "incomplete").unwrap();
        assert_eq!(LsmEngine::open(dir.path(), small_options()).is_ok(), opens, "{file}");
        assert_eq!(dir.path().join(file).exists(), !opens, "{file}");
    }
}
