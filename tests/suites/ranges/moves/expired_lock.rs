//! A move after a group has rolled back an expired lock.

use anyhow::{Result, ensure};
use elastickv_proto as pb;
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::wait::{self, TIMEOUT};

use super::{replica_sets, split_in_three};

/// The new group has a lower id than the old one, so its answer comes first. It has never seen the lock.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_commit_reports_the_rollback_although_the_key_has_moved() -> Result<()> {
    let cluster = ClusterConfig::for_ranges("expired-lock").start_with_learners(4).await?;
    let (client, [new, old]) =
        (cluster.node(cluster.leader(TIMEOUT).await?).client(), replica_sets(&cluster));
    split_in_three(&cluster).await?;
    cluster.ranges().move_key("b", &new).await?;
    cluster.ranges().move_key("c", &old).await?;
    let start_ts = client.begin().await?;
    let lock = pb::Kv { key: "c".into(), value: "v".into(), ..Default::default() };
    ensure!(client.lock(start_ts, 1, vec![lock]).await?.is_empty());
    wait::until("the lock to expire", TIMEOUT, || async {
        ensure!(cluster.sum_of_metric("elastickv_locked_keys").await? == 0, "the key is locked");
        Ok(())
    })
    .await?;
    cluster.ranges().move_key("c", &new).await?;
    let errors = client.commit_locked(start_ts, vec!["c".into()]).await?.errors;
    let reasons: Vec<_> = errors.into_iter().map(|error| error.reason).collect();
    ensure!(reasons == ["TransactionRolledBack"], "{reasons:?}");
    cluster.finish().await
}
