//! Reads of a leader that trusts its lease.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::wait::{self, TIMEOUT};

use crate::cluster::Cluster;
use crate::healing::{judge, wait_until_healthy};
use crate::network::Link;

pub async fn suspended_leader(cluster: Arc<Cluster>) -> Result<String> {
    let key = Bytes::from("key");
    cluster.form().await?;
    wait_until_healthy(&cluster).await?;
    let name = judge(&cluster).await.control().leader.clone().context("no leader")?;
    let leader = cluster.named(&name).context("no such node")?;
    let client = cluster.client(leader.host);
    client.put(key.clone(), "old".into(), Bytes::new()).await?;
    client.get(key.clone(), Linearizable).await?;

    leader.state().is_suspended = true;
    let others =
        Vec::from_iter(cluster.nodes.iter().map(|node| node.host).filter(|host| *host != leader.host));
    for &other in &others {
        cluster.network.cut(Link { from: other, to: leader.host });
        cluster.network.cut(Link { from: leader.host, to: other });
    }
    let other = cluster.client(*others.first().context("no other node")?);
    wait::until("a new leader", TIMEOUT, async || {
        Ok(other.put(key.clone(), "new".into(), Bytes::new()).await?)
    })
    .await?;

    leader.state().is_suspended = false;
    let read = client.get(key, Linearizable).await;
    ensure!(!read.as_ref().is_ok_and(|value| value.as_deref() == Some(b"old")), "stale read");
    Ok(format!("the resumed leader answers {read:?}"))
}
