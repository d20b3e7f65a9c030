//! Basic operations, and shutdowns.

use anyhow::{Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::Consistency::{Linearizable, Stale};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::wait::{self, TIMEOUT};

use crate::cluster::common::{get, put};

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_agree_on_data_and_status() -> Result<()> {
    let cluster = ClusterConfig::new("three").start().await?;
    a_write_through_a_follower_is_readable_on_every_node(&cluster).await?;
    all_nodes_report_the_same_status(&cluster).await?;
    data_survives_a_graceful_restart(&cluster).await?;
    a_leader_without_a_quorum_stops_despite_a_write_in_flight(&cluster).await?;
    cluster.finish().await
}

async fn a_leader_without_a_quorum_stops_despite_a_write_in_flight(cluster: &Cluster) -> Result<()> {
    let leader = cluster.node(cluster.leader(TIMEOUT).await?);
    cluster.kill(&cluster.others(leader.index))?;
    ensure!(put(&leader.client(), "never", "committed").await.is_err());
    ensure!(cluster.terminate(leader.index).await?.success());
    ensure!(!leader.process.log().contains("the shutdown took too long"), "the shutdown was aborted");
    Ok(())
}

async fn a_write_through_a_follower_is_readable_on_every_node(cluster: &Cluster) -> Result<()> {
    let leader = cluster.leader(TIMEOUT).await?;
    let followers = cluster.others(leader);
    let (first, second) = (cluster.node(followers[0]), cluster.node(followers[1]));
    let (key, empty) = (Bytes::from_static(b"colour"), Bytes::new());

    let written = put(&first.client(), "colour", "blue").await?;
    ensure!(written.success && written.commit_index > 0, "the follower's response contains no commit index");
    for node in cluster.nodes() {
        ensure!(get(&node.client(), "colour").await?.as_deref() == Some(b"blue"), "on {}", node.name);
    }

    second.client().put("shade".into(), empty.clone(), empty.clone()).await?;
    let scanned = first.client().scan_all(Linearizable).await?;
    let expected: Vec<(Bytes, Bytes)> = vec![(key.clone(), "blue".into()), ("shade".into(), empty.clone())];
    ensure!(scanned == expected, "expected both pairs in key order, including the empty value");

    ensure!(second.client().delete(key.clone(), empty).await?.success);
    ensure!(first.client().get(key.clone(), Linearizable).await?.is_none());
    wait::until_true("a stale read to return the deletion", TIMEOUT, || async {
        matches!(second.client().get(key.clone(), Stale).await, Ok(None))
    })
    .await?;
    let digest = cluster.check_digests().await?;
    ensure!(digest.keys >= 1, "the digest covers {} keys", digest.keys);
    Ok(())
}

async fn all_nodes_report_the_same_status(cluster: &Cluster) -> Result<()> {
    let leader = cluster.leader(TIMEOUT).await?;
    for node in cluster.nodes() {
        let status = node.client().status().await?;
        ensure!(status.leader_id == cluster.node(leader).name, "{} follows {}", node.name, status.leader_id);
        ensure!(status.leader_address == cluster.node(leader).advertised.to_string());
        ensure!(status.num_peers == 2 && status.term > 0, "{} sees {} peers", node.name, status.num_peers);
        let mut members = node.client().configuration().await?.members;
        members.sort_by(|a, b| a.id.cmp(&b.id));
        let suffrages: Vec<_> =
            members.iter().map(|member| (member.id.as_str(), member.suffrage.as_str())).collect();
        ensure!(suffrages == [("n1", "voter"), ("n2", "voter"), ("n3", "voter")], "{suffrages:?}");
        ensure!(node.http("/readyz").await?.status == 200);
        ensure!(node.http("/healthz").await?.status == 200);
        ensure!(node.http("/metrics").await?.body.contains("elastickv_"));
    }
    Ok(())
}

async fn data_survives_a_graceful_restart(cluster: &Cluster) -> Result<()> {
    for number in 0..100 {
        let (key, value) = (format!("key-{number}"), format!("value-{number}"));
        cluster.nodes()[number % 3].client().put(key.into(), value.into(), Bytes::new()).await?;
    }
    let before = cluster.check_digests().await?;
    for node in cluster.nodes() {
        ensure!(cluster.terminate(node.index).await?.success(), "{} failed during its shutdown", node.name);
    }
    cluster.start_all()?;
    let after = cluster.check_digests().await?;
    ensure!((before.digest, before.keys) == (after.digest, after.keys), "the restart changed the data");
    Ok(())
}
