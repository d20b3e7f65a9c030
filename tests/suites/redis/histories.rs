//! During faults, Redis commands, transactions and scripts must be strictly serializable. First all keys are in one
//! group. Then they are spread over three groups, where their ranges keep splitting, merging and moving.

use anyhow::{Result, ensure};
use elastickv_tests::client::CONTROL_GROUP;
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::nemesis::{self, Churn, ChurnConfig, FaultKind, FaultRounds, KeyReplacement};
use elastickv_tests::redis::histories::{Method, RedisClients};
use elastickv_tests::summary::{RequiredMinimums, RunSummary};
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::{partitions, scale, test_slots};

const CLIENTS: u32 = 8;
const DATA_GROUPS: [&[&str]; 2] = [&["n1", "n2", "n4"], &["n2", "n3", "n4"]];
const FAULTS: [FaultKind; 5] = [
    FaultKind::KillLeader,
    FaultKind::DisconnectLeader,
    FaultKind::SuspendLeader,
    FaultKind::BlockMessagesToLeader,
    FaultKind::ResetLeaderConnections,
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn histories_are_strictly_serializable_during_faults() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = ClusterConfig::for_ranges("redis-histories").encrypted().with_redis().with_links();
    let (cluster, seed) = (config.start_with_learners(4).await?, nemesis::seed());
    let keys = KeyReplacement::start(&cluster).await?;
    let nodes = cluster.nodes().iter().map(|node| node.redis_address.into()).collect();
    let clients = RedisClients::start(nodes, CLIENTS, seed);
    let recorder = clients.recorder.clone();
    let faults =
        |rounds, kinds: &[_]| FaultRounds { rounds, seed, acknowledged_between: 200, faults: kinds.to_vec() };
    let in_one_group = scale::pick(faults(2, &FAULTS[2..]), faults(25, &FAULTS));
    let mut injected = in_one_group.run(&cluster, &recorder.progress).await?;

    cluster.ranges().pause().await?;
    let mut groups = cluster.ranges().spread(&partitions::redis_parts(3)[1..], &DATA_GROUPS).await?;
    groups.push(CONTROL_GROUP);
    let destinations = DATA_GROUPS.map(|nodes| nodes.iter().map(ToString::to_string).collect()).to_vec();
    let churn = ChurnConfig { seed, split_keys: partitions::redis_parts(16), destinations };
    let churn = Churn::start(cluster.ranges(), churn);
    let in_several_groups = scale::pick(faults(2, &FAULTS[..2]), faults(25, &FAULTS));
    injected.extend(in_several_groups.run_on_groups(&cluster, &recorder.progress, &groups).await?);
    churn.wait_for(scale::pick(1, 10), TIMEOUT).await?;
    println!("{:?}", churn.finish().await);
    cluster.settle(TIMEOUT).await?;

    clients.finish().await?;
    keys.finish(&cluster).await?;
    let summary = RunSummary::of(&recorder.history().calls, &injected);
    let committed_appends = recorder.history().committed_appends.clone();
    println!("{summary}\ncommitted appends: {committed_appends:?}");
    ensure!(committed_appends.len() == Method::ALL.len(), "a method has never succeeded");
    summary.require(&RequiredMinimums {
        effective_failures: injected.len(),
        acknowledged: injected.len() * 200,
        acknowledged_share: 50.0,
        overlapping_share: 0.5,
    })?;
    cluster.check_group_digests().await?;
    cluster.finish().await
}
