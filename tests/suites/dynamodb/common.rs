//! Steps that several tests share.

use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::cluster::{ClusterConfig, Node};
pub use elastickv_tests::dynamodb::simple_table;
use elastickv_types::key_spaces::{DYNAMODB_DATASETS, tag_of};

/// Three nodes that serve the DynamoDB protocol. Their data is on a tmpfs if possible, because many clients here wait
/// for each write.
pub fn config(label: &str) -> ClusterConfig {
    ClusterConfig::on_tmpfs(label).with_dynamodb()
}

/// Like [`config`], but requests wait for a slow election instead of failing.
pub fn patient_config(label: &str) -> ClusterConfig {
    config(label).setting("request-timeout", "30s")
}

/// Like [`patient_config`], for tests that must know the leader. A short stall does not cause an election.
pub fn steady_config(label: &str) -> ClusterConfig {
    patient_config(label).election_timeout(Duration::from_secs(3))
}

/// The key and the value of some item. The node must lead the only group.
pub async fn item_row(leader: &Node) -> Result<(Bytes, Bytes)> {
    let mut rows = leader.client().as_internal().scan_all(Linearizable).await?.into_iter();
    rows.find(|(key, _)| key.starts_with(DYNAMODB_DATASETS) && tag_of(key) == Some(b'i')).context("no item")
}
