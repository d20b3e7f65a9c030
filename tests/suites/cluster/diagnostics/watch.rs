//! If the output of `status --watch` is a pipe, the command prints one line per interval, even while a member is down.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::workspace;
use rustix::process::{Signal, kill_process};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use crate::cluster::admin;
use crate::cluster::common::{follower, pid};

struct WatchCommand {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl WatchCommand {
    fn start(cluster: &Cluster, line: &str) -> Result<Self> {
        let mut child = admin::command(cluster, line)?.stdout(Stdio::piped()).spawn()?;
        let lines = BufReader::new(child.stdout.take().context("no output")?).lines();
        Ok(Self { child, lines })
    }

    async fn wait_for(&mut self, what: &str, is_match: impl Fn(&str) -> bool) -> Result<()> {
        let reading = async {
            while let Some(line) = self.lines.next_line().await? {
                if is_match(&line) {
                    return Ok(());
                }
            }
            anyhow::bail!("the output ended before it showed {what}")
        };
        timeout(TIMEOUT, reading).await.with_context(|| format!("the output never showed {what}"))?
    }

    /// Send SIGINT, as Ctrl-C does.
    async fn interrupt(mut self) -> Result<Option<i32>> {
        kill_process(pid(self.child.id())?, Signal::INT)?;
        Ok(timeout(TIMEOUT, self.child.wait()).await??.code())
    }
}

pub async fn watch_continues_while_a_member_is_down(cluster: &Cluster) -> Result<()> {
    let mut lines = WatchCommand::start(cluster, "cluster status --watch --interval 100ms")?;
    let mut documents = WatchCommand::start(cluster, "encryption status --watch --interval 100ms -o ndjson")?;
    let all_ready = |line: &str| line.contains("ready=3/3") && line.contains("warnings=0");
    lines.wait_for("three members", all_ready).await?;
    let victim = follower(cluster).await?.index;
    cluster.kill(&[victim])?;
    lines.wait_for("two members", |line| line.contains("ready=2/3") && !line.contains("warnings=0")).await?;
    let exit = |line: &str| serde_json::from_str::<Value>(line).ok()?["exit_code"].as_i64();
    documents.wait_for("an unreachable member", |line| exit(line) == Some(7)).await?;
    cluster.start(victim)?;
    cluster.settle(TIMEOUT).await?;
    lines.wait_for("three members again", all_ready).await?;
    documents.wait_for("all members again", |line| exit(line) == Some(0)).await?;
    for watch in [lines, documents] {
        let status = watch.interrupt().await?;
        ensure!(status == Some(0), "the command exited with {status:?} after Ctrl-C");
    }
    let (exit, report) = admin::run(cluster, "cluster status --watch").await?;
    ensure!(exit == 2, "{report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: needs Python"]
async fn on_a_terminal_the_status_is_updated_in_place() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("watch-terminal").start().await?;
    let endpoint = cluster.nodes()[0].address.to_string();
    let mut command = Command::new("python3");
    command.arg(workspace::root().join("tests/python/watch_terminal.py")).arg("3/3 voters answer");
    command.arg(workspace::admin()?).args(["--endpoint", &endpoint, "cluster", "status"]);
    command.args(["--watch", "--interval", "100ms"]);
    let output = command.output().await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    cluster.finish().await
}
