//! Clusters with many ranges in several Raft groups.

mod adapters;
mod bank;
mod capacity;
mod catalog;
mod clients;
mod clock_steps;
mod clocks;
mod counts;
mod encryption;
mod histories;
mod hosting;
mod isolation;
mod moves;
mod old_copies;
mod requests;
mod scale_out;

use anyhow::Result;
use elastickv_proto::v1;
use elastickv_tests::cluster::Cluster;
use elastickv_tests::operator::admin_on_cluster;
use elastickv_tests::wait::TIMEOUT;

/// Lets the balancer choose many range boundaries, and writes a backup into the scratch directory. Tests then search
/// all these files for secrets.
pub async fn back_up_with_small_ranges(cluster: &Cluster) -> Result<()> {
    let (range_bytes, paused) = (Some(16 << 10), Some(false));
    cluster
        .ranges()
        .configure(v1::ConfigurePlacementRequest { range_bytes, paused, ..Default::default() })
        .await?;
    cluster.ranges().wait_for("some splits", TIMEOUT, |status| status.ranges >= 4).await?;
    cluster.ranges().pause().await?;
    let line = format!("backup create {}", cluster.scratch().join("backup").display());
    admin_on_cluster(cluster, &line).await?.expect_status(0)?;
    Ok(())
}
