//! Steps that many tests share.

use std::ffi::OsString;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::Consistency::{Linearizable, Stale};
use elastickv_tests::client::NodeClient;
use elastickv_tests::cluster::{Cluster, Node, kek};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::process::{Process, describe_exit};
use elastickv_tests::wait::{self, TIMEOUT};

pub const EXIT_START_REFUSED: i32 = 3;
pub const ENCRYPTION_FLAGS: &[&str] = &["--encryption-enabled", "--kek"];

pub async fn leader_client(cluster: &Cluster) -> Result<NodeClient> {
    Ok(cluster.node(cluster.leader(TIMEOUT).await?).client())
}

pub async fn any_follower(cluster: &Cluster) -> Result<NodeIndex> {
    let others = cluster.others(cluster.leader(TIMEOUT).await?);
    others.into_iter().find(|index| cluster.node(*index).is_running()).context("there is no follower")
}

pub fn all_clients(cluster: &Cluster) -> Vec<NodeClient> {
    cluster.nodes().iter().map(Node::client).collect()
}

/// Run the storage cutover and the raft cutover.
pub async fn encrypt(cluster: &Cluster) -> Result<()> {
    leader_client(cluster).await?.enable_storage().await?;
    leader_client(cluster).await?.enable_raft().await?;
    Ok(())
}

pub async fn put(cluster: &Cluster, key: &str, value: &str) -> Result<()> {
    leader_client(cluster).await?.put(key.to_owned().into(), value.to_owned().into(), Bytes::new()).await?;
    Ok(())
}

pub async fn check_value(cluster: &Cluster, key: &str, value: &str) -> Result<()> {
    let found = leader_client(cluster).await?.get(key.to_owned().into(), Linearizable).await?;
    ensure!(found.as_deref() == Some(value.as_bytes()), "unexpected value of {key}: {found:?}");
    Ok(())
}

/// Wait until all nodes have the value.
pub async fn wait_for_value(cluster: &Cluster, key: &str, value: &str) -> Result<()> {
    for node in cluster.nodes() {
        wait_for_value_on(node, key, value).await?;
    }
    Ok(())
}

pub async fn wait_for_value_on(node: &Node, key: &str, value: &str) -> Result<()> {
    wait::until(&format!("{} to have {key}", node.name), TIMEOUT, || async {
        let found = node.client().get(key.to_owned().into(), Stale).await?;
        ensure!(found.as_deref() == Some(value.as_bytes()), "the value is {found:?}");
        Ok(())
    })
    .await
}

pub async fn stop(cluster: &Cluster, index: NodeIndex) -> Result<()> {
    let status = cluster.terminate(index).await?;
    ensure!(status.success(), "{} ended with {}", cluster.node(index).name, describe_exit(status));
    Ok(())
}

pub async fn stop_all(cluster: &Cluster) -> Result<()> {
    for index in cluster.node_indexes() {
        stop(cluster, index).await?;
    }
    Ok(())
}

pub async fn start_and_settle(cluster: &Cluster, index: NodeIndex) -> Result<()> {
    cluster.start(index)?;
    cluster.settle(TIMEOUT).await.map(drop)
}

pub async fn restart(cluster: &Cluster, index: NodeIndex) -> Result<()> {
    stop(cluster, index).await?;
    start_and_settle(cluster, index).await
}

pub async fn rolling_restart(cluster: &Cluster) -> Result<()> {
    for index in cluster.node_indexes() {
        restart(cluster, index).await?;
    }
    Ok(())
}

/// Change the flags for the next start of the process. Remove all flags that begin with one of `prefixes`, and add the
/// flags in `added`.
pub fn replace_flags(process: &Process, prefixes: &[&str], added: Vec<OsString>) {
    let is_removed =
        |flag: &OsString| prefixes.iter().any(|prefix| flag.to_string_lossy().starts_with(prefix));
    process.change(|config| {
        config.arguments.retain(|flag| !is_removed(flag));
        config.arguments.extend(added);
    });
}

/// Set the KEKs of all nodes for their next start.
pub fn set_keks(cluster: &Cluster, current: &Path, previous: Option<&Path>) {
    let mut flags = kek::arguments(current);
    flags.extend(previous.map(|path| format!("--kek-previous={}", kek::uri(path)).into()));
    for node in cluster.nodes() {
        replace_flags(&node.process, ENCRYPTION_FLAGS, flags.clone());
    }
}

pub fn log_since_start(process: &Process) -> String {
    process.log().rsplit_once("---- start ----").map_or(String::new(), |(_, log)| log.to_owned())
}

/// Returns the error that ended the last run of the process. The text begins with the name of the error.
pub fn logged_error(process: &Process) -> Result<String> {
    let log = log_since_start(process);
    let error = log.lines().find_map(|line| line.strip_prefix("error: "));
    error.map(str::to_owned).with_context(|| format!("no error was logged\n{log}"))
}

/// Start a node, which must exit with this status and an error of this name. Returns the error.
pub async fn refused_start(process: &Process, code: i32, name: &str) -> Result<String> {
    process.start()?;
    let status = process.wait_for_exit(TIMEOUT).await?;
    ensure!(
        status.code() == Some(code),
        "expected {name}: {}\n{}",
        describe_exit(status),
        process.log_tail()
    );
    let error = logged_error(process)?;
    ensure!(error.starts_with(&format!("{name}: ")), "expected {name}: {error}");
    Ok(error)
}

/// Whether a file below `dir` contains the text, also beneath the encryption of files.
pub fn is_in_files(dir: &Path, text: &str) -> Result<bool> {
    Ok(kek::contents(dir)?
        .iter()
        .any(|(_, content)| memchr::memmem::find(content, text.as_bytes()).is_some()))
}

/// Check that no file below `dir` contains the value `encrypted`. The value `plaintext` must be found, which proves
/// that the search works.
pub fn check_encrypted(dir: &Path, encrypted: &str, plaintext: &str) -> Result<()> {
    ensure!(!is_in_files(dir, encrypted)?, "{} contains {encrypted:?} as plaintext", dir.display());
    ensure!(is_in_files(dir, plaintext)?, "the search must find {plaintext:?} in {}", dir.display());
    Ok(())
}

pub const WAITING_FOR_FILES: &str = "waiting for files that are unreadable or missing";
