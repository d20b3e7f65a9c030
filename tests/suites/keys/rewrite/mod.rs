//! Rewrite old rows while nodes fail repeatedly, and check that no old bytes are left.
//!
//! Half of the rows are plaintext, and half are encrypted with a replaced key. Each key has several versions, and one
//! in five versions is a deletion or an expired value. Canaries (unique byte strings) are written before, between and
//! after the cutovers.
//!
//! While the rows are rewritten, clients overwrite them, and garbage collection removes old versions. Nodes are killed,
//! sometimes while they erase old bytes. A member joins, and the active key is replaced. The rewrite must still
//! complete. Afterwards, a read at a fixed timestamp must return the same data as before on all members. All rows must
//! be encrypted with the newest key, and `encryption scan` must not find any canary. Two controls prove that the scan works.
//! The scan must find canaries before the rewrite, and also after a rewrite that does not erase old bytes.
//!
//! One member rewrites its rows in small steps, as if it was slow. The other members rewrite their rows during
//! compaction.
//!
//! `ELASTICKV_SCALE=full` uses ten times as many rows.

mod held_timestamp;
mod invalid_requests;
pub mod leaks;
mod rows;
pub mod setup;
mod watching;

use std::ops::Range;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use elastickv_sys::failpoints::Failpoint;
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::links::NodeIndex;
use elastickv_tests::nemesis::{self, KillRounds, Victims};
use elastickv_tests::summary::{InjectedFault, RequiredMinimums, RunSummary};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::workload::{WorkloadProgress, WorkloadWriters};
use elastickv_tests::{scale, test_slots};
use futures_util::future::try_join_all;
use serde_json::Value;

use crate::keys::admin::encryption;
use held_timestamp::HoldRenewer;
use rows::Overwriter;
use setup::{DataSize, RewriteTest, RowCounts, number};

const KEYS: (u64, u64) = (50_000, 500_000);
const CANARIES: (usize, usize) = (200, 10_000);
/// This member rewrites its rows in small steps.
const SLOW_MEMBER: NodeIndex = NodeIndex(0);
/// These rates are so low that the rewrite is still running at the last failure.
const SLOW_RATE: (&str, &str) = ("256KiB/s", "1MiB/s");
/// Rounds of kills before and after a member joins.
const KILLS_BEFORE_JOIN: (usize, usize) = (1, 6);
const KILLS_AFTER_JOIN: (usize, usize) = (1, 4);
const WRITES_BETWEEN_KILLS: u64 = 200;
/// Each of these nodes is killed at its failpoint, after the node has rewritten all rows.
const KILLED_WHILE_ERASING: [(NodeIndex, Failpoint); 2] =
    [(NodeIndex(0), Failpoint::EraseDue), (NodeIndex(1), Failpoint::StoreErased)];
/// This is also the lease of the hold. The nodes of the long version can stall for several seconds.
const RETENTION: (&str, &str) = ("6s", "60s");
const GC_ROWS_PER_SECOND: (u64, u64) = (4_000, 15_000);
/// The test counts the versions of these keys. Clients overwrite all other keys.
const SAMPLE: Range<u64> = 0..50;
/// The time limit for the rewrite after its rate limit is removed.
const REWRITE_DEADLINE: &str = "1800s";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_rewrite_during_failures_keeps_all_data_and_erases_old_bytes() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let size = DataSize { keys: scale::pick(KEYS.0, KEYS.1), canaries: scale::pick(CANARIES.0, CANARIES.1) };
    let mut test = RewriteTest::start(ClusterConfig::new("rewrite").with_fault_points(), size).await?;
    let now = test.clients()[0].begin().await?;
    let before = test.cluster.check_digests_at(now).await?;
    let row_counts = RowCounts::all(&test.cluster).await?;
    let (clear, old) = (row_counts[0].clear()?, row_counts[0].rows_under_key(test.old_key)?);
    let half = size.keys / 2 * rows::VERSIONS;
    ensure!(clear >= half && old >= half, "there are too few old rows: {clear} and {old}");
    let versions = rows::versions(&test.clients()[0], SAMPLE).await?;
    let indexes = test.cluster.node_indexes();
    check_canaries_found(&test, scale::pick(&indexes[..1], &indexes), "before the rewrite").await?;

    let hold = collect_old_versions(&test, before.ts).await?;
    test.rewrite_during_failures().await?;
    let after = test.cluster.check_digests_at(before.ts).await?;
    let is_same = (&before.digest, before.keys, before.ts) == (&after.digest, after.keys, after.ts);
    ensure!(is_same, "the data at {} has changed", before.ts);
    // The scan of all rows can take longer than the retention, so it needs the hold too.
    test.verify().await?;
    drop(hold);
    let newest = test.active_key().await?;
    let row_counts = RowCounts::all(&test.cluster).await?;
    ensure!(row_counts.len() == test.cluster.nodes().len(), "{} members counted", row_counts.len());
    row_counts.iter().try_for_each(|member| member.check_only_key(newest))?;
    let remaining = rows::versions(&test.clients()[0], SAMPLE).await?;
    ensure!(remaining < versions, "no old version was collected");
    test.write_canaries().await?;
    let indexes = test.cluster.node_indexes();
    let scanned = leaks::scan(&test.cluster, &indexes, &test.written.canaries).await?;
    for scan in scanned {
        ensure!(scan.status == 0 && scan.canaries == 0, "found canaries after the rewrite: {scan}");
    }
    test.cluster.finish().await
}

/// Control run: if the rewrite does not erase old bytes, the search must find the canaries.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_old_bytes_are_found_if_erasing_is_disabled() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = ClusterConfig::on_tmpfs("unerased")
        .setting("testing-without", "erase-after-rewrite,rewrite-by-compaction");
    let mut test = RewriteTest::start(config, DataSize { keys: 1_000, canaries: 100 }).await?;
    test.run("rewrite").await?;
    let active = test.active_key().await?;
    RowCounts::all(&test.cluster).await?.iter().try_for_each(|member| member.check_only_key(active))?;
    test.write_canaries().await?;
    check_canaries_found(&test, &test.cluster.node_indexes(), "without erasing").await?;
    test.cluster.finish().await
}

/// Check that the search finds the canaries that were written while the log was plaintext.
async fn check_canaries_found(test: &RewriteTest, indexes: &[NodeIndex], when: &str) -> Result<()> {
    let scanned = leaks::scan(&test.cluster, indexes, &test.written.canaries).await?;
    for scan in scanned {
        let is_found = scan.status == 9 && scan.canaries * 100 >= test.plaintext_canaries as u64 * 99;
        ensure!(is_found, "{when}, the search does not find plaintext: {scan}");
    }
    Ok(())
}

/// Restart the nodes with a short retention period, and keep `ts` readable. Garbage collection then removes the
/// versions that are visible only before `ts`.
async fn collect_old_versions(test: &RewriteTest, ts: u64) -> Result<HoldRenewer> {
    let rate = scale::pick(GC_ROWS_PER_SECOND.0, GC_ROWS_PER_SECOND.1);
    let retention = scale::pick(RETENTION.0, RETENTION.1);
    for index in test.cluster.node_indexes() {
        test.cluster.node(index).process.change(|config| {
            if index == SLOW_MEMBER {
                config.arguments.push("--testing-without=rewrite-by-compaction".into());
            }
            config.arguments.push(format!("--gc-retention={retention}").into());
            config.arguments.push(format!("--gc-rate={rate}").into());
        });
    }
    test.cluster.start_all()?;
    test.cluster.settle(TIMEOUT).await?;
    let hold = HoldRenewer::at(ts, &test.clients());
    // This can take a while. Garbage collection must first finish its current pass, which does not remove these
    // versions.
    wait::until("old versions to be collected", scale::pick(TIMEOUT, TIMEOUT * 6), || async {
        let page = test.cluster.nodes()[0].http("/metrics").await?.body;
        let line = page.lines().find(|line| line.starts_with("elastickv_gc_collected_rows_total{"));
        let collected: f64 = line.and_then(|line| line.split(' ').nth(1)).context("no value")?.parse()?;
        ensure!(collected > 0.0, "no version was collected yet");
        Ok(())
    })
    .await?;
    Ok(hold)
}

impl RewriteTest {
    /// Run the rewrite together with clients and failures. The rewrite completes after the test removes its rate limit.
    async fn rewrite_during_failures(&mut self) -> Result<()> {
        let writers = WorkloadWriters::start(&self.clients(), setup::LOAD);
        let rate = scale::pick(SLOW_RATE.0, SLOW_RATE.1);
        let start_report =
            encryption(&self.cluster, &format!("rewrite --rate {rate} --no-wait --reason old"), 8).await?;
        ensure!(start_report["data"]["job"]["state"] == "running", "{start_report}");
        let overwriter = Overwriter::start(self.cluster.client()?, SAMPLE.end..self.size.keys);
        let mut failures = self.run_failures(&writers.progress()).await?;
        let halfway = self.rows_done().await?;
        failures.extend(self.kill_while_erasing().await?);
        let end_report = self.run(&format!("rewrite status --watch --deadline {REWRITE_DEADLINE}")).await?;
        overwriter.finish().await?;
        let operations = writers.finish().await.operations().to_vec();
        let summary = RunSummary::of(&operations, &failures);
        println!("{summary}");
        self.operations.extend(operations);
        let kills = scale::pick(2, 10) + KILLED_WHILE_ERASING.len();
        let minimums = RequiredMinimums {
            effective_failures: kills,
            acknowledged: 500,
            acknowledged_share: 50.0,
            ..Default::default()
        };
        summary.require(&minimums)?;
        ensure!(halfway > self.size.keys / 10, "only {halfway} rows were rewritten before the last failure");
        let job = &end_report["data"]["job"];
        ensure!(job["state"] == "finished" && job["log_encrypted"] == true, "{end_report}");
        Ok(())
    }

    async fn run_failures(&mut self, progress: &WorkloadProgress) -> Result<Vec<InjectedFault>> {
        let seed = nemesis::seed();
        self.wait_for_rewritten_rows().await?;
        watching::check_watching(&self.cluster).await?;
        let partial_kills = kills(scale::pick(KILLS_BEFORE_JOIN.0, KILLS_BEFORE_JOIN.1), Victims::Some, seed);
        let mut failures = partial_kills.run(&self.cluster, progress).await?;
        self.check_still_running().await?;
        self.join(progress).await?;
        let full_kills = kills(scale::pick(KILLS_AFTER_JOIN.0, KILLS_AFTER_JOIN.1), Victims::All, seed ^ 1);
        failures.extend(full_kills.run(&self.cluster, progress).await?);
        self.check_still_running().await?;
        Ok(failures)
    }

    /// Remove the rate limit, and kill two nodes. The first node is killed before it erases old bytes. The second node
    /// is killed after it has erased its store, but before it erases its log. Neither node remembers how far it got.
    ///
    /// A member may have finished the rewrite already, and then it would never reach these failpoints. So the test
    /// first activates another key, which makes all members repeat the rewrite.
    async fn kill_while_erasing(&self) -> Result<Vec<InjectedFault>> {
        for (index, point) in KILLED_WHILE_ERASING {
            self.cluster.node(index).fault_points.kill_at(point.name(), 1)?;
        }
        self.run("rotate-dek --purpose storage").await?;
        self.run("rewrite set-rate unlimited").await?;
        try_join_all(KILLED_WHILE_ERASING.map(|(index, point)| async move {
            // The rewrite is slow, because the many clients have priority.
            self.cluster.node(index).process.wait_for_exit(TIMEOUT * 20).await?;
            let begun = Instant::now();
            self.cluster.start(index)?;
            self.cluster.wait_for_answer(index, TIMEOUT).await?;
            let what = format!("{point:?} on {index:?}");
            Ok(InjectedFault { what, hits: 1, begun, ended: Instant::now() })
        }))
        .await
    }

    /// Add a fourth member, which receives a snapshot with old and new rows.
    async fn join(&mut self, progress: &WorkloadProgress) -> Result<()> {
        let founders = self.cluster.node_indexes();
        let new_node = self.cluster.add_joining_node().await?;
        self.cluster.start(new_node)?;
        self.cluster.add_learner(&founders, new_node).await?;
        self.cluster.settle(scale::pick(TIMEOUT, TIMEOUT * 10)).await?;
        // A kill loses the progress since the last flush. The promotion flushes the store of every member.
        self.wait_for_slow_member(self.size.keys / 10).await?;
        self.cluster.promote(&founders, new_node).await?;
        progress.wait_for_acknowledged(1, TIMEOUT).await
    }

    /// Check that the rewrite is still running, because failures after its end would prove nothing.
    async fn check_still_running(&self) -> Result<()> {
        self.cluster.settle(TIMEOUT).await?;
        let status = self.run("rewrite status").await?;
        ensure!(status["data"]["job"]["state"] == "running", "the rewrite ended too early: {status}");
        Ok(())
    }

    async fn wait_for_rewritten_rows(&self) -> Result<()> {
        // Each member first counts all its rows.
        wait::until("all members to rewrite rows", scale::pick(TIMEOUT, TIMEOUT * 10), || async {
            let status = self.run("rewrite status").await?;
            for member in members(&status)? {
                ensure!(number(&member["rows"])? > 0, "{member}");
            }
            Ok(())
        })
        .await
    }

    /// Wait until the slow member has rewritten more than `rows` rows. The other members do not record their progress.
    async fn wait_for_slow_member(&self, rows: u64) -> Result<()> {
        let name = self.cluster.node(SLOW_MEMBER).name.as_str();
        wait::until("the slow member to rewrite enough rows", TIMEOUT * 2, || async {
            let status = self.run("rewrite status").await?;
            let slow = members(&status)?.iter().find(|member| member["member"] == name);
            let done = number(&slow.context("the slow member is missing")?["rows"])?;
            ensure!(done > rows, "it has rewritten only {done} rows");
            Ok(())
        })
        .await
    }

    async fn rows_done(&self) -> Result<u64> {
        members(&self.run("rewrite status").await?)?.iter().map(|member| number(&member["rows"])).sum()
    }
}

fn kills(rounds: usize, victims: Victims, seed: u64) -> KillRounds {
    KillRounds { rounds, victims, seed, acknowledged_between: WRITES_BETWEEN_KILLS, without_stores: false }
}

fn members(status: &Value) -> Result<&Vec<Value>> {
    status["data"]["job"]["members"].as_array().context("no members")
}
