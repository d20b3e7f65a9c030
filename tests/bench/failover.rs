//! The time from SIGKILL of the leader to the first acknowledged write.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use elastickv_tests::cluster::{ClusterConfig, Node};
use elastickv_tests::wait::{self, TIMEOUT};
use futures_util::future::select_ok;

use crate::medium::Medium;
use crate::{elastickv, load, metrics};

/// The server's default. The benchmark also sets it as a flag, because it is the unit of the results.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// A write that waits for the killed leader is retried after this time.
const WRITE_TIMEOUT: Duration = Duration::from_millis(250);

/// Returns one duration per kill, in election timeouts.
pub async fn measure(server: PathBuf, kills: usize) -> Result<Vec<f64>> {
    let config = ClusterConfig::with_server_defaults("bench", server).below(Medium::Disk.dir()?).encrypted();
    let cluster =
        config.setting("election-timeout", format!("{}ms", ELECTION_TIMEOUT.as_millis())).start().await?;
    elastickv::enable_encryption(&cluster).await?;
    let mut failovers = Vec::new();
    for _ in 0..kills {
        let leader = cluster.settle(TIMEOUT).await?;
        let term_before = term(cluster.node(leader)).await?;
        // This write restarts the election timers of the followers, which is the worst case.
        write(cluster.node(leader)).await?;
        let killed = Instant::now();
        cluster.kill(&[leader])?;
        let writes = cluster.others(leader).into_iter().map(|index| Box::pin(write(cluster.node(index))));
        select_ok(writes).await.map(drop)?;
        let took = killed.elapsed();
        let elections = term(elastickv::leader(&cluster).await?).await? - term_before;
        eprintln!("first write {took:.2?} after the kill; elections: {elections}");
        failovers.push(took.div_duration_f64(ELECTION_TIMEOUT));
        cluster.start(leader)?;
    }
    cluster.settle(TIMEOUT).await?;
    cluster.finish().await?;
    Ok(failovers)
}

async fn term(node: &Node) -> Result<f64> {
    metrics::value(&node.http("/metrics").await?.body, "elastickv_raft_term")
        .context("the server reports no term")
}

/// Retry until the node acknowledges a write.
async fn write(node: &Node) -> Result<()> {
    let client = node.client().with_deadline(WRITE_TIMEOUT);
    wait::until("an acknowledged write", TIMEOUT, || async {
        client.put(load::key(0), "value".into(), Bytes::new()).await?;
        Ok(())
    })
    .await
}
