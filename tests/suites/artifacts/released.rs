//! The released server contains no code for tests.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use aho_corasick::AhoCorasick;
use anyhow::{Result, ensure};
use elastickv_sys::failpoints::{Failpoint, Misbehavior, PausePoint};
use elastickv_tests::workspace;

/// Strings that occur only in code for fault injection.
const TESTING_FLAGS: [&str; 3] = ["losing-ignoring-sync", "testing-file-layer", "testing-points-dir"];

#[test]
#[ignore = "gate: calls cargo"]
fn the_released_server_contains_no_test_code() -> Result<()> {
    let points = Failpoint::ALL.iter().map(|point| point.name());
    let hooks = [
        Misbehavior::ProposeClear.name(),
        PausePoint::WritesEncrypted.name(),
        PausePoint::SnapshotBegun.name(),
    ];
    let words: Vec<_> = TESTING_FLAGS.into_iter().chain(points).chain(hooks).collect();
    let search = AhoCorasick::new(&words)?;
    let found = |server: PathBuf| -> Result<BTreeSet<&str>> {
        let binary = fs::read(server)?;
        Ok(search.find_overlapping_iter(&binary).map(|hit| words[hit.pattern()]).collect())
    };
    let all: BTreeSet<_> = words.iter().copied().collect();
    let testing = found(workspace::testing_server()?)?;
    let missing: Vec<_> = all.difference(&testing).collect();
    ensure!(missing.is_empty(), "the testing server does not contain {missing:?} either");
    let released = found(workspace::plain_server()?)?;
    ensure!(released.is_empty(), "the released server contains {released:?}");
    Ok(())
}

#[test]
#[ignore = "gate: calls cargo"]
fn the_released_server_has_no_test_flags() -> Result<()> {
    let output =
        Command::new(workspace::plain_server()?).args(["--testing-file-layer", "losing"]).output()?;
    ensure!(output.status.code() == Some(2), "it ended with {:?}", output.status);
    let help = Command::new(workspace::plain_server()?).arg("--help").output()?;
    let help = String::from_utf8_lossy(&help.stdout).into_owned();
    ensure!(help.contains("--data-dir") && !help.contains("testing"), "{help}");
    Ok(())
}
