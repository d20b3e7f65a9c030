//! The KMS fails during a rotation or a start, or its alias points to another key.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use elastickv_kek::kms::KmsProblem;
use elastickv_kek::kms::KmsService::{self, Aws, Gcp};
use elastickv_proto::DekPurpose;
use elastickv_sys::failpoints::Failpoint;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node, kek};
use elastickv_tests::wait::{self, PermanentError, TIMEOUT};
use elastickv_tests::{scale, test_slots};
use futures_util::{StreamExt, TryFutureExt, TryStreamExt, stream};

use super::servers::{HTTP_SERVICES, KEK, KmsServers, set_kek_flags, uri};
use crate::admin::{admin, encryption, only_key};
use crate::common::{
    EXIT_START_REFUSED, any_follower, check_value, encrypt, leader_client, put, refused_start, restart,
    rolling_restart, stop, stop_all,
};

const FAULTS: [&str; 5] = ["slow", "cut-off", "throttle", "not-json", "wrong-bytes"];
/// The proxy delays a slow call for this long.
const SLOW_OUTAGE: Duration = Duration::from_secs(30);
const CHECKS_PER_OUTAGE: u32 = 10;
/// Longer than the time limit of an operation.
const CALL_TIMEOUT: Duration = Duration::from_secs(240);

/// Together, these make every kind of call: login, reading the key, encrypt and decrypt.
#[derive(Clone, Copy, Debug)]
enum Activity {
    Start,
    Rotation,
}

/// An outage that begins after a number of calls.
#[derive(Clone, Copy, Debug)]
struct Outage {
    service: KmsService,
    activity: Activity,
    fault: &'static str,
    after: usize,
}

#[tokio::test(flavor = "multi_thread")]
async fn starts_and_rotations_survive_each_fault_at_each_call() -> Result<()> {
    let services = scale::pick(&[Aws][..], &HTTP_SERVICES);
    let Some(servers) = KmsServers::start(services).await? else { return Ok(()) };
    let _slot = test_slots::acquire().await?;
    let all_outages = async {
        let outages = stream::iter(list_outages(&servers, services).await?).map(Ok);
        // The cases mostly wait, so many can run at the same time.
        outages.try_for_each_concurrent(scale::pick(4, 12), |outage| outage.run(&servers).map_ok(drop)).await
    };
    tokio::try_join!(all_outages, rotate_with_distant_kms(&servers)).map(drop)
}

/// Counts the calls of each activity, and combines them with the faults.
async fn list_outages(servers: &KmsServers, services: &[KmsService]) -> Result<Vec<Outage>> {
    let mut outages = Vec::new();
    for &service in services {
        for (activity, min_calls) in [(Activity::Start, 2), (Activity::Rotation, 6)] {
            let no_outage = Outage { service, activity, fault: "pass", after: 0 };
            let calls = no_outage.run(servers).await?;
            println!("{service:?}, {activity:?}: {calls} calls");
            ensure!(calls >= min_calls, "{no_outage:?}: only {calls} calls");
            for (number, fault) in FAULTS.into_iter().enumerate() {
                // The short version gives each fault one call, from the first call to the last.
                let call = number * (calls - 1) / (FAULTS.len() - 1);
                let calls = scale::pick(call..call + 1, 0..calls);
                outages.extend(calls.map(|after| Outage { fault, after, ..no_outage }));
            }
        }
    }
    // The longest cases start first.
    outages.sort_by_key(|outage| outage.fault != "slow");
    Ok(outages)
}

/// Each call takes more than a second, so a wrap takes more than two.
async fn rotate_with_distant_kms(servers: &KmsServers) -> Result<()> {
    let servers = servers.with_new_proxy().await?;
    let cluster = servers.start_cluster(ClusterConfig::new("kms-distant").nodes(1), Aws).await?;
    encrypt(&cluster).await?;
    servers.set_fault(Aws, "distant", 0).await?;
    leader_client(&cluster).await?.with_deadline(CALL_TIMEOUT).rotate(DekPurpose::Storage).await?;
    cluster.finish().await
}

impl Outage {
    /// Returns the number of calls since the outage has ended, or of all calls if there is no fault.
    async fn run(self, servers: &KmsServers) -> Result<usize> {
        let case = async {
            let servers = servers.with_new_proxy().await?;
            let cluster =
                servers.start_cluster(ClusterConfig::new("kms-fault").nodes(1), self.service).await?;
            encrypt(&cluster).await?;
            put(&cluster, "before", "value").await?;
            let calls = match self.activity {
                Activity::Start => self.start(&servers, &cluster).await?,
                Activity::Rotation => self.rotate(&servers, &cluster).await?,
            };
            check_value(&cluster, "before", "value").await?;
            cluster.finish().await.map(|()| calls)
        };
        case.await.with_context(|| format!("{self:?}"))
    }

    async fn start(self, servers: &KmsServers, cluster: &Cluster) -> Result<usize> {
        let node = &cluster.nodes()[0];
        stop_all(cluster).await?;
        servers.set_fault(self.service, self.fault, self.after).await?;
        // Without the checksums of Google Cloud, a wrong plaintext looks like a damaged wrapped key.
        if self.fault == "wrong-bytes" && self.service != Gcp {
            refused_start(&node.process, EXIT_START_REFUSED, "KekMismatch").await?;
            servers.set_fault(self.service, "pass", 0).await?;
            cluster.start_all()?;
        } else {
            cluster.start_all()?;
            self.check_until_end(servers, async |_| wait_for_reason(node, "").await.map(drop)).await?;
        }
        cluster.settle(TIMEOUT).await?;
        Ok(servers.calls(self.service).await?.0)
    }

    async fn rotate(self, servers: &KmsServers, cluster: &Cluster) -> Result<usize> {
        let old_key = only_key(cluster, "storage", "active").await?;
        let client = leader_client(cluster).await?.with_deadline(CALL_TIMEOUT);
        servers.set_fault(self.service, self.fault, self.after).await?;
        let outage = self.check_until_end(servers, async |round| {
            put(cluster, "during", &round.to_string()).await?;
            check_value(cluster, "during", &round.to_string()).await?;
            check_value(cluster, "before", "value").await
        });
        let rotation = async { anyhow::Ok(client.rotate(DekPurpose::Storage).await) };
        let (result, ()) = tokio::try_join!(rotation, outage)?;
        let (calls, _) = servers.calls(self.service).await?;
        if let Err(error) = result {
            ensure!(!error.reason.is_empty(), "the error has no name: {error}");
            client.rotate(DekPurpose::Storage).await.context("the repeated rotation failed")?;
        }
        ensure!(only_key(cluster, "storage", "active").await? != old_key, "the key was not rotated");
        // The restart shows that the stored keys can be unwrapped.
        put(cluster, "after", "value").await?;
        rolling_restart(cluster).await?;
        check_value(cluster, "after", "value").await.map(|()| calls)
    }

    /// Waits for the first failed call, repeats `check` during the outage, and ends the outage.
    async fn check_until_end(
        self,
        servers: &KmsServers,
        check: impl AsyncFn(u32) -> Result<()>,
    ) -> Result<()> {
        if self.fault == "pass" {
            return Ok(());
        }
        wait::until("the fault", TIMEOUT, || async {
            ensure!(servers.calls(self.service).await?.1 > 0, "no call has failed");
            Ok(())
        })
        .await?;
        let full_length = if self.fault == "slow" { SLOW_OUTAGE } else { Duration::from_secs(3) };
        let length = scale::pick(Duration::from_millis(400), full_length);
        let mut interval = tokio::time::interval(length / CHECKS_PER_OUTAGE);
        for round in 0..=CHECKS_PER_OUTAGE {
            interval.tick().await;
            check(round).await?;
        }
        servers.set_fault(self.service, "pass", 0).await
    }
}

/// Wait until the node reports that it waits for a key, for this reason. Returns the report.
pub async fn wait_for_reason(node: &Node, reason: &str) -> Result<String> {
    wait::until(&format!("{} to report {reason:?}", node.name), TIMEOUT, || async {
        ensure!(node.process.ended().is_none(), PermanentError(node.process.log_tail()));
        let page = node.http("/readyz").await?;
        let is_waiting = page.status != 200 && page.body.contains("waiting for a key");
        ensure!(is_waiting && page.body.contains(reason), "{}", page.body);
        Ok(page.body)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_wait_for_an_unreachable_kms_but_refuse_a_moved_alias() -> Result<()> {
    let Some(servers) = KmsServers::start(&[Aws]).await? else { return Ok(()) };
    let _slot = test_slots::acquire().await?;
    let config = ClusterConfig::new("kms-start").nodes(scale::pick(3, 9)).with_fault_points();
    let cluster = servers.prepare(config).await?;
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    encrypt(&cluster).await?;
    put(&cluster, "kept", "value").await?;
    start_after_missed_rewrap(&servers, &cluster).await?;
    start_during_outage(&servers, &cluster).await?;
    check_value(&cluster, "kept", "value").await?;
    repair_moved_alias(&servers, &cluster).await?;
    check_value(&cluster, "kept", "value").await?;
    cluster.finish().await
}

/// The cluster moves from a file to the KMS. A node misses the rewrap, and starts without the file during an outage.
/// Only the wrapped keys of the other members match its KEK, so it must wait for the KMS.
async fn start_after_missed_rewrap(servers: &KmsServers, cluster: &Cluster) -> Result<()> {
    let flags =
        [format!("--kek={}", uri(Aws, KEK)), format!("--kek-previous={}", kek::uri(&cluster.kek_file()))];
    stop_all(cluster).await?;
    set_kek_flags(cluster, &flags);
    cluster.start_all()?;
    let leader = cluster.node(cluster.settle(TIMEOUT).await?);
    let (client, follower) = (leader.client().with_deadline(CALL_TIMEOUT), any_follower(cluster).await?);
    // The preflight checks need all members, so the follower stops after them.
    let point = Failpoint::GateJudged.name();
    leader.fault_points.pause_at(point, 1)?;
    let stop_follower = async {
        leader.fault_points.wait_for_pause(point, 1, TIMEOUT).await?;
        stop(cluster, follower).await?;
        leader.fault_points.release(point)
    };
    tokio::try_join!(async { anyhow::Ok(client.rewrap().await?) }, stop_follower)?;
    set_kek_flags(cluster, &flags[..1]);
    servers.set_fault(Aws, "cut-off", 0).await?;
    cluster.start(follower)?;
    wait_for_reason(cluster.node(follower), &KmsProblem::Unreachable.to_string()).await?;
    servers.set_fault(Aws, "pass", 0).await?;
    cluster.settle(TIMEOUT).await?;
    admin(cluster, "cluster snapshot --all --purge", 0).await.map(drop)
}

async fn start_during_outage(servers: &KmsServers, cluster: &Cluster) -> Result<()> {
    stop_all(cluster).await?;
    servers.set_fault(Aws, "cut-off", 0).await?;
    let started_at = Instant::now();
    cluster.start_all()?;
    let mut interval = tokio::time::interval(Duration::from_secs(1));
    for _ in 0..scale::pick(3, 60) {
        interval.tick().await;
        for node in cluster.nodes() {
            wait_for_reason(node, &KmsProblem::Unreachable.to_string()).await?;
        }
    }
    let (failed, _) = servers.calls(Aws).await?;
    servers.set_fault(Aws, "pass", 0).await?;
    cluster.settle(TIMEOUT).await?;
    let calls = failed + servers.calls(Aws).await?.0;
    // A node has two keys. It retries about ten times quickly, and then once in five seconds.
    let limit = cluster.nodes().len() * 2 * (15 + started_at.elapsed().as_secs() as usize / 4);
    println!("calls during the start: {calls}, of which {failed} failed");
    ensure!(calls <= limit, "{calls} calls, expected at most {limit}");
    Ok(())
}

async fn repair_moved_alias(servers: &KmsServers, cluster: &Cluster) -> Result<()> {
    let arn: String = servers.control("move-alias").await?;
    let node = &cluster.nodes()[0];
    stop(cluster, node.index).await?;
    let error = refused_start(&node.process, EXIT_START_REFUSED, "KekMismatch").await?;
    ensure!(error.contains(&arn), "the error does not name {arn}: {error}");
    let flags = [format!("--kek={}", uri(Aws, KEK)), format!("--kek-previous=aws-kms://{arn}")];
    set_kek_flags(cluster, &flags);
    cluster.start(node.index)?;
    cluster.settle(TIMEOUT).await?;
    for index in cluster.others(node.index) {
        restart(cluster, index).await?;
    }
    encryption(cluster, "rewrap-deks", 0).await?;
    admin(cluster, "cluster snapshot --all --purge", 0).await?;
    set_kek_flags(cluster, &flags[..1]);
    restart(cluster, node.index).await
}
