//! A watch on a cluster from `cluster init`, with a token, a data group and a backup schedule.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_client::raw::{self, TimeLimit};
use elastickv_client::{Change, Client, Config, ErrorReason, KeyRange};
use elastickv_proto::v1::{DescribeRequest, ReadRequest};
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::process::Process;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{scale, test_slots};
use futures_util::TryStreamExt;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{config_with_token, token_of_new_user};
use crate::artifacts::setup::{Trial, YES, address};

const LAST_KEY: &str = "zz";

/// Each node is killed in turn, so the node that serves the watch is killed too. Then all are killed at once.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_watch_misses_and_repeats_nothing_while_nodes_are_killed() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let mut trial = Trial::new("client-watch")?;
    trial.run(&trial.init_line("trial"))?;
    trial.start_nodes().await?;
    trial.run(&format!("cluster rebalance {YES}"))?;
    trial.create_data_group()?;
    trial.run(&format!("backup schedule file://{}/backups --every 5s", trial.operator.home().display()))?;
    let config = config_with_token(&trial, &token_of_new_user(&trial, "all=kv:*")?)?;
    let writer = Client::connect(config.clone()).await?;
    let mut batches = Client::connect(config).await?.watch(KeyRange::default()).await?;

    let (count, mut counted) = watch::channel(0);
    let watcher = tokio::spawn(async move {
        let mut seen: Vec<Change> = Vec::new();
        while seen.last().is_none_or(|change| change.key != LAST_KEY) {
            let batch = batches.try_next().await?.context("the watch has ended")?;
            ensure!(batch.changes.len() % 2 == 0, "a batch has a part of a transaction");
            seen.extend(batch.changes);
            count.send_replace(seen.len());
        }
        Ok(seen)
    });
    let mut written = Vec::new();
    for node in trial.nodes.iter().cycle().take(scale::pick(3, 18)) {
        write_pairs(&writer, 20, &mut written).await?;
        timeout(TIMEOUT, counted.wait_for(|count| *count + 10 >= written.len())).await??;
        // The node dies during a commit, and while the watch may be inside of a large transaction.
        let (writes, killed) = tokio::join!(write_pairs(&writer, 20, &mut written), async { node.kill() });
        writes?;
        ensure!(killed?);
        node.start()?;
        trial.run("cluster wait --for healthy --deadline 60s")?;
    }
    // A node learns its users only some time after its start. Until then, it must not reject their tokens.
    for node in &trial.nodes {
        node.kill()?;
    }
    trial.nodes[0].start()?;
    let describe = async || {
        let node = address(0, trial.port).to_string().parse()?;
        let answer = writer.ask(&node, TimeLimit::Probe, &DescribeRequest {}, raw::rpc::describe).await;
        answer.map(|_| None).or_else(|failure| failure.reason().map(Some).context("no answer"))
    };
    let reason = wait::until("an answer of the first node", TIMEOUT, describe).await?;
    ensure!(reason.is_none_or(|reason| reason == ErrorReason::NotReady), "{reason:?}");
    trial.nodes[1..].iter().try_for_each(Process::start)?;
    write_pair(&writer, ["a".to_owned(), LAST_KEY.to_owned()], None, &mut written).await?;

    let seen = timeout(TIMEOUT, watcher).await???;
    let differing = seen.iter().zip(&written).position(|(seen, written)| seen != written);
    ensure!(seen == written, "{} of {} changes; they differ at {differing:?}", seen.len(), written.len());
    println!("the watch has delivered each of {} changes once and in order", seen.len());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_watch_with_a_short_timeout_leaves_a_hanging_node() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("client-hang").start().await?;
    let [leader, hanging, _] = cluster.leader_and_followers().await?;
    let client = Client::connect(Config::new([hanging.address.to_string()])?).await?;
    let mut batches = client.with_timeout(Duration::from_secs(7)).watch(KeyRange::default()).await?;
    batches.try_next().await?;
    hanging.process.suspend()?;
    leader.retrying_client()?.put("key", "value").await?;
    while batches.try_next().await?.context("the watch has ended")?.changes.is_empty() {}
    hanging.process.resume()?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn watches_that_are_not_polled_block_no_other_call() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("client-unpolled").nodes(1).start().await?;
    let client = cluster.client()?;
    let mut unpolled = Vec::new();
    for _ in 0..8 {
        let mut batches = client.watch(KeyRange::default()).await?;
        batches.try_next().await?;
        unpolled.push(batches);
    }
    // These calls have no retry, which would open a new connection.
    let node = cluster.nodes()[0].address.to_string().parse()?;
    for _ in 0..4 {
        cluster.client()?.put("key", vec![b'v'; 1 << 20]).await?;
        let request = ReadRequest { ts: 0, keys: vec!["key".into()] };
        let answer = client.ask(&node, TimeLimit::Work, &request, raw::rpc::read).await;
        answer.map_err(|failure| anyhow::anyhow!("{failure}"))?;
    }
    drop(unpolled);
    cluster.finish().await
}

/// Each transaction changes a key of each group. The last one is so large that a watch splits it.
async fn write_pairs(client: &Client, pairs: usize, written: &mut Vec<Change>) -> Result<()> {
    for number in 1..=pairs {
        let copies = if number == pairs { 300_000 } else { 1 };
        let value = (number % 7 > 0).then(|| format!("{:04}", written.len()).repeat(copies).into());
        write_pair(client, ["a", "z"].map(|group| format!("{group}/{}", number % 5)), value, written).await?;
    }
    Ok(())
}

async fn write_pair(
    client: &Client,
    keys: [String; 2],
    value: Option<Bytes>,
    written: &mut Vec<Change>,
) -> Result<()> {
    let mutation = |key| value.as_ref().map_or(raw::delete(key), |value| raw::put(key, value, None));
    let commit_ts = client.write(keys.iter().map(mutation).collect()).await?.commit_ts;
    written.extend(keys.map(|key| Change {
        key: key.into(),
        value: value.clone(),
        commit_ts,
        expires_ms: None,
    }));
    Ok(())
}
