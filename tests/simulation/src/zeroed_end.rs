//! Acknowledged writes are on two of three nodes. One of these is down, and the disk of the other one zeroes them.
//!
//! The two running nodes must not serve the old value. Random faults rarely show this: the damaged node must not have
//! flushed the writes to its store, and its log must look intact.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use elastickv_tests::client::{Consistency, NodeClient};
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, Node, VOTERS};
use crate::disk_faults::is_segment;
use crate::healing::wait_until_healthy;
use crate::network::Quality;
use crate::scenario::check_replicas;
use crate::{RunOptions, keys};

const KEY: Bytes = Bytes::from_static(b"key");
/// A node syncs `log.end` once per second.
const END_SYNC_TIME: Duration = Duration::from_millis(1500);
/// A node with a damaged log waits a minute for the other members, and then starts without their entries.
const OUTAGE: Duration = Duration::from_secs(80);

pub fn run(options: &RunOptions) -> Result<()> {
    let cluster = Cluster::new(0, VOTERS, Quality::reliable(1..=1), options.server_flags())?;
    let result = cluster.run(exercise(cluster.clone()));
    cluster.abandon()?;
    result
}

async fn exercise(cluster: Arc<Cluster>) -> Result<()> {
    cluster.form().await?;
    keys::encrypt(&cluster).await?;
    let put = |client: NodeClient| async move { client.put(KEY, "old".into(), Bytes::new()).await };
    cluster.call_leader("the first write", put).await?;
    wait_until_healthy(&cluster).await?;
    check_replicas(&cluster).await?;
    let status = cluster.call_leader("the leader", |client| async move { client.status().await }).await?;
    let leader = cluster.named(&status.leader_id).context("there is no leader")?;
    let followers = Vec::from_iter(cluster.nodes.iter().filter(|node| node.host != leader.host));
    let [damaged, behind] = followers[..] else { bail!("there must be two followers") };

    cluster.crash(behind)?;
    let ends = segment_ends(damaged);
    let client = cluster.client(leader.host);
    client.put(KEY, "new".into(), Bytes::new()).await?;
    // The sync of this entry also stores that the previous one is committed.
    client.put("other".into(), "value".into(), Bytes::new()).await?;
    cluster.crash(leader)?;
    sleep(END_SYNC_TIME).await;
    cluster.crash(damaged)?;
    for (segment, end) in ends {
        damaged.state().disk.zero_from(&segment, end);
    }

    cluster.start(damaged)?;
    cluster.start(behind)?;
    match timeout(OUTAGE, read(&cluster)).await {
        Ok(value) => println!("two nodes serve the {} value", value?),
        Err(_) => println!("two nodes wait for the third"),
    }
    cluster.start(leader)?;
    wait_until_healthy(&cluster).await?;
    ensure!(read(&cluster).await? == "new", "lost write, and no node has noticed it");
    check_replicas(&cluster).await
}

fn segment_ends(node: &Node) -> Vec<(PathBuf, usize)> {
    let disk = node.state().disk.clone();
    let segments = disk.files().into_iter().filter(|path| is_segment(path));
    segments.map(|path| (path.clone(), disk.used_len(&path))).collect()
}

async fn read(cluster: &Cluster) -> Result<String> {
    let get = |client: NodeClient| async move { client.get(KEY, Consistency::Linearizable).await };
    let value = cluster.call_leader("a read", get).await?.context("the key is missing")?;
    Ok(String::from_utf8(value.into())?)
}
