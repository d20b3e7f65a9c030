//! Histories of real processes, while leaders fail, keys are replaced and ranges move. The controls are in the simulation.

use anyhow::{Result, ensure};
use elastickv_tests::client::CONTROL_GROUP;
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::endpoint::Endpoint;
use elastickv_tests::nemesis::{self, Churn, ChurnConfig, FaultKind, FaultRounds, KeyReplacement};
use elastickv_tests::s3::histories::{BUCKET, ObjectClients, check_chunks};
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::{partitions, scale, test_slots};

const DATA_GROUPS: [[&str; 3]; 2] = [["n1", "n2", "n4"], ["n2", "n3", "n4"]];

/// With `ELASTICKV_SCALE=full`, the run has 24 faults.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn each_key_is_linearizable_in_writes_deletes_and_listings_during_faults() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = ClusterConfig::for_ranges("s3-histories").setting("gc-retention", "10s");
    let cluster = config.encrypted().with_s3().with_links().start_with_learners(4).await?;
    let (keys, seed) = (KeyReplacement::start(&cluster).await?, nemesis::seed());
    let nodes: Vec<Endpoint> = cluster.nodes().iter().map(|node| node.s3_address.into()).collect();
    cluster.nodes()[0].s3().run(&format!("PUT /{BUCKET}"), "").await?;
    let buckets = partitions::buckets(&cluster.node(cluster.leader(TIMEOUT).await?).client()).await?;
    cluster.ranges().pause().await?;
    let groups = cluster.ranges().spread(&partitions::bucket_parts(&buckets, 2), &DATA_GROUPS).await?;

    let clients = ObjectClients::start(&nodes, 8, seed);
    let destinations = DATA_GROUPS.map(|nodes| nodes.map(String::from).to_vec()).to_vec();
    let churn = ChurnConfig { seed, split_keys: partitions::bucket_parts(&buckets, 8), destinations };
    let churn = Churn::start(cluster.ranges(), churn);
    let faults = vec![FaultKind::KillLeader, FaultKind::DisconnectLeader, FaultKind::SuspendLeader];
    let faults = FaultRounds { rounds: scale::pick(3, 24), seed, acknowledged_between: 100, faults };
    let groups = [groups, vec![CONTROL_GROUP]].concat();
    let injected = faults.run_on_groups(&cluster, &clients.recorder.calls.progress, &groups).await?;
    churn.wait_for(scale::pick(1, 10), TIMEOUT).await?;
    let churn = churn.finish().await;
    cluster.settle(TIMEOUT).await?;
    let counts = clients.finish().await?;
    keys.finish(&cluster).await?;
    let chunks = check_chunks(&cluster.nodes()[0].client(), TIMEOUT * 2).await?;
    println!(
        "{counts:?}, {} faults, {churn:?}; all {chunks} remaining chunks belong to objects",
        injected.len()
    );
    ensure!(counts.iter().all(|(_, count)| *count > 0), "the run is too short");
    cluster.check_group_digests().await?;
    cluster.finish().await
}
