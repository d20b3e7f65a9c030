//! Compares the verdict of the health judgement with what clients get, while several nodes have faults at once.
//!
//! In half of the rounds, no client is active before the verdict, so it rests on the probes of the leaders alone.
//! If a verdict says that a request works, then the request must work. If it says that a request fails, then a success
//! is accepted only if the verdict has changed meanwhile, because the group may have recovered.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_health::{Availability, Health, Service};
use elastickv_proto::v1::{DescribeResponse, KeyRange, ListRangesRequest, ScanRequest};
use elastickv_tests::client::{CallError, CallResult, Consistency, NodeClient};
use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use crate::ailments::{AilingNode, Ailment};
use crate::cluster::{Cluster, Node};
use crate::healing::{self, describe, judge, keep_writing, test_claim, wait_until_healthy};
use crate::report::Report;
use crate::scenario::{Plan, SPREAD_PREFIXES, check_replicas};

const ROUNDS: usize = 3;
/// The delay that the page on monitoring states.
const VERDICT_DELAY: Duration = Duration::from_secs(20);
/// The default of `--request-timeout`.
const CALL_TIME: Duration = Duration::from_secs(5);
const WATCH_INTERVAL: Duration = Duration::from_millis(250);
/// With a slow disk on its path, a write takes longer than this.
const FAST_WRITE: Duration = Duration::from_millis(800);

/// A key of each group that has keys.
type Samples = BTreeMap<u64, Bytes>;

/// What clients get from one group, through the node that serves them best.
#[derive(Debug)]
struct Experience {
    can_read: bool,
    can_scan: bool,
    write_time: Option<Duration>,
}

pub async fn exercise(cluster: Arc<Cluster>, mut plan: Plan, mut random: StdRng) -> Result<Report> {
    // The keys stay in their groups.
    plan.runs_balancer = false;
    healing::form(&cluster, plan, &mut random).await?;
    let samples = write_samples(&cluster).await?;
    let mut report = Report::default();
    for _ in 0..ROUNDS {
        wait_until_healthy(&cluster).await?;
        round(&cluster, &samples, &mut random, &mut report).await?;
    }
    wait_until_healthy(&cluster).await?;
    check_replicas(&cluster).await?;
    Ok(report)
}

async fn write_samples(cluster: &Cluster) -> Result<Samples> {
    let list = |client: NodeClient| async move {
        client.ranges().list_ranges(ListRangesRequest::default()).await.map_err(CallError::from)
    };
    let ranges = cluster.call_leader("the ranges", list).await?.into_inner().ranges;
    let key_after = |start: &[u8]| Bytes::from([start, b"/sample"].concat());
    let samples = Samples::from_iter(ranges.iter().map(|range| (range.group_id, key_after(&range.start))));
    for key in samples.values() {
        cluster.call_leader("a sample", |client| write(client, key.clone())).await?;
    }
    Ok(samples)
}

async fn round(cluster: &Cluster, samples: &Samples, random: &mut StdRng, report: &mut Report) -> Result<()> {
    use Ailment::{CutLink, CutOff, DamagedRows, Down, FullDisk, NoSpace, SlowDisk, StalledDisk};
    let choices = [
        Down,
        Down,
        NoSpace,
        NoSpace,
        FullDisk,
        SlowDisk,
        SlowDisk,
        StalledDisk,
        CutOff,
        CutLink,
        DamagedRows,
    ];
    let count = random.random_range(1..=3);
    let nodes: Vec<&Node> = cluster.nodes.sample(random, 3).collect();
    let mut ailing = Vec::new();
    let mut ailments = Vec::new();
    for (node, other) in nodes.iter().zip(nodes.iter().cycle().skip(1)).take(count) {
        // Damaged rows heal only from another replica, so they come without a second kind of damage or a missing node.
        let is_possible = |it: &&Ailment| **it != DamagedRows || count == 1;
        let possible = Vec::from_iter(choices.iter().filter(is_possible));
        let ailment = **possible.choose(random).context("no ailments")?;
        ailing.push(AilingNode::cause(cluster, ailment, node, other, random, report)?);
        ailments.push(ailment);
        if ailment == NoSpace && random.random_ratio(3, 4) {
            join_all(
                samples.values().map(|key| fastest(cluster, move |client| write_large(client, key.clone()))),
            )
            .await;
        }
        // The order matters: a follower that lags after the first fault cannot win the election after the second one.
        run_clients(cluster, random.random(), Duration::from_secs(random.random_range(0..4))).await;
    }
    run_clients(cluster, random.random(), VERDICT_DELAY).await;
    compare(cluster, samples, &ailments, report).await.with_context(|| format!("after {ailments:?}"))?;
    if judge(cluster).await.tolerated_failures() > Some(0) && !ailments.contains(&SlowDisk) {
        test_claim(cluster, random, report).await?;
    }
    ailing.into_iter().try_for_each(|ailing| ailing.cure(cluster, random))
}

async fn run_clients(cluster: &Cluster, are_active: bool, time: Duration) {
    tokio::select! {
        () = sleep(time) => {}
        _ = join_all(SPREAD_PREFIXES.map(|prefix| keep_writing(cluster, prefix))), if are_active => {}
    }
}

async fn compare(
    cluster: &Cluster,
    samples: &Samples,
    ailments: &[Ailment],
    report: &mut Report,
) -> Result<()> {
    let has_one_slow_disk = ailments == [Ailment::SlowDisk];
    let answers = describe(cluster).await;
    let health = Health::judge(&Vec::from_iter(&answers));
    let mut later = Vec::new();
    let watch = async {
        loop {
            sleep(WATCH_INTERVAL).await;
            later.push(judge(cluster).await);
        }
    };
    let experiences = tokio::select! {
        experiences = join_all(samples.values().map(|key| experience(cluster, key))) => experiences,
        never = watch => never,
    };
    let mut has_recovered = false;
    for (group, experience) in samples.keys().zip(&experiences) {
        let verdict = health.group(*group);
        let false_verdict =
            || format!("a false verdict: group {group} is {verdict:?}, but clients get {experience:?}");
        ensure!(works_as_promised(verdict.availability, experience), false_verdict());
        ensure!(
            !has_one_slow_disk || verdict.voters.len() < 3 || experience.write_time < Some(FAST_WRITE),
            "one slow disk delays all writes of group {group}: {verdict:?}, {experience:?}"
        );
        let has_changed = |later: &Health| {
            let now = later.group(*group);
            now.leader != verdict.leader || (verdict.has_failed() && now.availability != verdict.availability)
        };
        if fails_as_reported(verdict.availability, experience) {
            report.work.add(&format!("verdicts {:?}", verdict.availability), 1);
        } else {
            ensure!(later.iter().any(has_changed), false_verdict());
            report.work.add("recoveries after a verdict", 1);
            has_recovered = true;
        }
    }
    if has_recovered { Ok(()) } else { check_readiness(&answers, &health, &experiences) }
}

fn works_as_promised(verdict: Availability, experience: &Experience) -> bool {
    let reads = match verdict.reads() {
        Service::Works | Service::Slow => experience.can_read && experience.can_scan,
        Service::Partial => experience.can_read,
        Service::Fails | Service::Unknown => true,
    };
    let writes = match verdict.writes() {
        Service::Works => experience.write_time.is_some_and(|time| time < FAST_WRITE),
        Service::Slow => experience.write_time.is_some(),
        Service::Partial | Service::Fails | Service::Unknown => true,
    };
    reads && writes
}

fn fails_as_reported(verdict: Availability, experience: &Experience) -> bool {
    let reads = match verdict.reads() {
        Service::Works | Service::Slow | Service::Partial => true,
        Service::Fails => !experience.can_read && !experience.can_scan,
        Service::Unknown => false,
    };
    let writes = match verdict.writes() {
        Service::Works | Service::Slow => true,
        Service::Fails => experience.write_time.is_none(),
        Service::Partial | Service::Unknown => false,
    };
    reads && writes
}

fn check_readiness(answers: &[DescribeResponse], health: &Health, experiences: &[Experience]) -> Result<()> {
    let ready = Vec::from_iter(answers.iter().filter(|node| node.ready).map(|node| &node.node_name));
    let readable = experiences.iter().filter(|experience| experience.can_read).count();
    ensure!(
        readable > 0 || ready.is_empty(),
        "a false verdict: all reads fail, but {ready:?} are ready: {health:?}"
    );
    let has_working_node = answers.iter().any(|node| !node.disk.is_some_and(|disk| disk.full));
    let is_one_group_down = readable > 1 && readable + 1 >= experiences.len();
    ensure!(
        !ready.is_empty() || !has_working_node || !is_one_group_down,
        "a false verdict: {readable} groups serve reads, but no node is ready: {health:?}"
    );
    Ok(())
}

/// Reads come first, so that they meet the state of the verdict, and not that of a waiting write.
async fn experience(cluster: &Cluster, key: &Bytes) -> Experience {
    let read = |client: NodeClient| async move {
        client.get(key.clone(), Consistency::Linearizable).await.map(drop)
    };
    let scan = |client: NodeClient| async move {
        let range = Some(KeyRange { start: key.clone(), end: [key, b"0".as_slice()].concat().into() });
        client.scan(ScanRequest { range, ..ScanRequest::default() }).await.map(drop)
    };
    let can_read = fastest(cluster, read).await.is_some();
    let can_scan = fastest(cluster, scan).await.is_some();
    // The first write may share a sync that is about to end. The second one needs a whole sync.
    let first = fastest(cluster, |client| write(client, key.clone())).await;
    let second = fastest(cluster, |client| write(client, key.clone())).await;
    Experience { can_read, can_scan, write_time: first.and(second) }
}

async fn write(client: NodeClient, key: Bytes) -> CallResult<()> {
    client.put(key, "value".into(), Bytes::new()).await.map(drop)
}

/// A full node has room for small entries in its log. It refuses this one, and so all later ones.
async fn write_large(client: NodeClient, key: Bytes) -> CallResult<()> {
    let mut value = vec![0; 300 << 10];
    StdRng::seed_from_u64(0).fill_bytes(&mut value);
    client.put([&key, b"/large".as_slice()].concat().into(), value.into(), Bytes::new()).await.map(drop)
}

/// Calls all nodes at once, and returns the time of the first success.
async fn fastest<F>(cluster: &Cluster, call: impl Fn(NodeClient) -> F) -> Option<Duration>
where
    F: Future<Output = CallResult<()>>,
{
    let began = Instant::now();
    let calls = cluster.clients().into_iter().map(|client| Box::pin(call(client.with_deadline(CALL_TIME))));
    let first = futures_util::future::select_ok(calls).await;
    first
        .inspect_err(|error| tracing::info!("the call has failed on all nodes: {error}"))
        .ok()
        .map(|_| began.elapsed())
}
