//! DEKs can be rotated even if a clock is wrong by an hour. The wrong clock can be on the operator's machine or on a
//! server.

use anyhow::{Result, ensure};
use elastickv_tests::cluster::Cluster;
use elastickv_tests::wait::TIMEOUT;
use uuid::Uuid;

use crate::cluster::admin::{expect, succeed, text};

const HOUR_MS: i64 = 3_600_000;
const ROTATE: &str = "encryption rotate-dek --purpose storage";

pub async fn wrong_clocks_do_not_block_rotations(cluster: &Cluster) -> Result<()> {
    // From the servers' point of view, the operator's machine is an hour ahead.
    for index in cluster.node_indexes() {
        cluster.set_clock_offset(index, -HOUR_MS)?;
    }
    let rotated = succeed(cluster, ROTATE).await?;
    ensure!(rotated["changed"] == true, "{rotated}");
    // The leader rejects an operation id that contains this machine's time. The error shows both times.
    let rejected = expect(cluster, &format!("{ROTATE} --op-id {}", Uuid::now_v7()), 2, "EK-1242").await?;
    ensure!(text(&rejected["error"]["message"]).contains("ahead of the leader's clock"), "{rejected}");

    // One server's clock is an hour behind. This server is first the leader, and then a follower.
    let leader = cluster.leader(TIMEOUT).await?;
    for skewed in [leader, cluster.others(leader)[0]] {
        for index in cluster.node_indexes() {
            cluster.set_clock_offset(index, if index == skewed { -HOUR_MS } else { 0 })?;
        }
        let rotated = succeed(cluster, ROTATE).await?;
        ensure!(rotated["changed"] == true, "{rotated}");
        ensure!(rotated["warnings"].to_string().contains("clock"), "no warning: {rotated}");
    }
    for index in cluster.node_indexes() {
        cluster.set_clock_offset(index, 0)?;
    }
    Ok(())
}
