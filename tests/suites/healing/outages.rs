//! File calls of real processes fail for a while, but no stored byte changes (ADR 127).

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use elastickv_proto::v1::ConfigurePlacementRequest;
use elastickv_test_support::failing_files::{EACCES, EIO, Failure, FailureRule, FileCall};
use elastickv_tests::client::Consistency::{Linearizable, Stale};
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node, kek};
use elastickv_tests::operator::{admin, admin_on_cluster};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{scale, test_slots};
use futures_util::future::try_join_all;

use super::{Layout, YES, key, run_on, value, wait_until_healthy, write};
use crate::artifacts::setup::Trial;

const ROWS: u64 = 300;
const VALUE_BYTES: usize = 200;
const EXIT_FAULT: i32 = 4;
/// The length of an outage that has no other end.
const OUTAGE: Duration = Duration::from_secs(2);

/// Half of the rows are in tables, and the others only in the logs. The snapshots have no rows.
async fn start(label: &str, nodes: usize, layout: Layout) -> Result<Cluster> {
    let config = ClusterConfig::for_ranges(label).nodes(nodes).encrypted().with_failing_files();
    let config = config.setting("scrub-interval", "1s").setting("scrub-rate", "1GiB");
    let cluster = config.setting("snapshot-copy-limit", 0).start().await?;
    cluster.encrypt().await?;
    if layout == Layout::DataGroups {
        let names = Vec::from_iter(cluster.nodes().iter().map(|node| node.name.as_str()));
        let replicas = Some(nodes as u32);
        cluster
            .ranges()
            .configure(ConfigurePlacementRequest { replicas, paused: Some(true), ..Default::default() })
            .await?;
        cluster.ranges().split(&["1"]).await?;
        cluster.ranges().move_key("1", &names).await?;
    }
    write(&cluster.nodes()[0], 0..ROWS / 2, |_| VALUE_BYTES).await?;
    cluster.check_group_digests().await?;
    run_on(&cluster, "cluster snapshot --all --purge").await?;
    write(&cluster.nodes()[0], ROWS / 2..ROWS, |_| VALUE_BYTES).await?;
    Ok(cluster)
}

fn read_errors(path: &str) -> FailureRule {
    FailureRule::every(FileCall::Read, EIO).on(path)
}

fn set_failures(cluster: &Cluster, rules: &[FailureRule]) -> Result<()> {
    Ok(cluster.nodes().iter().try_for_each(|node| node.failures.set(rules))?)
}

async fn wait_for_log(cluster: &Cluster, text: &str) -> Result<()> {
    let all_say = async || cluster.nodes().iter().all(|node| node.process.log().contains(text));
    wait::until_true(text, TIMEOUT, all_say).await
}

async fn wait_for_finding(cluster: &Cluster, line: &str, text: &str) -> Result<()> {
    wait::until(text, TIMEOUT, async || {
        let report = admin_on_cluster(cluster, line).await?.document.to_string();
        ensure!(report.contains(text), "{report}");
        Ok(())
    })
    .await
}

/// Each node must have the first rows itself.
async fn check_rows(cluster: &Cluster, rows: u64) -> Result<()> {
    for node in cluster.nodes() {
        wait::until("all acknowledged writes", TIMEOUT, async || {
            let found = BTreeMap::from_iter(node.client().scan_all(Stale).await?);
            let lost =
                (0..rows).filter(|row| found.get(&key(*row)) != Some(&value(*row, VALUE_BYTES))).count();
            ensure!(lost == 0, "{} lacks {lost} of {rows} rows", node.name);
            Ok(())
        })
        .await?;
    }
    Ok(())
}

async fn finish(cluster: Cluster) -> Result<()> {
    set_failures(&cluster, &[])?;
    wait_until_healthy(&cluster).await?;
    check_rows(&cluster, ROWS).await?;
    cluster.finish().await
}

/// The nodes restart once more while they have only a part of their logs.
async fn start_with_unreadable_logs(nodes: usize) -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start("unreadable-logs", nodes, Layout::DataGroups).await?;
    cluster.kill(&cluster.node_indexes())?;
    set_failures(&cluster, &[read_errors("/log/0"), read_errors("/log.aside/0")])?;
    cluster.start_all()?;
    wait_for_log(&cluster, "keeps the old log").await?;
    set_failures(&cluster, &[read_errors("/log.aside/0")])?;
    cluster.kill(&cluster.node_indexes())?;
    let offline = admin(&format!("doctor --data-dir {}", cluster.nodes()[0].data_dir.display())).await?;
    ensure!(offline.document.to_string().contains("OnlyCopyKept"), "{offline:?}");
    cluster.start_all()?;
    wait_for_finding(&cluster, "doctor", "may be the only copy").await?;
    wait_for_finding(&cluster, "cluster recover --dry-run", "groups/1/log.aside").await?;
    finish(cluster).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn all_nodes_start_while_their_logs_are_unreadable() -> Result<()> {
    start_with_unreadable_logs(3).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_single_node_starts_while_its_log_is_unreadable() -> Result<()> {
    start_with_unreadable_logs(1).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn all_nodes_start_while_their_stores_are_unreadable() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    for nodes in [3, 1] {
        let cluster = start("unreadable-stores", nodes, Layout::DataGroups).await?;
        cluster.kill(&cluster.node_indexes())?;
        set_failures(&cluster, &[read_errors("/state/keyspaces/"), read_errors(".snap")])?;
        cluster.start_all()?;
        wait_for_log(&cluster, "cannot use the store").await?;
        wait_for_finding(&cluster, "doctor", "waiting for").await?;
        cluster.kill(&cluster.node_indexes())?;
        let dir = cluster.nodes()[0].data_dir.display().to_string();
        let offline =
            admin(&format!("doctor --data-dir {dir} --kek {}", kek::uri(&cluster.kek_file()))).await?;
        let report = offline.document.to_string();
        ensure!(report.contains("OnlyCopyKept") && !report.contains("DataDirRolledBack"), "{report}");
        cluster.start_all()?;
        wait_for_finding(&cluster, "doctor", "waiting for").await?;
        finish(cluster).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_new_store_that_is_unreadable_too_is_not_replaced_again() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start("unreadable-new-store", 3, Layout::OneGroup).await?;
    let node = &cluster.nodes()[0];
    cluster.kill(&[node.index])?;
    node.failures.set(&[read_errors("/state/keyspaces/")])?;
    cluster.start(node.index)?;
    wait_for_finding(&cluster, "doctor", "was just rebuilt").await?;
    ensure!(node.process.log().matches("a new store has replaced").count() == 1);
    std::fs::remove_dir_all(node.data_dir.join("groups/1/state.aside-1"))?;
    finish(cluster).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn running_nodes_report_read_errors_and_forget_them_afterwards() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start("read-errors", 3, Layout::DataGroups).await?;
    set_failures(&cluster, &[read_errors("/keyspaces/")])?;
    wait_for_finding(&cluster, "doctor", "ReadsFail").await?;
    wait::until_true("all replicas to find unreadable tables", TIMEOUT, async || {
        let is_blocked = async |node: &Node| {
            node.client().describe().await.map(|it| it.groups.iter().all(|group| !group.obstacle.is_empty()))
        };
        try_join_all(cluster.nodes().iter().map(is_blocked)).await.is_ok_and(|all| !all.contains(&false))
    })
    .await?;
    finish(cluster).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_leader_whose_reads_hang_or_fail_hands_over() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start("hanging-reads", 3, Layout::OneGroup).await?;
    for (failure, finding) in [(Failure::Hang, "for a read of"), (Failure::Error(EIO), "cannot read")] {
        let leader = cluster.node(cluster.leader(TIMEOUT).await?);
        leader.failures.set(&[FailureRule { failure, ..read_errors("/keyspaces/") }])?;
        wait_for_finding(&cluster, "doctor", finding).await?;
        let others = cluster.others(leader.index);
        let successor = cluster.node(cluster.leader_among(&others, TIMEOUT).await?);
        ensure!(successor.client().get(key(0), Linearizable).await? == Some(value(0, VALUE_BYTES)));
        wait::until_true("the reason", TIMEOUT, async || {
            leader.process.log().contains("because it cannot read")
        })
        .await?;
        leader.failures.set(&[])?;
        wait_until_healthy(&cluster).await?;
    }
    finish(cluster).await
}

/// The paths of tables and segments are not used again, so the sectors are dead only in the old files.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn dead_sectors_heal_without_an_operator() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start("dead-sectors", 3, Layout::DataGroups).await?;
    let node = &cluster.nodes()[0];
    let files = elastickv_tests::data_files::node_files(&node.data_dir)?.into_iter().map(|file| file.path);
    let paths = Vec::from_iter(
        files
            .map(|path| node.data_dir.join(path).display().to_string())
            .filter(|path| path.contains("/tables/") || path.ends_with(".log") || path.ends_with(".head")),
    );
    let dead = |path: &String| FailureRule { offset: Some(200), ..read_errors(&format!("{path}/")) };
    node.failures.set(&Vec::from_iter(paths.iter().map(dead)))?;
    wait::until("the replacement of all files", TIMEOUT, async || {
        let left = Vec::from_iter(paths.iter().filter(|path| std::path::Path::new(path).exists()));
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    })
    .await?;
    wait_until_healthy(&cluster).await?;
    finish(cluster).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn the_scrub_does_not_replace_the_missing_directory_of_a_group() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start("missing-group", 3, Layout::DataGroups).await?;
    for dir in ["groups/2", "groups"] {
        let places = |node: &Node| (node.data_dir.join(dir), node.data_dir.with_extension("away"));
        cluster.nodes().iter().map(places).try_for_each(|(place, away)| std::fs::rename(place, away))?;
        for node in cluster.nodes() {
            wait::until("the scrub to miss the directory", TIMEOUT, async || {
                if node.process.ended().is_none() {
                    let workers = node.client().describe().await?.failing_workers;
                    ensure!(workers.iter().any(|worker| worker.name == "scrub"));
                }
                Ok(())
            })
            .await?;
            ensure!(!places(node).0.exists(), "{} has created {dir} again", node.name);
        }

        cluster.kill(&cluster.node_indexes())?;
        cluster.nodes().iter().map(places).try_for_each(|(place, away)| std::fs::rename(away, place))?;
        cluster.start_all()?;
        wait_until_healthy(&cluster).await?;
    }
    finish(cluster).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn founders_wait_for_their_data_directories_instead_of_creating_an_empty_cluster() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let mut trial = Trial::new("late-volumes")?;
    trial.run(&trial.init_line("trial"))?;
    trial.start_nodes().await?;
    trial.run("kv put key before-the-outage")?;
    let dirs = [1, 2, 3].map(|number| trial.node_dir(number).join("data"));
    trial.nodes.iter().try_for_each(|node| node.kill().map(drop))?;
    dirs.iter().try_for_each(|dir| std::fs::rename(dir, dir.with_extension("away")))?;

    for (node, dir) in trial.nodes.iter().zip(&dirs) {
        node.start()?;
        wait::until_true("the wait", TIMEOUT, async || dir.exists() || node.log().contains("mount its disk"))
            .await?;
        ensure!(!dir.exists(), "the node has created {}", dir.display());
    }

    dirs.iter().try_for_each(|dir| std::fs::rename(dir.with_extension("away"), dir))?;
    trial.run("cluster wait --for healthy --deadline 90s")?;
    ensure!(trial.run("kv get key")?.to_string().contains("before-the-outage"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn nodes_wait_until_they_may_enter_their_data_directories() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start("no-access", 3, Layout::OneGroup).await?;
    cluster.kill(&cluster.node_indexes())?;
    set_failures(&cluster, &[FailureRule::every(FileCall::Open, EACCES)])?;
    cluster.start_all()?;
    wait_for_log(&cluster, "cannot use the data directory").await?;
    finish(cluster).await
}

/// The leader of the control group hands over during the recovery, when another node has given up its unreadable log.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn one_recovery_gives_up_the_logs_that_stay_unreadable() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start("dead-logs", 3, Layout::DataGroups).await?;
    cluster.kill(&cluster.node_indexes())?;
    set_failures(&cluster, &[read_errors("/2/log/0"), read_errors("/2/log.aside/0")])?;
    cluster.start_all()?;
    wait_for_log(&cluster, "keeps the old log").await?;
    set_failures(&cluster, &[read_errors("/2/log.aside/0")])?;
    wait_for_finding(&cluster, "cluster recover --dry-run", "groups/2/log.aside").await?;

    run_on(&cluster, &format!("cluster recover --empty {YES}")).await?;

    wait_until_healthy(&cluster).await?;
    check_rows(&cluster, ROWS / 2).await?;
    cluster.finish().await
}

/// As a service manager would, starts the nodes again that end with a fault. No node may refuse to start.
async fn supervise(cluster: &Cluster, work: impl Future<Output = Result<()>>) -> Result<()> {
    let restarts = async {
        loop {
            for (node, status) in
                cluster.nodes().iter().filter_map(|node| Some((node, node.process.ended()?)))
            {
                if status.code() != Some(EXIT_FAULT) {
                    bail!("{} has ended with {status}: {}", node.name, node.process.log_tail());
                }
                cluster.start(node.index)?;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        result = work => result,
        result = restarts => result,
    }
}

#[derive(Clone, Copy, Debug)]
struct FailingCall {
    /// Counted from the start of the process, or else from now.
    number: u64,
    /// The calls of the next seconds fail too.
    lasts: bool,
}

impl FailingCall {
    fn set(self, nodes: &[Node]) -> Result<()> {
        let rule = FailureRule { times: (!self.lasts).then_some(1), ..FailureRule::crash_after(self.number) };
        Ok(nodes.iter().try_for_each(|node| node.failures.set(std::slice::from_ref(&rule)))?)
    }

    /// Returns false if `work` has ended before any node has made the call. Afterwards, the cluster must be healthy.
    async fn during(self, cluster: &Cluster, work: impl Future<Output = Result<()>>) -> Result<bool> {
        let has_failed = || cluster.nodes().iter().any(|node| node.failures.has_failed().unwrap_or(false));
        let was_reached = Cell::new(false);
        let outage = async {
            while !has_failed() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            was_reached.set(true);
            // The other nodes reach the same call a little later.
            tokio::time::sleep(if self.lasts { OUTAGE } else { OUTAGE / 10 }).await;
            set_failures(cluster, &[])?;
            std::future::pending().await
        };
        let all = async {
            tokio::select! {
                result = work => result?,
                result = outage => return result,
            }
            set_failures(cluster, &[])?;
            wait_until_healthy(cluster).await
        };
        supervise(cluster, all).await.with_context(|| format!("{self:?}"))?;
        Ok(was_reached.get())
    }
}

/// The short version takes every hundredth call. `ELASTICKV_FIRST_CALL` continues a run that has failed.
async fn fail_each_call_of_a_start(nodes: usize) -> Result<()> {
    const CLUSTERS: u64 = 6;
    let _slot = test_slots::acquire().await?;
    let step = scale::pick(100, 1);
    let first_call = std::env::var("ELASTICKV_FIRST_CALL")
        .map_or(Ok(rand::random_range(0..step)), |text| text.parse::<u64>())?;
    let next_case = Cell::new(2 * first_call);
    let run = async || {
        let cluster = start("failing-starts", nodes, Layout::DataGroups).await?;
        for rows in ROWS + 1.. {
            let case = next_case.get();
            next_case.set(if case.is_multiple_of(2) { case + 1 } else { case + 2 * step - 1 });
            let call = FailingCall { number: case / 2, lasts: case % 2 == 1 };
            if case.is_multiple_of(200) {
                println!("{call:?}");
            }
            write(&cluster.nodes()[0], rows - 1..rows, |_| VALUE_BYTES).await?;
            cluster.kill(&cluster.node_indexes())?;
            call.set(cluster.nodes())?;
            cluster.start_all()?;
            let was_reached = call.during(&cluster, check_rows(&cluster, rows)).await?;
            if !was_reached {
                break;
            }
        }
        cluster.finish().await
    };
    try_join_all((0..scale::pick(2, CLUSTERS)).map(|_| run())).await?;
    println!("a start has about {} file calls", next_case.get() / 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_single_node_survives_a_failure_of_each_file_call_of_its_start() -> Result<()> {
    fail_each_call_of_a_start(1).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn three_nodes_survive_a_failure_of_each_file_call_of_their_starts() -> Result<()> {
    fail_each_call_of_a_start(3).await
}

/// Runs a job again and again, while a random one of its first calls fails on all nodes.
async fn fail_calls_of_a_job(
    label: &str,
    calls: u64,
    job: impl AsyncFn(&Cluster, FailingCall) -> Result<bool>,
) -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start(label, 3, Layout::DataGroups).await?;
    let mut reached = 0;
    for case in 0..scale::pick(4, 20) {
        let call = FailingCall { number: rand::random_range(0..calls), lasts: case % 2 == 1 };
        reached += u32::from(job(&cluster, call).await?);
        check_rows(&cluster, ROWS).await?;
    }
    ensure!(reached > 0, "no call has failed");
    println!("{reached} jobs have met their failure");
    finish(cluster).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_rewrite_survives_failing_file_calls() -> Result<()> {
    fail_calls_of_a_job("failing-rewrite", 1500, async |cluster, call| {
        call.set(cluster.nodes())?;
        // The command continues the job that an outage has interrupted.
        let replace = async || run_on(cluster, &format!("encryption replace-deks {YES}")).await.map(drop);
        call.during(cluster, wait::until("new DEKs", 2 * TIMEOUT, replace)).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn the_transfer_of_a_snapshot_survives_failing_file_calls() -> Result<()> {
    fail_calls_of_a_job("failing-transfer", 1500, async |cluster, call| {
        let [leader, behind, _] = cluster.leader_and_followers().await?;
        cluster.kill(&[behind.index])?;
        write(leader, 0..10, |_| VALUE_BYTES).await?;
        for other in cluster.others(behind.index) {
            run_on(cluster, &format!("cluster snapshot --purge --member {}", cluster.node(other).name))
                .await?;
        }
        call.set(cluster.nodes())?;
        cluster.start(behind.index)?;
        call.during(cluster, wait_until_healthy(cluster)).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_repair_survives_failing_file_calls() -> Result<()> {
    fail_calls_of_a_job("failing-repair", 1500, async |cluster, call| {
        let node = &cluster.nodes()[0];
        cluster.kill(&[node.index])?;
        let part = if rand::random() { "state/manifest" } else { "log/identity" };
        for group in ["1", "2"] {
            std::fs::write(node.data_dir.join("groups").join(group).join(part), "damaged")?;
        }
        call.set(cluster.nodes())?;
        cluster.start(node.index)?;
        call.during(cluster, wait_until_healthy(cluster)).await
    })
    .await
}
