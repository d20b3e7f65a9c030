//! What a move takes along, and what it leaves behind.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_tests::client::NodeClient;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use tokio::time::timeout;
use tonic::Streaming;

use super::{idempotent_commit, mutation, replica_sets, split_in_three};

const KEYS: [&str; 5] = ["b/overwritten", "b/deleted", "b/expiring", "b/large", "b/small/4999"];
const LARGEST_VALUE: usize = 16 << 20;
/// More rows than one page of a copy contains.
const SMALL_KEYS: usize = 5000;

fn commits() -> Vec<v1::CommitRequest> {
    let put = |key: &'static str, value: &'static str| mutation(key, Some(value.into()));
    let large = std::iter::repeat_with(rand::random::<u64>).flat_map(u64::to_le_bytes).take(LARGEST_VALUE);
    let small = (0..SMALL_KEYS).map(|number| mutation(format!("b/small/{number:04}"), Some("v".into())));
    let transactions = [
        vec![put("b/overwritten", "1"), put("b/deleted", "1")],
        vec![put("b/overwritten", "2"), mutation("b/deleted", None)],
        vec![v1::Mutation { ttl_ms: 3_600_000, ..put("b/expiring", "1") }],
        vec![mutation("b/large", Some(large.collect()))],
        small.collect(),
    ];
    transactions.map(idempotent_commit).into()
}

async fn histories(client: &NodeClient) -> Result<Vec<Vec<v1::Version>>> {
    let mut histories = Vec::new();
    for key in KEYS {
        histories.push(client.history(Bytes::from(key)).await?.versions);
    }
    Ok(histories)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn versions_and_request_results_move_there_and_back_and_leave_no_rows_behind() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = ClusterConfig::for_ranges("move-contents").encrypted().start_with_learners(4).await?;
    let client = cluster.node(cluster.leader(TIMEOUT).await?).client();
    client.enable_storage().await?;
    split_in_three(&cluster).await?;
    let (began, mut committed) = (client.begin().await?, Vec::new());
    for request in commits() {
        committed.push((client.commit(request.clone()).await?.commit_ts, request));
    }
    let written = histories(&client).await?;
    ensure!(written.iter().map(Vec::len).eq([2, 2, 1, 1, 1]));

    let [first, second] = replica_sets(&cluster);
    for nodes in [&first, &second, &first] {
        cluster.ranges().move_key("b", nodes).await?;
        ensure!(histories(&client).await? == written, "the versions differ on {nodes:?}");
        for (commit_ts, request) in
            committed.iter().filter(|(_, request)| request.mutations[0].key != "b/large")
        {
            let repeated = client.commit(request.clone()).await?;
            ensure!(
                repeated.already_applied && repeated.commit_ts == *commit_ts,
                "a retry took effect on {nodes:?}"
            );
        }
    }

    // The last node has no replica of the range, so it gets these changes from another node, in several pages.
    let stream = cluster.nodes()[3].client().watch(v1::WatchRequest { range: None, after_ts: began }).await?;
    timeout(TIMEOUT, check_watch(stream, &committed)).await??;

    // The sampling of requests misses such a small change.
    wait_for_usage(&cluster, SMALL_KEYS + 3, LARGEST_VALUE + 13 * SMALL_KEYS + 32).await?;
    client.commit(idempotent_commit(vec![mutation("b/expiring", None)])).await?;
    wait_for_usage(&cluster, SMALL_KEYS + 2, LARGEST_VALUE + 13 * SMALL_KEYS + 21).await?;

    wait::until("the control group to free its disk space", TIMEOUT, || async {
        for node in cluster.nodes() {
            let dir = node.data_dir.join("groups/1");
            let bytes = bytes_below(&dir.join("state"))? + bytes_below(&dir.join("snapshots"))?;
            ensure!(bytes < 1 << 20, "{} still has {bytes} bytes", node.name);
        }
        Ok(())
    })
    .await?;
    cluster.check_group_digests().await?;
    cluster.finish().await
}

async fn check_watch(
    mut stream: Streaming<v1::WatchResponse>,
    committed: &[(u64, v1::CommitRequest)],
) -> Result<()> {
    let changes = committed.iter().flat_map(|(commit_ts, request)| {
        request.mutations.iter().map(|mutation| (*commit_ts, mutation.key.clone()))
    });
    let (mut expected, mut seen): (Vec<_>, Vec<_>) = (changes.collect(), Vec::new());
    expected.sort();
    while seen.len() < expected.len() {
        for change in stream.message().await?.context("the stream has ended")?.changes {
            seen.push((change.version.context("no version")?.commit_ts, change.key));
        }
    }
    ensure!(seen == expected, "the watch has returned other changes");
    Ok(())
}

async fn wait_for_usage(cluster: &Cluster, keys: usize, bytes: usize) -> Result<()> {
    wait::until("the exact size of the range", TIMEOUT, || async {
        let usage = cluster.ranges().range_of("b").await?.usage.context("not measured")?;
        ensure!(
            (usage.keys, usage.bytes) == (keys as u64, bytes as u64),
            "{} keys, {} bytes",
            usage.keys,
            usage.bytes
        );
        Ok(())
    })
    .await
}

fn bytes_below(path: &Path) -> Result<u64> {
    match path.is_dir() {
        true => fs::read_dir(path)?.map(|entry| bytes_below(&entry?.path())).sum(),
        false => Ok(path.metadata()?.len()),
    }
}
