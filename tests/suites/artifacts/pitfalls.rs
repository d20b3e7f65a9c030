//! Every test that is named in docs/internals/pitfalls.md must exist.

use std::fs;

use anyhow::{Context, Result, bail, ensure};
use elastickv_tests::workspace;

const PAGE: &str = "docs/internals/pitfalls.md";

#[test]
fn every_pitfall_names_an_existing_test() -> Result<()> {
    let page = fs::read_to_string(workspace::root().join(PAGE))?;
    let named: Vec<_> = page.lines().filter_map(parse_row).collect();
    ensure!(named.len() > 70, "the page names only {} tests", named.len());
    named.into_iter().try_for_each(check_test)
}

/// Parses the last cell of a row. The cell contains a file name, and may also contain a test name in backticks.
fn parse_row(line: &str) -> Option<(Option<&str>, &str)> {
    let cell = line.strip_suffix(" |")?.rsplit_once(" | ")?.1;
    match cell.strip_prefix('`').and_then(|cell| cell.split_once("`, ")) {
        Some((test, file)) => Some((Some(test), file)),
        None => cell.contains('/').then_some((None, cell)),
    }
}

fn check_test((test, file): (Option<&str>, &str)) -> Result<()> {
    let text = fs::read_to_string(workspace::root().join(file)).with_context(|| format!("{PAGE}: {file}"))?;
    match test {
        Some(test) if !text.contains(test) => bail!("{PAGE}: no {test} in {file}"),
        _ => Ok(()),
    }
}
