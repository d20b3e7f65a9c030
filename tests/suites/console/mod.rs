//! `elastickv-admin ui`, and the commands that show data. [`browser`] uses the console in Chromium.

mod browser;
mod diagnosis;
mod outages;
mod requests;

use std::io::{BufRead, BufReader};
use std::process::{Child, ChildStdout, Output};

use anyhow::{Context, Result};
use bytes::Bytes;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::debian;
use elastickv_tests::dynamodb::simple_table;
use elastickv_tests::transcripts::Operator;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

/// A name and a value that would run a script if the console did not escape them.
const HOSTILE: &str = r#"-"'><img/src=x/onerror=alert(1)><script>alert(2)</script>"#;
/// Each value contains this word.
const SECRET: &str = "top-secret";

/// A running `elastickv-admin ui`.
struct Console {
    child: Option<Child>,
    links: BufReader<ChildStdout>,
}

impl Console {
    fn start(operator: &Operator, line: &str) -> Result<Self> {
        let mut child = operator.command(line, &[]).spawn()?;
        let links = BufReader::new(child.stdout.take().context("no output")?);
        Ok(Self { child: Some(child), links })
    }

    /// Waits until the console prints a link.
    fn next_link(&mut self) -> Result<String> {
        let mut line = String::new();
        self.links.read_line(&mut line)?;
        if line.is_empty() {
            anyhow::bail!("the console has ended: {:?}", self.stop()?);
        }
        Ok(line.trim().to_owned())
    }

    /// Presses Ctrl-C.
    fn stop(&mut self) -> Result<Output> {
        let child = self.child.take().context("the console is not running")?;
        kill_process(Pid::from_child(&child), Signal::INT)?;
        Ok(child.wait_with_output()?)
    }
}

impl Drop for Console {
    fn drop(&mut self) {
        self.stop().ok();
    }
}

fn config(label: &str) -> ClusterConfig {
    ClusterConfig::for_ranges(label).with_redis().with_dynamodb().with_sqs().with_s3().encrypted()
}

/// Delays each sync of a node, such as by `3s`, until the returned process is dropped.
fn slow_down_disk(node: &Node, delay: &str) -> Result<tokio::process::Child> {
    debian::require("strace", "strace")?;
    let mut strace = tokio::process::Command::new("strace");
    strace.args(["-f", "-qq", "-o/dev/null", "-etrace=fdatasync"]);
    strace.arg(format!("-einject=fdatasync:delay_enter={delay}"));
    strace.arg(format!("-p{}", node.process.id().context("the node is down")?));
    Ok(strace.kill_on_drop(true).spawn()?)
}

/// Writes some data with each protocol.
async fn fill(cluster: &Cluster) -> Result<()> {
    let (node, value) = (&cluster.nodes()[0], format!("{SECRET}{HOSTILE}"));
    for key in [HOSTILE.as_bytes(), b"binary/\x00\xfe\\", b"user/17"] {
        node.client().put(Bytes::from_static(key), value.clone().into(), Bytes::new()).await?;
    }
    let mut redis = node.redis().await?;
    for line in [
        "SET greeting",
        "HSET profile name",
        "RPUSH todo first",
        "SADD tags",
        "ZADD scores 7",
        "XADD log 1-1 text",
    ] {
        redis.run(&format!("{line} {SECRET}")).await?;
    }
    redis.call(&["SET", HOSTILE, &value]).await?;
    let (mut dynamodb, mut sqs, mut s3) = (node.dynamodb(), node.sqs(), node.s3());
    dynamodb.create_table(simple_table("orders")).await?;
    for (key, note) in [("o-17", SECRET), (HOSTILE, &value)] {
        dynamodb
            .run("PutItem", json!({"TableName": "orders", "Item": {"pk": {"S": key}, "note": {"S": note}}}))
            .await?;
    }
    sqs.create("jobs", json!({})).await?;
    sqs.send("jobs", &value).await?;
    s3.run("PUT /site", "").await?;
    let escaped: String = HOSTILE.bytes().map(|byte| format!("%{byte:02X}")).collect();
    for (key, body) in [("index.html", SECRET), (&escaped, &value)] {
        s3.call(&format!("PUT /site/{key}"), &[("content-type", "text/html")], body).await?.success()?;
    }
    Ok(())
}
