//! Outages that the random seeds reach too rarely for a control (ADR 127).

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use elastickv_test_support::failing_files::{EIO, FailureRule, FileCall};
use elastickv_tests::wait::{self, TIMEOUT};

use crate::cluster::{Cluster, Node};
use crate::disk_faults::check_values;
use crate::healing::{judge, wait_until_healthy};

/// The snapshots have no rows, and the scrub reads the tables every second.
pub const FLAGS: &[&str] = &["--snapshot-copy-limit=0", "--scrub-interval=1s", "--scrub-rate=1GiB"];
const KEY: Bytes = Bytes::from_static(b"key");
const VALUE: Bytes = Bytes::from_static(b"value");

/// Afterwards, only the tables have the value.
async fn form_with_purged_logs(cluster: &Cluster) -> Result<()> {
    cluster.form().await?;
    cluster
        .call_leader("a write", |client| async move { client.put(KEY, VALUE, Bytes::new()).await })
        .await?;
    wait_until_healthy(cluster).await?;
    for client in cluster.clients() {
        client.snapshot(true).await?;
    }
    Ok(())
}

fn fail_reads_of_tables(node: &Node) {
    node.state().failures.add(FailureRule::every(FileCall::Read, EIO).on("/state/keyspaces/"));
}

pub async fn all_stores(cluster: Arc<Cluster>) -> Result<String> {
    form_with_purged_logs(&cluster).await?;
    for node in &cluster.nodes {
        cluster.crash(node)?;
        fail_reads_of_tables(node);
        cluster.start(node)?;
    }
    tokio::time::sleep(Duration::from_secs(5)).await;
    cluster.nodes.iter().for_each(|node| node.state().failures.clear());

    wait_until_healthy(&cluster).await.context("no return after the outage")?;
    check_values(&cluster, &[(KEY, Some(VALUE))].into()).await?;
    Ok("the old stores have returned".to_owned())
}

pub async fn tables_of_the_leader(cluster: Arc<Cluster>) -> Result<String> {
    form_with_purged_logs(&cluster).await?;
    let leader = async || judge(&cluster).await.control().leader.clone();
    let first = leader().await.context("no leader")?;
    fail_reads_of_tables(cluster.named(&first).context("no such node")?);

    let has_changed = async || leader().await.is_some_and(|now| now != first);
    wait::until_true("another leader", TIMEOUT, has_changed).await.context("the leader stays")?;
    Ok(format!("{first} has handed over"))
}
