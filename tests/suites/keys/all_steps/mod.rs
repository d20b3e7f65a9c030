//! Runs all steps that encrypt a plaintext cluster and then replace its keys. The cluster has three voters and a
//! learner, and clients write and read during the steps. After each step, the cluster must contain all acknowledged
//! writes.
//!
//! After both cutovers (which enable encryption for rows and for log entries), the test writes canaries (unique byte
//! strings). When the nodes have stopped, no file may contain a canary. The control run repeats the test without
//! encryption, and must find the canaries.
//!
//! The long version writes ten thousand canaries.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use elastickv_tests::canaries::{BYTES, Canary, CanarySearch, FoundCanaries};
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::cluster::{Cluster, ClusterConfig, kek};
use elastickv_tests::read_monitor::ReadMonitor;
use elastickv_tests::summary::{RequiredMinimums, RunSummary};
use elastickv_tests::verify::verify;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::workload::{WorkloadWriters, WriteHistory, WriteOperation, WriterConfig};
use elastickv_tests::written_canaries::WrittenCanaries;
use elastickv_tests::{scale, test_slots};

use crate::keys::admin::{CONFIRM_FLAGS, admin, check_stage, encryption};
use crate::keys::common::{all_clients, leader_client, rolling_restart, set_keks, stop_all};

/// The number of writing and of reading clients.
const CLIENTS: usize = 32;
const READERS: (usize, usize) = (8, 32);
/// The number of canaries, in the short run and in the full run.
const CANARIES: (usize, usize) = (1_000, 10_000);
const CANARY_PARTS: usize = 4;
/// The number of canaries that are written before the first cutover.
const EARLY_CANARIES: usize = 100;
/// Writes that must be acknowledged before and after each step.
const WRITES_PER_STEP: (u64, u64) = (150, 1_000);
/// The gap between the write numbers of two steps. No client makes this many writes in one step.
const WRITE_NUMBER_STRIDE: u64 = 1 << 32;
/// In unencrypted files, the search must find at least this percentage of the canaries.
const MIN_FOUND_PERCENT: f64 = 99.0;

struct StepsRun {
    cluster: Cluster,
    encrypted: bool,
    steps: u64,
    operations: Vec<WriteOperation>,
    reads: u64,
    /// Canaries that were written before encryption was enabled. Their plaintext stays in the files, so both the normal
    /// run and the control run must find them.
    early: WrittenCanaries,
    written: WrittenCanaries,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn encryption_loses_no_write_and_leaves_no_new_plaintext() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let (encrypted, plaintext) = tokio::try_join!(run(true), run(false))?;
    ensure!(encrypted.canaries() == 0, "found canaries that were written after the cutover: {encrypted}");
    ensure!(plaintext.per_cent() >= MIN_FOUND_PERCENT, "the search does not find plaintext: {plaintext}");
    Ok(())
}

/// Run all steps. The control run has the same restarts and snapshots, but no encryption. Then search the files for the
/// canaries that were written after the cutovers, and return the matches.
async fn run(encrypted: bool) -> Result<FoundCanaries> {
    let mut run = StepsRun::start(encrypted).await?;
    run.step("plaintext", 0, async |_| Ok(())).await?;
    run.early.write(&all_clients(&run.cluster), EARLY_CANARIES).await?;
    run.command_step("bootstrap", 0, &format!("bootstrap {CONFIRM_FLAGS}"), "bootstrapped").await?;
    let line = format!("enable-storage-envelope {CONFIRM_FLAGS}");
    run.command_step("rows encrypted", 0, &line, "storage-encrypted").await?;
    let line = format!("enable-raft-envelope {CONFIRM_FLAGS}");
    run.command_step("log encrypted", 1, &line, "new-data-encrypted").await?;
    run.command_step("storage DEK rotated", 1, "rotate-dek --purpose storage", "new-data-encrypted").await?;
    run.command_step("raft DEK rotated", 0, "rotate-dek --purpose raft", "new-data-encrypted").await?;
    let (old, new) = (run.cluster.kek_file(), run.cluster.scratch().join("new-kek.bin"));
    kek::create(&new)?;
    run.step("both KEKs", 0, async |run| run.restart_with_keks(&new, Some(&old)).await).await?;
    run.command_step("DEKs rewrapped", 1, &format!("rewrap-deks {CONFIRM_FLAGS}"), "new-data-encrypted")
        .await?;
    run.step("old log purged", 0, async |run| run.purge_logs().await).await?;
    let kek_bytes = [read_kek(&old)?, read_kek(&new)?];
    fs::remove_file(&old)?;
    run.step("old KEK removed", 1, async |run| run.restart_with_keks(&new, None).await).await?;
    run.finish(&new, &kek_bytes).await
}

fn read_kek(file: &Path) -> Result<Canary> {
    let bytes = fs::read(file)?;
    <[u8; BYTES]>::try_from(&*bytes).context("the KEK has the wrong length")
}

impl StepsRun {
    async fn start(encrypted: bool) -> Result<Self> {
        // The search must also find the overwritten and the deleted canaries, however long the run takes.
        let config = ClusterConfig::new("all-steps").setting("gc-retention", "24h");
        let config = if encrypted { config.encrypted() } else { config };
        let mut cluster = config.start().await?;
        let founders = cluster.node_indexes();
        let learner = cluster.add_joining_node().await?;
        cluster.start(learner)?;
        cluster.add_learner(&founders, learner).await?;
        cluster.settle(TIMEOUT).await?;
        if !encrypted {
            kek::create(&cluster.kek_file())?;
        }
        let (early, written) = (WrittenCanaries::of("early"), WrittenCanaries::of("canary"));
        Ok(Self { cluster, encrypted, steps: 0, operations: Vec::new(), reads: 0, early, written })
    }

    /// A step that consists of one command. The control run skips the command.
    async fn command_step(&mut self, what: &str, canary_parts: usize, line: &str, stage: &str) -> Result<()> {
        let encrypted = self.encrypted;
        self.step(what, canary_parts, async |run| {
            if encrypted {
                encryption(&run.cluster, line, 0).await?;
                check_stage(&run.cluster, stage).await?;
            }
            Ok(())
        })
        .await
    }

    /// Run a step while clients write and read. Then write canaries, and check everything that was
    /// acknowledged so far.
    async fn step(
        &mut self,
        what: &str,
        canary_parts: usize,
        action: impl AsyncFnOnce(&Self) -> Result<()>,
    ) -> Result<()> {
        let clients = all_clients(&self.cluster);
        let load = WriterConfig {
            writers: CLIENTS,
            first: self.steps * WRITE_NUMBER_STRIDE,
            ..WriterConfig::default()
        };
        let value_bytes = load.value_bytes;
        // Each of these clients makes linearizable and stale reads.
        let readers: Vec<_> =
            clients.iter().cycle().take(scale::pick(READERS.0, READERS.1) / 2).cloned().collect();
        let (writers, monitor) = (WorkloadWriters::start(&clients, load), ReadMonitor::start(&readers));
        let progress = writers.progress();
        let min_writes = scale::pick(WRITES_PER_STEP.0, WRITES_PER_STEP.1);
        progress.wait_for_acknowledged(min_writes, TIMEOUT * 2).await?;
        action(self).await.with_context(|| what.to_owned())?;
        let canaries = canary_parts * scale::pick(CANARIES.0, CANARIES.1) / CANARY_PARTS;
        self.written.write(&clients, canaries).await?;
        progress.wait_for_acknowledged(min_writes, TIMEOUT * 2).await?;
        self.operations.extend(writers.finish().await.operations().iter().cloned());
        let read_report = monitor.finish().await?;
        self.reads += read_report.linearizable.reads + read_report.stale.reads;
        self.steps += 1;
        let history = WriteHistory::new(std::mem::take(&mut self.operations), value_bytes);
        self.verify(&history).await.with_context(|| what.to_owned())?;
        self.operations = history.operations().to_vec();
        ensure!(read_report.linearizable.outdated == 0, "{what}: {read_report}");
        Ok(())
    }

    /// Check that the leader has all acknowledged writes, and that the other nodes have the same data as the leader.
    async fn verify(&self, history: &WriteHistory) -> Result<()> {
        let content = leader_client(&self.cluster).await?.scan_all(Linearizable).await?;
        let findings = verify(history, &content);
        ensure!(findings.is_clean(), "{findings}");
        self.early.check(&content)?;
        self.written.check(&content)?;
        self.cluster.check_digests().await.map(drop)
    }

    /// Restart all nodes, one after the other, with these KEKs.
    async fn restart_with_keks(&self, kek: &Path, previous: Option<&Path>) -> Result<()> {
        if self.encrypted {
            set_keks(&self.cluster, kek, previous);
        }
        rolling_restart(&self.cluster).await
    }

    /// Purge the logs, because entries from before the rewrap still need the previous KEK.
    async fn purge_logs(&self) -> Result<()> {
        admin(&self.cluster, "cluster snapshot --all --purge", 0).await?;
        if !self.encrypted {
            return Ok(());
        }
        wait::until("no member to need the previous KEK", TIMEOUT, || async {
            let status = encryption(&self.cluster, "status", 0).await?;
            let previous = &status["data"]["previous_kek"];
            ensure!(previous["may_go"] == true, "{previous}");
            Ok(())
        })
        .await
    }

    /// Stop all nodes, and search all files that they have written, including their server logs.
    async fn finish(self, kek: &Path, kek_bytes: &[Canary]) -> Result<FoundCanaries> {
        stop_all(&self.cluster).await?;
        let dir = self.cluster.scratch().to_owned();
        let found = CanarySearch::of(&self.written.canaries)?.below(&dir)?;
        let early = CanarySearch::of(&self.early.canaries)?.below(&dir)?;
        for node in self.cluster.nodes() {
            let keys = CanarySearch::of(kek_bytes)?.below(&node.data_dir)?;
            ensure!(keys.canaries() == 0, "found KEKs inside encrypted files: {keys}");
        }
        fs::remove_file(kek)?;
        let keys = CanarySearch::of(kek_bytes)?.without_keys(&dir)?;
        ensure!(keys.canaries() == 0, "found KEKs in files: {keys}");
        ensure!(early.per_cent() >= MIN_FOUND_PERCENT, "the search does not find plaintext: {early}");
        let (summary, acknowledged) = (RunSummary::of(&self.operations, &[]), scale::pick(3_000, 20_000));
        println!("encrypted: {}; {summary}; {} reads; found {found}", self.encrypted, self.reads);
        summary.require(&RequiredMinimums {
            acknowledged,
            acknowledged_share: 80.0,
            ..Default::default()
        })?;
        ensure!(self.reads > acknowledged as u64 / 10, "only {} reads", self.reads);
        self.cluster.finish().await?;
        Ok(found)
    }
}
