//! Search for canaries like an operator: run `encryption scan` on the data directory of each stopped node.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use elastickv_tests::canaries::Canary;
use elastickv_tests::cluster::Cluster;
use elastickv_tests::links::NodeIndex;
use futures_util::future::try_join_all;

use super::setup::number;
use crate::keys::admin::{admin_command, endpoints, json_output};
use crate::keys::common::stop_all;

#[derive(Debug)]
pub struct LeakScan {
    pub status: i32,
    pub canaries: u64,
    summary: String,
}

impl std::fmt::Display for LeakScan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.summary)
    }
}

/// Stop all nodes, and search the files of the nodes in `indexes`.
pub async fn scan(cluster: &Cluster, indexes: &[NodeIndex], canaries: &[Canary]) -> Result<Vec<LeakScan>> {
    stop_all(cluster).await?;
    let file = write_canary_file(cluster, canaries)?;
    try_join_all(indexes.iter().map(|index| scan_one(cluster, *index, &file))).await
}

async fn scan_one(cluster: &Cluster, index: NodeIndex, file: &Path) -> Result<LeakScan> {
    let node = cluster.node(index);
    let line = format!(
        "encryption scan --data-dir {} --canary-file {} --kek file:{}",
        node.data_dir.display(),
        file.display(),
        cluster.kek_file().display()
    );
    let (status, document) = json_output(admin_command(&endpoints(cluster), &line)?).await?;
    let canaries = number(&document["data"]["canaries_found"]).with_context(|| document.to_string())?;
    let example = &document["data"]["findings"][0];
    let summary = format!("{}: exit status {status}, {canaries} canaries, for example {example}", node.name);
    Ok(LeakScan { status, canaries, summary })
}

/// The file contains all canaries, so it must not be in a data directory.
fn write_canary_file(cluster: &Cluster, canaries: &[Canary]) -> Result<PathBuf> {
    let mut text = String::from("# written before, between and after the cutovers\n");
    for canary in canaries {
        writeln!(text, "hex:{}", hex::encode(canary))?;
    }
    let file = cluster.scratch().join("canaries");
    std::fs::write(&file, text)?;
    Ok(file)
}
