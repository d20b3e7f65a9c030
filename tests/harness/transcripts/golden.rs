//! The transcripts in tests/transcripts. Each file has a section for every command, error or terminal screen.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use anyhow::{Context, Result, ensure};

use super::{RecordedCommand, normalize};
use crate::process::locked;
use crate::workspace;

const COMMANDS: &str = "commands.txt";
pub const ERRORS: &str = "errors.txt";
pub const SCREENS: &str = "screens.txt";
/// Exit statuses of successful commands: 0 means "done", and 10 means "nothing to do".
const SUCCESSFUL: [i32; 2] = [0, 10];

/// The text of each section, by its name.
pub type Sections = BTreeMap<String, String>;

/// Compare the text output of the recorded commands with the stored transcripts. Only the successful runs of each
/// command are compared. If a command has no successful run, its first run is used instead.
pub fn compare_commands(recorded: &[RecordedCommand]) -> Result<()> {
    let commands = documented("commands")?;
    let mut runs: BTreeMap<&str, Vec<&RecordedCommand>> = BTreeMap::new();
    for run in recorded {
        if let Some(command) = command_of(&commands, &run.line) {
            runs.entry(command).or_default().push(run);
        }
    }
    let mut sections = Sections::new();
    for (command, runs) in runs {
        let (documents, texts): (Vec<_>, Vec<_>) = runs.into_iter().partition(|run| run.document.is_some());
        let both = !documents.is_empty() && !texts.is_empty();
        ensure!(both, "{command} must be run with text and with JSON output");
        let normal = texts.iter().filter(|run| run.code.is_none() && SUCCESSFUL.contains(&run.status));
        let mut pages: Vec<String> = normal.map(|run| run.page()).collect();
        if pages.is_empty() {
            pages.push(texts[0].page());
        }
        sections.insert(command.to_owned(), pages.join("\n"));
    }
    compare(COMMANDS, &sections)
}

/// For each error, take the first command that produced it, and compare its text output with the stored transcript.
pub fn compare_errors(recorded: &[RecordedCommand]) -> Result<()> {
    let mut sections = Sections::new();
    for run in recorded.iter().filter(|run| run.document.is_none()) {
        if let Some(code) = &run.code {
            sections.entry(code.clone()).or_insert_with(|| run.page());
        }
    }
    compare(ERRORS, &sections)
}

/// Check that the stored transcripts contain exactly the documented commands and error codes. Also check that each
/// command and each code appears in a test.
pub fn check_completeness() -> Result<()> {
    let sources = sources(&workspace::root().join("tests/suites"))?;
    for (file, table, quote) in [(COMMANDS, "commands", ""), (ERRORS, "codes", "\"")] {
        let expected: BTreeSet<String> = documented(table)?.into_iter().collect();
        let stored: BTreeSet<String> = read(file)?.into_keys().collect();
        let differing: Vec<_> = expected.symmetric_difference(&stored).collect();
        ensure!(differing.is_empty(), "{file} and docs/cli.md differ in {differing:?}");
        let is_named = |name: &String| sources.contains(&format!("{quote}{name}{quote}"));
        let unnamed: Vec<_> = expected.iter().filter(|name| !is_named(name)).collect();
        ensure!(unnamed.is_empty(), "no test runs {unnamed:?}");
    }
    Ok(())
}

/// The exit statuses in the stored transcripts.
pub fn exit_statuses() -> Result<BTreeSet<i32>> {
    let text: String = [read(COMMANDS)?, read(ERRORS)?].into_iter().flat_map(Sections::into_values).collect();
    Ok(text.lines().filter_map(|line| line.strip_prefix("exit status ")?.parse().ok()).collect())
}

/// The first column of a generated table in docs/cli.md.
fn documented(table: &str) -> Result<Vec<String>> {
    let reference = fs::read_to_string(workspace::root().join("docs/cli.md"))?;
    let (_, rest) = reference
        .split_once(&format!("<!-- {table}: generated -->"))
        .with_context(|| format!("docs/cli.md has no table {table:?}"))?;
    let (rows, _) = rest.split_once("<!-- end").context("the table has no end")?;
    let cells = rows.lines().skip_while(|line| !line.starts_with("|---")).skip(1);
    let first = cells.filter_map(|row| row.split('|').nth(1));
    Ok(first.map(|cell| cell.trim().trim_matches('`').to_owned()).filter(|cell| !cell.is_empty()).collect())
}

fn path(file: &str) -> PathBuf {
    workspace::root().join("tests/transcripts").join(file)
}

/// Read the sections of a file. Each begins with a line `=== NAME`.
pub fn read(file: &str) -> Result<Sections> {
    let text = fs::read_to_string(path(file)).with_context(|| format!("cannot read {file}"))?;
    let text = format!("\n{text}");
    let sections = text.split("\n=== ").skip(1).filter_map(|section| section.split_once('\n'));
    Ok(sections.map(|(name, text)| (name.to_owned(), text.to_owned())).collect())
}

/// Compare the given sections with the stored file. If `UPDATE_GOLDEN` is set, update the file instead.
pub fn compare(file: &str, actual_sections: &Sections) -> Result<()> {
    // Several tests of a process update the same file.
    static FILES: Mutex<()> = Mutex::new(());
    let _guard = locked(&FILES);
    let mut sections = read(file)?;
    let mut differing = Vec::new();
    for (name, text) in actual_sections {
        let stored = sections.entry(name.clone()).or_default();
        let (expected, actual) = (normalize::transcript(stored), normalize::transcript(text));
        if expected != actual {
            differing.push(format!("=== {name}\n{}", difference(&expected, &actual)));
            stored.clone_from(text);
        }
    }
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        let pages = sections.iter().map(|(name, text)| format!("=== {name}\n{}\n", text.trim_end()));
        return Ok(fs::write(path(file), pages.collect::<Vec<_>>().join("\n"))?);
    }
    ensure!(differing.is_empty(), "{file} differs; UPDATE_GOLDEN=1 updates it\n{}", differing.join("\n"));
    Ok(())
}

/// The lines that exist in only one of the two texts.
fn difference(expected: &str, actual: &str) -> String {
    let only = |these: &str, those: &str, sign: &str| {
        let mut rest: Vec<&str> = those.lines().collect();
        let mut missing = String::new();
        for line in these.lines() {
            match rest.iter().position(|other| *other == line) {
                Some(at) => _ = rest.remove(at),
                None => missing += &format!("{sign} {line}\n"),
            }
        }
        missing
    };
    let differing = only(expected, actual, "-") + &only(actual, expected, "+");
    if differing.is_empty() { "the same lines in another order".to_owned() } else { differing }
}

/// The source code of all tests.
pub fn sources(directory: &Path) -> Result<String> {
    let mut text = String::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            text += &sources(&path)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            text += &fs::read_to_string(&path)?;
        }
    }
    Ok(text)
}

/// Find the documented command that the command line runs. If several commands match, choose the longest one. Options
/// before the command are ignored.
fn command_of<'a>(commands: &'a [String], line: &str) -> Option<&'a str> {
    let line = format!(" {line} ");
    let matching = commands.iter().filter(|command| line.contains(&format!(" {command} ")));
    matching.max_by_key(|command| command.len()).map(String::as_str)
}
