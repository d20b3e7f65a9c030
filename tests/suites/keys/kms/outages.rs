//! Tests KMS failures during node startup and during operations. Also tests a key alias that was moved to another key.

use std::cell::Cell;
use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use elastickv_kek::kms::KmsProblem;
use elastickv_kek::kms::KmsService::{self, Aws, Gcp, Pkcs11};
use elastickv_proto::DekPurpose;
use elastickv_sys::failpoints::Failpoint;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node, kek};
use elastickv_tests::wait::{self, PermanentError, TIMEOUT};
use elastickv_tests::{scale, test_slots};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Map, Value};

use super::servers::{KEK, KmsServers, set_kek_flags, uri};
use crate::keys::admin::{admin, encryption, only_key};
use crate::keys::common::{
    EXIT_START_REFUSED, any_follower, check_value, encrypt, leader_client, put, refused_start, restart,
    rolling_restart, stop, stop_all,
};

const FAULTS: [&str; 5] = ["slow", "cut-off", "throttle", "garbage", "wrong-bytes"];
/// The fault `slow` delays each call by this duration.
const SLOW_OUTAGE: Duration = Duration::from_secs(30);
const CHECKS_PER_OUTAGE: u32 = 10;
/// This timeout is longer than the time limit of an operation.
const CALL_TIMEOUT: Duration = Duration::from_secs(240);

/// What the node does during an outage. Together, the activities cover every kind of KMS call.
#[derive(Clone, Copy, Debug)]
enum Activity {
    Start,
    Rotation,
    Bootstrap,
    Rewrap,
}

/// An outage that begins after `after` successful KMS calls.
#[derive(Clone, Copy, Debug)]
struct Outage {
    service: KmsService,
    activity: Activity,
    fault: &'static str,
    after: usize,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs key management services"]
async fn startups_and_operations_survive_each_kind_of_failure_at_each_kms_call() -> Result<()> {
    let services = scale::pick(&[Aws, Pkcs11][..], &KmsService::ALL);
    // One Python process serves all clusters. Beside another heavy test, even its calls without faults time out.
    let _slots = test_slots::acquire_all().await?;
    let servers = KmsServers::start(services).await?;
    let all_outages = async {
        let outages = stream::iter(list_outages(&servers, services).await?).map(Ok);
        // The cases spend most of their time waiting, so many cases can run at the same time.
        outages.try_for_each_concurrent(scale::pick(4, 32), |outage| outage.inject(&servers)).await
    };
    tokio::try_join!(all_outages, rotate_with_distant_kms(&servers)).map(drop)
}

/// Runs each activity once to count its KMS calls. Returns the combinations of call and fault to test.
async fn list_outages(servers: &KmsServers, services: &[KmsService]) -> Result<Vec<Outage>> {
    let mut outages = Vec::new();
    for &service in services {
        let activities =
            [(Activity::Start, 2), (Activity::Rotation, 6), (Activity::Bootstrap, 6), (Activity::Rewrap, 6)];
        for (activity, min_calls) in activities {
            let no_outage = Outage { service, activity, fault: "pass", after: 0 };
            let calls = no_outage.run(servers).await?.context("a call has failed")?;
            println!("{service:?}, {activity:?}: {calls} calls");
            ensure!(calls >= min_calls, "{no_outage:?}: only {calls} calls");
            for (number, fault) in FAULTS.into_iter().enumerate() {
                // The short run tests each fault at only one call. The faults are spread evenly over the calls.
                let call = number * (calls - 1) / (FAULTS.len() - 1);
                let calls = scale::pick(call..call + 1, 0..calls);
                outages.extend(calls.map(|after| Outage { fault, after, ..no_outage }));
            }
        }
    }
    // The short run has only one case for a bootstrap and one case for a rewrap.
    outages.retain(|outage| {
        let is_basic = matches!(outage.activity, Activity::Start | Activity::Rotation);
        scale::pick(is_basic || outage.fault == "garbage", true)
    });
    // Run the slowest cases first.
    outages.sort_by_key(|outage| outage.fault != "slow");
    Ok(outages)
}

/// Rotates a key while each KMS call takes more than a second. Wrapping a key then takes more than two seconds.
async fn rotate_with_distant_kms(servers: &KmsServers) -> Result<()> {
    let servers = servers.with_new_proxy().await?;
    let cluster = servers.start_cluster(ClusterConfig::on_tmpfs("kms-distant").nodes(1), Aws).await?;
    encrypt(&cluster).await?;
    servers.set_fault(Aws, "distant", 0).await?;
    leader_client(&cluster).await?.with_deadline(CALL_TIMEOUT).rotate(DekPurpose::Storage).await?;
    cluster.finish().await
}

impl Outage {
    /// Runs the activity with this outage. The first count of the calls may have included retries, so the activity may
    /// end before the outage begins. In that case, the activity is repeated with an outage at its last call.
    async fn inject(mut self, servers: &KmsServers) -> Result<()> {
        while let Some(calls) = self.run(servers).await? {
            ensure!((1..=self.after).contains(&calls), "{self:?}: no fault in {calls} calls");
            self.after = calls - 1;
        }
        Ok(())
    }

    /// Returns `None` if the outage has affected the activity. Otherwise, this method returns the number of KMS calls.
    async fn run(self, servers: &KmsServers) -> Result<Option<usize>> {
        let case = async {
            let servers = servers.with_new_proxy().await?;
            let cluster =
                servers.start_cluster(ClusterConfig::on_tmpfs("kms-fault").nodes(1), self.service).await?;
            if !matches!(self.activity, Activity::Bootstrap) {
                encrypt(&cluster).await?;
            }
            put(&cluster, "before", "value").await?;
            let calls = match self.activity {
                Activity::Start => self.start(&servers, &cluster).await?,
                Activity::Rotation => self.operate(&servers, &cluster, [2, 3]).await?,
                Activity::Bootstrap => self.operate(&servers, &cluster, [0, 2]).await?,
                Activity::Rewrap => self.operate(&servers, &cluster, [2, 2]).await?,
            };
            check_value(&cluster, "before", "value").await?;
            cluster.finish().await.map(|()| calls)
        };
        case.await.with_context(|| format!("{self:?}"))
    }

    async fn start(self, servers: &KmsServers, cluster: &Cluster) -> Result<Option<usize>> {
        let node = &cluster.nodes()[0];
        stop_all(cluster).await?;
        servers.set_fault(self.service, self.fault, self.after).await?;
        // Only Google Cloud sends checksums. With other services, a corrupted response looks like a damaged wrapped
        // key.
        let calls = if self.fault == "wrong-bytes" && self.service != Gcp {
            refused_start(&node.process, EXIT_START_REFUSED, "KekMismatch").await?;
            servers.set_fault(self.service, "pass", 0).await?;
            cluster.start_all()?;
            None
        } else {
            cluster.start_all()?;
            let is_ready = async || node.http("/readyz").await.is_ok_and(|page| page.status == 200);
            self.check_until_end(servers, is_ready, async |_| wait_for_reason(node, "").await.map(drop))
                .await?
        };
        self.restart_if_pin_may_be_wrong(cluster).await?;
        cluster.settle(TIMEOUT).await.map(|_| calls)
    }

    /// If a login fails with an unknown error code, the PIN may be wrong. The node then never sends that PIN again,
    /// because repeated attempts would lock the token. The error message tells the operator to restart the node.
    async fn restart_if_pin_may_be_wrong(self, cluster: &Cluster) -> Result<()> {
        if (self.service, self.fault) == (Pkcs11, "garbage") {
            restart(cluster, cluster.nodes()[0].index).await?;
        }
        Ok(())
    }

    /// `key_counts` is the number of keys in the sidecar before and after the operation.
    async fn operate(
        self,
        servers: &KmsServers,
        cluster: &Cluster,
        key_counts: [usize; 2],
    ) -> Result<Option<usize>> {
        let old_keys = sidecar_keys(cluster)?;
        let client = leader_client(cluster).await?.with_deadline(CALL_TIMEOUT);
        let operation = async || match self.activity {
            // The first cutover also creates the first keys.
            Activity::Bootstrap => client.enable_storage().await.map(drop),
            Activity::Rewrap => client.rewrap().await.map(drop),
            _ => client.rotate(DekPurpose::Storage).await.map(drop),
        };
        servers.set_fault(self.service, self.fault, self.after).await?;
        let has_ended = Cell::new(false);
        let check = async |round: u32| {
            let keys = sidecar_keys(cluster)?;
            ensure!(key_counts.contains(&keys.len()), "the sidecar is incomplete: {keys:?}");
            put(cluster, "during", &round.to_string()).await?;
            check_value(cluster, "during", &round.to_string()).await?;
            check_value(cluster, "before", "value").await
        };
        let first_attempt = async {
            let result = operation().await;
            has_ended.set(true);
            anyhow::Ok(result)
        };
        let outage = self.check_until_end(servers, async || has_ended.get(), check);
        let (result, calls) = tokio::try_join!(first_attempt, outage)?;
        self.restart_if_pin_may_be_wrong(cluster).await?;
        if let Err(error) = result {
            ensure!(calls.is_none(), "the operation failed without a fault: {error}");
            ensure!(!error.reason.is_empty(), "the error has no name: {error}");
            operation().await.context("the repeated operation failed")?;
        }
        // The restart shows that the stored keys can be unwrapped.
        put(cluster, "after", "value").await?;
        rolling_restart(cluster).await?;
        let keys = sidecar_keys(cluster)?;
        let is_changed =
            keys.iter().any(|(id, key)| old_keys.get(id).is_none_or(|old| old["wrapped"] != key["wrapped"]));
        ensure!(is_changed && keys.len() == key_counts[1], "unexpected keys: {keys:?}");
        check_value(cluster, "after", "value").await.map(|()| calls)
    }

    /// Waits for the first failed call, repeats `check` during the outage, and then ends the outage. If the activity
    /// ends before any call has failed, this method returns the number of KMS calls.
    async fn check_until_end(
        self,
        servers: &KmsServers,
        has_ended: impl AsyncFn() -> bool,
        check: impl AsyncFn(u32) -> Result<()>,
    ) -> Result<Option<usize>> {
        let (calls, faults) = wait::until("the fault", TIMEOUT, || async {
            let has_ended = has_ended().await;
            let (calls, faults) = servers.calls(self.service).await?;
            ensure!(faults > 0 || has_ended, "no call has failed");
            Ok((calls, faults))
        })
        .await?;
        if faults == 0 {
            return servers.set_fault(self.service, "pass", 0).await.map(|()| Some(calls));
        }
        let full_length = if self.fault == "slow" { SLOW_OUTAGE } else { Duration::from_secs(3) };
        let length = scale::pick(Duration::from_millis(400), full_length);
        let mut interval = tokio::time::interval(length / CHECKS_PER_OUTAGE);
        for round in 0..=CHECKS_PER_OUTAGE {
            interval.tick().await;
            check(round).await?;
        }
        servers.set_fault(self.service, "pass", 0).await.map(|()| None)
    }
}

/// Returns the keys in the sidecar of the first node, by id. Fails if the file is incomplete.
fn sidecar_keys(cluster: &Cluster) -> Result<Map<String, Value>> {
    let path = cluster.nodes()[0].data_dir.join("encryption/keys.json");
    if !path.exists() {
        return Ok(Map::new());
    }
    let sidecar: Value = serde_json::from_slice(&fs::read(path)?)?;
    sidecar["keys"].as_object().cloned().with_context(|| format!("no keys: {sidecar}"))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs key management services"]
async fn a_running_node_serves_without_its_hsm_and_a_starting_node_waits_for_the_hsm() -> Result<()> {
    let servers = KmsServers::start(&[Pkcs11]).await?;
    let cluster = servers.start_cluster(ClusterConfig::on_tmpfs("hsm-outage").nodes(1), Pkcs11).await?;
    encrypt(&cluster).await?;
    let (node, old_key) = (&cluster.nodes()[0], only_key(&cluster, "storage", "active").await?);
    let tokens = cluster.scratch().join(format!("hsm-{}/tokens", node.name));
    fs::rename(&tokens, tokens.with_extension("gone"))?;
    let rotation = node.client().with_deadline(Duration::from_secs(3)).rotate(DekPurpose::Storage).await;
    ensure!(rotation.is_err(), "the rotation has succeeded without the HSM");
    ensure!(only_key(&cluster, "storage", "active").await? == old_key, "the active key has changed");
    put(&cluster, "kept", "value").await?;
    check_value(&cluster, "kept", "value").await?;
    stop_all(&cluster).await?;
    cluster.start_all()?;
    wait_for_reason(node, &KmsProblem::NoModule.to_string()).await?;
    fs::rename(tokens.with_extension("gone"), &tokens)?;
    cluster.settle(TIMEOUT).await?;
    // The first rotation may still be running.
    wait::until("a rotation", TIMEOUT, || async { Ok(node.client().rotate(DekPurpose::Storage).await?) })
        .await?;
    check_value(&cluster, "kept", "value").await?;
    cluster.finish().await
}

/// Waits until `/readyz` reports that the node is waiting for a key because of `reason`. Returns the response body.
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
#[ignore = "release: needs key management services"]
async fn nodes_wait_for_an_unreachable_kms_but_refuse_a_moved_alias() -> Result<()> {
    let servers = KmsServers::start(&[Aws]).await?;
    let _slot = test_slots::acquire().await?;
    let config = ClusterConfig::on_tmpfs("kms-start").nodes(scale::pick(3, 9)).with_fault_points();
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

/// The cluster switches from a KEK file to the KMS, and one node misses the rewrap. That node then starts during a KMS
/// outage, without the KEK file. So the node cannot unwrap its own copies of the keys. The other members have copies
/// that the KMS has wrapped. The node needs those copies, so it must wait for the KMS.
async fn start_after_missed_rewrap(servers: &KmsServers, cluster: &Cluster) -> Result<()> {
    let flags =
        [format!("--kek={}", uri(Aws, KEK)), format!("--kek-previous={}", kek::uri(&cluster.kek_file()))];
    stop_all(cluster).await?;
    set_kek_flags(cluster, &flags);
    cluster.start_all()?;
    let leader = cluster.node(cluster.settle(TIMEOUT).await?);
    let (client, follower) = (leader.client().with_deadline(CALL_TIMEOUT), any_follower(cluster).await?);
    // The preflight checks need all members, so stop the follower only after these checks.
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
    // The follower must name the cause even after it has received an entry that it cannot decrypt.
    let reason = format!("is not unwrapped yet: {}: {}", uri(Aws, KEK), KmsProblem::Unreachable);
    wait_for_reason(cluster.node(follower), &reason).await?;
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
    // A node unwraps two keys. For each key, it makes about ten quick retries, and then one every 2.5 to 5 seconds.
    let limit = cluster.nodes().len() * 2 * (15 + started_at.elapsed().as_secs() as usize * 2 / 5);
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
