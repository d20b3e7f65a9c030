//! A rolling upgrade of an encrypted cluster with a data group. A flag of the server stands in for the other builds.

use anyhow::{Context, Result, ensure};
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};

use super::CLUSTER;
use super::node_control::NodeControl;
use crate::keys::admin::admin;
use crate::keys::common::{
    EXIT_START_REFUSED, leader_client, put, refused_start, replace_flags, start_and_settle, stop,
};

const CONFIRM: &str = "--yes --expect-cluster test";
const FLAG: &str = "--testing-cluster-versions";
const REFUSED: &str = "ClusterVersionUnsupported";
const THIRD: NodeIndex = NodeIndex(2);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn an_upgrade_can_be_rolled_back_until_it_is_finalized() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let mut cluster = ClusterConfig::on_tmpfs("upgrade").encrypted().start().await?;
    for step in ["enable-storage-envelope", "enable-raft-envelope"] {
        admin(&cluster, &format!("encryption {step} {CONFIRM}"), 0).await?;
    }
    put(&cluster, "a", "in the control group").await?;
    put(&cluster, "z", "in a data group").await?;
    cluster.ranges().split(&["m"]).await?;
    cluster.ranges().move_key("z", &["n1", "n2", "n3"]).await?;

    upgrade_and_finalize(&cluster).await?;
    check_new_members(&mut cluster).await?;
    let pairs = leader_client(&cluster).await?.scan_all(Linearizable).await?.len();
    ensure!(pairs == 3, "{pairs} pairs are left");
    cluster.finish().await
}

/// The node runs a build with these cluster versions from its next start.
fn install(node: &Node, versions: &str) {
    replace_flags(&node.process, &[FLAG], vec![format!("{FLAG}={versions}").into()]);
}

async fn check_blocked_by(cluster: &Cluster, reason: &str) -> Result<()> {
    let error = admin(cluster, &format!("cluster finalize-upgrade {CONFIRM}"), 3).await?["error"].take();
    ensure!(error["code"] == "EK-1231" && error.to_string().contains(reason), "{error}");
    Ok(())
}

async fn upgrade_and_finalize(cluster: &Cluster) -> Result<()> {
    let (control, third) = (NodeControl::on(cluster)?, cluster.node(THIRD));
    cluster.nodes().iter().for_each(|node| install(node, "1-2"));
    let output = control.run("rolling-upgrade.sh", &[CLUSTER], 0).await?;
    ensure!(output.contains("finalize-upgrade"), "{output}");
    put(cluster, "y", "written by the new build").await?;

    stop(cluster, THIRD).await?;
    cluster.settle(TIMEOUT).await?;
    check_blocked_by(cluster, "n3: no answer").await?;
    install(third, "2-3");
    refused_start(&third.process, EXIT_START_REFUSED, REFUSED).await.context("a version was skipped")?;
    install(third, "1-1");
    start_and_settle(cluster, THIRD).await.context("the rollback")?;
    check_blocked_by(cluster, "does not support cluster version 2").await?;
    stop(cluster, THIRD).await?;
    install(third, "1-2");
    start_and_settle(cluster, THIRD).await?;

    for unchanged in [false, true] {
        let report = admin(cluster, &format!("cluster finalize-upgrade {CONFIRM}"), 0).await?["data"].take();
        ensure!(report["cluster_version"] == 2 && report["unchanged"] == unchanged, "{report}");
    }
    wait_for_raised_version(third).await?;
    stop(cluster, THIRD).await?;
    install(third, "1-1");
    refused_start(&third.process, EXIT_START_REFUSED, REFUSED).await.context("a late rollback")?;
    install(third, "2-3");
    start_and_settle(cluster, THIRD).await.map(drop)
}

async fn wait_for_raised_version(node: &Node) -> Result<()> {
    wait::until(&format!("{} to know version 2", node.name), TIMEOUT, || async {
        ensure!(node.client().describe().await?.cluster_version == 2);
        Ok(())
    })
    .await
}

/// A new member learns the version from a snapshot.
async fn check_new_members(cluster: &mut Cluster) -> Result<()> {
    let index = cluster.add_joining_node().await?;
    let node = cluster.node(index);
    let add = format!("cluster add {}={} --no-wait", node.name, node.address);
    cluster.start(index)?;
    cluster.wait_for_answer(index, TIMEOUT).await?;
    let refused = admin(cluster, &add, 3).await?;
    ensure!(refused["error"]["code"] == "EK-1231", "{refused}");
    cluster.kill(&[index])?;
    install(node, "2-3");
    cluster.start(index)?;
    cluster.wait_for_answer(index, TIMEOUT).await?;
    admin(cluster, &add, 0).await?;
    wait_for_raised_version(node).await
}
