//! A restore while a leader is killed every few seconds. The long version restores 256 MiB.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use elastickv_tests::client::Consistency;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::large_data::LargeData;
use elastickv_tests::operator::admin_on_cluster;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{scale, test_slots};
use tokio::time::sleep;

use super::{ALL_THREE, YES, content, put, run_on, schedule, start_with_data_group, wait_until_covered};

const KILL_INTERVAL: Duration = Duration::from_secs(3);
const KEY: &str = "bulk/00000000";

/// Ends only with an error.
async fn kill_leaders(cluster: &Cluster, kills: &mut u32) -> Result<()> {
    let groups = [1, cluster.ranges().range_of(KEY).await?.group_id];
    for group in groups.into_iter().cycle() {
        sleep(KILL_INTERVAL).await;
        let leader = cluster.group_leader(group).await?;
        cluster.kill(&[leader])?;
        cluster.group_leader_among(group, &cluster.others(leader)).await?;
        cluster.start(leader)?;
        *kills += 1;
    }
    Ok(())
}

async fn wait_until_blocked(cluster: &Cluster) -> Result<()> {
    let client = cluster.nodes()[0].client().with_deadline(Duration::from_millis(500));
    let is_blocked = async || client.get(KEY.into(), Consistency::Linearizable).await.is_err();
    wait::until_true("the keys to be blocked", TIMEOUT, is_blocked).await
}

fn remove_data_objects(target: &Path) -> Result<()> {
    super::objects(target)?
        .iter()
        .filter(|path| path.parent().is_some_and(|dir| dir.ends_with("data")))
        .try_for_each(|path| Ok(fs::remove_file(path)?))
}

/// With `loses_target`, the kills begin when the keys are blocked, and the target then has no rows any more.
async fn restore_during_kills(config: ClusterConfig, loses_target: bool) -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start_with_data_group(config).await?;
    cluster.ranges().spread(&["b".into()], &[ALL_THREE]).await?;
    let target = cluster.scratch().join("backups");
    schedule(&cluster, &target, "").await?;
    let mib = scale::pick(32, 256);
    let data = LargeData::of_mib(mib);
    data.write(&cluster.nodes()[0]).await?;
    let at = wait_until_covered(&cluster).await?;
    run_on(&cluster, "backup schedule --off").await?;
    run_on(&cluster, &format!("kv delete-range --prefix bulk/ {YES}")).await?;
    put(&cluster, "bulk/added", "after the backup").await?;

    let restore = format!(
        "backup restore file://{} --prefix bulk/ --at {at} --rate {}MiB/s {YES}",
        target.display(),
        mib / 8
    );
    let mut kills = 0;
    let disturb = async {
        if loses_target {
            wait_until_blocked(&cluster).await?;
            remove_data_objects(&target)?;
        }
        kill_leaders(&cluster, &mut kills).await
    };
    let began = Instant::now();
    tokio::select! {
        restored = admin_on_cluster(&cluster, &restore) => drop(restored?.expect_status(0)?),
        failed = disturb => failed?,
    }
    let took = began.elapsed();
    cluster
        .nodes()
        .iter()
        .filter(|node| !node.is_running())
        .try_for_each(|node| cluster.start(node.index))?;
    cluster.settle(TIMEOUT).await?;
    data.check(&content(&cluster).await?)?;
    ensure!(kills >= 2, "the restore has met only {kills} kills");
    let logs = String::from_iter(cluster.nodes().iter().map(|node| node.process.log()));
    let blocked_ms = logs.split("blocked_ms=").nth(1).and_then(|rest| rest.split_whitespace().next());
    println!(
        "{mib} MiB were restored in {took:.0?}, with {kills} kills. The keys were blocked for {blocked_ms:?} ms."
    );

    let has_no_files = async || {
        let directories = cluster.nodes().iter().map(|node| node.data_dir.join("restore"));
        directories.into_iter().all(|dir| !dir.exists()).then_some(()).context("they still exist")
    };
    wait::until("the downloads to be removed", TIMEOUT, has_no_files).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_restore_finishes_while_a_leader_is_killed_every_few_seconds() -> Result<()> {
    restore_during_kills(ClusterConfig::for_ranges("restore-kills"), false).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn no_new_leader_downloads_while_the_keys_are_blocked() -> Result<()> {
    restore_during_kills(ClusterConfig::for_ranges("one-download"), true).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_a_download_on_the_leader_alone_is_lost_with_it() -> Result<()> {
    let config = ClusterConfig::for_ranges("lost-download").setting("testing-without", "durable-downloads");
    let error = format!("{:?}", restore_during_kills(config, true).await);
    ensure!(error.contains("BackupIncomplete"), "{error}");
    Ok(())
}
