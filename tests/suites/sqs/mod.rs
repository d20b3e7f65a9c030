//! The SQS protocol.

mod behavior;
mod clients;
mod conformance;
mod histories;
mod leaks;
mod operations;

use anyhow::Result;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::partitions;
use elastickv_tests::wait::TIMEOUT;

/// Requests wait for a slow election instead of failing.
fn config(label: &str) -> ClusterConfig {
    ClusterConfig::on_tmpfs(label).with_sqs().setting("request-timeout", "30s")
}

/// Moves half of the shards of each existing queue to a data group on all nodes. There must be only one group before.
async fn divide_queues(cluster: &Cluster) -> Result<()> {
    let queues = partitions::queues(&cluster.node(cluster.leader(TIMEOUT).await?).client()).await?;
    cluster.divide_at(&partitions::queue_parts(&queues, 2)).await
}
