//! The commands and errors that concern ranges. They have their own cluster, because they cannot be undone.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::links::{LinkState, NodeIndex};
use elastickv_tests::transcripts::{self, Operator};
use elastickv_tests::wait::TIMEOUT;

use super::{YES, finish, wait_for_json};

const FIRST: NodeIndex = NodeIndex(0);
const THIRD: NodeIndex = NodeIndex(2);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn range_commands_and_errors_match_their_transcripts() -> Result<()> {
    // The output contains the leader's name. A long timeout prevents unwanted elections on a busy machine.
    let config =
        ClusterConfig::on_tmpfs("ranges").with_fault_points().election_timeout(Duration::from_secs(3));
    let cluster = config.setting("request-timeout", "2s").start().await?;
    cluster.transfer_leadership(FIRST, TIMEOUT).await?;
    let mut operator = Operator::of(&cluster)?;
    operator.run_successfully("kv put user/zoe blue")?;
    operator.record("cluster rebalance --dry-run", 0)?;
    unfinished_upgrade(&mut operator, &cluster).await?;
    splits_and_merges(&mut operator)?;
    failed_move(&mut operator, &cluster).await?;
    moved_range(&mut operator).await?;
    frozen_range(&mut operator, &cluster).await?;
    lost_replica(&mut operator, &cluster).await?;
    placement(&mut operator, &cluster).await?;
    let is_new = |line: &str| line.starts_with("range ") || line.starts_with("cluster rebalance");
    let commands: Vec<_> = operator.recorded().iter().filter(|run| is_new(&run.line)).cloned().collect();
    finish(&operator, cluster).await?;
    transcripts::compare_commands(&commands)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: slow"]
async fn doctor_names_a_cut_link() -> Result<()> {
    let config = ClusterConfig::on_tmpfs("cut-link").with_links().election_timeout(Duration::from_secs(3));
    let cluster = config.start().await?;
    cluster.transfer_leadership(FIRST, TIMEOUT).await?;
    cluster.move_all_keys_to(cluster.node(FIRST)).await?;
    cluster.links()?.set_between(&[NodeIndex(1)], &[THIRD], LinkState::Reset);
    let mut operator = Operator::of(&cluster)?;
    wait_for_json(&operator, "both members to notice", "doctor", |document| {
        document["data"]["findings"].to_string().matches("cannot reach n").count() == 2
    })
    .await?;
    operator.expect_error("EK-2112", "doctor", 0)?;
    finish(&operator, cluster).await
}

async fn unfinished_upgrade(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    cluster.kill(&[THIRD])?;
    cluster
        .node(THIRD)
        .process
        .change(|config| config.arguments.push("--testing-cluster-versions=1-2".into()));
    cluster.start(THIRD)?;
    cluster.settle(TIMEOUT).await?;
    operator.expect_error("EK-1231", &format!("cluster finalize-upgrade {YES}"), 3)?;
    operator.advice("EK-1231").shows("n3");
    Ok(())
}

fn splits_and_merges(operator: &mut Operator) -> Result<()> {
    operator.record_text("range split order/ stock/ user/", 0)?;
    operator.record_json("range split order/", 0)?;
    operator.expect_error("EK-2101", "range show 99", 2)?;
    operator.advice("EK-2101").shows("user/");
    operator.expect_error("EK-2102", "range merge 1 1", 3)?;
    operator.advice("EK-2102").shows("order/");
    operator.record("range merge --key stock/", 0).map(drop)
}

async fn failed_move(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    cluster.kill(&[THIRD])?;
    operator.expect_error("EK-2106", &format!("range move --key user/ --to n3 {YES}"), 3)?;
    operator.advice("EK-2106").shows("n3");
    cluster.start(THIRD)?;
    cluster.settle(TIMEOUT).await.map(drop)
}

/// Afterwards, the keys from `user/` on are in group 2, whose only replica is on n3.
async fn moved_range(operator: &mut Operator) -> Result<()> {
    operator.record(&format!("range move --key user/ --to n3 {YES}"), 0)?;
    wait_for_json(operator, "the ranges to be measured", "cluster status", |document| {
        document["data"]["placement"]["unmeasured_ranges"] == "0"
    })
    .await?;
    let listed = operator.record("range list", 0)?;
    ensure!(
        listed["data"]["ranges"][2]["group_id"] == "2" && listed["data"]["total_ranges"] == "3",
        "{listed}"
    );
    operator.record("range show --key user/zoe", 0)?;
    operator.expect_error("EK-2111", "doctor", 0).map(drop)
}

/// A move stops just before the new group takes over.
async fn frozen_range(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    let points = &cluster.node(FIRST).fault_points;
    points.pause_at("range-frozen", 1)?;
    let mut moving = operator.command(&format!("range move --key order/ --to n1 {YES}"), &[]).spawn()?;
    points.wait_for_pause("range-frozen", 1, TIMEOUT).await?;
    let line = format!("--endpoint {} kv get order/1 --deadline 3s", cluster.node(FIRST).address);
    operator.expect_error_concurrently("EK-2105", &line, 11)?;
    operator.advice("EK-2105").shows("move range 2");
    points.release("range-frozen")?;
    ensure!(moving.wait()?.success(), "the move failed");
    Ok(())
}

/// n3 is down, and then returns without its replica of group 2.
async fn lost_replica(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    ensure!(cluster.terminate(THIRD).await?.success());
    for request in ["get user/zoe", "put user/zoe blue"] {
        let error = operator.run_json(&format!("kv {request} --deadline 3s"))?["error"].to_string();
        ensure!(error.contains("the key is in range") && error.contains("group 2 has no leader"), "{error}");
    }
    let directory = &cluster.node(THIRD).data_dir;
    let replica = directory.join("groups/2");
    let aside = cluster.scratch().join("replica");
    fs::rename(&replica, &aside)?;
    cluster.start(THIRD)?;
    wait_for_warnings(operator, &["EK-2108", "EK-2110"]).await?;
    operator.expect_error("EK-2108", "doctor", 9)?;
    operator.advice("EK-2108").shows("group 2");
    operator.expect_error("EK-2110", "cluster status", 0)?;
    ensure!(cluster.terminate(THIRD).await?.success());
    fs::rename(&aside, &replica)?;
    cluster.start(THIRD)?;
    wait_for_warnings(operator, &[]).await
}

/// Placement gives each data group two more replicas.
async fn placement(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    operator.record_text("cluster rebalance --replicas 3 --resume", 0)?;
    operator.expect_error("EK-2103", "cluster drain n3", 3)?;
    operator.advice("EK-2103").shows("n3");
    operator.run_successfully("cluster undrain n3")?;
    let compared = operator.run_json("cluster digest")?;
    let replicas = compared["data"]["members"].as_array().into_iter().flatten();
    ensure!(compared["ok"] == true && replicas.filter(|row| row["keys"] == "1").count() == 3, "{compared}");
    ensure!(cluster.terminate(THIRD).await?.success());
    wait_for_warnings(operator, &["EK-1203", "EK-2109"]).await?;
    operator.expect_error("EK-2109", "doctor", 9)?;
    operator.advice("EK-2109").explained().shows("user/");
    operator.expect_error("EK-2107", "cluster rebalance --no-wait", 8)?;
    cluster.start(THIRD)?;
    operator.advice("EK-2107").resolves();
    operator.run_successfully("cluster wait --for healthy")?;
    broken_replica(operator, cluster).await
}

/// n3 returns without its replica of group 2, which has two other replicas now.
async fn broken_replica(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    operator.run_successfully("cluster rebalance --pause")?;
    operator.advice("EK-2111").printed_by("doctor").resolves();
    ensure!(cluster.terminate(THIRD).await?.success());
    fs::remove_dir_all(cluster.node(THIRD).data_dir.join("groups/2"))?;
    cluster.start(THIRD)?;
    wait_for_json(operator, "the broken replica", "doctor", |document| {
        document.to_string().contains("EK-2110")
    })
    .await?;
    // By default, the cluster waits for minutes before it replaces a replica.
    let without_delay = "rebalance --dead-after 10s";
    operator.advice("EK-2110").printed_by("doctor").with("rebalance", without_delay).resolves_soon().await;
    Ok(())
}

async fn wait_for_warnings(operator: &Operator, codes: &[&str]) -> Result<()> {
    wait_for_json(operator, "the warnings to change", "cluster status", |document| {
        let warnings = document["warnings"].as_array().into_iter().flatten();
        warnings.map(|warning| &warning["code"]).eq(codes)
    })
    .await
}
