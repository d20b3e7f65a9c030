//! Acts on the claims of the health judgement.
//!
//! Whenever the cluster says that it survives a failure, a random node crashes, and writes must go on. After the
//! faults, the cluster must become healthy without an operator. [`crate::verdicts`] combines several faults.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_health::Health;
use elastickv_proto::v1::DescribeResponse;
use elastickv_tests::wait::{self, TIMEOUT};
use futures_util::future::{join_all, try_join_all};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep};

use crate::ailments::{AilingNode, Ailment};
use crate::cluster::{Cluster, Node};
use crate::keys;
use crate::report::Report;
use crate::scenario::{Plan, SPREAD_PREFIXES, check_replicas, prepare};

const ROUNDS: usize = 3;
/// No judgement can know of a fault before its effects show.
const DETECTION_TIME: Duration = Duration::from_secs(7);
/// An election and these writes fit into the time limit. A slow disk would need several seconds for each write.
const PROBE_WRITES: usize = 5;
const PROBE_TIME: Duration = Duration::from_secs(15);
const CALL_TIME: Duration = Duration::from_secs(1);
const WRITE_INTERVAL: Duration = Duration::from_millis(100);

/// Forms an encrypted cluster, in half of the runs with data groups.
pub async fn form(cluster: &Cluster, mut plan: Plan, random: &mut StdRng) -> Result<()> {
    if random.random() {
        plan.starts_encrypted = true;
        prepare(cluster, &plan).await
    } else {
        cluster.form().await?;
        keys::encrypt(cluster).await
    }
}

pub async fn exercise(cluster: Arc<Cluster>, plan: Plan, mut random: StdRng) -> Result<Report> {
    form(&cluster, plan, &mut random).await?;
    let mut report = Report::default();
    let rounds = async {
        for _ in 0..ROUNDS {
            wait_until_healthy(&cluster).await?;
            round(&cluster, &mut random, &mut report).await?;
        }
        wait_until_healthy(&cluster).await
    };
    tokio::select! {
        biased;
        result = rounds => result?,
        _ = join_all(SPREAD_PREFIXES.map(|prefix| keep_writing(&cluster, prefix))) => {}
    }
    check_replicas(&cluster).await?;
    Ok(report)
}

async fn round(cluster: &Cluster, random: &mut StdRng, report: &mut Report) -> Result<()> {
    use Ailment::{CutLink, DamagedRows, Down, FullDisk, StalledDisk};
    let ailment = *[StalledDisk, StalledDisk, FullDisk, Down, CutLink, DamagedRows]
        .choose(random)
        .context("no ailments")?;
    let [node, other] = Vec::from_iter(cluster.nodes.sample(random, 2))[..] else {
        anyhow::bail!("too few nodes")
    };
    let mut ailing = vec![AilingNode::cause(cluster, ailment, node, other, random, report)?];
    // Both nodes lose all their tables. A third replica has the rows.
    if ailment == DamagedRows {
        ailing.push(AilingNode::cause(cluster, ailment, other, node, random, report)?);
    }
    sleep(DETECTION_TIME).await;
    probe_writes(cluster)
        .await
        .with_context(|| format!("writes have stopped after {ailment:?} of one node"))?;
    if judge(cluster).await.tolerated_failures() > Some(0) {
        test_claim(cluster, random, report).await?;
    }
    ailing.into_iter().try_for_each(|ailing| ailing.cure(cluster, random))?;
    // The first claim after a fault is the boldest one.
    wait::until_true("the cluster to heal", TIMEOUT, || async {
        judge(cluster).await.tolerated_failures() > Some(0)
    })
    .await?;
    test_claim(cluster, random, report).await
}

pub async fn test_claim(cluster: &Cluster, random: &mut StdRng, report: &mut Report) -> Result<()> {
    let victim: &Node = cluster.nodes.choose(random).context("no nodes")?;
    if !cluster.crash(victim)? {
        return Ok(());
    }
    report.work.add("tested claims", 1);
    probe_writes(cluster)
        .await
        .with_context(|| format!("the cluster has claimed to survive the failure of {}", victim.host))?;
    cluster.start(victim)
}

/// The answers of the nodes that run.
pub async fn describe(cluster: &Cluster) -> Vec<DescribeResponse> {
    let ask = cluster
        .clients()
        .into_iter()
        .map(|client| async move { client.with_deadline(CALL_TIME).describe().await });
    join_all(ask).await.into_iter().flatten().collect()
}

pub async fn judge(cluster: &Cluster) -> Health {
    Health::judge(&Vec::from_iter(&describe(cluster).await))
}

pub async fn wait_until_healthy(cluster: &Cluster) -> Result<()> {
    wait::until("the cluster to heal", TIMEOUT, || async {
        let health = judge(cluster).await;
        ensure!(health.is_healthy(), "{health:?}");
        Ok(())
    })
    .await
}

/// Tries the next node after each failure, like a client with several addresses.
async fn write(cluster: &Cluster, key: String, next_node: &mut usize) -> bool {
    let clients = cluster.clients();
    let Some(client) = clients.get(*next_node % clients.len()) else { return false };
    let is_written =
        client.with_deadline(CALL_TIME).put(key.into(), "value".into(), Bytes::new()).await.is_ok();
    *next_node += usize::from(!is_written);
    sleep(WRITE_INTERVAL).await;
    is_written
}

pub async fn keep_writing(cluster: &Cluster, prefix: &str) {
    let mut node = 0;
    for number in 0_u64.. {
        write(cluster, format!("{prefix}/{number}"), &mut node).await;
    }
}

async fn probe_writes(cluster: &Cluster) -> Result<()> {
    let deadline = Instant::now() + PROBE_TIME;
    let probe = |prefix: &'static str| async move {
        let mut node = 0;
        for _ in 0..PROBE_WRITES {
            while !write(cluster, format!("{prefix}/probe"), &mut node).await {
                ensure!(Instant::now() < deadline, "writes to {prefix} fail or are slow");
            }
        }
        Ok(())
    };
    try_join_all(SPREAD_PREFIXES.map(probe)).await.map(drop)
}
