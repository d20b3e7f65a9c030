//! Without a terminal, the command that watches a rewrite prints plain lines. SIGINT stops the command but not the
//! rewrite. The transcript tests cover terminals.

use std::fs::{self, File};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::Cluster;
use elastickv_tests::wait::{self, TIMEOUT};
use rustix::process::{Pid, Signal, kill_process};

use crate::keys::admin::{admin_command, endpoints};

const EXIT_STILL_RUNNING: i32 = 8;

pub async fn check_watching(cluster: &Cluster) -> Result<()> {
    let file = cluster.scratch().join("watch-output");
    let mut command = admin_command(&endpoints(cluster), "encryption rewrite status --watch")?;
    command.env("TERM", "xterm").env("LC_ALL", "C.UTF-8");
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(&file)?);
    let mut child = tokio::process::Command::from(command).kill_on_drop(true).spawn()?;
    wait::until("all members to be shown", TIMEOUT, || async {
        let output = fs::read_to_string(&file)?;
        ensure!(
            cluster.nodes().iter().all(|node| output.contains(&format!("    {} ", node.name))),
            "{output}"
        );
        Ok(())
    })
    .await?;
    let id = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)).context("no process id")?;
    kill_process(id, Signal::INT)?;
    let status = tokio::time::timeout(TIMEOUT, child.wait()).await??;
    let output = fs::read_to_string(&file)?;
    ensure!(status.code() == Some(EXIT_STILL_RUNNING), "the command ended with {status}: {output}");
    for node in cluster.nodes() {
        let line = output.lines().find(|line| line.trim_start().starts_with(&node.name));
        ensure!(line.is_some_and(|line| line.contains(" % ")), "no line of {}: {output}", node.name);
    }
    ensure!(!output.contains('\x1b'), "the output contains control sequences: {output:?}");
    for text in ["EK-1604", "rewrite status --watch", "explain EK-"] {
        ensure!(output.contains(text), "{text} is missing: {output}");
    }
    Ok(())
}
