//! A year of the key policy with faults, and without an operator. A second stands for a day.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_crypto::nonce_hooks;
use elastickv_proto::v1::key_upkeep_client::KeyUpkeepClient;
use elastickv_proto::v1::{self, KeyState};
use elastickv_tests::client::{Consistency, NodeClient};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::faults::Fault;
use crate::healing::wait_until_healthy;
use crate::report::{Counts, Report};
use crate::scenario::{FAULT_PERIOD, Plan, SPREAD_PREFIXES, check_replicas, prepare};
use crate::{faults, process};

const DAY: Duration = Duration::from_secs(1);
const YEAR: Duration = Duration::from_secs(365);
const MAX_AGE: Duration = Duration::from_secs(90);
/// The steps of a replacement are not shortened. They need this long, beginning with the leader's judgement of health.
const REPLACEMENT_TIME: Duration = Duration::from_secs(30);
const STEP_DETECTION_TIME: Duration = Duration::from_secs(10);

static NONCES: AtomicU64 = AtomicU64::new(0);

pub async fn exercise(cluster: Arc<Cluster>, mut plan: Plan, mut random: StdRng) -> Result<Report> {
    let used = Mutex::new(HashSet::new());
    nonce_hooks::observe(move |key, nonce| {
        NONCES.fetch_add(1, Ordering::Relaxed);
        assert!(used.lock().insert((key, *nonce)), "a nonce of key {key} repeats");
    });
    plan.starts_encrypted = true;
    prepare(&cluster, &plan).await?;
    let policy = Some(v1::KeyPolicy { max_age_ms: Some(MAX_AGE.as_secs() * 1000), ..Default::default() });
    let set = |client: NodeClient| async move {
        Ok(KeyUpkeepClient::new(client.channel())
            .set_policy(v1::SetKeyPolicyRequest { policy, ..Default::default() })
            .await?)
    };
    cluster.call_leader("the policy", set).await?;

    let mut report = Report::default();
    let mut acknowledged = BTreeSet::new();
    tokio::select! {
        biased;
        result = run_year(&cluster, &plan, &mut random, &mut report) => result?,
        () = keep_writing(&cluster, &mut acknowledged) => {}
    }
    let stored = cluster
        .call_leader("a scan", |client| async move { client.scan_all(Consistency::Linearizable).await })
        .await?;
    ensure!(acknowledged.is_subset(&stored.into_iter().map(|(key, _)| key).collect()), "a write is lost");
    report.work.add("keys checked", acknowledged.len() as u64);
    report.work.add("nonces", NONCES.load(Ordering::Relaxed));
    report.work.add(
        "retired DEKs",
        keys(&cluster).await?.iter().filter(|key| key.state() == KeyState::Retired).count() as u64,
    );
    check_replicas(&cluster).await?;
    Ok(report)
}

async fn run_year(
    cluster: &Arc<Cluster>,
    plan: &Plan,
    random: &mut StdRng,
    report: &mut Report,
) -> Result<()> {
    let end = Instant::now() + YEAR;
    while Instant::now() < end {
        // The faults begin before or during the next replacement.
        let age = MAX_AGE - DAY * random.random_range(2..=14);
        while oldest_age(cluster).await? < age && Instant::now() < end {
            sleep(DAY).await;
        }
        let injected = faults::inject(cluster, &plan.faults, FAULT_PERIOD, StdRng::from_rng(random)).await?;
        report.faults.add_all(&Counts(injected.counts));
        wait_until_healthy(cluster).await?;
        if plan.faults.contains(&Fault::SlowClock) {
            accept_refused_step(cluster).await?;
        }
        sleep(REPLACEMENT_TIME).await;
        let age = oldest_age(cluster).await?;
        ensure!(age <= MAX_AGE, "a healthy cluster has an overdue DEK: {age:?}");
    }
    Ok(())
}

/// If the monotonic clocks of most voters were slow, their system clocks seem to have jumped. The policy then waits.
/// Small corrections would end that within an hour, but the hours of this test are not shortened.
async fn accept_refused_step(cluster: &Cluster) -> Result<()> {
    sleep(STEP_DETECTION_TIME).await;
    let accept = |client: NodeClient| async move {
        let step_ms = client.describe().await?.refused_clock_step_ms;
        if step_ms != 0 {
            client.cluster().accept_clocks(v1::AcceptClocksRequest { step_ms }).await?;
        }
        Ok(())
    };
    cluster.call_leader("the acceptance of a step", accept).await
}

async fn keys(cluster: &Cluster) -> Result<Vec<v1::EncryptionKey>> {
    Ok(cluster.call_leader("the keys", |client| async move { client.encryption_status().await }).await?.keys)
}

async fn oldest_age(cluster: &Cluster) -> Result<Duration> {
    let created = keys(cluster)
        .await?
        .iter()
        .filter(|key| key.state() != KeyState::Retired)
        .map(|key| key.created_ms)
        .min();
    Ok(Duration::from_millis(process::unix_ms().saturating_sub(created.context("no keys")?)))
}

async fn keep_writing(cluster: &Cluster, acknowledged: &mut BTreeSet<Bytes>) {
    for (number, prefix) in SPREAD_PREFIXES.iter().cycle().enumerate() {
        let key = Bytes::from(format!("{prefix}/{number}"));
        let clients = cluster.clients();
        if let Some(client) = clients.get(number % clients.len())
            && client.with_deadline(DAY).put(key.clone(), "value".into(), Bytes::new()).await.is_ok()
        {
            acknowledged.insert(key);
        }
        sleep(DAY / 4).await;
    }
}
