//! Run `elastickv-admin` with the addresses of all nodes.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::Cluster;
use elastickv_tests::workspace;
use serde_json::Value;
use tokio::process::Command;

pub fn endpoints(cluster: &Cluster) -> String {
    let addresses: Vec<_> = cluster.nodes().iter().map(|node| node.address.to_string()).collect();
    addresses.join(",")
}

pub fn command(cluster: &Cluster, line: &str) -> Result<Command> {
    let mut command = Command::new(workspace::admin()?);
    command.args(["--endpoint", &endpoints(cluster)]).args(line.split_whitespace());
    command.stdin(Stdio::null()).kill_on_drop(true);
    Ok(command)
}

/// Returns the exit code and the JSON document of a command.
pub async fn run(cluster: &Cluster, line: &str) -> Result<(i32, Value)> {
    let output = command(cluster, &format!("-o json {line}"))?.output().await?;
    let text = if output.stdout.is_empty() { &output.stderr } else { &output.stdout };
    let document = serde_json::from_slice(text).with_context(|| format!("{line}: {output:?}"))?;
    Ok((output.status.code().context("the command was killed by a signal")?, document))
}

pub async fn succeed(cluster: &Cluster, line: &str) -> Result<Value> {
    expect(cluster, line, 0, "").await
}

/// Checks the exit code and the error code of a command.
pub async fn expect(cluster: &Cluster, line: &str, exit: i32, error: &str) -> Result<Value> {
    let (code, document) = run(cluster, line).await?;
    ensure!((code, text(&document["error"]["code"])) == (exit, error), "{line}: exit {code}, {document}");
    Ok(document)
}

/// Returns the elements of a JSON array. For any other JSON value, this function returns an empty slice.
pub fn list(value: &Value) -> &[Value] {
    value.as_array().map_or_default(Vec::as_slice)
}

/// Returns the content of a JSON string. For any other JSON value, this function returns an empty string.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
