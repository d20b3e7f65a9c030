//! Run `elastickv-admin` and read its JSON output.

use std::process::{Command, Output};

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::Cluster;
use elastickv_tests::workspace;
use serde_json::Value;

pub const CONFIRM_FLAGS: &str = "--yes --expect-cluster test";

/// A problem that blocks an operation: the member (empty for the whole cluster), the check, and the reason.
pub type Blocker = (String, String, String);

/// Run `elastickv-admin encryption ...`, and expect this exit status.
pub async fn encryption(cluster: &Cluster, line: &str, status: i32) -> Result<Value> {
    admin(cluster, &format!("encryption {line}"), status).await
}

pub async fn admin(cluster: &Cluster, line: &str, status: i32) -> Result<Value> {
    expect_status(admin_command(&endpoints(cluster), line)?, status).await
}

pub fn endpoints(cluster: &Cluster) -> String {
    let addresses: Vec<String> = cluster.nodes().iter().map(|node| node.address.to_string()).collect();
    addresses.join(",")
}

pub fn admin_command(endpoints: &str, line: &str) -> Result<Command> {
    let mut command = Command::new(workspace::admin()?);
    command.env_remove("ELASTICKV_ENDPOINT").args(line.split(' ')).args(["--endpoint", endpoints]);
    Ok(command)
}

pub async fn output_of(mut command: Command) -> Result<Output> {
    Ok(tokio::task::spawn_blocking(move || command.output()).await??)
}

/// The exit status and the JSON document of a command.
pub async fn json_output(mut command: Command) -> Result<(i32, Value)> {
    command.args(["-o", "json"]);
    let output = output_of(command).await?;
    let document = serde_json::from_slice(&output.stdout).with_context(|| format!("no JSON: {output:?}"))?;
    Ok((output.status.code().unwrap_or(-1), document))
}

pub async fn expect_status(command: Command, expected: i32) -> Result<Value> {
    let line = format!("{command:?}");
    let (status, document) = json_output(command).await.with_context(|| line.clone())?;
    ensure!(status == expected, "{line} ended with {status}, expected {expected}: {document}");
    Ok(document)
}

pub async fn check_stage(cluster: &Cluster, stage: &str) -> Result<()> {
    let document = encryption(cluster, "status", 0).await?;
    ensure!(document["data"]["stage"] == stage, "expected the stage {stage}: {document}");
    Ok(())
}

/// The keys that are not retired.
pub async fn listed_keys(cluster: &Cluster) -> Result<Vec<Value>> {
    encryption(cluster, "keys list", 0).await?["data"]["keys"].as_array().cloned().context("no keys")
}

/// The only key with this purpose and state.
pub async fn only_key(cluster: &Cluster, purpose: &str, state: &str) -> Result<u32> {
    let document = encryption(cluster, "keys list --all", 0).await?;
    let keys = document["data"]["keys"].as_array().context("no keys")?;
    let mut matching = keys.iter().filter(|key| key["purpose"] == purpose && key["state"] == state);
    let key = matching.next().and_then(|key| key["key_id"].as_u64());
    ensure!(matching.next().is_none(), "several {purpose} keys are {state}");
    Ok(u32::try_from(key.with_context(|| format!("no {purpose} key is {state}"))?)?)
}

pub fn blocker(member: &str, check: &str, reason: &str) -> Blocker {
    (member.to_owned(), check.to_owned(), reason.to_owned())
}

/// Returns the blockers that a command has reported, sorted.
pub fn blockers_in(document: &Value) -> Result<Vec<Blocker>> {
    let data = &document["data"];
    let findings = data["findings"].as_array().or(data["judgement"]["findings"].as_array());
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut found: Vec<_> = findings
        .with_context(|| format!("no findings: {document}"))?
        .iter()
        .filter(|finding| finding["verdict"] == "blocks")
        .map(|finding| (text(&finding["member"]), text(&finding["check"]), text(&finding["reason"])))
        .collect();
    found.sort();
    Ok(found)
}
