//! The examples in `docs/formats/backup.md` are valid.

use super::*;
use crate::backup::checksum::bytes_facts;
use crate::backup::{GroupFacts, KeyCount, Manifest, keys};

fn example(what: &str) -> &'static str {
    let page = include_str!("../../../../../../docs/formats/backup.md");
    let (_, rest) = page.split_once(&format!("```json {what}\n")).unwrap();
    rest.split_once("```").unwrap().0
}

fn read(text: &str) -> Result<Manifest, BackupError> {
    Manifest::parse(Path::new("MANIFEST.json"), text.as_bytes())
}

#[test]
fn the_example_manifest_is_decoded_and_encoded() {
    let text = example("manifest");
    let manifest = read(text).unwrap();
    assert_eq!(manifest.keys, [KeyCount { key_id: 16_909_060, rows: 41_203 }]);
    assert_eq!(manifest.files.get("keys.json"), Some(&bytes_facts(example("keys").as_bytes())));
    assert_eq!(String::from_utf8(manifest.text().unwrap()).unwrap(), text);
}

#[test]
fn the_example_part_of_a_distributed_backup_is_decoded_and_encoded() {
    let part: GroupFacts = serde_json::from_str(example("part")).unwrap();
    assert_eq!(part.spans.as_ref().unwrap()[0].start, hex::encode("user/"));
    assert_eq!(serde_json::to_string_pretty(&part).unwrap(), example("part").trim_end());
}

#[test]
fn an_invalid_manifest_is_rejected_with_a_specific_error() {
    let text = example("manifest");
    assert!(matches!(read(&text.replace("backup/v3", "backup/v1")), Err(BackupError::Schema { .. })));
    let changed = text.replace("\"rows\": 41205", "\"rows\": 41206");
    assert!(matches!(read(&changed), Err(BackupError::ChecksumMismatch { .. })));
    assert!(matches!(read(&text.replace("clear_rows", "grey_rows")), Err(BackupError::Unreadable { .. })));
    assert!(matches!(read(text.trim_end().trim_end_matches('}')), Err(BackupError::Unreadable { .. })));
    for invalid_path in ["../keys.json", ".keys", ""] {
        let mut manifest = read(text).unwrap();
        let facts = manifest.files.remove("keys.json").unwrap();
        manifest.files.insert(invalid_path.to_owned(), facts);
        let text = String::from_utf8(manifest.text().unwrap()).unwrap();
        assert!(matches!(read(&text), Err(BackupError::Unreadable { .. })), "{invalid_path:?}");
    }
}

#[test]
fn the_example_keys_are_decoded() {
    let parsed = keys::parse(Path::new("keys.json"), example("keys").as_bytes()).unwrap();
    let key = &parsed.keys[&KeyId::from_u32(16_909_060).unwrap()];
    assert_eq!((key.wrapped.as_bytes().len(), key.kek.version.as_str()), (60, "2207f30c"));
    for (good, bad) in
        [("\"version\": 1", "\"version\": 2"), ("\"active\",", "\"unknown\","), ("EBES", "%%%%")]
    {
        let text = example("keys").replace(good, bad);
        assert!(keys::parse(Path::new("keys.json"), text.as_bytes()).is_err(), "{bad}");
    }
}
