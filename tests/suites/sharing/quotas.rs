//! A user who writes without end stops near the quota. The long version has quotas of 7 MiB.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use elastickv_tests::client::Consistency;
use elastickv_tests::client::request_id;
use elastickv_tests::dynamodb::simple_table;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{scale, test_slots};
use futures_util::future::try_join_all;
use rand::distr::{Alphanumeric, SampleString};
use serde_json::json;

use super::{SharedCluster, Tenant, YES};
use crate::backups::items;

const WRITES_PER_QUOTA: u64 = 20;
/// A writer needs two seconds for one quota.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// This leaves time for a machine that is busy with other tests.
const MAX_WRITES: u64 = 10 * WRITES_PER_QUOTA;

fn value_bytes() -> usize {
    scale::pick(8 << 10, 380 << 10)
}

fn quota() -> u64 {
    WRITES_PER_QUOTA * value_bytes() as u64
}

#[derive(Clone, Copy, Debug)]
pub enum Protocol {
    Grpc,
    Redis,
    Dynamodb,
    Sqs,
    S3,
}

impl Protocol {
    pub const ALL: [Self; 5] = [Self::Grpc, Self::Redis, Self::Dynamodb, Self::Sqs, Self::S3];

    /// The resource of the user `noisy`, and the error of a full resource.
    fn resource_and_error(self) -> (&'static str, &'static str) {
        match self {
            Self::Grpc => ("kv:noisy*", "storage quota"),
            Self::Redis => ("redis/1", "OOM"),
            Self::Dynamodb => ("table:noisy", "ItemCollectionSizeLimitExceededException"),
            Self::Sqs => ("queue:noisy", "OverLimit"),
            Self::S3 => ("bucket:noisy", "QuotaExceeded"),
        }
    }
}

impl Tenant<'_> {
    /// The resources have the name of the user.
    pub async fn create_resources(&self) -> Result<()> {
        self.dynamodb(0).create_table(simple_table(&self.name)).await?;
        self.sqs(0).create(&self.name, json!({})).await?;
        self.s3(0).run(&format!("PUT /{}", self.name), "").await.map(drop)
    }

    async fn in_own_database(&self, node: usize, line: String) -> Result<()> {
        let mut redis = self.redis(node).await?;
        redis.run(if self.name == "noisy" { "SELECT 1" } else { "SELECT 0" }).await?;
        redis.run(&line).await.map(drop)
    }

    /// Uses a new connection. Consecutive numbers use different nodes.
    pub async fn put(&self, protocol: Protocol, number: u64, bytes: usize) -> Result<()> {
        let name = &self.name;
        let node = number as usize % 3;
        let text = Alphanumeric.sample_string(&mut rand::rng(), bytes);
        match protocol {
            Protocol::Grpc => Ok(self
                .grpc(node)?
                .put(format!("{name}{number}").into(), text.into(), request_id())
                .await
                .map(drop)?),
            Protocol::Redis => self.in_own_database(node, format!("HSET hash {number} {text}")).await,
            Protocol::Dynamodb => {
                let item = json!({"pk": {"S": number.to_string()}, "text": {"S": text}});
                self.dynamodb(node).run("PutItem", json!({"TableName": name, "Item": item})).await.map(drop)
            }
            Protocol::Sqs => self.sqs(node).send(name, &text).await,
            Protocol::S3 => self.s3(node).run(&format!("PUT /{name}/{number}"), text).await.map(drop),
        }
    }

    pub async fn read_and_delete(&self, protocol: Protocol, number: u64) -> Result<()> {
        let name = &self.name;
        match protocol {
            Protocol::Grpc => {
                let client = self.grpc(0)?;
                client
                    .get(format!("{name}{number}").into(), Consistency::Linearizable)
                    .await?
                    .context("no value")?;
                client.delete(format!("{name}{number}").into(), request_id()).await?;
            }
            Protocol::Redis => {
                for command in ["HGET", "HDEL"] {
                    self.in_own_database(0, format!("{command} hash {number}")).await?;
                }
            }
            Protocol::Dynamodb => {
                for operation in ["GetItem", "DeleteItem"] {
                    self.dynamodb(0)
                        .run(operation, json!({"TableName": name, "Key": {"pk": {"S": number.to_string()}}}))
                        .await?;
                }
            }
            Protocol::Sqs => {
                let mut client = self.sqs(0);
                let messages = client.receive(name, json!({"WaitTimeSeconds": 20})).await?;
                client.delete(name, messages.first().context("no message")?).await?;
            }
            Protocol::S3 => {
                for method in ["GET", "DELETE"] {
                    self.s3(0).run(&format!("{method} /{name}/{number}"), "").await?;
                }
            }
        }
        Ok(())
    }
}

/// Returns the number of accepted writes.
async fn write_until(refusal: &str, mut write: impl AsyncFnMut(u64) -> Result<()>) -> Result<u64> {
    let mut pace = tokio::time::interval(WRITE_INTERVAL);
    pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    for number in 0..MAX_WRITES {
        pace.tick().await;
        let Err(error) = write(number).await else { continue };
        ensure!(
            format!("{error:#}").contains(refusal) && number >= WRITES_PER_QUOTA * 3 / 4,
            "write {number}: {error:#}"
        );
        println!("{refusal} after {} % of the quota", 100 * number / WRITES_PER_QUOTA);
        return Ok(number);
    }
    bail!("the writer was not stopped")
}

async fn fill(cluster: &SharedCluster) -> Result<(Tenant<'_>, Vec<u64>)> {
    for resource in ["kv:noisy*", "redis/*", "table:*", "queue:noisy", "bucket:n*"] {
        cluster.trial.run(&format!("quota set {resource} {}B", quota()))?;
    }
    let user = cluster.add_user("noisy", "all=* monitor")?;
    user.create_resources().await?;
    let noisy = &user;
    let writers = Protocol::ALL.map(|protocol| {
        write_until(protocol.resource_and_error().1, async move |number| {
            noisy.put(protocol, number, value_bytes()).await
        })
    });
    let counts = try_join_all(writers).await?;
    Ok((user, counts))
}

pub async fn check_writers_stop(cluster: &SharedCluster) -> Result<()> {
    let (noisy, counts) = fill(cluster).await?;
    let quiet = cluster.add_user("quiet", "all=*")?;
    quiet.create_resources().await?;
    let checks = Protocol::ALL.into_iter().zip(counts).map(async |(protocol, count)| {
        quiet.put(protocol, 0, value_bytes()).await?;
        for number in WRITES_PER_QUOTA / 2..count {
            noisy.read_and_delete(protocol, number).await?;
        }
        wait::until("room after the deletes", TIMEOUT, || noisy.put(protocol, 0, 1))
            .await
            .with_context(|| format!("{protocol:?}"))
    });
    try_join_all(checks).await.map(drop)
}

/// Waits for new measurements, and compares them with the written bytes.
async fn check_usage(cluster: &SharedCluster, counts: &[u64]) -> Result<()> {
    let began = std::time::Instant::now();
    wait::until("the usage", TIMEOUT, async || {
        let max_age_ms = began.elapsed().as_millis() as u64;
        let list = cluster.trial.run("quota list")?;
        let usage = BTreeMap::from_iter(
            items(&list["resources"]).iter().map(|usage| (usage["resource"].as_str(), usage)),
        );
        for (protocol, count) in Protocol::ALL.into_iter().zip(counts) {
            let usage = usage.get(&Some(protocol.resource_and_error().0)).context("a resource is missing")?;
            let used: u64 = usage["used_bytes"].as_str().context("not measured")?.parse()?;
            let written = count * value_bytes() as u64;
            // The metadata has a few hundred bytes for each write. A table also has 64 copies of its definition.
            ensure!(
                (written..written + 1024 * count + (32 << 10)).contains(&used),
                "{written} bytes: {usage}"
            );
            ensure!(usage["age_ms"].as_u64().is_some_and(|age| age < max_age_ms), "{usage}");
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn the_usage_is_right_after_moves_kills_and_a_restore() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("usage").await?;
    let trial = &cluster.trial;
    let (noisy, counts) = fill(&cluster).await?;
    check_usage(&cluster, &counts).await?;
    let pages = try_join_all([0, 1, 2].map(|node| noisy.http(node, "/metrics"))).await?;
    ensure!(
        pages.iter().filter(|page| page.body.contains("quota_used_bytes{resource=\"bucket:")).count() == 1
    );
    ensure!(pages.iter().all(|page| !page.body.contains("noisy")), "the metrics contain a name");

    trial.run("range split noisy2")?;
    for (replicas, nodes) in [(1, "n2"), (3, "n1,n2,n3")] {
        trial.run(&format!("cluster rebalance --replicas {replicas} --pause {YES}"))?;
        trial.run(&format!("range move --key noisy2 --to {nodes} {YES}"))?;
        check_usage(&cluster, &counts).await?;
    }
    for (index, node) in trial.nodes.iter().enumerate() {
        node.kill()?;
        check_usage(&cluster, &counts).await?;
        for protocol in Protocol::ALL {
            let result = noisy.put(protocol, index as u64 + 1, 1).await;
            ensure!(format!("{result:?}").contains(protocol.resource_and_error().1), "{result:?}");
        }
        node.start()?;
        cluster.wait_until_ready().await?;
    }

    trial.run("backup create full")?;
    for protocol in Protocol::ALL {
        for number in 0..10 {
            noisy.read_and_delete(protocol, number).await?;
        }
    }
    check_usage(&cluster, &Vec::from_iter(counts.iter().map(|count| count - 10))).await?;
    trial.run(&format!("backup restore full --at newest {YES}"))?;
    check_usage(&cluster, &counts).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn old_versions_and_open_uploads_count() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("versions").await?;
    cluster.trial.run(&format!("quota set bucket:* {}B", quota()))?;
    let mut s3 = cluster.add_user("noisy", "all=*")?.s3(0);
    let body = Alphanumeric.sample_string(&mut rand::rng(), value_bytes());
    s3.run("PUT /versions", "").await?;
    s3.run(
        "PUT /versions?versioning",
        "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>",
    )
    .await?;
    write_until("QuotaExceeded", async |_| s3.run("PUT /versions/a", &body).await.map(drop)).await?;

    for key in ["a", "a", "absent"] {
        s3.run(&format!("DELETE /versions/{key}"), "").await?;
    }
    let listing = s3.run("GET /versions?versions", "").await?;
    ensure!(String::from_utf8_lossy(&listing.body).matches("<DeleteMarker>").count() == 1, "{listing:?}");

    s3.run("PUT /parts", "").await?;
    let too_large = s3.call("PUT /parts/large", &[], vec![0; quota() as usize + 1]).await;
    // The node may close the connection before the client has sent the body.
    ensure!(!too_large.is_ok_and(|response| response.status == 200));
    let id = s3.run("POST /parts/a?uploads", "").await?.first("UploadId")?;
    let part = async |number| {
        s3.run(&format!("PUT /parts/a?uploadId={id}&partNumber={}", number + 1), &body).await.map(drop)
    };
    write_until("QuotaExceeded", part).await?;
    cluster.trial.run("quota set bucket:parts 1GiB")?;
    s3.run("PUT /parts/b", &body).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn scripts_and_consumers_count_and_a_repeated_write_keeps_its_result() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("consumers").await?;
    for resource in ["redis/*", "kv:noisy*"] {
        cluster.trial.run(&format!("quota set {resource} {}B", WRITES_PER_QUOTA * 8000))?;
    }
    let noisy = cluster.add_user("noisy", "all=*")?;
    let text = || Alphanumeric.sample_string(&mut rand::rng(), 8000);
    let mut redis = noisy.redis(0).await?;
    write_until("OOM", async |_| redis.run(&format!("SCRIPT LOAD --{}", text())).await.map(drop)).await?;
    redis.run("XGROUP CREATE jobs workers $ MKSTREAM").await?;
    let consume =
        async |_| redis.run(&format!("XREADGROUP GROUP workers {} STREAMS jobs >", text())).await.map(drop);
    write_until("OOM", consume).await?;

    let id = request_id();
    let client = noisy.grpc(1)?;
    client.put("noisy".into(), "first".into(), id.clone()).await?;
    write_until("storage quota", async |number| noisy.put(Protocol::Grpc, 3 * number + 1, 8000).await)
        .await?;
    client.put("noisy".into(), "first".into(), id).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_without_quotas_a_writer_does_not_stop() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("no-quotas").await?;
    cluster.restart_with("--testing-without=quotas").await?;
    let result = check_writers_stop(&cluster).await;
    ensure!(format!("{result:?}").contains("was not stopped"), "{result:?}");
    Ok(())
}
