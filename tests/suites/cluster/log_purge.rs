//! A log with a few large entries must be purged too.

use anyhow::{Result, ensure};
use elastickv_tests::cluster::{ClusterConfig, control_group};
use elastickv_tests::large_data::LargeData;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};

const DATA_MIB: u64 = 8;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: slow"]
async fn a_log_of_large_entries_is_purged_by_its_size() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = ClusterConfig::new("log-size").nodes(1).setting("snapshot-log-size", "1MiB");
    let cluster = config.start().await?;
    let node = cluster.node(cluster.leader(TIMEOUT).await?);
    LargeData::of_mib(DATA_MIB).write(node).await?;
    wait::until("an automatic snapshot", TIMEOUT, || async {
        let description = node.client().describe().await?;
        let group = control_group(&description)?;
        let (first, applied) = (group.first_log_index, group.applied_index);
        ensure!(group.snapshot_index > 0 && first > 1, "the log of {applied} entries begins at {first}");
        Ok(())
    })
    .await?;
    cluster.finish().await
}
