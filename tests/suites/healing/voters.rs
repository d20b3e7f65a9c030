//! The voters stay complete and spread. A cut link is no outage, and a queue avoids a dead group.

use anyhow::{Result, ensure};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::links::LinkState;
use elastickv_tests::operator::admin_on_cluster;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{partitions, test_slots};
use serde_json::json;

use super::{Layout, YES, prepare, run_on, wait_until_healthy, write};

/// The zones of the nodes are a, a, b and c. n4 joins as a learner.
async fn start_in_zones(config: ClusterConfig, layout: Layout) -> Result<Cluster> {
    let mut cluster = config.encrypted().prepare().await?;
    for (node, zone) in cluster.nodes().iter().zip(["a", "a", "b"]) {
        node.process.change(|config| config.arguments.push(format!("--locality=zone={zone}").into()));
    }
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    prepare(&cluster, layout).await?;
    ensure!(run_on(&cluster, "doctor").await?.to_string().contains("too many voters are in zone=a"));
    cluster.join_node(&["--locality=zone=c"]).await?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn voters_spread_over_the_zones_and_a_learner_replaces_a_removed_one() -> Result<()> {
    for layout in [Layout::OneGroup, Layout::DataGroups] {
        let _slot = test_slots::acquire().await?;
        let cluster = start_in_zones(ClusterConfig::for_ranges("zones"), layout).await?;
        run_on(&cluster, "cluster wait --for member=n4:voter --for healthy").await?;
        ensure!(run_on(&cluster, "cluster status").await?["voters"] == 3);
        ensure!(!run_on(&cluster, "doctor").await?.to_string().contains("too many voters"));

        run_on(&cluster, &format!("cluster remove n3 {YES}")).await?;
        cluster.kill(&[cluster.named("n3")?.index])?;
        run_on(&cluster, "cluster wait --for member=n1:voter --for member=n2:voter --for ready").await?;
        cluster.kill(&[cluster.named("n1")?.index])?;
        write(cluster.named("n4")?, 0..3, |_| 10).await?;
        cluster.abandon();
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_without_upkeep_a_learner_in_a_new_zone_gets_no_vote() -> Result<()> {
    let config = ClusterConfig::for_ranges("no-upkeep").setting("testing-without", "voter-upkeep");
    let cluster = start_in_zones(config, Layout::OneGroup).await?;
    let waited = admin_on_cluster(&cluster, "cluster wait --for member=n4:voter --deadline 15s").await?;
    ensure!(waited.document.to_string().contains("n4 is a learner"), "{}", waited.document);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_cut_link_between_two_leaders_is_not_reported_as_an_outage() -> Result<()> {
    let cluster = ClusterConfig::for_ranges("cut-leaders").encrypted().with_links().start().await?;
    prepare(&cluster, Layout::DataGroups).await?;
    let data_leader = cluster.group_leader(cluster.ranges().range_of("2").await?.group_id).await?;
    let other = cluster.others(data_leader)[0];
    run_on(&cluster, &format!("cluster transfer-leader {}", cluster.node(other).name)).await?;
    cluster.links()?.set_between(&[data_leader], &[other], LinkState::Reset);
    let report = wait::until("doctor to find the link", TIMEOUT, || async {
        let report = admin_on_cluster(&cluster, "doctor").await?.document.to_string();
        ensure!(report.contains("LinkCut") && report.contains("RangesUn"), "{report}");
        Ok(report)
    })
    .await?;
    ensure!(!report.contains("RangesUnavailable") && !report.contains("recover"), "{report}");
    cluster.links()?.heal();
    wait_until_healthy(&cluster).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_standard_queue_avoids_the_shards_of_a_dead_group() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster =
        ClusterConfig::for_ranges("dead-shards").encrypted().with_sqs().start_with_learners(5).await?;
    cluster.encrypt().await?;
    cluster.nodes()[0].sqs().create("jobs", json!({})).await?;
    cluster.nodes()[0].sqs().send("jobs", "first").await?;
    let queues = partitions::queues(&cluster.node(cluster.leader(TIMEOUT).await?).client()).await?;
    cluster.ranges().pause().await?;
    let parts = partitions::queue_parts(&queues, 4);
    cluster
        .ranges()
        .spread(&[parts[1].clone(), parts[3].clone()], &[["n3", "n4", "n5"], ["n1", "n2", "n3"]])
        .await?;
    cluster.kill(&cluster.node_indexes()[3..])?;
    // n3 has a replica of the dead group, and n1 has none.
    for name in ["n1", "n3"] {
        let mut failures = 0;
        for _ in 0..40 {
            failures += u32::from(cluster.named(name)?.sqs().send("jobs", "later").await.is_err());
        }
        ensure!(
            failures <= 1,
            "{failures} sends have failed on {name}; only the one that finds the failure may"
        );
    }
    cluster.abandon();
    Ok(())
}
