//! A move that fails, and succeeds after garbage collection has passed the first attempt.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::{self as pb, v1};
use elastickv_tests::client::Consistency;
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};

use super::{idempotent_commit, mutation, replica_sets, split_in_three};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_lock_prevents_a_move_and_the_rows_of_that_attempt_do_not_come_back() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = ClusterConfig::for_ranges("move-again").setting("gc-retention", "1s").start().await?;
    let client = cluster.node(cluster.leader(TIMEOUT).await?).client();
    let (deleted, locked, value) = (Bytes::from("b/deleted"), Bytes::from("b/locked"), Bytes::from("v"));
    split_in_three(&cluster).await?;
    let put = idempotent_commit(vec![mutation(deleted.clone(), Some(value.clone()))]);
    client.commit(put.clone()).await?;
    let start_ts = client.begin().await?;
    let lock = pb::Kv { key: locked.clone(), value: value.clone(), ..Default::default() };
    ensure!(client.lock(start_ts, 60_000, vec![lock]).await?.is_empty());

    let [nodes, _] = replica_sets(&cluster);
    let request = v1::MoveRangeRequest {
        range_id: cluster.ranges().range_of("b").await?.range_id,
        nodes: nodes.iter().map(|name| name.to_string()).collect(),
        group_id: 0,
    };
    let refusal = client.ranges().move_range(request).await.err().context("a locked range has moved")?;
    ensure!(refusal.message().contains("unfinished transaction"), "{refusal}");
    ensure!(client.commit_locked(start_ts, vec![locked.clone()]).await?.success);

    // The second attempt copies no tombstone, and cannot tell which keys the first request has written.
    let deleted_at = client.commit(idempotent_commit(vec![mutation(deleted, None)])).await?.commit_ts;
    // The watermark of an idle group can stop exactly at its last write. That is enough to collect the tombstone.
    wait::until("the watermark to reach the deletion", TIMEOUT, || async {
        let error =
            client.read(deleted_at - 1, vec![locked.clone()]).await.err().context("it is readable")?;
        ensure!(error.reason == "ReadTimestampCompacted", "{error}");
        Ok(())
    })
    .await?;
    cluster.ranges().move_key("b", &nodes).await?;
    ensure!(client.commit(put).await?.already_applied, "a retry took effect");
    ensure!(client.scan_all(Consistency::Linearizable).await? == [(locked, value)]);
    cluster.finish().await
}
