//! Runs a suite in another process.
//!
//! The process prints lines with three fields, separated by tabs: the event (`started`, `passed`, `failed` or
//! `skipped`), the name of a test, and a description of a failure.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use super::Results;
use crate::scale;
use crate::wait::TIMEOUT;

pub async fn run(command: &mut Command) -> Result<Results> {
    let errors = tempfile::NamedTempFile::new()?;
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(errors.reopen()?).kill_on_drop(true);
    let mut child = command.spawn().with_context(|| format!("cannot run {command:?}"))?;
    let mut lines = BufReader::new(child.stdout.take().context("no output")?).lines();
    let (mut results, mut current) = (Results::default(), String::new());
    let limit = scale::pick(TIMEOUT * 3, Duration::from_secs(1800));
    loop {
        let Ok(line) = tokio::time::timeout(limit, lines.next_line()).await else {
            results.interruption = Some(format!("the suite hangs in or after the test {current:?}"));
            return Ok(results);
        };
        let Some(line) = line? else { break };
        match line.splitn(3, '\t').collect::<Vec<_>>()[..] {
            ["started", name, _] => name.clone_into(&mut current),
            ["passed", name, _] => results.add(name, Ok(())),
            ["failed", name, failure] => results.add(name, Err(failure.trim().to_owned())),
            _ => {}
        }
    }
    if !child.wait().await?.success() {
        let errors = std::fs::read_to_string(errors.path())?;
        results.interruption =
            Some(format!("the suite has crashed in or after the test {current:?}\n{errors}"));
    }
    Ok(results)
}
