//! A run of clients during faults, and the checks that all runs share.

use std::sync::LazyLock;

use anyhow::{Context, Result, ensure};
use elastickv_check::{Anomaly, Findings};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::histories::{HistoryClients, HistoryConfig, HistoryRecord};
use elastickv_tests::nemesis::{self, FaultRounds, KeyReplacement};
use elastickv_tests::summary::{RequiredMinimums, RunSummary};
use elastickv_tests::wait::TIMEOUT;

/// Each run and its control run use the same seed.
pub static SEED: LazyLock<u64> = LazyLock::new(nemesis::seed);

pub struct HistoryRun {
    pub cluster: Cluster,
    pub record: HistoryRecord,
    pub summary: RunSummary,
    faults: FaultRounds,
    findings: Findings,
}

impl HistoryRun {
    /// If the cluster has a KEK, it is encrypted, and its DEKs are replaced during the faults.
    pub async fn of(config: ClusterConfig, clients: HistoryConfig, faults: FaultRounds) -> Result<Self> {
        let cluster = config.start().await?;
        let keys = if cluster.has_kek() { Some(KeyReplacement::start(&cluster).await?) } else { None };
        let nodes = cluster.nodes().iter().map(|node| node.new_client()).collect::<Result<_>>()?;
        let clients = HistoryClients::start(nodes, clients).await?;
        let injected = faults.run(&cluster, clients.progress()).await?;
        for fault in &injected {
            println!("{} took {:?}", fault.what, fault.ended - fault.begun);
        }
        cluster.settle(TIMEOUT).await.context("after the faults")?;
        let record = clients.finish().await;
        if let Some(keys) = keys {
            keys.finish(&cluster).await?;
        }
        let (summary, findings) = (RunSummary::of(&record.entries, &injected), record.check());
        println!("{summary}\n{}\n{findings}", record.describe());
        Ok(Self { cluster, record, summary, faults, findings })
    }

    /// Check that the history is consistent and that every fault took effect. The arguments are the minimum percentages
    /// of operations that were acknowledged and that overlapped with a fault. Longer runs have a lower overlap, because
    /// more operations happen between two faults.
    pub fn require_consistent(&self, acknowledged_share: f64, overlapping_share: f64) -> Result<()> {
        ensure!(self.findings.is_clean(), "{}", self.findings);
        ensure!(self.record.unread.is_none(), "the final read failed: {:?}", self.record.unread);
        self.summary.require(&RequiredMinimums {
            effective_failures: self.faults.rounds,
            acknowledged: self.faults.rounds * self.faults.acknowledged_between as usize,
            acknowledged_share,
            overlapping_share,
        })
    }

    pub fn require_any_of(self, anomalies: &[Anomaly]) -> Result<()> {
        self.cluster.abandon();
        let found = anomalies.iter().any(|anomaly| self.findings.has(*anomaly));
        ensure!(found, "the control found none of {anomalies:?}, so the normal run proves nothing");
        Ok(())
    }
}
