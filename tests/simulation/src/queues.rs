//! A run with SQS clients. The shards of each queue are spread over the groups.

use std::sync::Arc;

use anyhow::{Context, Result};
use bytes::Bytes;
use elastickv::simulation::ClientConnection;
use elastickv_tests::endpoint::Endpoint;
use elastickv_tests::partitions;
use elastickv_tests::sqs::histories::{QueueClients, create_queues};
use elastickv_tests::wait::TIMEOUT;
use rand::RngExt;
use rand::rngs::StdRng;

use crate::adapters;
use crate::cluster::Cluster;
use crate::report::Report;
use crate::scenario::{Plan, check_replicas};

const CLIENTS: u32 = 6;

pub async fn exercise(cluster: Arc<Cluster>, plan: Plan, mut random: StdRng) -> Result<Report> {
    let (seed, nodes) = (random.random(), cluster.endpoints(ClientConnection::Sqs));
    let first = nodes.first().context("there is no node")?;
    let split_keys = prepare(&cluster, &plan, first).await.context("before the faults")?;
    let clients = QueueClients::start(&nodes, CLIENTS, seed);
    let recovery = async { clients.recorder.progress.wait_for_acknowledged(20, TIMEOUT).await };
    let mut report = adapters::disturb(&cluster, &plan, (random, seed), split_keys, recovery).await?;
    let checked = clients.finish().await;
    let checked = checked
        .map(|counts| counts.map(|(name, count)| report.work.add(&format!("SQS {name}"), count as u64)));
    let results = [checked.map(drop), check_replicas(&cluster).await];
    report.problems.extend(results.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")));
    Ok(report)
}

/// Returns further keys at which ranges can be split.
async fn prepare(cluster: &Cluster, plan: &Plan, node: &Endpoint) -> Result<Vec<Bytes>> {
    adapters::form(cluster, plan).await?;
    create_queues(node).await?;
    let queues = cluster.call_leader("the queues", |it| async move { partitions::queues(&it).await }).await?;
    adapters::spread(cluster, plan, &partitions::queue_parts(&queues, 2)).await?;
    Ok(partitions::queue_parts(&queues, 8))
}
