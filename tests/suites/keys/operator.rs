//! Encrypt a cluster as an operator would: only with `elastickv-admin`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use elastickv_tests::canaries::CanarySearch;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::workspace;
use elastickv_tests::written_canaries::WrittenCanaries;
use serde_json::Value;

use crate::keys::admin::{
    CONFIRM_FLAGS, admin_command, encryption, endpoints, expect_status, listed_keys, output_of,
};
use crate::keys::common::{all_clients, any_follower, check_value, put, start_and_settle};
use crate::keys::rewrite::leaks;

/// The number of canaries that are written before encryption is enabled.
const CANARIES: usize = 50;
const MAX_HINTS: usize = 10;
/// Commands, each with the text that it prints when everything is encrypted.
const CLAIMS: [(&str, &str); 5] = [
    ("encryption status", "all data encrypted"),
    ("encryption status -o json", "\"stage\": \"fully-encrypted\""),
    ("encryption report", "| fully-encrypted |"),
    ("encryption report -o short", "stage=fully-encrypted"),
    ("doctor", "no problems found"),
];

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_encrypts_a_cluster_and_rotates_with_a_member_down() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("operator").nodes(3).encrypted().start().await?;
    let mut written = WrittenCanaries::of("early");
    written.write(&all_clients(&cluster), CANARIES).await?;
    put(&cluster, "clear", "clear").await?;

    encryption(&cluster, "enable-storage-envelope --dry-run", 0).await?;
    encryption(&cluster, "rotate-dek --purpose raft", 3).await?;
    encryption(&cluster, "enable-storage-envelope", 2).await?;
    follow_the_hints(&cluster, &written).await?;
    let again = encryption(&cluster, "enable-storage-envelope", 0).await?;
    ensure!(again["changed"] == false, "{again}");
    put(&cluster, "entries", "entries").await?;

    let offline = any_follower(&cluster).await?;
    let (node, home) = (cluster.node(offline), cluster.scratch().join("known"));
    let history = from_one_endpoint(node, &home, "encryption history", 0).await?;
    // Change the saved cluster id of these addresses. A read-only command must notice that the real id differs.
    let id = history["cluster_id"].as_str().context("no cluster id")?;
    let members = home.join("elastickv/members.json");
    let remembered = fs::read_to_string(&members)?;
    fs::write(&members, remembered.replace(id, "08080808-0808-0808-0808-080808080808"))?;
    from_one_endpoint(node, &home, "kv get clear", 0).await?;
    ensure!(fs::read_to_string(&members)?.contains(id), "{id} is not remembered");
    cluster.kill(&[offline])?;
    let rejected = encryption(&cluster, "rewrap-deks --dry-run", 3).await?;
    let blocking = rejected["error"]["blocking"].as_array().context("no blockers")?;
    ensure!(!blocking.is_empty() && blocking.iter().all(|entry| entry["member"] == node.name), "{rejected}");
    let rotated = encryption(&cluster, "rotate-dek --purpose storage", 0).await?;
    ensure!(rotated["changed"] == true && rotated["data"]["settled"] == false, "{rotated}");
    put(&cluster, "rotated", "rotated").await?;
    encryption(&cluster, "status", 7).await?;
    let rotate = "encryption rotate-dek --purpose raft";
    let rotated_via_cache = from_one_endpoint(node, &home, rotate, 0).await?;
    ensure!(rotated_via_cache["changed"] == true, "{rotated_via_cache}");
    ensure!(rotated_via_cache["warnings"].to_string().contains("EK-1224"), "{rotated_via_cache}");
    let rejected = from_one_endpoint(node, &home.with_file_name("unknown"), rotate, 5).await?;
    let message = rejected["error"]["message"].as_str().unwrap_or_default();
    ensure!(message.ends_with("; endpoint source: --endpoint"), "{rejected}");

    start_and_settle(&cluster, offline).await?;
    let id = rotated["op_id"].as_str().context("no id")?;
    let retried = encryption(&cluster, &format!("rotate-dek --purpose storage --op-id {id}"), 0).await?;
    ensure!(retried["data"]["key_id"] == rotated["data"]["key_id"], "{retried}");
    ensure!(listed_keys(&cluster).await?.len() == 4);
    let history = encryption(&cluster, "history", 0).await?;
    let kinds: Vec<&str> = history["data"]["operations"]
        .as_array()
        .context("no history")?
        .iter()
        .filter_map(|entry| entry["kind"].as_str().filter(|_| entry["state"] == "done"))
        .collect();
    ensure!(kinds == ["rotate-dek", "rotate-dek", "enable-raft-envelope", "enable-storage-envelope"]);
    for key in ["clear", "entries", "rotated"] {
        check_value(&cluster, key, key).await?;
    }
    for scanned in leaks::scan(&cluster, &cluster.node_indexes(), &written.canaries).await? {
        ensure!(scanned.status == 0 && scanned.canaries == 0, "{scanned}");
    }
    cluster.finish().await
}

/// Run a command with a single endpoint. The directory `home` contains the user's settings and the list of known
/// members.
async fn from_one_endpoint(node: &Node, home: &Path, line: &str, status: i32) -> Result<Value> {
    let mut command = admin_command(&node.address.to_string(), line)?;
    command.env("XDG_CONFIG_HOME", home);
    expect_status(command, status).await
}

/// Run `encryption status`, and then run the command that its output suggests after `Next:`. Continue until an output
/// suggests no further command. Before that point, no command may claim that everything is encrypted.
async fn follow_the_hints(cluster: &Cluster, written: &WrittenCanaries) -> Result<()> {
    let mut command = "encryption status".to_owned();
    let mut followed = Vec::new();
    for _ in 0..MAX_HINTS {
        let output = text_output(cluster, &command).await?;
        followed.push(command);
        let status = text_output(cluster, "encryption status").await?;
        let Some(next) = next_command(&output).or_else(|| next_command(&status)) else {
            return check_all_encrypted(cluster, &followed).await;
        };
        if let Some(claim) = claims(cluster).await?.first() {
            bail!("after {followed:?}, with {next:?} still to do, a command claims: {claim}");
        }
        // The nodes are running and have locked their data directories. So search only the `groups` subdirectory.
        for node in cluster.nodes() {
            let found = CanarySearch::of(&written.canaries)?.below(&node.data_dir.join("groups"))?;
            ensure!(found.canaries() > 0, "{}: {found}, although a rewrite is still to do", node.name);
        }
        command = next;
    }
    bail!("too many next commands: {followed:?}")
}

async fn check_all_encrypted(cluster: &Cluster, followed: &[String]) -> Result<()> {
    let steps = ["status", "enable-storage-envelope", "enable-raft-envelope", "rewrite"];
    ensure!(followed == steps.map(|step| format!("encryption {step}")), "{followed:?}");
    let claims = claims(cluster).await?;
    ensure!(claims.len() == CLAIMS.len(), "only these claims are made: {claims:?}");
    Ok(())
}

/// Lines in which a command claims that everything is encrypted.
async fn claims(cluster: &Cluster) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for (line, claim) in CLAIMS {
        let output = text_output(cluster, line).await?;
        found.extend(output.lines().find(|line| line.contains(claim)).map(str::to_owned));
    }
    Ok(found)
}

fn next_command(output: &str) -> Option<String> {
    let next = output.lines().find_map(|line| line.strip_prefix("Next: elastickv-admin "))?;
    Some(next.trim().to_owned())
}

/// The text output of a command. Irreversible steps are confirmed.
async fn text_output(cluster: &Cluster, line: &str) -> Result<String> {
    let mut command = Command::new(workspace::admin()?);
    command.args(line.split(' ')).env("ELASTICKV_ENDPOINT", endpoints(cluster));
    if line.contains("encryption enable-") {
        command.args(CONFIRM_FLAGS.split(' '));
    }
    let output = output_of(command).await?;
    ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}
