//! Golden tests of planning. `UPDATE_GOLDENFILES=1` rewrites the scripts with the current output.

use std::path::{Path, PathBuf};

use crate::support::script::Script;

fn scripts() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let inside = |dir: &Path| std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut scripts: Vec<_> = inside(&root).flat_map(|folder| inside(&folder).collect::<Vec<_>>()).collect();
    scripts.sort();
    scripts
}

#[test]
fn scripts_match_their_stored_output() {
    for script in scripts() {
        goldenscript::run(&mut Script::default(), &script)
            .unwrap_or_else(|error| panic!("{script:?}: {error}"));
    }
}

/// Every kind of rejection has to appear in a script.
#[test]
fn scripts_cover_all_rejections() {
    let output: String = scripts().iter().map(|script| std::fs::read_to_string(script).unwrap()).collect();
    for code in 1..=33 {
        assert!(output.contains(&format!("REJECTED [{code}] ")), "rejection {code}");
    }
    let occurs = |kind, text| output.lines().any(|line| line.contains(kind) && line.contains(text));
    for text in ["must be encrypted", "has no cutover yet", "has not accepted since", "must be plaintext"] {
        assert!(occurs("WRONG FORM", text), "{text}");
    }
    let writes = [
        "but results up to",
        "ahead of the cluster's time",
        "is not after",
        "cannot validate reads",
        " changed at ",
        " is locked by ",
        "it was rolled back",
        "it was committed at",
        "results of transactions",
        "claims to have started",
        "no key is locked by",
        "is not locked by its transaction",
        "too many keys would be locked",
    ];
    for text in writes {
        assert!(occurs("REJECTED", text), "{text}");
    }
}
