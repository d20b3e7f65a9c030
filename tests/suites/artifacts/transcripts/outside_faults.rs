//! Wrong clocks, unreadable files, and a log that cannot be written.

use anyhow::Result;
use elastickv_test_support::failing_files::{EACCES, EIO, FailureRule, FileCall};
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::transcripts::Operator;
use elastickv_tests::wait::{self, TIMEOUT};

use super::{YES, finish};
use crate::faults::log::redirect;

/// The middle of an hour, so that the output always has the same number of hours.
const STEP_MS: i64 = 150 * 60_000;

async fn wait_for_first_scrub(node: &Node) -> Result<()> {
    let is_scrubbed = async || {
        let groups = node.client().describe().await.map_or_default(|node| node.groups);
        groups.iter().any(|group| group.damage.as_ref().is_some_and(|damage| damage.scrubbed_ms.is_some()))
    };
    wait::until_true("the first scrub", TIMEOUT, is_scrubbed).await
}

async fn move_clock(cluster: &Cluster, offset_ms: i64) -> Result<()> {
    let node = &cluster.nodes()[0];
    cluster.set_clock_offset(node.index, offset_ms)?;
    let has_noticed =
        async || node.client().describe().await.is_ok_and(|node| node.refused_clock_step_ms != 0);
    wait::until_true("the node to notice the step", TIMEOUT, has_noticed).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn errors_of_outside_faults_match_their_transcripts() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("outside").nodes(1).with_adjustable_clocks().start().await?;
    let node = &cluster.nodes()[0];
    let mut operator = Operator::of(&cluster)?;
    let accept = format!("cluster accept-clocks {YES}");

    cluster.kill(&[node.index])?;
    let direct = node.process.config();
    redirect(node, "exec 2>/dev/full");
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    wait_for_first_scrub(node).await?;
    for level in ["debug", "info"] {
        operator.run_successfully(&format!("cluster log-level {level}"))?;
    }
    operator.expect_error("EK-2025", "doctor", 0)?;
    cluster.kill(&[node.index])?;
    node.process.change(|config| *config = direct);
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;

    wait_for_first_scrub(node).await?;
    move_clock(&cluster, STEP_MS).await?;
    operator.expect_error("EK-2024", "doctor", 9)?;
    operator.advice("EK-2024").resolves();
    operator.run_successfully("kv put colour blue")?;
    move_clock(&cluster, 0).await?;
    operator.run_successfully(&accept)?;
    operator.expect_error("EK-2020", "doctor", 9)?;
    operator.advice("EK-2020").shows("--at");
    finish(&operator, cluster).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn errors_of_unreadable_files_match_their_transcripts() -> Result<()> {
    let config = ClusterConfig::on_tmpfs("unreadable").nodes(1).with_failing_files();
    let cluster = config.setting("scrub-interval", "1s").setting("scrub-rate", "1GiB").start().await?;
    let node = &cluster.nodes()[0];
    let mut operator = Operator::of(&cluster)?;
    let has_problem = async || node.client().describe().await.is_ok_and(|node| !node.read_problem.is_empty());

    operator.run_successfully("kv put colour blue")?;
    operator.run_successfully("cluster snapshot")?;
    wait_for_first_scrub(node).await?;
    node.failures.set(&[FailureRule::every(FileCall::Open, EACCES).on("/identity.json")])?;
    wait::until_true("the failed read", TIMEOUT, has_problem).await?;
    operator.expect_error("EK-2027", "doctor", 0)?;

    cluster.kill(&[node.index])?;
    node.failures
        .set(&["/log/0", "/log.aside/0"].map(|path| FailureRule::every(FileCall::Read, EIO).on(path)))?;
    cluster.start_all()?;
    wait::until_true("the new log", TIMEOUT, async || node.process.log().contains("keeps the old log"))
        .await?;
    cluster.kill(&[node.index])?;
    operator.expect_error("EK-2028", &format!("doctor --data-dir {}", node.data_dir.display()), 0)?;

    node.failures.set(&[])?;
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    finish(&operator, cluster).await
}
