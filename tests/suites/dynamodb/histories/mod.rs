//! During faults, transactions, conditional writes and reads must be strictly serializable. No acknowledged item may be
//! lost, and the indexes must match the table.
//!
//! First the table is in one group, and it gets a second index. Then its ranges are spread over three groups, where
//! they keep splitting, merging and moving.

mod races;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::CONTROL_GROUP;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::dynamodb::histories::{HistoryClient, Method, table};
use elastickv_tests::endpoint::Endpoint;
use elastickv_tests::histories::recorder::Recorder;
use elastickv_tests::nemesis::{self, Churn, ChurnConfig, FaultKind, FaultRounds, KeyReplacement};
use elastickv_tests::summary::{InjectedFault, RequiredMinimums, RunSummary};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::workload::WorkloadProgress;
use elastickv_tests::{partitions, scale, test_slots};
use tokio::task::JoinSet;

const CLIENTS: u32 = 12;
const NODES: usize = 4;
const DATA_GROUPS: [[&str; 3]; 2] = [["n1", "n2", "n4"], ["n2", "n3", "n4"]];
/// Operations between two faults. With several groups, most operations cross groups and are much slower.
const ACKNOWLEDGED_IN_ONE_GROUP: u64 = 200;
const ACKNOWLEDGED_IN_SEVERAL_GROUPS: u64 = 30;
const FAULTS: [FaultKind; 5] = [
    FaultKind::KillLeader,
    FaultKind::DisconnectLeader,
    FaultKind::SuspendLeader,
    FaultKind::BlockMessagesToLeader,
    FaultKind::ResetLeaderConnections,
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn histories_are_strictly_serializable_during_faults_and_range_moves() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = ClusterConfig::for_ranges("dynamodb-histories").encrypted().with_dynamodb().with_links();
    let (cluster, seed) = (config.start_with_learners(NODES).await?, nemesis::seed());
    let keys = KeyReplacement::start(&cluster).await?;
    let nodes: Vec<Endpoint> = cluster.nodes().iter().map(|node| node.dynamodb_address.into()).collect();
    let node = &nodes[0];
    table::create(&mut cluster.nodes()[0].dynamodb()).await?;
    let datasets = partitions::datasets(&cluster.node(cluster.leader(TIMEOUT).await?).client()).await?;

    let recorder = Arc::new(Recorder::default());
    let client = |id| HistoryClient::new(id, seed, &nodes, Arc::clone(&recorder));
    let running: JoinSet<_> = (0..CLIENTS).map(|id| client(id).run()).collect();
    let run = FaultRun { cluster: &cluster, progress: &recorder.progress, seed, datasets };
    let mut injected = run.in_one_group().await.context("in one group")?;
    injected.extend(run.in_several_groups().await.context("in several groups")?);
    cluster.settle(TIMEOUT).await?;
    recorder.progress.stop();
    running.join_all().await;
    keys.finish(&cluster).await?;
    client(CLIENTS).read_all_lists(node).await?;

    let summary = RunSummary::of(&recorder.history().calls, &injected);
    let committed_appends = recorder.history().committed_appends.clone();
    println!("{summary}\ncommitted appends: {committed_appends:?}");
    let findings = recorder.check();
    ensure!(findings.is_clean(), "{findings}");
    ensure!(committed_appends.len() == Method::ALL.len(), "a method has never succeeded");
    summary.require(&RequiredMinimums {
        effective_failures: injected.len(),
        acknowledged: injected.len() * ACKNOWLEDGED_IN_SEVERAL_GROUPS as usize,
        acknowledged_share: 40.0,
        overlapping_share: 0.5,
    })?;
    table::check_indexes(node).await?;
    cluster.check_group_digests().await?;
    cluster.finish().await
}

#[derive(Debug)]
struct FaultRun<'a> {
    cluster: &'a Cluster,
    progress: &'a WorkloadProgress,
    seed: u64,
    /// The table and its first index.
    datasets: BTreeSet<Bytes>,
}

impl FaultRun<'_> {
    async fn in_one_group(&self) -> Result<Vec<InjectedFault>> {
        let faults = self.faults(&[FaultKind::SuspendLeader], ACKNOWLEDGED_IN_ONE_GROUP);
        let mut injected = faults.run(self.cluster, self.progress).await?;
        self.progress.wait_for_acknowledged(ACKNOWLEDGED_IN_ONE_GROUP, TIMEOUT).await?;

        // The leader dies right after it has accepted the index. Usually, the next leader has to complete the backfill.
        let leader = self.cluster.leader(TIMEOUT).await?;
        table::add_second_index(&self.cluster.node(leader).dynamodb_address.into()).await?;
        let begun = Instant::now();
        let hits = self.cluster.kill(&[leader])?;
        self.cluster.start(leader)?;
        self.cluster.settle(TIMEOUT).await?;
        let what = "KillLeader after UpdateTable".to_owned();
        injected.push(InjectedFault { what, hits, begun, ended: Instant::now() });
        Ok(injected)
    }

    async fn in_several_groups(&self) -> Result<Vec<InjectedFault>> {
        let groups = self.spread_table().await?;
        let destinations = DATA_GROUPS.map(|nodes| nodes.map(String::from).to_vec()).to_vec();
        let split_keys = self.parts(8);
        let config = ChurnConfig { seed: self.seed, split_keys, destinations };
        let churn = Churn::start(self.cluster.ranges(), config);
        let faults = self
            .faults(&[FaultKind::KillLeader, FaultKind::DisconnectLeader], ACKNOWLEDGED_IN_SEVERAL_GROUPS);
        let injected = faults.run_on_groups(self.cluster, self.progress, &groups).await?;
        churn.wait_for(scale::pick(1, 10), TIMEOUT).await?;
        println!("{:?}", churn.finish().await);
        Ok(injected)
    }

    /// Moves parts of the table and of its index to each data group. Returns all groups. The control group is first.
    async fn spread_table(&self) -> Result<Vec<u64>> {
        self.cluster.ranges().pause().await?;
        let targets: [&[_]; 3] = [&[], &DATA_GROUPS[0], &DATA_GROUPS[1]];
        let groups =
            [vec![CONTROL_GROUP], self.cluster.ranges().spread(&self.parts(3), &targets).await?].concat();
        wait::until("a commit across groups", TIMEOUT, || async {
            ensure!(self.cluster.sum_of_metric("elastickv_cross_group_commits").await? > 0, "there is none");
            Ok(groups.clone())
        })
        .await
    }

    fn parts(&self, parts: usize) -> Vec<Bytes> {
        self.datasets.iter().flat_map(|dataset| partitions::dataset_parts(dataset, parts)).collect()
    }

    /// The short run injects each of these faults once. The long run injects all kinds five times.
    fn faults(&self, short_run: &[FaultKind], acknowledged_between: u64) -> FaultRounds {
        let (rounds, kinds) = scale::pick((short_run.len(), short_run), (5 * FAULTS.len(), &FAULTS));
        FaultRounds { rounds, seed: self.seed, acknowledged_between, faults: kinds.to_vec() }
    }
}
