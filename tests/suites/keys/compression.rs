//! With `--no-compression`, the stored size of a value does not depend on its content.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::cluster::{Cluster, ClusterConfig};

use crate::keys::admin::{admin, encryption};
use crate::keys::common::rolling_restart;

const VALUE_BYTES: usize = 100_000;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn without_compression_old_and_new_values_keep_their_length() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("compression").nodes(1).encrypted().start().await?;
    cluster.encrypt().await?;
    let node = &cluster.nodes()[0];
    let put = async |key: &'static str| {
        node.client().put(key.into(), vec![b'a'; VALUE_BYTES].into(), Bytes::new()).await
    };
    put("old").await?;
    ensure!(uncompressed_values(&cluster, "default").await? == 0, "the control value was not compressed");

    node.process.change(|config| config.arguments.push("--no-compression".into()));
    rolling_restart(&cluster).await?;
    encryption(&cluster, "replace-deks --yes --expect-cluster test", 0).await?;
    ensure!(uncompressed_values(&cluster, "replaced").await? == 1, "the old value is still compressed");
    put("new").await?;
    ensure!(uncompressed_values(&cluster, "written").await? == 2, "the new value was compressed");
    cluster.finish().await
}

/// Derives the number from the size of a snapshot, which contains the rows as they are stored. A backup must agree.
async fn uncompressed_values(cluster: &Cluster, name: &str) -> Result<usize> {
    let snapshot = cluster.nodes()[0].client().snapshot(false).await?;
    let backup = admin(cluster, &format!("backup create {}/{name}", cluster.scratch().display()), 0).await?;
    let in_backup = backup["data"]["full_bytes"].as_str().context("no size")?.parse::<usize>()? / VALUE_BYTES;
    ensure!(
        in_backup == snapshot.bytes as usize / VALUE_BYTES,
        "{in_backup} values of the backup are not compressed"
    );
    Ok(in_backup)
}
