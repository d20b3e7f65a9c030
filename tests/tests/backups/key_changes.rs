//! Key changes during a backup.
//!
//! A snapshot contains the DEKs that existed when it began. While a node writes the snapshot, it encrypts plaintext
//! rows and re-encrypts rows whose DEK is closed (no longer allowed for encryption). The node must use the DEK that was
//! active when the snapshot began. A newer DEK is not in the snapshot, so a restored cluster could not decrypt the
//! rows.

use anyhow::{Context, Result, ensure};
use elastickv_proto::DekPurpose;
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::restored::RestoredCluster;
use elastickv_tests::wait::TIMEOUT;

use crate::backups::lifecycle::{SourceCluster, create, write};

/// At this failpoint, the content of a snapshot is fixed, but no row is written yet.
const SNAPSHOT_BEGUN: &str = "snapshot-begun";

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_contains_the_keys_of_all_its_rows() -> Result<()> {
    let cluster = ClusterConfig::new("overtaken").nodes(1).encrypted().with_fault_points().start().await?;
    let client = cluster.nodes()[0].client();
    let source = SourceCluster { cluster, client };
    // The first DEKs are created, and the encryption of rows is enabled.
    let cutover = async { Ok(source.client.enable_storage().await.map(drop)?) };
    check_backup_during(&source, "cutover", cutover).await.context("during the cutover")?;
    // Replace and close the DEK that encrypts all rows.
    let closing = async {
        source.client.rotate(DekPurpose::Storage).await?;
        source.retire("", 3).await
    };
    check_backup_during(&source, "closing", closing).await.context("while a key is closed")?;
    source.cluster.finish().await
}

async fn check_backup_during(
    source: &SourceCluster,
    name: &str,
    change: impl Future<Output = Result<()>>,
) -> Result<()> {
    write(&source.client, name).await?;
    let content = source.client.scan_all(Linearizable).await?;
    let points = &source.cluster.nodes()[0].fault_points;
    let before = points.count(SNAPSHOT_BEGUN, "held")?;
    points.pause_at(SNAPSHOT_BEGUN, 1)?;
    let (backup, changed) = tokio::join!(create(&source.cluster, name), async {
        points.wait_for_pause(SNAPSHOT_BEGUN, before + 1, TIMEOUT).await?;
        change.await?;
        ensure!(points.release(SNAPSHOT_BEGUN)?, "the snapshot was not paused");
        anyhow::Ok(())
    });
    changed?;
    let restored = RestoredCluster::of(&source.cluster, &backup?, &format!("restored-{name}")).await?;
    restored.check_content(&content).await?;
    restored.stop().await
}
