//! Histories of real processes, while leaders fail, keys are replaced and shards move. The controls are in the simulation.

use anyhow::{Result, ensure};
use elastickv_tests::client::CONTROL_GROUP;
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::endpoint::Endpoint;
use elastickv_tests::nemesis::{self, Churn, ChurnConfig, FaultKind, FaultRounds, KeyReplacement};
use elastickv_tests::sqs::histories::{QueueClients, create_queues};
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::{partitions, scale, test_slots};

const DATA_GROUPS: [[&str; 3]; 2] = [["n1", "n2", "n4"], ["n2", "n3", "n4"]];

/// With `ELASTICKV_SCALE=full`, the run has 24 faults.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn no_message_is_lost_repeated_early_or_out_of_order_during_faults() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = ClusterConfig::for_ranges("sqs-histories").encrypted().with_sqs().with_links();
    let (cluster, seed) = (config.start_with_learners(4).await?, nemesis::seed());
    let keys = KeyReplacement::start(&cluster).await?;
    let nodes: Vec<Endpoint> = cluster.nodes().iter().map(|node| node.sqs_address.into()).collect();
    create_queues(&nodes[0]).await?;
    let queues = partitions::queues(&cluster.node(cluster.leader(TIMEOUT).await?).client()).await?;
    cluster.ranges().pause().await?;
    let groups = cluster.ranges().spread(&partitions::queue_parts(&queues, 2), &DATA_GROUPS).await?;

    let clients = QueueClients::start(&nodes, 12, seed);
    let destinations = DATA_GROUPS.map(|nodes| nodes.map(String::from).to_vec()).to_vec();
    let churn = ChurnConfig { seed, split_keys: partitions::queue_parts(&queues, 8), destinations };
    let churn = Churn::start(cluster.ranges(), churn);
    let faults = vec![FaultKind::KillLeader, FaultKind::DisconnectLeader, FaultKind::SuspendLeader];
    let faults = FaultRounds { rounds: scale::pick(3, 24), seed, acknowledged_between: 100, faults };
    let injected = faults
        .run_on_groups(&cluster, &clients.recorder.progress, &[groups, vec![CONTROL_GROUP]].concat())
        .await?;
    churn.wait_for(scale::pick(1, 10), TIMEOUT).await?;
    let churn = churn.finish().await;
    cluster.settle(TIMEOUT).await?;
    let counts = clients.finish().await?;
    println!("{counts:?}, {} faults, {churn:?}", injected.len());
    ensure!(counts.iter().all(|(_, count)| *count > 0), "the run is too short");
    keys.finish(&cluster).await?;
    cluster.check_group_digests().await?;
    cluster.finish().await
}
