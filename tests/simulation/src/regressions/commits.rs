//! The measurement of commits (ADR 113).

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1::{Availability, Role};
use elastickv_tests::wait::{self, TIMEOUT};

use super::set_round_trip;
use crate::cluster::Cluster;

const ROUND_TRIP_MS: u64 = 600;
/// A new leader checks for its first commit at this interval.
const PRECISION_MS: u64 = 50;

/// The first report of a new leader rests on its first commit alone, because no probe has ended yet.
pub async fn slow_first_commit(cluster: Arc<Cluster>) -> Result<String> {
    cluster.form().await?;
    let status = cluster.call_leader("the leader", |client| async move { client.status().await }).await?;
    let mut leader = cluster.named(&status.leader_id).context("there is no leader")?.host;
    set_round_trip(&cluster, ROUND_TRIP_MS);
    let mut measured = Vec::new();
    for next in Vec::from_iter(cluster.nodes.iter().map(|node| node.host).filter(|host| *host != leader)) {
        let first_report = wait::until("the first commit", TIMEOUT, || async {
            let group = cluster.client(next).describe().await?.groups.pop().context("no group")?;
            ensure!(group.role() == Role::Leader && group.commit_age_ms.is_some(), "no commit");
            Ok(group)
        });
        let transfer = async { Ok(cluster.client(leader).transfer_leadership(&next.to_string()).await?) };
        let (group, _) = tokio::try_join!(first_report, transfer)?;
        let ms = group.commit_ms.unwrap_or(0);
        ensure!(
            ms + PRECISION_MS >= ROUND_TRIP_MS && group.availability() == Availability::Slow,
            "a first commit of at least {ROUND_TRIP_MS} ms counts as {ms} ms, and the group is {}",
            group.availability().as_str_name()
        );
        measured.push(ms);
        leader = next;
    }
    Ok(format!("first commits of {measured:?} ms"))
}

/// A purge waits for the running sync and for its own. If the leader waited too, it would miss its heartbeats.
pub async fn slow_purge(cluster: Arc<Cluster>) -> Result<String> {
    const PURGES: usize = 10;
    cluster.form().await?;
    let status = cluster.call_leader("the leader", |client| async move { client.status().await }).await?;
    let leader = cluster.named(&status.leader_id).context("there is no leader")?;
    // If the other disks were faster, the leader would hand over.
    for node in &cluster.nodes {
        node.state().disk.set_sync_time(Duration::from_millis(900));
    }
    let client = &cluster.client(leader.host).with_deadline(TIMEOUT);
    let purges = async {
        for _ in 0..PURGES {
            client.put("purged".into(), "value".into(), Bytes::new()).await?;
            client.snapshot(true).await?;
        }
        anyhow::Ok(())
    };
    let mut writes = 0;
    let writer = async {
        loop {
            if let Err(error) = client.put("key".into(), "value".into(), Bytes::new()).await {
                return error;
            }
            writes += 1;
        }
    };
    tokio::select! {
        purged = purges => purged.context("a call has failed between two purges")?,
        error = writer => return Err(error).context("a write has failed during a purge"),
    }
    let after = client.status().await?;
    ensure!(after.term == status.term, "a purge has caused an election");
    Ok(format!("{writes} writes during {PURGES} purges"))
}
