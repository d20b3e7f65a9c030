//! The promises of docs/compatibility.md. Their files are in tests/compatibility.

mod interfaces;
mod sample_data;
mod serialized;
mod stored_data;
mod upgrade;
mod withdrawn;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use elastickv_tests::workspace;

/// The releases whose formats and interfaces every later build must keep.
const RELEASES: [&str; 0] = [];

/// Each line is one statement that must stay true, such as the type of a field.
type Promises = BTreeSet<String>;

fn path(name: &str) -> PathBuf {
    workspace::root().join("tests/compatibility").join(name)
}

/// Compares the promises of this build with a file. `UPDATE_GOLDEN` updates the file. After the first release, it only
/// adds lines.
fn check_promises(name: &str, current: &Promises) -> Result<()> {
    let pinned = Promises::from_iter(fs::read_to_string(path(name))?.lines().map(str::to_owned));
    let text = |lines: &Promises| String::from_iter(lines.iter().map(|line| format!("{line}\n")));
    let broken = text(&(&pinned - current));
    let added = text(&(current - &pinned));
    let updates = std::env::var_os("UPDATE_GOLDEN").is_some();
    ensure!(
        broken.is_empty() || (updates && RELEASES.is_empty()),
        "this change is incompatible; see tests/compatibility/README.md. {name} promises:\n{broken}New lines:\n{added}"
    );
    if updates {
        return Ok(fs::write(path(name), text(current))?);
    }
    ensure!(added.is_empty(), "{name} lacks these lines; add them with UPDATE_GOLDEN=1:\n{added}");
    Ok(())
}
