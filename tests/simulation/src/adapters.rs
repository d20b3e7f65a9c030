//! A run with Redis and DynamoDB clients. Their keys are spread over all groups, so many requests cross groups.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv::simulation::ClientConnection;
use elastickv_tests::dynamodb::DynamoClient;
use elastickv_tests::dynamodb::histories::{HistoryClient, table};
use elastickv_tests::endpoint::Endpoint;
use elastickv_tests::histories::recorder::Recorder;
use elastickv_tests::nemesis::{Churn, ChurnConfig};
use elastickv_tests::partitions;
use elastickv_tests::redis::histories::RedisClients;
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::workload::RequestOutcome;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::cluster::Cluster;
use crate::faults::{self, Fault};
use crate::keys;
use crate::network::Quality;
use crate::report::{Counts, Report};
use crate::scenario::{FAULT_PERIOD, Plan, check_replicas};

const REDIS_CLIENTS: u32 = 4;
const DYNAMODB_CLIENTS: u32 = 3;

/// `load` multiplies the number of clients.
pub async fn exercise(cluster: Arc<Cluster>, plan: Plan, mut random: StdRng, load: u32) -> Result<Report> {
    let (seed, tables) = (random.random(), cluster.endpoints(ClientConnection::Dynamodb));
    let first = tables.first().context("there is no node")?;
    let split_keys = prepare(&cluster, &plan, first).await.context("before the faults")?;
    let redis = RedisClients::start(cluster.endpoints(ClientConnection::Redis), load * REDIS_CLIENTS, seed);
    let (of_redis, of_dynamodb) = (redis.recorder.clone(), Arc::new(Recorder::default()));
    let client = |id| HistoryClient::new(id, seed, &tables, Arc::clone(&of_dynamodb));
    let running: JoinSet<_> = (0..load * DYNAMODB_CLIENTS).map(|id| client(id).run()).collect();
    let recovery = async {
        let recovered = tokio::try_join!(
            of_redis.progress.wait_for_acknowledged(20, TIMEOUT),
            of_dynamodb.progress.wait_for_acknowledged(20, TIMEOUT)
        );
        of_redis.progress.stop();
        of_dynamodb.progress.stop();
        recovered.map(drop)
    };
    let (report, indexed) = tokio::join!(
        disturb(&cluster, &plan, (random, seed), split_keys, recovery),
        table::add_second_index(first)
    );
    let mut report = report?;
    running.join_all().await;
    let check_table = async {
        client(load * DYNAMODB_CLIENTS).read_all_lists(first).await?;
        let findings = of_dynamodb.check();
        ensure!(findings.is_clean(), "DynamoDB: {findings}");
        table::check_indexes(first).await
    };
    let (checked, table) = tokio::join!(redis.finish(), check_table);
    let results = [indexed, checked, table, check_replicas(&cluster).await];
    report.problems.extend(results.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")));
    for (name, calls) in [("Redis", &of_redis.history().calls), ("DynamoDB", &of_dynamodb.history().calls)] {
        let acknowledged = calls.iter().filter(|call| call.outcome == RequestOutcome::Acknowledged).count();
        report.work.add(&format!("{name} operations"), calls.len() as u64);
        report.work.add(&format!("{name} operations acknowledged"), acknowledged as u64);
    }
    Ok(report)
}

/// Injects faults, replaces keys and moves ranges. `recovery` runs after the last fault.
pub async fn disturb(
    cluster: &Arc<Cluster>,
    plan: &Plan,
    (random, seed): (StdRng, u64),
    split_keys: Vec<Bytes>,
    recovery: impl Future<Output = Result<()>>,
) -> Result<Report> {
    let (stop, stopped) = watch::channel(false);
    let replacing_keys = tokio::spawn(keys::replace_until_stopped(cluster.clone(), stopped));
    let churn = ChurnConfig { seed, split_keys, destinations: plan.groups.clone() };
    let churn = plan.changes_ranges.then(|| Churn::start(cluster.ranges(), churn));

    cluster.network.set_quality(plan.quality.clone());
    // A slow clock allows stale reads, and these checkers cannot excuse them.
    let kinds = plan.faults.iter().map(|kind| if *kind == Fault::SlowClock { Fault::CutLink } else { *kind });
    let injected = faults::inject(cluster, &Vec::from_iter(kinds), FAULT_PERIOD, random).await;
    cluster.network.set_quality(Quality::reliable(plan.quality.delay_ms.clone()));
    tracing::info!("the faults have ended");
    stop.send_replace(true);

    let mut report = Report { faults: Counts(injected?.counts), ..Report::default() };
    let recovered = recovery.await;
    if let Some(churn) = churn {
        let counts = churn.finish().await;
        report.work.add("splits, merges and moves", (counts.splits + counts.merges + counts.moves) as u64);
    }
    let retired = replacing_keys.await?.map(|retired| report.work.add("retired DEKs", retired));
    report
        .problems
        .extend([recovered, retired].into_iter().filter_map(Result::err).map(|error| format!("{error:#}")));
    Ok(report)
}

pub async fn form(cluster: &Cluster, plan: &Plan) -> Result<()> {
    cluster.form().await?;
    if plan.starts_encrypted {
        keys::encrypt(cluster).await?;
    }
    cluster.ranges().pause().await
}

pub async fn spread(cluster: &Cluster, plan: &Plan, starts: &[Bytes]) -> Result<()> {
    cluster.ranges().spread(starts, &plan.groups).await?;
    if plan.runs_balancer { cluster.ranges().resume().await } else { Ok(()) }
}

/// Returns further keys at which ranges can be split.
async fn prepare(cluster: &Cluster, plan: &Plan, tables: &Endpoint) -> Result<Vec<Bytes>> {
    form(cluster, plan).await?;
    table::create(&mut DynamoClient::new(tables.clone())).await?;
    let datasets =
        cluster.call_leader("the datasets", |it| async move { partitions::datasets(&it).await }).await?;
    let parts = |count| {
        let of_tables = datasets.iter().flat_map(|dataset| partitions::dataset_parts(dataset, count));
        Vec::from_iter(of_tables.chain(partitions::redis_parts(count + 1)))
    };
    spread(cluster, plan, &parts(2)).await?;
    Ok(parts(8))
}
