//! Checks that the program has a schema for every kind of document in the source tree.

use std::collections::BTreeSet;
use std::path::Path;

use elastickv_admin::schema::KINDS;

/// The text of a source file, or of all source files below a directory. The path is relative to this crate.
fn sources(path: impl AsRef<Path>) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    if path.is_dir() {
        path.read_dir().unwrap().map(|entry| sources(entry.unwrap().path())).collect()
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        std::fs::read_to_string(path).unwrap()
    } else {
        String::new()
    }
}

#[test]
fn all_kinds_have_a_schema() {
    let text = sources("src");
    let after_prefix = text.split("const KIND: &'static str = \"").skip(1);
    let found: BTreeSet<&str> = after_prefix.filter_map(|rest| rest.split('"').next()).collect();
    let listed: BTreeSet<&str> = KINDS.iter().map(|kind| kind.name).collect();
    assert!(found.len() > 40, "{found:?}");
    assert_eq!(listed, found, "cli/src/schema.rs lists the kinds");
    assert_eq!(listed.len(), KINDS.len(), "a kind is listed twice");
}
