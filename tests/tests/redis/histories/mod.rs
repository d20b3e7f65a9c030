//! During faults, Redis commands, transactions and scripts must be strictly serializable. This includes their order
//! relative to gRPC clients that use the same strings.

mod client;
mod lists;
mod registers;

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use elastickv_check::Anomaly::{DivergedLists, LostAppend};
use elastickv_check::Findings;
use elastickv_tests::cluster::Cluster;
use elastickv_tests::histories::recorder::Recorder;
use elastickv_tests::nemesis::{self, FaultKind, FaultRounds, KeyReplacement};
use elastickv_tests::summary::{RequiredMinimums, RunSummary};
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::{scale, test_slots};
use tokio::task::JoinSet;

use crate::redis::common::config;
use client::HistoryClient;
use lists::Method;

const CLIENTS: u32 = 12;
const FAULTS: [FaultKind; 5] = [
    FaultKind::KillLeader,
    FaultKind::SuspendLeader,
    FaultKind::DisconnectLeader,
    FaultKind::BlockMessagesToLeader,
    FaultKind::ResetLeaderConnections,
];

#[tokio::test(flavor = "multi_thread")]
async fn histories_are_strictly_serializable_during_faults() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let (seed, rounds, acknowledged_between) = (nemesis::seed(), scale::pick(5, 50), 300);
    let cluster = config("redis-histories").encrypted().with_links().start().await?;
    let keys = KeyReplacement::start(&cluster).await?;
    let clients = Clients::start(&cluster, seed);
    let progress = &clients.shared.progress;
    let faults = FaultRounds { rounds, seed, acknowledged_between, faults: FAULTS.to_vec() };
    let injected = faults.run(&cluster, progress).await?;
    for index in cluster.node_indexes() {
        cluster.transfer_leadership(index, TIMEOUT).await?;
        progress.wait_for_acknowledged(100, TIMEOUT).await?;
    }
    cluster.settle(TIMEOUT).await?;

    let recorder = Arc::clone(&clients.shared);
    let findings = clients.finish().await?;
    keys.finish(&cluster).await?;
    let summary = RunSummary::of(&recorder.history().calls, &injected);
    let committed_appends = recorder.history().committed_appends.clone();
    println!("{summary}\ncommitted appends: {committed_appends:?}");
    ensure!(findings.is_clean(), "{findings}");
    ensure!(committed_appends.len() == Method::ALL.len(), "a method has never succeeded");
    summary.require(&RequiredMinimums {
        effective_failures: rounds,
        acknowledged: rounds * acknowledged_between as usize,
        acknowledged_share: 50.0,
        overlapping_share: 1.0,
    })?;
    cluster.check_digests().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "second tier: slow"]
async fn control_without_read_validation_updates_of_grpc_clients_are_lost() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = config("no-local-read-sets").nodes(1).setting("testing-without", "local-read-sets");
    let cluster = config.start().await?;
    let clients = Clients::start(&cluster, nemesis::seed());
    clients.shared.progress.wait_for_acknowledged(2_000, TIMEOUT).await?;
    let findings = clients.finish().await?;
    let is_found = findings.has(LostAppend) || findings.has(DivergedLists);
    ensure!(is_found, "the control has lost no update, so the normal run proves nothing");
    cluster.finish().await
}

#[derive(Debug)]
struct Clients {
    shared: Arc<Recorder<Method>>,
    running: JoinSet<HistoryClient>,
}

impl Clients {
    fn start(cluster: &Cluster, seed: u64) -> Self {
        let shared = Arc::default();
        let running =
            (0..CLIENTS).map(|id| HistoryClient::new(id, seed, cluster, Arc::clone(&shared)).run()).collect();
        Self { shared, running }
    }

    /// Stop the clients, read all lists once more, and check the history.
    async fn finish(self) -> Result<Findings> {
        self.shared.progress.stop();
        let mut reader = self.running.join_all().await.pop().context("there is no client")?;
        reader.read_all_lists().await?;
        Ok(self.shared.check())
    }
}
