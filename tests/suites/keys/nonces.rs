//! Tests the nonces of real servers. When a test cluster finishes, it checks that no nonce was used twice. This test
//! disables a safety rule to show that the check can fail.

use anyhow::{Result, ensure};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::nonces::NonceReport;

use crate::keys::common::{check_value, encrypt, put, start_and_settle, stop};

const STARTS: usize = 3;
const WRITES: usize = 20;

/// In each round, write the same number of values and then restart the node. The first round stops the node cleanly.
/// The other rounds kill the node.
async fn write_after_restarts(config: ClusterConfig) -> Result<(Cluster, NonceReport)> {
    let cluster = config.nodes(1).encrypted().start().await?;
    let index = cluster.node_indexes()[0];
    encrypt(&cluster).await?;
    for start in 0..STARTS {
        for number in 0..WRITES {
            put(&cluster, &format!("{start}/{number}"), "value").await?;
        }
        match start {
            0 => stop(&cluster, index).await?,
            _ => ensure!(cluster.kill(&[index])? == 1),
        }
        start_and_settle(&cluster, index).await?;
    }
    check_value(&cluster, "1/7", "value").await?;
    let report = cluster.nonces()?;
    Ok((cluster, report))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn repeated_nonces_are_detected() -> Result<()> {
    let (cluster, report) = write_after_restarts(ClusterConfig::on_tmpfs("nonces")).await?;
    // Each write needs two nonces: one for its row and one for its log entry.
    ensure!(report.encryptions >= STARTS * WRITES * 2 && report.repeats == 0, "{report}");
    cluster.finish().await?;
    let without_rule =
        ClusterConfig::on_tmpfs("nonces-again").setting("testing-without", "fresh-epochs,fresh-salts");
    let (cluster, report) = write_after_restarts(without_rule).await?;
    ensure!(report.repeats >= (STARTS - 1) * WRITES, "the control run must repeat nonces: {report}");
    cluster.abandon();
    Ok(())
}
