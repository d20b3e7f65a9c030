//! A run in which a bucket notifies a queue in another group.
//!
//! The bucket has versioning, so its versions show which changes have happened, and in which order.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv::simulation::ClientConnection;
use elastickv_tests::endpoint::Endpoint;
use elastickv_tests::partitions;
use elastickv_tests::s3::{self, Response, S3Client, events};
use elastickv_tests::sqs::SqsClient;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_types::key_spaces::{S3_SHARDS, partition_of};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::adapters;
use crate::cluster::Cluster;
use crate::report::Report;
use crate::scenario::{Plan, check_replicas};

const KEYS: u32 = 6;
const QUEUE: &str = "changes";

pub async fn exercise(cluster: Arc<Cluster>, plan: Plan, mut random: StdRng) -> Result<Report> {
    let split_keys = prepare(&cluster, &plan).await.context("before the faults")?;
    let (stop, stopped) = watch::channel(false);
    let mut writers = JoinSet::new();
    for node in cluster.endpoints(ClientConnection::S3) {
        writers.spawn(write(node, StdRng::seed_from_u64(random.random()), stopped.clone()));
    }
    let seed = random.random();
    let recovery = async { Ok(stop.send(true)?) };
    let mut report = adapters::disturb(&cluster, &plan, (random, seed), split_keys, recovery).await?;
    let acknowledged = writers.join_all().await.into_iter().flatten().collect();
    let checked =
        check(&cluster, acknowledged).await.map(|events| report.work.add("S3 events", events as u64));
    let results = [checked, check_replicas(&cluster).await];
    report.problems.extend(results.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")));
    Ok(report)
}

fn clients(cluster: &Arc<Cluster>) -> Result<(S3Client, SqsClient)> {
    let node = |port| cluster.endpoints(port).pop().context("there is no node");
    Ok((S3Client::new(node(ClientConnection::S3)?), SqsClient::new(node(ClientConnection::Sqs)?)))
}

/// Returns further keys at which ranges can be split.
async fn prepare(cluster: &Arc<Cluster>, plan: &Plan) -> Result<Vec<Bytes>> {
    adapters::form(cluster, plan).await?;
    let (mut s3, mut sqs) = clients(cluster)?;
    sqs.create(QUEUE, json!({})).await?;
    s3.call("PUT /data", &[("x-amz-bucket-object-lock-enabled", "true")], "").await?.success()?;
    s3.run("PUT /data?notification", events::configuration(&[("", QUEUE)])).await?;
    let buckets =
        cluster.call_leader("the buckets", |it| async move { partitions::buckets(&it).await }).await?;
    let queues = cluster.call_leader("the queues", |it| async move { partitions::queues(&it).await }).await?;
    // Two groups of a plan can be the same one. So the bucket stays in the control group at first.
    adapters::spread(cluster, plan, &partitions::queue_parts(&queues, 2)).await?;
    Ok([partitions::bucket_parts(&buckets, 4), partitions::queue_parts(&queues, 4)].concat())
}

/// Returns the ids of the acknowledged versions.
async fn write(node: Endpoint, mut random: StdRng, stopped: watch::Receiver<bool>) -> Vec<String> {
    let mut client = S3Client::new(node);
    let mut versions = Vec::new();
    while !*stopped.borrow() {
        let method = if random.random_ratio(1, 4) { "DELETE" } else { "PUT" };
        let line = format!("{method} /data/{}", random.random_range(0..KEYS));
        if let Ok(response) = client.call(&line, &[], "").await.and_then(Response::success) {
            versions.push(response.header("x-amz-version-id").to_owned());
        }
        sleep(Duration::from_millis(random.random_range(1..100))).await;
    }
    versions
}

async fn wait_for_empty_outboxes(cluster: &Arc<Cluster>) -> Result<()> {
    wait::until("the delivery of all events", TIMEOUT, || async {
        let leader = cluster
            .call_leader("a client", |client| async move { client.status().await.map(|_| client) })
            .await?;
        let is_event = |key: &[u8]| matches!(key.get(partition_of(key).len()..), Some([b'e', _, ..]));
        ensure!(!s3::rows(&leader, S3_SHARDS).await?.iter().any(|(key, _)| is_event(key)));
        Ok(())
    })
    .await
}

/// Returns the number of events.
async fn check(cluster: &Arc<Cluster>, mut acknowledged: BTreeSet<String>) -> Result<usize> {
    wait_for_empty_outboxes(cluster).await?;
    let (mut s3, mut sqs) = clients(cluster)?;
    let mut events = events::receive(&mut sqs, QUEUE).await?;
    let distinct = BTreeSet::from_iter(events.iter().map(|event| &event.version)).len();
    ensure!(distinct == events.len(), "{} duplicate events", events.len() - distinct);
    events.sort_by(|a, b| b.sequencer.cmp(&a.sequencer));
    for key in (0..KEYS).map(|key| key.to_string()) {
        let stored = s3.run(&format!("GET /data?versions&prefix={key}"), "").await?.all("VersionId");
        let announced =
            Vec::from_iter(events.iter().filter(|event| event.key == key).map(|event| event.version.clone()));
        ensure!(stored == announced, "key {key} has the versions {stored:?}, but the events {announced:?}");
        acknowledged.retain(|version| !stored.contains(version));
    }
    ensure!(acknowledged.is_empty(), "these changes are lost: {acknowledged:?}");
    Ok(events.len())
}
