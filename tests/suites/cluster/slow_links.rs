//! Replicates a large value over a slow link. The transfer takes longer than a heartbeat interval.

use anyhow::{Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::links::LinkState;
use elastickv_tests::test_slots;
use elastickv_tests::wait::TIMEOUT;

/// Bytes per second. At this rate, the transfer of the largest value takes more than three heartbeat intervals.
const RATE: u32 = 30_000_000;
const LARGEST_VALUE: usize = 16 << 20;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: measures time"]
async fn a_large_value_on_a_slow_link_causes_no_election() -> Result<()> {
    let _slot = test_slots::acquire_all().await?;
    let cluster = ClusterConfig::new("slow").with_links().start().await?;
    let indexes = cluster.node_indexes();
    cluster.links()?.set_between(&indexes, &indexes, LinkState::Slow(RATE));
    let leader = cluster.leader(TIMEOUT).await?;
    let term = cluster.node(leader).client().status().await?.term;
    let client = cluster.node(leader).client();
    let value = Bytes::from(vec![7; LARGEST_VALUE]);
    client.put("large".into(), value.clone(), Bytes::new()).await?;
    client.put("small".into(), Bytes::from_static(b"v"), Bytes::new()).await?;
    ensure!(client.get("large".into(), Linearizable).await? == Some(value), "a read returned another value");
    cluster.check_digests().await?;
    let now = cluster.node(cluster.leader(TIMEOUT).await?).client().status().await?.term;
    ensure!(now == term, "sending the value caused {} elections", now - term);
    cluster.finish().await
}
