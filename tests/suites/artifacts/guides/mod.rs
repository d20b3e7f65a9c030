//! The `sh` blocks of the documentation work. `run.sh` runs them, except those after `<!-- not run: REASON -->`.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv_admin::command_list::Cli;
use elastickv_tests::process::{self, Process, ProcessConfig};
use elastickv_tests::scratch::Scratch;
use elastickv_tests::{ports, python, test_slots, workspace};

const TIME_LIMIT: Duration = Duration::from_secs(900);
/// Replaces a word with a shell variable. It is valid as a name and as a time.
const ANY_VALUE: &str = "117880180959543296";

struct CodeBlock {
    /// The page and the line, such as `backup.0003`.
    name: String,
    script: String,
    runs: bool,
}

#[test]
fn all_commands_in_the_pages_for_users_are_valid() -> Result<()> {
    let mut commands = 0_usize;
    let mut problems = Vec::new();
    for block in blocks(&["README.md", "docs", "docs/kms", "docs/operator-guide"])? {
        process::run(Command::new("sh").args(["-n", "-c"]).arg(&block.script))?;
        let script = block.script.replace("\\\n", "");
        for line in script.lines().filter(|line| !line.starts_with("cargo ")) {
            for (start, _) in line.match_indices("elastickv-admin ") {
                commands += 1;
                if let Err(error) = Cli::of_line(&first_command(&line[start..])) {
                    problems.push(format!("{}: {line}\n{error}", block.name));
                }
            }
        }
    }
    ensure!(commands > 100, "only {commands} commands were found");
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn the_readme_and_the_tutorial_work() -> Result<()> {
    run("first_steps", &["README.md", "docs/tutorial.md"], Vec::new()).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn the_operator_guide_works() -> Result<()> {
    let environment = vec![("PYTHON".to_owned(), python::environment()?.into_os_string())];
    let _slot = test_slots::acquire().await?;
    run("operator_guide", &["docs/operator-guide"], environment).await
}

/// Calls a function of `run.sh`, which must run all blocks of these pages.
async fn run(function: &str, paths: &[&str], mut environment: Vec<(String, OsString)>) -> Result<()> {
    let scratch = Scratch::new("guides")?;
    let pending = scratch.path().join("pending");
    fs::create_dir(&pending)?;
    for block in blocks(paths)?.into_iter().filter(|block| block.runs) {
        fs::write(pending.join(block.name), block.script)?;
    }
    for name in ["GRPC", "GRPC2", "GRPC3", "HTTP", "REDIS", "REDIS_CLUSTER", "DYNAMODB", "SQS", "S3"] {
        environment.push((format!("{name}_PORT"), ports::free()?.port().to_string().into()));
    }
    let script = workspace::root().join("tests/suites/artifacts/guides/run.sh");
    let shell = Process::new(ProcessConfig {
        name: function.to_owned(),
        binary: PathBuf::from("bash"),
        arguments: vec![
            script.into(),
            function.into(),
            pending.clone().into(),
            workspace::testing_server()?.into(),
            workspace::admin()?.into(),
        ],
        environment,
        log: scratch.path().join("run.log"),
    });
    shell.start()?;
    let status = shell.wait_for_exit(TIME_LIMIT).await;
    println!("{}", shell.log());
    ensure!(status?.success(), "{}", shell.log_tail());
    let left = Vec::from_iter(fs::read_dir(&pending)?);
    ensure!(left.is_empty(), "run.sh has not run {left:?}");
    Ok(())
}

/// Each path is a page, or a directory with pages.
fn blocks(paths: &[&str]) -> Result<Vec<CodeBlock>> {
    let mut files = Vec::new();
    for path in paths.iter().map(|path| workspace::root().join(path)) {
        if path.is_dir() {
            for entry in fs::read_dir(path)? {
                files.push(entry?.path());
            }
        } else {
            files.push(path);
        }
    }
    let mut blocks = Vec::new();
    for file in files.iter().filter(|file| file.extension().is_some_and(|extension| extension == "md")) {
        let page = file.file_stem().context("no file name")?.to_string_lossy();
        let text = fs::read_to_string(file)?;
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        for (index, _) in lines.iter().enumerate().filter(|(_, line)| **line == "```sh") {
            let body: Vec<&str> =
                lines[index + 1..].iter().copied().take_while(|line| *line != "```").collect();
            blocks.push(CodeBlock {
                name: format!("{page}.{:04}", index + 1),
                script: format!("{}\n", body.join("\n")),
                runs: !lines[index.saturating_sub(1)].starts_with("<!-- not run: "),
            });
        }
    }
    Ok(blocks)
}

/// The words up to the first shell operator or comment, without their quotes.
fn first_command(line: &str) -> Vec<OsString> {
    let mut words = String::new();
    let mut quote: Option<char> = None;
    for letter in line.chars() {
        match (quote, letter) {
            (None, '|' | '&' | ';' | '<' | '>' | ')' | '#') => break,
            (None, '\'' | '"') => quote = Some(letter),
            (None, ' ') => words.push('\n'),
            (Some(open), _) if open == letter => quote = None,
            _ => words.push(letter),
        }
    }
    let expand = |word: &str| OsString::from(if word.contains('$') { ANY_VALUE } else { word });
    words.lines().filter(|word| !word.is_empty()).map(expand).collect()
}
