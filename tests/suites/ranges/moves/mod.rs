//! Moves of ranges between groups.

mod contents;
mod expired_lock;
mod interruptions;
mod lost_target;
mod second_attempt;

use anyhow::Result;
use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_tests::client::request_id;
use elastickv_tests::cluster::Cluster;

/// Two sets of replicas in a cluster of four nodes. The first and the last node each host only one of them.
fn replica_sets(cluster: &Cluster) -> [Vec<&str>; 2] {
    let names: Vec<&str> = cluster.nodes().iter().map(|node| node.name.as_ref()).collect();
    [names[..3].to_vec(), names[1..].to_vec()]
}

/// Creates three ranges, which start at the empty key, at "b" and at "c". Only the test moves them.
async fn split_in_three(cluster: &Cluster) -> Result<()> {
    cluster.ranges().pause().await?;
    cluster.ranges().split(&["b", "c"]).await.map(drop)
}

/// A put, or a deletion if there is no value.
fn mutation(key: impl Into<Bytes>, value: Option<Bytes>) -> v1::Mutation {
    let change = value.map_or(v1::mutation::Change::Delete(v1::Delete {}), v1::mutation::Change::Put);
    v1::Mutation { key: key.into(), change: Some(change), ..Default::default() }
}

fn idempotent_commit(mutations: Vec<v1::Mutation>) -> v1::CommitRequest {
    v1::CommitRequest { mutations, request_id: request_id(), ..Default::default() }
}
