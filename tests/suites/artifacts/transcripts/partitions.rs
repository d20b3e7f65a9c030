//! Errors during network partitions and after the loss of the leader.

use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::links::LinkState;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::wait::TIMEOUT;
use futures_util::future::try_join_all;

use super::finish;

/// How long the followers keep following a leader that is gone.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);
/// A member that lags by this many log entries causes a warning.
const LAG_WARNING_ENTRIES: u64 = 10_000;
/// Concurrent writers. Their writes may share one log entry.
const WRITERS: usize = 4;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn errors_during_partitions_match_their_transcripts() -> Result<()> {
    let cluster =
        ClusterConfig::on_tmpfs("parted").with_links().election_timeout(ELECTION_TIMEOUT).start().await?;
    let mut operator = Operator::of(&cluster)?;
    for node in cluster.nodes() {
        operator.add_node_placeholders(node.index.0, node.advertised, node.http_address);
    }
    far_behind(&mut operator, &cluster).await?;
    two_leaders(&mut operator, &cluster).await?;
    leader_without_answer(&mut operator, &cluster).await?;
    finish(&operator, cluster).await
}

async fn far_behind(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    let leader = cluster.leader(TIMEOUT).await?;
    let others = cluster.others(leader);
    let last = *others.last().context("no followers")?;
    cluster.links()?.set_between(&[last], &cluster.others(last), LinkState::Silent);
    let client = cluster.node(leader).client();
    let target = client.status().await?.commit_index + LAG_WARNING_ENTRIES + 1;
    try_join_all((0..WRITERS).map(async |writer| {
        while client.status().await?.commit_index < target {
            for _ in 0..LAG_WARNING_ENTRIES / 100 {
                client.put(format!("{writer}").into(), "blue".into(), Bytes::new()).await?;
            }
        }
        anyhow::Ok(())
    }))
    .await?;
    operator.expect_error("EK-1217", "cluster status", 0)?;
    cluster.links()?.heal();
    operator.advice("EK-1217").resolves();
    cluster.settle(TIMEOUT).await.map(drop)
}

/// The old leader does not know of the new leader.
async fn two_leaders(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    let (old, new) = (cluster.node_indexes()[0], cluster.node_indexes()[2]);
    let others = cluster.others(old);
    cluster.transfer_leadership(old, TIMEOUT).await?;
    cluster.links()?.set_between(&[old], &others, LinkState::Silent);
    cluster.leader_among(&others, TIMEOUT).await?;
    cluster.transfer_leadership_among(&others, new, TIMEOUT).await?;
    cluster.leader_among(&others, TIMEOUT).await?;
    operator.expect_error("EK-1221", "cluster status", 0)?;
    cluster.links()?.heal();
    operator.advice("EK-1221").resolves_soon().await;
    cluster.settle(TIMEOUT).await.map(drop)
}

/// A node reports a leader, but that leader does not answer.
async fn leader_without_answer(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    let leader = cluster.leader(TIMEOUT).await?;
    let follower = cluster.node(*cluster.others(leader).first().context("no followers")?);
    // Shorten the node's request timeout. Otherwise, the command would time out before the node reports an error.
    cluster.terminate(follower.index).await?;
    follower.process.change(|config| config.arguments.push("--request-timeout=300ms".into()));
    cluster.start(follower.index)?;
    cluster.settle(TIMEOUT).await?;
    operator.run_successfully("kv put colour blue")?;
    cluster.kill(&[leader])?;
    let line = format!("--context none --endpoint {} kv get colour --deadline 1s", follower.address);
    operator.expect_error_concurrently("EK-1009", &line, 5)?;
    operator.advice("EK-1009").resolves();
    cluster.start(leader)?;
    cluster.settle(TIMEOUT).await.map(drop)
}
