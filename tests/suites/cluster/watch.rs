//! `Txn/Watch` and `kv watch`.

use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_tests::client::{CallError, Consistency, NodeClient};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::links::{LinkState, NodeIndex};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{scale, test_slots, workspace};
use futures_util::future::try_join_all;
use rustix::process::{Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::timeout;
use tonic::Streaming;

use crate::cluster::common::{pid, put, rejected};

const PREFIX: &str = "watched/";
const KEYS: usize = 500;
const WRITERS: usize = 4;
const CHANGES_PER_COMMIT: usize = 10;
const MIB: u64 = 1 << 20;

/// The test interrupts the stream of one client with every kind of fault, and restarts this client between faults.
/// Afterwards, a second client reads all changes from nodes that have lost their index of recent changes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn each_change_is_printed_once_and_in_order_despite_faults() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let (rounds, changes) = scale::pick((5, 10_000), (25, 100_000));
    let cluster = ClusterConfig::new("watch-faults").encrypted().start().await?;
    let client = cluster.node(cluster.leader(TIMEOUT).await?).client();
    client.enable_storage().await?;
    let began = client.begin().await?;
    let (live, late) = (cluster.scratch().join("live"), cluster.scratch().join("late"));
    let mut watcher = start_watcher(&cluster, began, &live)?;
    let mut expected = Vec::new();
    let commits = changes / rounds / CHANGES_PER_COMMIT;
    for round in 0..rounds {
        let writers = (0..WRITERS).map(|writer| {
            write(&cluster, (round * commits..(round + 1) * commits).skip(writer).step_by(WRITERS))
        });
        let fault = async {
            wait_for_lines(&live, expected.len() + 1).await?;
            inject_fault(&cluster, round).await
        };
        let (written, ()) = tokio::try_join!(try_join_all(writers), fault)?;
        expected.extend(written.into_iter().flatten());
        if round % 2 == 1 {
            watcher = start_watcher(&cluster, interrupt(watcher).await?, &live)?;
        }
    }
    expected.sort();
    ensure!(expected.len() == changes);
    for (watcher, output) in [(watcher, live), (start_watcher(&cluster, began, &late)?, late)] {
        wait_for_lines(&output, changes).await?;
        interrupt(watcher).await?;
        let printed = fs::read_to_string(&output)?;
        let differing = printed.lines().zip(&expected).find(|(printed, (.., line))| printed != line);
        ensure!(differing.is_none(), "{}: printed and expected: {differing:?}", output.display());
        ensure!(printed.lines().count() == changes, "{} lines", printed.lines().count());
    }
    cluster.finish().await
}

/// Some rounds kill a node. Each node is killed in turn, including the node that serves the watcher. The other rounds
/// replace the leader.
async fn inject_fault(cluster: &Cluster, round: usize) -> Result<()> {
    let leader = cluster.leader(TIMEOUT).await?;
    match round % 5 {
        0 => cluster.transfer_leadership(cluster.others(leader)[0], TIMEOUT).await,
        1 => {
            cluster.node(leader).process.suspend()?;
            let replaced = cluster.leader_among(&cluster.others(leader), TIMEOUT).await;
            cluster.node(leader).process.resume()?;
            replaced.map(drop)
        }
        other => {
            let victim = NodeIndex(other - 2);
            ensure!(cluster.kill(&[victim])? == 1);
            cluster.leader_among(&cluster.others(victim), TIMEOUT).await?;
            cluster.start(victim)?;
            cluster.wait_for_answer(victim, TIMEOUT).await.map(drop)
        }
    }
}

/// Commits the transactions. For each change, this function returns the
/// commit timestamp, the key and the expected output line.
async fn write(
    cluster: &Cluster,
    transactions: impl Iterator<Item = usize>,
) -> Result<Vec<(u64, String, String)>> {
    let client = cluster.client()?;
    let mut lines = Vec::new();
    for transaction in transactions {
        let numbers = (0..CHANGES_PER_COMMIT).map(|offset| transaction * CHANGES_PER_COMMIT + offset);
        let changes: Vec<(String, Option<String>)> = numbers
            .map(|number| {
                (format!("{PREFIX}{:03}", number * 7 % KEYS), (number % 9 > 0).then(|| number.to_string()))
            })
            .collect();
        let mut mutations: Vec<_> = changes.iter().map(|(key, value)| mutation(key, value.clone())).collect();
        mutations.push(mutation("other", Some("not watched".to_owned())));
        let commit_ts = client.write(mutations).await?.commit_ts.get();
        lines.extend(changes.into_iter().map(|(key, value)| match value {
            Some(value) => (commit_ts, key.clone(), format!("{commit_ts}\tput\t{key}\t{value}")),
            None => (commit_ts, key.clone(), format!("{commit_ts}\tdelete\t{key}")),
        }));
    }
    Ok(lines)
}

fn mutation(key: &str, value: Option<String>) -> v1::Mutation {
    let change = match value {
        Some(value) => v1::mutation::Change::Put(value.into()),
        None => v1::mutation::Change::Delete(v1::Delete {}),
    };
    v1::Mutation { key: key.to_owned().into(), change: Some(change), ..Default::default() }
}

/// Starts `kv watch` and appends its output to a file. The command gets the address of one node and discovers the other
/// nodes.
fn start_watcher(cluster: &Cluster, after: u64, output: &Path) -> Result<Child> {
    let mut command = Command::new(workspace::admin()?);
    command.args(["kv", "watch", PREFIX, "--after", &after.to_string()]);
    command.env("ELASTICKV_ENDPOINT", cluster.nodes()[0].address.to_string());
    command.env("XDG_CONFIG_HOME", cluster.scratch());
    command.stdout(File::options().create(true).append(true).open(output)?).stderr(Stdio::piped());
    Ok(command.kill_on_drop(true).spawn()?)
}

/// Sends Ctrl-C to a watcher. Returns the timestamp from which the watch can be resumed with `--after`.
async fn interrupt(watcher: Child) -> Result<u64> {
    kill_process(pid(watcher.id())?, Signal::INT)?;
    let ended = watcher.wait_with_output().await?;
    let messages = String::from_utf8_lossy(&ended.stderr);
    ensure!(ended.status.success(), "the watcher ended with {}: {messages}", ended.status);
    let after = messages.lines().find_map(|line| line.strip_prefix("to resume the watch, use --after "));
    Ok(after.with_context(|| format!("no timestamp in {messages}"))?.parse()?)
}

async fn wait_for_lines(output: &Path, lines: usize) -> Result<()> {
    wait::until("the watcher", TIMEOUT, || async {
        let printed = fs::read_to_string(output)?.lines().count();
        ensure!(printed >= lines, "{printed} of {lines} lines");
        Ok(())
    })
    .await
}

/// Without backpressure, each stalled stream would buffer all values.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: slow"]
async fn stalled_readers_need_little_memory_and_miss_nothing() -> Result<()> {
    const VALUES: usize = 256;
    const VALUE_BYTES: usize = 256 << 10;
    const READERS: u64 = 16;
    let _slot = test_slots::acquire().await?;
    let cluster = ClusterConfig::new("watch-slow").nodes(1).start().await?;
    let node = &cluster.nodes()[0];
    let (client, began) = (node.client(), node.client().begin().await?);
    for number in 0..VALUES {
        client.put(format!("{number}").into(), vec![b'v'; VALUE_BYTES].into(), Bytes::new()).await?;
    }
    // Fill the caches of the store before measuring the memory.
    read_changes(&mut watch_all(&client, began).await?, VALUES).await?;
    let before = node.process.resident_bytes()?;
    let mut stalled = Vec::new();
    for _ in 0..READERS {
        stalled.push(watch_all(&node.new_client()?, began).await?);
    }
    // Give the node enough time to read the values for all stalled streams.
    for _ in 0..3 {
        read_changes(&mut watch_all(&client, began).await?, VALUES).await?;
    }
    let per_reader = node.process.resident_bytes()?.saturating_sub(before) / READERS;
    println!("{} KiB for each reader that is {} MiB behind", per_reader >> 10, (VALUES * VALUE_BYTES) >> 20);
    ensure!(per_reader < 16 * MIB, "{} MiB for each stalled reader", per_reader / MIB);
    let keys = read_changes(&mut stalled[0], VALUES).await?;
    ensure!(keys.into_iter().eq((0..VALUES).map(|number| number.to_string())));
    drop(stalled);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_watch_that_starts_too_far_back_fails_and_names_the_oldest_readable_timestamp() -> Result<()> {
    let cluster = ClusterConfig::new("watch-old").nodes(1).setting("gc-retention", "1s").start().await?;
    let client = cluster.nodes()[0].client();
    let written = put(&client, "a", "1").await?.commit_ts;
    let is_too_old = async || rejected(watch_all(&client, written - 1).await, "ReadTimestampCompacted");
    let error = wait::until("the timestamp to become too old", TIMEOUT, is_too_old).await?;
    let oldest: u64 = error.metadata.get("limit").context("no oldest timestamp")?.parse()?;
    ensure!(oldest >= written, "{error}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_watch_on_a_follower_ends_during_a_partition_and_resumes_across_a_snapshot() -> Result<()> {
    let cluster =
        ClusterConfig::new("watch-follower").with_links().setting("keep-log-entries", 0).start().await?;
    let leader = cluster.leader(TIMEOUT).await?;
    let follower = cluster.others(leader)[0];
    let client = cluster.node(leader).client();
    put(&client, "before", "1").await?;
    let mut stream = watch_all(&cluster.node(follower).client(), 0).await?;
    put(&client, "after", "1").await?;
    ensure!(read_changes(&mut stream, 1).await? == ["after"]);

    // Heartbeats advance the resolved timestamp without any write.
    let later = client.begin().await?;
    let heartbeats = async {
        while stream.message().await?.context("the stream has ended")?.resolved_ts <= later {}
        cluster.links()?.set_between(&[follower], &cluster.others(follower), LinkState::Silent);
        loop {
            match stream.message().await {
                Ok(Some(_)) => {}
                Ok(None) => bail!("the stream has ended without an error"),
                Err(status) => return Ok(status),
            }
        }
    };
    let status = timeout(TIMEOUT, heartbeats).await??;
    ensure!(matches!(status.code(), tonic::Code::Unavailable | tonic::Code::FailedPrecondition), "{status}");

    let leader = cluster.node(cluster.leader_among(&cluster.others(follower), TIMEOUT).await?);
    // Reset the connections instead of delaying their data. Delayed entries would arrive later, and the follower would
    // not need a snapshot.
    cluster.links()?.set_between(&[follower], &cluster.others(follower), LinkState::Reset);
    put(&leader.client(), "in-snapshot", "1").await?;
    for other in cluster.others(follower) {
        let client = cluster.node(other).client();
        wait::until("the write to be applied", TIMEOUT, || async {
            client.get("in-snapshot".into(), Consistency::Stale).await?.context("not yet")
        })
        .await?;
        client.snapshot(true).await?;
    }
    cluster.links()?.heal();
    let leader = cluster.node(cluster.settle(TIMEOUT).await?);
    let metrics = cluster.node(follower).http("/metrics").await?.body;
    ensure!(!metrics.contains("snapshot_received_bytes_total{group=\"1\"} 0"), "no snapshot was needed");
    put(&leader.client(), "in-log", "1").await?;
    let mut stream = watch_all(&cluster.node(follower).client(), later).await?;
    ensure!(read_changes(&mut stream, 2).await? == ["in-snapshot", "in-log"]);
    cluster.finish().await
}

async fn watch_all(client: &NodeClient, after_ts: u64) -> Result<Streaming<v1::WatchResponse>, CallError> {
    client.watch(v1::WatchRequest { range: None, after_ts }).await
}

/// Reads at least this many changes, and returns their keys.
async fn read_changes(stream: &mut Streaming<v1::WatchResponse>, count: usize) -> Result<Vec<Bytes>> {
    let mut keys = Vec::new();
    let read = async {
        while keys.len() < count {
            let response = stream.message().await?.context("the stream has ended")?;
            keys.extend(response.changes.into_iter().map(|change| Bytes::copy_from_slice(&change.key)));
        }
        anyhow::Ok(())
    };
    timeout(TIMEOUT, read).await??;
    Ok(keys)
}
