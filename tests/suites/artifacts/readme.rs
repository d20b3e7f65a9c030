//! The commands in the README work, and the links in the documentation are valid.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use anyhow::{Context, Result, bail, ensure};
use elastickv_tests::scratch::Scratch;
use elastickv_tests::transcripts::{Operator, compare_commands};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{test_slots, workspace};

use crate::artifacts::demo::processes_in;

/// Lines that are visible without scrolling.
const FIRST_SCREEN: usize = 40;
/// Lines of a terminal.
const SCREEN: usize = 24;

/// The demo checks its own results, so the command fails if any stage fails.
#[tokio::test]
#[ignore = "release: calls cargo"]
async fn the_demo_command_in_the_readme_works_and_cleans_up() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let scratch = Scratch::new("readme")?;
    let mut operator = Operator::at(&scratch.path().join("operator"))?;
    let text_output = run_demo(scratch.path(), "")?;
    let out = String::from_utf8_lossy(&text_output.stdout);
    println!("{out}");
    operator.record_text_output("demo --assert", &text_output, 0);
    operator.record_json_output("demo --assert", &run_demo(scratch.path(), " -o json")?, 0);
    for expected in [
        "Redis port: 127.0.0.1:",
        "GET on n2; try redis-cli -p ",
        "canaries FOUND",
        " killed, ",
        "closed and removed",
        "SidecarDamaged",
        "NONE found",
        "writes acknowledged",
    ] {
        ensure!(out.contains(expected), "no {expected:?} in the output:\n{out}");
    }
    let (lines, widest) = (out.lines().count(), out.lines().map(|line| line.chars().count()).max());
    ensure!(lines <= SCREEN && widest <= Some(80), "{lines} lines, {widest:?} columns:\n{out}");
    operator.compare_with_golden()?;
    compare_commands(operator.recorded())?;
    fs::remove_dir_all(operator.home())?;
    wait::until("the demo to clean up", TIMEOUT, || async {
        let left = fs::read_dir(scratch.path())?.count();
        ensure!(left == 0, "{left} directories are left");
        ensure!(processes_in(scratch.path())? == 0, "a process still runs");
        Ok(())
    })
    .await
}

/// Run the command from the README with additional arguments. If it succeeds, remove Cargo's own messages from the
/// output.
fn run_demo(temporary: &Path, extra_args: &str) -> Result<Output> {
    let command = format!("{} -- --assert --redis-port 0{extra_args}", command_under("Run it")?);
    let output = Command::new("bash")
        .args(["-c", &command])
        .current_dir(workspace::root())
        .env("TMPDIR", temporary)
        .env("COLUMNS", "80")
        .output()?;
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "{command} ended with {}\n{out}{err}", output.status);
    Ok(Output { stderr: Vec::new(), ..output })
}

#[test]
fn the_test_command_in_the_readme_runs_all_tests() -> Result<()> {
    let command = command_under("Test it")?;
    ensure!(command.starts_with("cargo test --workspace"), "{command}");
    Ok(())
}

#[test]
fn both_commands_are_on_the_first_screen_of_the_readme() -> Result<()> {
    let text = readme()?;
    let first: Vec<_> = text.lines().take(FIRST_SCREEN).collect();
    for command in [command_under("Run it")?, command_under("Test it")?] {
        ensure!(first.contains(&command.as_str()), "{command:?} is below line {FIRST_SCREEN}");
    }
    Ok(())
}

#[test]
fn links_between_pages_are_valid() -> Result<()> {
    let root = workspace::root();
    let mut pages = markdown(&root)?;
    pages.extend(markdown(&root.join("docs"))?);
    ensure!(pages.len() > 3, "only {} pages were found", pages.len());
    for page in pages {
        let text = fs::read_to_string(&page)?;
        let dir = page.parent().context("no directory")?;
        for target in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let path = target.split('#').next().unwrap_or_default();
            let is_local = !path.is_empty() && !path.contains("://") && !path.starts_with("mailto:");
            ensure!(
                !is_local || dir.join(path).exists(),
                "{} has an invalid link to {target}",
                page.display()
            );
        }
    }
    Ok(())
}

#[test]
fn the_index_of_the_adrs_links_each_adr_once() -> Result<()> {
    let dir = workspace::root().join("docs/internals/adr");
    let index_path = dir.join("README.md");
    let index = fs::read_to_string(&index_path).context("cannot read the index of the ADRs")?;
    for page in markdown(&dir)?.iter().filter(|page| **page != index_path) {
        let name = page.file_name().context("no file name")?.to_string_lossy();
        let link = format!("]({name})");
        let count = index.matches(link.as_str()).count();
        ensure!(count == 1, "docs/internals/adr/README.md must link {name} once, but has {count} links");
    }
    Ok(())
}

/// docs/internals/dependencies.md and Cargo.toml list the same crates with the same versions.
#[test]
fn the_dependencies_page_lists_all_crates_with_their_versions() -> Result<()> {
    let manifest = fs::read_to_string(workspace::root().join("Cargo.toml"))?;
    let (_, table) = manifest.split_once("[workspace.dependencies]").context("no dependencies")?;
    let lines = table.lines().skip(1).take_while(|line| !line.starts_with('['));
    let named = lines.filter_map(|line| line.split_once(" = ")).filter(|(_, rest)| !rest.contains("path ="));
    let version = |rest: &str| {
        let from = rest.split_once("version = ").map_or(rest, |(_, version)| version);
        from.split('"').nth(1).unwrap_or_default().to_owned()
    };
    let wanted: BTreeSet<(String, String)> =
        named.map(|(name, rest)| (name.to_owned(), version(rest))).collect();
    let page = fs::read_to_string(workspace::root().join("docs/internals/dependencies.md"))?;
    let rows = page.lines().filter(|line| line.starts_with("| ")).skip(1);
    let listed: BTreeSet<(String, String)> = rows
        .map(|row| row.split('|').map(str::trim).collect::<Vec<_>>())
        .filter_map(|cells| Some(((*cells.get(1)?).to_owned(), (*cells.get(2)?).to_owned())))
        .collect();
    ensure!(wanted.len() > 50, "{wanted:?}");
    let differing: Vec<_> = wanted.symmetric_difference(&listed).collect();
    ensure!(differing.is_empty(), "docs/internals/dependencies.md and Cargo.toml differ in {differing:?}");
    Ok(())
}

fn readme() -> Result<String> {
    fs::read_to_string(workspace::root().join("README.md")).context("cannot read the README")
}

/// The single command in the code block under a heading.
fn command_under(heading: &str) -> Result<String> {
    let text = readme()?;
    let mut section = text.lines().skip_while(|line| *line != format!("## {heading}")).skip(1);
    let section: Vec<_> = section.by_ref().take_while(|line| !line.starts_with("## ")).collect();
    let blocks: Vec<_> = section.split(|line| line.starts_with("```")).collect();
    let [_, [command], _] = blocks.as_slice() else {
        bail!("expected one code block with one line under {heading:?}");
    };
    Ok((*command).to_owned())
}

fn markdown(dir: &Path) -> Result<Vec<std::path::PathBuf>> {
    let mut pages = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| format!("cannot list {}", dir.display()))? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "md") {
            pages.push(path);
        } else if path.is_dir() && dir != workspace::root() {
            pages.extend(markdown(&path)?);
        }
    }
    Ok(pages)
}
