//! Values do not expire early after leader changes, or because one clock is wrong.
//!
//! The tests compare the remaining lifetime with the time that has really passed. A slow machine cannot make them fail.

use std::process::Stdio;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use elastickv_tests::client::Consistency;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::operator::{self, admin_on_cluster};
use elastickv_tests::redis::Reply;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use serde_json::json;

const TOLERANCE: Duration = Duration::from_millis(500);
const TTL: Duration = Duration::from_secs(9);
const HOUR: Duration = Duration::from_secs(3600);
const YEAR_MS: i64 = 365 * 86_400_000;

/// One value of each protocol. None of them expires before `TTL` has passed since `began`.
struct ExpiringValues {
    began: Instant,
}

impl ExpiringValues {
    async fn write(cluster: &Cluster) -> Result<Self> {
        let node = &cluster.nodes()[0];
        let mut dynamodb = node.dynamodb();
        let table = json!({
            "TableName": "sessions",
            "BillingMode": "PAY_PER_REQUEST",
            "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
            "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        });
        dynamodb.create_table(table).await?;
        let setting = json!({"Enabled": true, "AttributeName": "ends"});
        dynamodb
            .run("UpdateTimeToLive", json!({"TableName": "sessions", "TimeToLiveSpecification": setting}))
            .await?;

        let began = Instant::now();
        let ends = (SystemTime::now() + TTL).duration_since(UNIX_EPOCH)?.as_secs() + 1;
        let item = json!({"id": {"S": "a"}, "ends": {"N": ends.to_string()}});
        dynamodb.run("PutItem", json!({"TableName": "sessions", "Item": item})).await?;
        admin_on_cluster(cluster, &format!("kv put lease a --ttl {}s", TTL.as_secs()))
            .await?
            .expect_status(0)?;
        let mut redis = node.redis().await?;
        redis.run(&format!("SET lock a NX PX {}", TTL.as_millis())).await?;
        redis.run(&format!("SET hour a PX {}", (TTL + HOUR).as_millis())).await?;
        Ok(Self { began })
    }

    /// The protocols in which time has passed faster than it really has.
    async fn expired_early(&self, node: &Node) -> Result<Vec<&'static str>> {
        let mut redis = node.redis().await?;
        let Reply::Integer(remaining_ms) = redis.run("PTTL hour").await? else {
            anyhow::bail!("PTTL failed")
        };
        let request = json!({"TableName": "sessions", "Key": {"id": {"S": "a"}}, "ConsistentRead": true});
        let exists = [
            ("Redis", redis.run("SET lock b NX").await? == Reply::Nil),
            ("gRPC", node.client().get("lease".into(), Consistency::Linearizable).await?.is_some()),
            ("DynamoDB", node.dynamodb().run("GetItem", request).await?.get("Item").is_some()),
        ];
        let passed = self.began.elapsed() + TOLERANCE;
        let mut early: Vec<_> =
            exists.iter().filter(|(_, exists)| !exists && passed < TTL).map(|it| it.0).collect();
        if remaining_ms < i64::try_from((TTL + HOUR - passed).as_millis())? {
            early.push("PTTL");
        }
        Ok(early)
    }
}

fn config(label: &str) -> ClusterConfig {
    ClusterConfig::for_ranges(label).encrypted().with_redis().with_dynamodb()
}

/// Returns what has expired early after the first leader change that shows a problem.
async fn change_leaders(cluster: &Cluster) -> Result<Vec<&'static str>> {
    let values = ExpiringValues::write(cluster).await?;
    for index in cluster.node_indexes().repeat(4) {
        cluster.transfer_leadership(index, TIMEOUT).await?;
        let early = values.expired_early(cluster.node(index)).await?;
        if !early.is_empty() {
            return Ok(early);
        }
    }
    Ok(Vec::new())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn leader_changes_expire_nothing_early() -> Result<()> {
    let cluster = config("expiry").start().await?;
    cluster.encrypt().await?;
    let line = format!("kv lock job --ttl {}s {} -- cat", TTL.as_secs(), operator::endpoint_flag(&cluster));
    let mut holder = operator::command(&line)?.stdin(Stdio::piped()).kill_on_drop(true).spawn()?;
    let client = &cluster.nodes()[0].client();
    wait::until("the lock to be held", TIMEOUT, || async {
        client.get("job/holder".into(), Consistency::Linearizable).await?.context("it is free")
    })
    .await?;
    let early = change_leaders(&cluster).await?;
    ensure!(early.is_empty(), "expired early: {early:?}");
    let line = format!("kv lock job --max-wait 100ms {} -- true", operator::endpoint_flag(&cluster));
    let second = operator::command(&line)?.output().await?;
    ensure!(second.status.code() == Some(11), "a second client has got the lock: {second:?}");
    // This closes the input of `cat`.
    ensure!(holder.wait().await?.success(), "the holder has lost the lock");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_with_a_long_ceiling_leader_changes_expire_values_early() -> Result<()> {
    let cluster = config("early-expiry").setting("testing-without", "short-ceiling").start().await?;
    let early = change_leaders(&cluster).await?;
    ensure!(!early.is_empty(), "the run with the short ceiling proves nothing");
    cluster.finish().await
}

/// Makes a learner whose clock is a year ahead the leader of all keys. Returns what has expired early.
async fn lead_with_a_fast_clock(config: ClusterConfig) -> Result<(Cluster, Vec<&'static str>)> {
    let cluster = config.with_adjustable_clocks().start_with_learners(4).await?;
    let learner = cluster.named("n4")?;
    restart_with_offset(&cluster, learner, YEAR_MS).await?;
    let values = ExpiringValues::write(&cluster).await?;
    cluster.move_all_keys_to(learner).await?;
    let early = values.expired_early(learner).await?;
    Ok((cluster, early))
}

async fn restart_with_offset(cluster: &Cluster, node: &Node, offset_ms: i64) -> Result<()> {
    cluster.terminate(node.index).await?;
    cluster.set_clock_offset(node.index, offset_ms)?;
    cluster.start(node.index)?;
    cluster.settle(TIMEOUT).await.map(drop)
}

async fn doctor_finds(cluster: &Cluster, code: &str) -> Result<bool> {
    Ok(admin_on_cluster(cluster, "doctor").await?.document.to_string().contains(code))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_fast_clock_expires_nothing_and_its_node_hands_over_the_leadership() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let (cluster, early) = lead_with_a_fast_clock(config("fast-clock")).await?;
    ensure!(early.is_empty(), "expired early: {early:?}");
    ensure!(doctor_finds(&cluster, "EK-2011").await?, "doctor does not report the clock of the learner");

    cluster.set_clock_offset(cluster.named("n4")?.index, 0)?;
    let leader = cluster.leader(TIMEOUT).await?;
    cluster.set_clock_offset(leader, YEAR_MS)?;
    cluster.leader_among(&cluster.others(leader), TIMEOUT).await.context("the fast node keeps leading")?;
    cluster.set_clock_offset(leader, 0)?;
    ensure!(!doctor_finds(&cluster, "EK-2020").await?, "the cluster's time is wrong");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_a_node_that_trusts_its_fast_clock_deletes_values_and_doctor_reports_the_damage() -> Result<()>
{
    let _slot = test_slots::acquire().await?;
    let config = config("trusted-clock").setting("testing-without", "majority-clock");
    let (cluster, early) = lead_with_a_fast_clock(config).await?;
    ensure!(!early.is_empty(), "the run with the time of the majority proves nothing");
    cluster.set_clock_offset(cluster.named("n4")?.index, 0)?;
    let report = admin_on_cluster(&cluster, "doctor").await?.expect_status(9)?;
    ensure!(report.to_string().contains("EK-2020"), "{report}");
    cluster.finish().await
}
