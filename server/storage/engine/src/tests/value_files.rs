//! Large values in files of their own. The other modules also have such values, because of [`small_options`].

use std::fs;

use elastickv_sys::dir_tree;

use super::*;

const VALUES: &str = "keyspaces/1/large";

fn options() -> LsmOptions {
    LsmOptions { value_file_bytes: 512, ..options_with_memtable(1 << 20) }
}

fn large(byte: u8) -> Vec<u8> {
    vec![byte; 2000]
}

fn file_names(dir: &Path) -> Vec<String> {
    let names = fs::read_dir(dir.join(VALUES)).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names: Vec<_> = names.map(|name| name.into_string().unwrap()).collect();
    names.sort();
    names
}

fn files_with(dir: &Path, value: &[u8]) -> usize {
    let contents = dir_tree::list(dir).unwrap().into_iter().filter_map(|entry| fs::read(entry.path).ok());
    contents.filter(|content| content.windows(value.len()).any(|part| part == value)).count()
}

/// A store whose key `a` is in the file 0, and whose key `b` is in the file 1.
fn store(dir: &Path) -> LsmEngine {
    let engine = open_with(dir, options(), &["rows"]);
    put(&engine, "rows", "a", large(1));
    put(&engine, "rows", "b", large(2));
    engine.persist().unwrap();
    engine
}

fn persist_deletion(engine: &LsmEngine, key: &'static str) {
    let mut batch = Batch::default();
    batch.delete(&name("rows"), key);
    engine.write(batch).and_then(|()| engine.persist()).unwrap();
    engine.wait_for_background_work();
}

#[test]
fn a_scan_of_heads_reads_only_the_beginning_of_a_file() {
    let dir = tempfile::tempdir().unwrap();
    let engine = store(dir.path());
    put(&engine, "rows", "c", b"small");
    put(&engine, "rows", "d", large(4));
    let view = engine.view().unwrap();
    let heads = view.heads(&name("rows"), KeyRange::ALL, 2).unwrap().map(|pair| pair.unwrap().1);
    let found = Vec::from_iter(heads.map(|head| (head.bytes.to_vec(), head.is_large)));
    assert_eq!(found, [(vec![1, 1], true), (vec![2, 2], true), (b"small".to_vec(), false), (large(4), true)]);
}

#[test]
fn a_value_file_matches_the_documented_bytes() {
    let dir = temp_dir();
    let engine = open_with(dir.path(), LsmOptions { value_file_bytes: 5, ..options() }, &["rows"]);
    put(&engine, "rows", "key", "value");
    engine.persist().unwrap();
    assert_eq!(fs::read(dir.path().join(VALUES).join("0")).unwrap(), documented_bytes("Value files"));
}

#[test]
fn compactions_do_not_copy_large_values() {
    let dir = temp_dir();
    let engine = store(dir.path());
    engine.erase().unwrap();
    assert_eq!(file_names(dir.path()), ["0", "1"]);
    assert_eq!(files_with(dir.path(), &large(1)), 1);
    assert!(engine.disk_bytes().unwrap() > 4000);
}

#[test]
fn a_file_stays_while_a_view_can_read_it() {
    let dir = temp_dir();
    let engine = store(dir.path());
    let view = engine.view().unwrap();
    put(&engine, "rows", "a", "small");
    persist_deletion(&engine, "b");
    assert_eq!(get(&*view, "rows", "a"), Some(large(1)));
    assert_eq!(get(&*view, "rows", "b"), Some(large(2)));
    drop(view);
    engine.wait_for_background_work();
    assert_eq!(file_names(dir.path()), [""; 0]);
}

#[test]
fn an_idle_store_removes_a_file_when_its_last_view_closes() {
    let dir = temp_dir();
    let engine = store(dir.path());
    let view = engine.view().unwrap();
    persist_deletion(&engine, "a");
    assert_eq!(file_names(dir.path()), ["0", "1"]);
    drop(view);
    engine.wait_for_background_work();
    assert_eq!(file_names(dir.path()), ["1"]);
}

#[test]
fn a_start_removes_dead_files_and_those_of_an_unfinished_flush() {
    let (dir, crashed) = (temp_dir(), temp_dir());
    let engine = store(dir.path());
    let _view = engine.view().unwrap();
    persist_deletion(&engine, "a");
    dir_tree::copy(dir.path(), crashed.path()).unwrap();
    for leftover in ["2", "rewritten.tmp"] {
        fs::write(crashed.path().join(VALUES).join(leftover), "unfinished").unwrap();
    }
    let engine = open_store(crashed.path(), options());
    assert_eq!(file_names(crashed.path()), ["1"]);
    assert_eq!(get(&*engine.view().unwrap(), "rows", "b"), Some(large(2)));
}

#[test]
fn a_value_may_look_like_the_number_of_a_file() {
    let dir = temp_dir();
    let engine = store(dir.path());
    let forged = b"\xffEKVfile\x01\0\0\0\0\0\0\0\0".to_vec();
    for value in [forged.clone(), [forged, large(3)].concat()] {
        put(&engine, "rows", "c", &value);
        assert_eq!(get(&*engine.view().unwrap(), "rows", "c").as_ref(), Some(&value));
        engine.erase().unwrap();
        assert_eq!(get(&*engine.view().unwrap(), "rows", "c"), Some(value));
    }
    assert_eq!(get(&*engine.view().unwrap(), "rows", "a"), Some(large(1)));
}

#[derive(Debug)]
struct AddTen;

impl ValueRewriter for AddTen {
    fn rewrite(&self, _: &str, key: &[u8], value: &Bytes) -> Option<Bytes> {
        (key == b"a").then(|| value.iter().map(|byte| byte + 10).collect())
    }

    fn throttle_delay(&self) -> Duration {
        Duration::ZERO
    }
}

#[test]
fn a_rewrite_leaves_no_old_value() {
    let dir = temp_dir();
    let engine = store(dir.path());
    put(&engine, "rows", "b", large(3));
    assert_eq!([1, 2].map(|byte| files_with(dir.path(), &large(byte))), [1, 1]);
    engine.rewrite_values(&|| false, &AddTen).unwrap();
    engine.wait_for_background_work();
    assert_eq!([1, 2, 3, 11].map(|byte| files_with(dir.path(), &large(byte))), [0, 0, 1, 1]);
    assert_eq!(get(&*engine.view().unwrap(), "rows", "a"), Some(large(11)));
}

#[test]
fn a_damaged_swapped_or_missing_file_loses_only_its_value() {
    let damages: [fn(&Path) -> std::io::Result<()>; 3] = [
        |file| fs::write(file, large(1)),
        |file| fs::copy(file.with_file_name("1"), file).map(drop),
        |file| fs::remove_file(file),
    ];
    for damage in damages {
        let dir = temp_dir();
        let (engine, file) = (store(dir.path()), dir.path().join(VALUES).join("0"));
        damage(&file).unwrap();
        assert_eq!(scrub(&engine, "rows"), ["a"]);
        assert_eq!(engine.damage(), DamageSummary { files: 1, last_file: Some(file), has_lost_keys: false });
        put(&engine, "rows", "c", "small");
        drop(engine);

        let engine = open_store(dir.path(), options());
        assert_eq!(engine.lost_values(&name("rows"), &Bytes::new(), 10).unwrap(), ["a"]);
        assert_eq!(
            ["a", "b"].map(|key| get(&*engine.view().unwrap(), "rows", key).unwrap()),
            [LOST_VALUE, &large(2)]
        );
        put(&engine, "rows", "a", large(1));
        engine.persist().unwrap();
        assert_eq!(scrub(&engine, "rows"), [""; 0]);
        assert_eq!(file_names(dir.path()), ["1", "2"]);
    }
}
