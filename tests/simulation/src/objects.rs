//! A run with S3 clients. The shards of their bucket and the chunks are spread over the groups.

use std::sync::Arc;

use anyhow::{Context, Result};
use bytes::Bytes;
use elastickv::simulation::ClientConnection;
use elastickv_tests::endpoint::Endpoint;
use elastickv_tests::partitions;
use elastickv_tests::s3::S3Client;
use elastickv_tests::s3::histories::{BUCKET, ObjectClients, check_chunks};
use elastickv_tests::wait::TIMEOUT;
use rand::RngExt;
use rand::rngs::StdRng;

use crate::adapters;
use crate::cluster::Cluster;
use crate::report::Report;
use crate::scenario::{Plan, check_replicas};

const CLIENTS: u32 = 6;

pub async fn exercise(cluster: Arc<Cluster>, plan: Plan, mut random: StdRng) -> Result<Report> {
    let (seed, nodes) = (random.random(), cluster.endpoints(ClientConnection::S3));
    let first = nodes.first().context("there is no node")?;
    let split_keys = prepare(&cluster, &plan, first).await.context("before the faults")?;
    let clients = ObjectClients::start(&nodes, CLIENTS, seed);
    let recovery = async { clients.recorder.calls.progress.wait_for_acknowledged(20, TIMEOUT).await };
    let mut report = adapters::disturb(&cluster, &plan, (random, seed), split_keys, recovery).await?;
    let checked = clients.finish().await;
    let checked = checked
        .map(|counts| counts.map(|(name, count)| report.work.add(&format!("S3 {name}"), count as u64)));
    let leader = cluster
        .call_leader("a client", |client| async move { client.status().await.map(|_| client) })
        .await?;
    let results =
        [checked.map(drop), check_chunks(&leader, TIMEOUT).await.map(drop), check_replicas(&cluster).await];
    report.problems.extend(results.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")));
    Ok(report)
}

/// Returns further keys at which ranges can be split.
async fn prepare(cluster: &Cluster, plan: &Plan, node: &Endpoint) -> Result<Vec<Bytes>> {
    adapters::form(cluster, plan).await?;
    S3Client::new(node.clone()).run(&format!("PUT /{BUCKET}"), "").await?;
    let buckets =
        cluster.call_leader("the buckets", |it| async move { partitions::buckets(&it).await }).await?;
    adapters::spread(cluster, plan, &partitions::bucket_parts(&buckets, 2)).await?;
    Ok(partitions::bucket_parts(&buckets, 8))
}
