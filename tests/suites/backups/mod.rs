//! Backups, restores, the recovery of lost groups, and lost sidecars.

mod bank;
mod consistency;
mod copies;
mod elections;
mod interrupted;
mod interrupted_resync;
mod invalid;
mod large;
mod recovery;
mod resync;
mod schedule;
mod undo;
pub mod users;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use elastickv_sys::dir_tree;
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::client::{KeyValue, request_id};
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::operator::admin_on_cluster;
use elastickv_tests::wait::{self, TIMEOUT};
use serde_json::Value;

const YES: &str = "--yes --expect-cluster test";
const ALL_THREE: [&str; 3] = ["n1", "n2", "n3"];

/// Runs a command that must succeed, and returns its data.
pub async fn run_on(cluster: &Cluster, line: &str) -> Result<Value> {
    Ok(admin_on_cluster(cluster, line).await?.expect_status(0)?["data"].take())
}

pub fn number(value: &Value) -> Result<u64> {
    Ok(value.as_str().with_context(|| format!("{value} is not a number"))?.parse()?)
}

/// The keys that a restore has added, changed, deleted and left unchanged.
fn counts(restore: &Value) -> Result<Vec<u64>> {
    ["added", "changed", "deleted", "unchanged"]
        .iter()
        .map(|name| number(&restore["changes"][name]))
        .collect()
}

pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// An encrypted cluster. The keys from `m` on are in a data group on all its nodes.
async fn start_with_data_group(config: ClusterConfig) -> Result<Cluster> {
    let cluster = config.encrypted().start().await?;
    cluster.encrypt().await?;
    let nodes = Vec::from_iter(cluster.nodes().iter().map(|node| node.name.as_str()));
    run_on(&cluster, &format!("cluster rebalance --replicas {} --pause {YES}", nodes.len())).await?;
    cluster.ranges().spread(&["m".into()], &[nodes]).await?;
    Ok(cluster)
}

pub async fn schedule(cluster: &Cluster, dir: &Path, flags: &str) -> Result<()> {
    run_on(cluster, &format!("backup schedule file://{} --every 1s {flags}", dir.display())).await.map(drop)
}

/// Repeats `backup list` until its data fulfils a condition.
pub async fn wait_for_list(
    cluster: &Cluster,
    what: &str,
    condition: impl Fn(&Value) -> bool,
) -> Result<Value> {
    wait::until(what, TIMEOUT, || async {
        let list = run_on(cluster, "backup list").await?;
        ensure!(condition(&list), "{list}");
        Ok(list)
    })
    .await
}

/// Waits until the scheduled backups have all writes so far. Returns a timestamp that can be restored, and has them.
pub async fn wait_until_covered(cluster: &Cluster) -> Result<u64> {
    let now =
        wait::until("a timestamp", TIMEOUT, || async { Ok(any_node(cluster)?.client().begin().await?) })
            .await?;
    let until = |list: &Value| number(&items(&list["windows"]).last()?["until_ts"]).ok();
    let list = wait_for_list(cluster, "the next increment", |list| until(list) >= Some(now)).await?;
    until(&list).context("no window")
}

fn any_node(cluster: &Cluster) -> Result<&Node> {
    cluster.nodes().iter().find(|node| node.is_running()).context("no node is running")
}

async fn put(cluster: &Cluster, key: &str, value: impl Into<Bytes>) -> Result<u64> {
    let (key, value, id) = (Bytes::from(key.to_owned()), value.into(), request_id());
    let put = || async {
        Ok(any_node(cluster)?.client().put(key.clone(), value.clone(), id.clone()).await?.commit_ts)
    };
    wait::until("a write", TIMEOUT, put).await
}

async fn content(cluster: &Cluster) -> Result<Vec<KeyValue>> {
    wait::until("a scan", TIMEOUT, || async { Ok(any_node(cluster)?.client().scan_all(Linearizable).await?) })
        .await
}

/// All files below a directory, sorted by name.
pub fn objects(dir: &Path) -> Result<Vec<PathBuf>> {
    let all = dir_tree::list(dir).map_err(|error| anyhow!("{error:?}"))?;
    let mut files = Vec::from_iter(all.into_iter().map(|entry| entry.path).filter(|path| path.is_file()));
    files.sort();
    Ok(files)
}
