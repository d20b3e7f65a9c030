//! Concurrent snapshot requests must not lose entries. The remaining snapshot must include every entry that was purged
//! from the log.

use anyhow::{Result, ensure};
use elastickv_tests::cluster::{ClusterConfig, control_group};
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::workload::{WorkloadWriters, WriterConfig};
use elastickv_tests::{large_data::LargeData, scale, test_slots};
use futures_util::future::try_join_all;

const CONCURRENT_REQUESTS: usize = 6;
/// This amount makes a snapshot slow enough that new requests arrive while it is being written.
const DATA_MIB: u64 = 4;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn concurrent_snapshots_leave_no_gap_between_snapshot_and_log() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    // The writers add keys during each snapshot. So in one cluster, each round takes longer than the last one.
    for _ in 0..scale::pick(1, 10) {
        check_rounds_in_a_new_cluster().await?;
    }
    Ok(())
}

async fn check_rounds_in_a_new_cluster() -> Result<()> {
    let cluster = ClusterConfig::new("snapshots").nodes(1).setting("snapshot-entries", 0).start().await?;
    let node = cluster.node(cluster.leader(TIMEOUT).await?);
    LargeData::of_mib(DATA_MIB).write(node).await?;
    let writers =
        WorkloadWriters::start(&[node.new_client()?], WriterConfig { writers: 8, ..WriterConfig::default() });
    let clients = (0..CONCURRENT_REQUESTS).map(|_| node.new_client()).collect::<Result<Vec<_>>>()?;
    for round in 0..10 {
        let snapshots = try_join_all(clients.iter().map(|client| client.snapshot(true))).await?;
        let group = control_group(&node.client().describe().await?)?;
        let (first, kept) = (group.first_log_index, group.snapshot_index);
        ensure!(first <= kept + 1, "round {round}: the log begins at {first}, the snapshot ends at {kept}");
        let newest = snapshots.iter().map(|snapshot| snapshot.index).max().unwrap_or_default();
        ensure!(kept >= newest, "round {round}: the snapshot at {kept} was kept instead of that at {newest}");
    }
    writers.finish().await;
    cluster.finish().await
}
