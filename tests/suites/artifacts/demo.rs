//! `elastickv-admin demo` must stop all nodes and clean up, regardless of how it ends.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv_tests::process::describe_exit;
use elastickv_tests::scratch::Scratch;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::workspace;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// Counts the processes whose command line contains `path`.
pub fn processes_in(path: &Path) -> Result<usize> {
    let path = path.to_string_lossy().into_owned();
    let processes = fs::read_dir("/proc")?.flatten();
    let lines = processes.filter_map(|entry| fs::read(entry.path().join("cmdline")).ok());
    Ok(lines.filter(|line| String::from_utf8_lossy(line).contains(&path)).count())
}

fn directories_in(path: &Path) -> Result<usize> {
    Ok(fs::read_dir(path)?.count())
}

fn demo(temporary: &Path, arguments: &[&str]) -> Result<Command> {
    let mut command = Command::new(workspace::admin()?);
    command.args(["demo"]).args(arguments).args(["--redis-port", "0"]);
    command.env("TMPDIR", temporary).stdin(Stdio::null());
    Ok(command)
}

/// After Ctrl-C, the demo removes everything. After a kill, its directory remains, but no process may remain.
#[tokio::test]
#[ignore = "gate: real processes"]
async fn an_interrupted_or_killed_demo_leaves_no_processes() -> Result<()> {
    let server = workspace::testing_server()?;
    let server = server.to_string_lossy();
    for (signal, expected_exit, expected_directories) in
        [(Signal::INT, "exit code 130", 0), (Signal::KILL, "signal 9", 1)]
    {
        let scratch = Scratch::new("demo-ended")?;
        let temporary = scratch.path();
        let mut command = demo(temporary, &["--server", &server])?;
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        wait::until("three nodes to run", TIMEOUT, || async {
            let nodes = processes_in(temporary)?;
            ensure!(nodes >= 3, "{nodes} processes run");
            Ok(())
        })
        .await?;
        let id = i32::try_from(child.id()).ok().and_then(Pid::from_raw).context("no process id")?;
        kill_process(id, signal)?;
        let status = tokio::task::spawn_blocking(move || child.wait()).await??;
        ensure!(describe_exit(status) == expected_exit, "{}", describe_exit(status));
        wait::until("all nodes to end", TIMEOUT, || async {
            let nodes = processes_in(temporary)?;
            // The demo's cleanup process is not counted, because its command line does not contain this path.
            ensure!(nodes == 0, "{nodes} processes run");
            Ok(())
        })
        .await?;
        let left = directories_in(temporary)?;
        ensure!(left == expected_directories, "{left} directories are left");
    }
    Ok(())
}

/// With `--pause`, the demo waits for the Enter key before each stage.
#[tokio::test]
#[ignore = "gate: real processes"]
async fn a_demo_with_pauses_waits_for_the_enter_key() -> Result<()> {
    let (scratch, home) = (Scratch::new("demo-paused")?, Scratch::new("demo-presenter")?);
    let mut operator = Operator::at(home.path())?;
    operator.set_environment_variable("TMPDIR", &scratch.path().display().to_string());
    let line = format!("demo --pause --redis-port 0 --server {}", workspace::testing_server()?.display());
    let terminal = operator.terminal(&line)?;
    terminal.wait_for_screen("the first stage", |screen| screen.matches("[Enter]").count() == 1).await?;
    ensure!(processes_in(scratch.path())? == 0, "the demo did not wait");
    terminal.type_text("\n")?;
    terminal.wait_for_screen("the second stage", |screen| screen.matches("[Enter]").count() == 2).await?;
    terminal.type_text("\u{3}")?;
    terminal.wait_for_exit(130).await?;
    ensure!(directories_in(scratch.path())? == 0, "files are left");
    let without_terminal = demo(scratch.path(), &["--pause"])?.output()?;
    ensure!(without_terminal.status.code() == Some(2), "{without_terminal:?}");
    Ok(())
}

/// If the server does not work, the demo reports the failed stage, an error code and an exit status.
#[tokio::test]
#[ignore = "release: slow"]
async fn a_failed_stage_of_the_demo_is_reported() -> Result<()> {
    let (scratch, home) = (Scratch::new("demo-failed")?, Scratch::new("demo-operator")?);
    let temporary = scratch.path().display().to_string();
    let mut operator = Operator::at(home.path())?;
    operator.set_environment_variable("TMPDIR", &temporary);
    let running = tokio::task::spawn_blocking(move || -> Result<(Operator, Value)> {
        let document = operator.expect_error_concurrently("EK-2004", "demo --server /bin/false", 9)?;
        Ok((operator, document))
    });
    let (operator, document) = tokio::time::timeout(Duration::from_secs(150), running)
        .await
        .context("the demo does not end")???;
    operator.compare_with_golden()?;
    let stages = document["data"]["stages"].as_array().context("no stages")?;
    ensure!(stages.len() == 1 && stages[0]["ok"] == false, "{document}");
    ensure!(directories_in(scratch.path())? == 0, "files are left");
    let missing = demo(scratch.path(), &["--server", "/nowhere"])?.output()?;
    ensure!(missing.status.code() == Some(2), "{missing:?}");
    Ok(())
}
