//! Readiness, `wait`, `doctor`, the alerts and the console must all say what clients get.

use std::os::unix::fs::symlink;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::{CONTROL_GROUP, Consistency};
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::prometheus::Prometheus;
use elastickv_tests::test_slots;
use elastickv_tests::tmpfs::Tmpfs;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::wait::{self, TIMEOUT};
use serde_json::{Value, json};

use super::requests::Visitor;
use super::{Console, slow_down_disk};

const FIRST: NodeIndex = NodeIndex(0);
const SECOND: NodeIndex = NodeIndex(1);
/// A key of the control group, and one of the data group.
const KEYS: [&str; 2] = ["colour", "user/zoe"];
const YES: &str = "--yes --expect-cluster test";

/// Everything that reports on a cluster.
struct Observers {
    operator: Operator,
    prometheus: Prometheus,
    visitor: Visitor,
    _console: Console,
}

impl Observers {
    /// Also gives the cluster a data group and a backup schedule. Returns the id of that group. n1 leads both groups.
    async fn prepare(cluster: &Cluster) -> Result<(Self, u64)> {
        cluster.encrypt().await?;
        cluster.ranges().pause().await?;
        let groups = cluster.ranges().spread(&["m".into()], &[["n1", "n2", "n3"]]).await?;
        let operator = Operator::of(cluster)?;
        let target = cluster.scratch().join("backups");
        operator.run_successfully(&format!("backup schedule file://{} --every 1h", target.display()))?;
        for key in KEYS {
            operator.run_successfully(&format!("kv put {key} blue"))?;
        }
        // A drained member hands over all its groups.
        for step in ["drain n2 --leaders-only", "drain n3 --leaders-only --force", "undrain n2", "undrain n3"]
        {
            operator.run_successfully(&format!("cluster {step}"))?;
        }
        let mut console = Console::start(&operator, "ui")?;
        let visitor = Visitor::sign_in(&console.next_link()?)?;
        let observers =
            Self { operator, prometheus: Prometheus::watch(cluster)?, visitor, _console: console };
        Ok((observers, *groups.first().context("no data group")?))
    }

    /// Returns the report of `doctor`.
    async fn wait_for_verdict(&self, reads: &str, writes: &str, badge: &str) -> Result<Value> {
        wait::until("the verdict", TIMEOUT, async || {
            let report = self.operator.run_json("doctor")?["data"].take();
            ensure!(report["clients"] == json!({"reads": reads, "writes": writes}), "{report}");
            let page = self.visitor.get("?panel=cluster")?;
            ensure!(page.contains(&format!(">{badge}<")), "{page}");
            Ok(report)
        })
        .await
    }

    async fn wait_for_alert(&self, name: &str, is_active: bool) -> Result<()> {
        wait::until(name, TIMEOUT, async || {
            let alerts = self.prometheus.alerts().await?;
            ensure!(alerts.contains(name) == is_active, "{alerts:?}");
            Ok(())
        })
        .await
    }

    fn error_of(&self, line: &str) -> Result<String> {
        Ok(self.operator.run_json(line)?["error"].to_string())
    }
}

async fn put(node: &Node, key: &'static str, bytes: usize) -> Result<()> {
    let value = Bytes::from_iter(rand::random_iter::<u8>().take(bytes));
    Ok(node
        .client()
        .with_deadline(Duration::from_secs(5))
        .put(key.into(), value, Bytes::new())
        .await
        .map(drop)?)
}

async fn get(node: &Node, key: &'static str) -> Result<()> {
    let client = node.client().with_deadline(Duration::from_secs(5));
    Ok(client.get(key.into(), Consistency::Linearizable).await.map(drop)?)
}

async fn wait_for_readiness(node: &Node, status: u16, text: &str) -> Result<()> {
    wait::until("the readiness", TIMEOUT, async || {
        let response = node.http("/readyz").await?;
        ensure!(response.status == status && response.body.contains(text), "{response:?}");
        Ok(())
    })
    .await
}

/// The codes and the subjects of the first findings.
fn first_findings(report: &Value, count: usize) -> Vec<String> {
    let findings = report["findings"].as_array().into_iter().flatten().take(count);
    findings
        .map(|it| format!("{} {} {}", it["code"], it["subject"], it["consequence"]).replace('"', ""))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root and Prometheus"]
async fn a_full_follower_and_a_dead_member_are_reported_as_an_outage() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = ClusterConfig::for_ranges("outage").encrypted().storage_reserve("16MiB").prepare().await?;
    let [n1, n2, n3] = cluster.nodes() else { anyhow::bail!("three nodes are needed") };
    let disk = Tmpfs::mount("outage", 128 << 20)?;
    symlink(disk.dir(), &n3.data_dir)?;
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    let (mut observers, _) = Observers::prepare(&cluster).await?;
    disk.fill()?;
    for key in KEYS {
        // n3 refuses an entry of this size, and so all later ones.
        put(n1, key, 300 << 10).await?;
    }
    let removal = observers.error_of(&format!("cluster remove n2 {YES}"))?;
    ensure!(removal.contains("QuorumLoss"), "{removal}");

    // The leader stays. Without any client, only its probes can show that it commits nothing.
    cluster.kill(&[n2.index])?;
    observers.wait_for_verdict("partial", "fails", "Writes fail").await?;
    wait_for_readiness(n1, 200, "writes fail").await?;
    for key in KEYS {
        get(n1, key).await?;
        ensure!(put(n1, key, 1).await.is_err(), "a write has succeeded");
    }
    cluster.start(n2.index)?;
    observers.operator.run_successfully("cluster wait --for leader --for member=n2:ready")?;

    cluster.kill(&[n1.index])?;
    wait_for_readiness(n2, 503, "NoCommit").await?;
    wait_for_readiness(n3, 503, "NoCommit").await?;
    for key in KEYS {
        let (read, written) = tokio::join!(get(n2, key), put(n2, key, 1));
        ensure!(read.is_err() && written.is_err(), "{read:?} {written:?}");
    }
    let report = observers.wait_for_verdict("fails", "fails", "Unavailable").await?;
    let expected = ["EK-1203 n1 false", "EK-1214 n3 false", "EK-1015 cluster true"];
    ensure!(first_findings(&report, 3) == expected, "{report}");
    let advice = report["findings"][0]["try"].to_string();
    ensure!(advice.contains("start n1, or free disk space on n3"), "{advice}");
    ensure!(!report.to_string().contains("cluster remove"), "{report}");
    ensure!(observers.error_of("cluster wait --for leader --deadline 3s")?.contains("cannot commit"));
    let recovery = observers.operator.run_json("cluster recover --lost n1 --dry-run")?;
    ensure!(recovery["warnings"].to_string().contains("EK-1015"), "{recovery}");
    observers.wait_for_alert("ElastickvNoCommit", true).await?;
    observers.operator.expect_error_concurrently("EK-1015", "kv put colour red --deadline 2s", 5)?;

    disk.remove_filler()?;
    observers.operator.advice("EK-1015").resolves_soon().await;
    observers.wait_for_verdict("works", "works", "1 member down").await?;
    for key in KEYS {
        put(n2, key, 1).await?;
    }
    observers.wait_for_alert("ElastickvNoCommit", false).await?;
    observers.operator.compare_with_golden()?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs strace and Prometheus"]
async fn a_leader_that_is_much_slower_than_its_followers_steps_down() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = ClusterConfig::for_ranges("slow-leader").election_timeout(Duration::from_secs(3));
    let cluster = config.encrypted().traceable().start().await?;
    let (mut observers, data_group) = Observers::prepare(&cluster).await?;
    let mut slow_disks = vec![slow_down_disk(cluster.node(FIRST), "900ms")?];
    wait::until("faster leaders", TIMEOUT, async || {
        for group in [CONTROL_GROUP, data_group] {
            ensure!(cluster.group_leader(group).await? != FIRST, "n1 leads group {group}");
        }
        Ok(())
    })
    .await?;
    let report = observers.wait_for_verdict("works", "works", "Degraded").await?;
    ensure!(first_findings(&report, 1) == ["EK-1232 n1 false"], "{report}");
    observers.wait_for_alert("ElastickvDiskSlow", true).await?;
    cluster.transfer_leadership(SECOND, TIMEOUT).await?;
    observers.operator.expect_error("EK-1232", "cluster status", 0)?;
    observers.operator.advice("EK-1232").printed_by("doctor").shows("n1");

    // No leader could do better now.
    for index in cluster.others(FIRST) {
        slow_disks.push(slow_down_disk(cluster.node(index), "900ms")?);
    }
    observers.wait_for_verdict("works", "slow", "Slow").await?;
    observers.wait_for_alert("ElastickvCommitsSlow", true).await?;
    drop(slow_disks);
    observers.wait_for_verdict("works", "works", "Available").await?;
    observers.operator.compare_with_golden()?;
    cluster.finish().await
}

/// Its successor would need its vote, which comes too late for an election.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs strace"]
async fn a_slow_leader_stays_if_no_faster_majority_is_left() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = ClusterConfig::on_tmpfs("needed-leader").election_timeout(Duration::from_secs(2));
    let cluster = config.traceable().start().await?;
    let [leader, _, dead] = cluster.leader_and_followers().await?;
    cluster.kill(&[dead.index])?;
    let slow_disk = slow_down_disk(leader, "900ms")?;
    wait::until("the leader to find its disk slow", TIMEOUT, async || {
        put(leader, KEYS[0], 1).await?;
        ensure!(leader.client().describe().await?.slow_sync_ms.is_some(), "its disk is not slow");
        Ok(())
    })
    .await?;
    for _ in 0..10 {
        put(leader, KEYS[0], 1).await?;
    }
    ensure!(cluster.group_leader(CONTROL_GROUP).await? == leader.index, "the leader has changed");
    drop(slow_disk);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs strace"]
async fn a_stalled_leader_steps_down_although_a_follower_is_slow_too() -> Result<()> {
    stall_leader_beside_slow_follower(&[]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_a_stalled_leader_that_does_not_compare_the_disks_stays() -> Result<()> {
    let result = stall_leader_beside_slow_follower(&["--testing-without=disk-comparison"]).await;
    ensure!(format!("{result:?}").contains("another leader to commit"), "{result:?}");
    Ok(())
}

async fn stall_leader_beside_slow_follower(flags_of_leader: &[&str]) -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let config = ClusterConfig::on_tmpfs("stalled-leader").election_timeout(Duration::from_secs(3));
    let cluster = config.traceable().start().await?;
    cluster.kill(&[FIRST])?;
    cluster
        .node(FIRST)
        .process
        .change(|config| config.arguments.extend(flags_of_leader.iter().map(Into::into)));
    cluster.start(FIRST)?;
    cluster.settle(TIMEOUT).await?;
    cluster.transfer_leadership(FIRST, TIMEOUT).await?;
    let [leader, slow, fast] = cluster.leader_and_followers().await?;
    let slow_disk = slow_down_disk(slow, "900ms")?;
    wait::until("the follower to find its disk slow", TIMEOUT, async || {
        put(leader, KEYS[0], 1).await?;
        ensure!(slow.client().describe().await?.slow_sync_ms.is_some(), "its disk is not slow");
        Ok(())
    })
    .await?;
    let stalled_disk = slow_down_disk(leader, "8s")?;
    wait::until("another leader to commit", TIMEOUT, async || {
        put(fast, KEYS[0], 1).await?;
        ensure!(cluster.group_leader(CONTROL_GROUP).await? != leader.index, "the stalled node leads");
        Ok(())
    })
    .await?;
    drop((slow_disk, stalled_disk));
    cluster.finish().await
}

/// The leader keeps sending heartbeats to the follower that is left.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn the_follower_of_a_leader_without_a_quorum_is_not_ready() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("two-of-five").nodes(5).start().await?;
    let others = cluster.others(cluster.leader(TIMEOUT).await?);
    let (follower, dead) = others.split_first().context("no followers")?;
    cluster.kill(dead)?;
    wait_for_readiness(cluster.node(*follower), 503, "the leader commits nothing").await?;
    cluster.finish().await
}

/// The control group has the voters n1 to n3. All keys are on the learners.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn nodes_stay_ready_without_the_control_group_but_not_without_any_keys() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = ClusterConfig::for_ranges("one-group-down").start_with_learners(5).await?;
    let [n1, n2, n3, n4, n5] = cluster.nodes() else { anyhow::bail!("five nodes are needed") };
    cluster.move_all_keys_to(n4).await?;
    let operator = Operator::of(&cluster)?;
    cluster.kill(&[n1.index, n2.index])?;
    wait::until("the outage", TIMEOUT, async || {
        let report = operator.run_json("cluster status")?;
        ensure!(report["data"]["clients"] == json!({"reads": "partial", "writes": "partial"}), "{report}");
        Ok(())
    })
    .await?;
    for node in [n3, n4, n5] {
        put(node, KEYS[0], 1).await?;
        ensure!(node.http("/readyz").await?.status == 200, "{} is not ready", node.name);
    }
    [n1, n2].iter().try_for_each(|node| cluster.start(node.index))?;
    cluster.settle(TIMEOUT).await?;
    cluster.kill(&[n4.index])?;
    wait_for_readiness(n5, 503, "NoWorkingGroup").await?;
    cluster.finish().await
}
