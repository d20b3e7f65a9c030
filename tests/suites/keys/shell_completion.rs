//! Tests completion in real shells. The completion must offer the key ids and member names of a running cluster. If the
//! cluster is down, the completion must not show an error.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::{debian, workspace};

use crate::keys::admin::{encryption, endpoints, listed_keys, output_of};
use crate::keys::common::leader_client;

const SHELLS: [&str; 3] = ["bash", "zsh", "fish"];
/// Key ids are random, so after this many rotations they almost certainly start with different digits.
const ROTATIONS: usize = 20;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: needs Python, zsh and fish"]
async fn shells_complete_key_ids_and_member_names() -> Result<()> {
    SHELLS.into_iter().try_for_each(|shell| debian::require(shell, shell))?;
    let cluster = ClusterConfig::on_tmpfs("shells").nodes(1).encrypted().start().await?;
    leader_client(&cluster).await?.enable_storage().await?;
    encryption(&cluster, "rotate-dek --purpose storage", 0).await?;
    let retiring = key_ids(&cluster, "retiring").await?.pop().context("no key is retiring")?;

    let line = |words: &str| format!("elastickv-admin --endpoint {} {words}", endpoints(&cluster));
    for shell in SHELLS {
        let prefix = &retiring[..3];
        let to_retire = format!("encryption retire-dek --key-id {prefix}");
        press_tab(shell, &line(&to_retire), Some(&retiring[3..])).await?;
        press_tab(shell, &line("cluster drain n"), Some("1")).await?;
    }
    let retiring = rotate_until_ids_differ(&cluster).await?;
    let active = key_ids(&cluster, "active").await?;
    for shell in SHELLS {
        let shown =
            press_tab(shell, &line("encryption retire-dek --key-id "), retiring.last().map(String::as_str))
                .await?;
        ensure!(retiring.iter().all(|id| shown.contains(id)), "{shell} does not show {retiring:?}: {shown}");
        ensure!(shown.matches(", retiring").count() >= retiring.len(), "{shell} shows no states: {shown}");
        ensure!(!active.iter().any(|id| shown.contains(id)), "{shell} offers an active key: {shown}");
        let shown =
            press_tab(shell, &line("encryption keys show "), active.last().map(String::as_str)).await?;
        ensure!(shown.contains(", active"), "{shell} shows no key states: {shown}");
    }
    let down = line("encryption retire-dek --key-id ");
    cluster.finish().await?;
    for shell in SHELLS {
        let shown = press_tab(shell, &down, None).await?;
        let shows_error = ["EK-", "error", "refused", "panicked"].iter().any(|word| shown.contains(word));
        ensure!(!shows_error && !retiring.iter().any(|id| shown.contains(id)), "{shell} shows {shown}");
    }
    Ok(())
}

async fn key_ids(cluster: &Cluster, state: &str) -> Result<Vec<String>> {
    let keys = listed_keys(cluster).await?;
    Ok(keys.iter().filter(|key| key["state"] == state).map(|key| key["key_id"].to_string()).collect())
}

/// Rotate until the key ids start with different digits. If all ids had a common prefix, the shell would insert the
/// prefix instead of listing the ids.
async fn rotate_until_ids_differ(cluster: &Cluster) -> Result<Vec<String>> {
    for _ in 0..ROTATIONS {
        encryption(cluster, "rotate-dek --purpose storage", 0).await?;
        let keys = key_ids(cluster, "retiring").await?;
        let first: std::collections::BTreeSet<_> = keys.iter().map(|id| id.chars().next()).collect();
        if first.len() > 1 {
            return Ok(keys);
        }
    }
    anyhow::bail!("all key ids start with the same digit")
}

/// Type `line`, press the tab key, and return the content of the screen. Waits until the screen contains `expected`.
async fn press_tab(shell: &str, line: &str, expected: Option<&str>) -> Result<String> {
    let scripts = workspace::root().join("completions").display().to_string();
    let setup = match shell {
        // Zsh loads the script when the tab key is first pressed.
        "zsh" => format!("fpath=({scripts} $fpath); compinit -u -D"),
        _ => format!("source {scripts}/elastickv-admin.{shell}"),
    };
    let admin = workspace::plain_admin()?;
    let admin_dir = admin.parent().unwrap_or(Path::new("."));
    let path = format!("{}:{}", admin_dir.display(), std::env::var("PATH")?);
    let mut command = Command::new("python3");
    command.arg(workspace::root().join("tests/python/press_tab.py")).env("PATH", path);
    command.args([shell, &setup, line]).args(expected);
    let output = output_of(command).await?;
    let err = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "{shell}, {line:?}: {err}");
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
