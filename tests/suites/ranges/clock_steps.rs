//! A wrong time server moves all clocks eight days ahead.

use anyhow::{Context, Result, ensure};
use elastickv_tests::client::Consistency;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::dynamodb::simple_table;
use elastickv_tests::operator::admin_on_cluster;
use elastickv_tests::redis::Reply;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use serde_json::json;

use crate::backups::{items, run_on, schedule, wait_until_covered};

const YES: &str = "--yes --expect-cluster test";
const DAY_SECONDS: u64 = 86_400;
const STEP_MS: i64 = 8 * 86_400_000;

fn config(label: &str) -> ClusterConfig {
    ClusterConfig::for_ranges(label).with_adjustable_clocks().with_redis().with_dynamodb().with_sqs()
}

/// Each value has three or four days to live. Returns a timestamp at which a backup has them.
async fn start(config: ClusterConfig) -> Result<(Cluster, u64)> {
    let cluster = config.encrypted().start().await?;
    cluster.encrypt().await?;
    cluster.ranges().pause().await?;
    cluster.ranges().spread(&["m".into()], &[["n1", "n2", "n3"]]).await?;
    let node = &cluster.nodes()[0];
    run_on(&cluster, "kv put key value --ttl 3d").await?;
    node.redis().await?.run(&format!("SET key value EX {}", 3 * DAY_SECONDS)).await?;
    node.sqs().create("jobs", json!({})).await?;
    node.sqs().send("jobs", "job").await?;
    let mut dynamodb = node.dynamodb();
    dynamodb.create_table(simple_table("sessions")).await?;
    let setting = json!({"Enabled": true, "AttributeName": "ends"});
    dynamodb
        .run("UpdateTimeToLive", json!({"TableName": "sessions", "TimeToLiveSpecification": setting}))
        .await?;
    let ends = node.client().describe().await?.unix_ms / 1000 + 3 * DAY_SECONDS;
    let item = json!({"pk": {"S": "a"}, "ends": {"N": ends.to_string()}});
    dynamodb.run("PutItem", json!({"TableName": "sessions", "Item": item})).await?;
    schedule(&cluster, &cluster.scratch().join("backups"), "--full-every 1h --keep 7d").await?;
    let covered = wait_until_covered(&cluster).await?;
    Ok((cluster, covered))
}

/// Asks each node. Returns the protocols whose value is missing.
async fn missing_values(cluster: &Cluster) -> Result<Vec<&'static str>> {
    let mut missing = Vec::new();
    for node in cluster.nodes() {
        let read = async || {
            let item = json!({"TableName": "sessions", "Key": {"pk": {"S": "a"}}, "ConsistentRead": true});
            let receive = json!({"VisibilityTimeout": 0, "WaitTimeSeconds": 1});
            Ok([
                ("gRPC", node.client().get("key".into(), Consistency::Linearizable).await?.is_some()),
                ("Redis", node.redis().await?.run("GET key").await? != Reply::Nil),
                ("DynamoDB", node.dynamodb().run("GetItem", item).await?.get("Item").is_some()),
                ("SQS", !node.sqs().receive("jobs", receive).await?.is_empty()),
            ])
        };
        let found = wait::until("the reads", TIMEOUT, read).await?;
        missing.extend(found.into_iter().filter(|(_, exists)| !exists).map(|(protocol, _)| protocol));
    }
    Ok(missing)
}

fn move_clocks(cluster: &Cluster, offset_ms: i64) -> Result<()> {
    cluster.node_indexes().into_iter().try_for_each(|index| cluster.set_clock_offset(index, offset_ms))
}

async fn wait_for_doctor(cluster: &Cluster, reports_step: bool) -> Result<()> {
    wait::until("the verdict of doctor", TIMEOUT, async || {
        let report =
            admin_on_cluster(cluster, "doctor").await?.expect_status(if reports_step { 9 } else { 0 })?;
        ensure!(report.to_string().contains("EK-2024") == reports_step, "{report}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: real processes"]
async fn the_cluster_keeps_its_time_until_an_operator_accepts_the_step() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let (cluster, _) = start(config("refused-step")).await?;
    move_clocks(&cluster, STEP_MS)?;
    wait_for_doctor(&cluster, true).await?;
    ensure!(cluster.sum_of_metric("elastickv_ready").await? == 3, "a node is not ready");

    // The majority restarts with wrong clocks.
    let restarted = &cluster.node_indexes()[..2];
    cluster.kill(restarted)?;
    restarted.iter().try_for_each(|index| cluster.start(*index))?;
    cluster.settle(TIMEOUT).await?;
    run_on(&cluster, "kv put written during-the-step").await?;
    wait_until_covered(&cluster).await?;
    let missing = missing_values(&cluster).await?;
    ensure!(missing.is_empty(), "expired early: {missing:?}");

    move_clocks(&cluster, 0)?;
    wait_for_doctor(&cluster, false).await?;
    ensure!(run_on(&cluster, &format!("cluster accept-clocks {YES}")).await?["unchanged"] == true);

    move_clocks(&cluster, STEP_MS)?;
    wait_for_doctor(&cluster, true).await?;
    let accepted = run_on(&cluster, &format!("cluster accept-clocks {YES}")).await?;
    ensure!(accepted["step_ms"].as_i64().context("no step")?.abs_diff(STEP_MS) < 5_000, "{accepted}");
    wait::until_true("the values to expire", TIMEOUT, async || {
        missing_values(&cluster).await.is_ok_and(|missing| missing.len() == 12)
    })
    .await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_a_cluster_that_follows_the_step_loses_its_values() -> Result<()> {
    let (cluster, _) = start(config("followed-step").setting("testing-without", "clock-steps")).await?;
    move_clocks(&cluster, STEP_MS)?;
    let has_lost = async || missing_values(&cluster).await.is_ok_and(|missing| !missing.is_empty());
    wait::until_true("an early expiry", TIMEOUT, has_lost).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: real processes"]
async fn the_backup_from_before_a_restart_with_wrong_clocks_is_kept() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let (cluster, before) = start(config("restart-with-step")).await?;
    cluster.kill(&cluster.node_indexes())?;
    move_clocks(&cluster, STEP_MS)?;
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    // The verification of a newer backup decides on the deletion of the older ones.
    wait::until("a new backup", TIMEOUT, async || {
        let list = run_on(&cluster, "backup list").await?;
        ensure!(
            matches!(items(&list["backups"]), [_, .., newest] if !newest["verified_at"].is_null()),
            "{list}"
        );
        Ok(())
    })
    .await?;

    let restored = config("after-step").encrypted().with_kek_of(&cluster).start().await?;
    restored.encrypt().await?;
    let target = cluster.scratch().join("backups");
    run_on(&restored, &format!("backup restore file://{} --at {before} {YES}", target.display())).await?;
    let missing = missing_values(&restored).await?;
    ensure!(missing.is_empty(), "the backup lacks {missing:?}");
    restored.finish().await?;
    cluster.finish().await
}
