//! Restores that block keys, or that meet damage.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_health::Service;
use elastickv_proto::v1;
use elastickv_proto::v1::restore_request::Scope;
use elastickv_sys::files::{Files, OpenMode};
use elastickv_tests::client::{Consistency, NodeClient, request_id};
use elastickv_tests::wait::{self, TIMEOUT};

use crate::backups::operator;
use crate::cluster::{Cluster, Node};
use crate::healing::{judge, wait_until_healthy};
use crate::keys;

const KEYS: usize = 12;
const VALUE_BYTES: usize = 32 << 10;
/// At this rate, a restore writes for three seconds.
const RATE: u64 = (KEYS * VALUE_BYTES / 3) as u64;
const DAY_MS: u64 = 86_400_000;
/// The next regular verification is ten seconds after the last one.
const VERIFICATION_TIME: Duration = Duration::from_secs(2);

fn key(number: usize) -> Bytes {
    format!("k{number:02}").into()
}

async fn put(cluster: &Cluster, number: usize, value: &Bytes) -> Result<()> {
    let put = |client: NodeClient| async move { client.put(key(number), value.clone(), request_id()).await };
    cluster.call_leader("a write", put).await.map(drop)
}

/// Writes values, backs them up, and overwrites them. Returns these values, and the request that restores them.
async fn prepare(cluster: &Cluster) -> Result<(Vec<Bytes>, v1::RestoreRequest)> {
    cluster.form().await?;
    keys::encrypt(cluster).await?;
    let value = |_| Bytes::from_iter((0..VALUE_BYTES).map(|_| rand::random::<u8>()));
    let values = Vec::from_iter((0..KEYS).map(value));
    for (number, value) in values.iter().enumerate() {
        put(cluster, number, value).await?;
    }
    let schedule = v1::BackupSchedule {
        every_ms: 1000,
        full_every_ms: DAY_MS,
        keep_ms: DAY_MS,
        max_hold_ms: DAY_MS,
        ..Default::default()
    };
    operator::schedule(cluster, schedule).await?;
    let backup = wait_for_backup(cluster, "a verification", TIMEOUT, |backup| backup.verified_ms > 0).await?;
    for number in 0..KEYS {
        put(cluster, number, &"later".into()).await?;
    }
    let request = operator::restore_request(Scope::Prefix("k".into()), backup.until);
    Ok((values, v1::RestoreRequest { rate: RATE, ..request }))
}

async fn wait_for_backup(
    cluster: &Cluster,
    what: &str,
    limit: Duration,
    condition: fn(&v1::KnownBackup) -> bool,
) -> Result<v1::KnownBackup> {
    let find = || async {
        operator::list(cluster).await?.backups.into_iter().find(condition).context("no such backup")
    };
    wait::until(what, limit, find).await
}

async fn wait_until_writing(cluster: &Cluster, request: &v1::RestoreRequest) -> Result<()> {
    wait::until("the restore to write", TIMEOUT, || async {
        let follow = |client| async move { operator::follow(&client, request).await };
        ensure!(cluster.call_leader("the restore", follow).await?.activity == "writing");
        Ok(())
    })
    .await
}

pub async fn blocked_keys(cluster: Arc<Cluster>) -> Result<String> {
    let (_, request) = prepare(&cluster).await?;
    wait_until_healthy(&cluster).await?;
    let judge_meanwhile = async {
        wait_until_writing(&cluster, &request).await?;
        Ok(judge(&cluster).await)
    };
    let (restored, health) = tokio::try_join!(operator::run_job(&cluster, &request), judge_meanwhile)?;
    restored?;
    let verdict = (health.reads(), health.writes(), health.is_healthy());
    ensure!(
        verdict == (Service::Partial, Service::Partial, false),
        "with blocked keys, the verdict is {verdict:?}"
    );
    wait_until_healthy(&cluster).await?;
    Ok(format!("{:?}", health.problems))
}

pub async fn find_damage(cluster: Arc<Cluster>, dry_run: bool) -> Result<String> {
    let (_, request) = prepare(&cluster).await?;
    cluster.target.state().damage_rows();
    let result = operator::run_job(&cluster, &v1::RestoreRequest { dry_run, ..request }).await?;
    let error = result.err().context("the restore has not noticed the damage")?;
    ensure!(error.is("BackupAltered"), "{error}");
    let what = "a new verification after a restore has found damage";
    Ok(wait_for_backup(&cluster, what, VERIFICATION_TIME, |backup| backup.damaged).await?.failure)
}

pub async fn torn_download(cluster: Arc<Cluster>) -> Result<String> {
    let (values, request) = prepare(&cluster).await?;
    let power_failure = async {
        wait_until_writing(&cluster, &request).await?;
        for node in &cluster.nodes {
            tear_last_page(node)?;
            cluster.crash(node)?;
        }
        cluster.target.state().read_bytes = 0;
        cluster.nodes.iter().try_for_each(|node| cluster.start(node))
    };
    let (restored, ()) = tokio::try_join!(operator::run_job(&cluster, &request), power_failure)?;
    restored.context("a torn download has ended the restore")?;
    for (number, value) in values.into_iter().enumerate() {
        let get =
            |client: NodeClient| async move { client.get(key(number), Consistency::Linearizable).await };
        ensure!(cluster.call_leader("a read", get).await? == Some(value), "key {number} is not restored");
    }
    Ok(format!("{} bytes read after the restart", cluster.target.state().read_bytes))
}

/// All of the download reaches the disk, except for a part of its last page.
fn tear_last_page(node: &Node) -> Result<()> {
    let disk = node.state().disk.clone();
    let dir = Path::new("/data/restore");
    for name in disk.list(dir)? {
        let file = disk.open(&dir.join(&name), OpenMode::Write)?;
        if name.ends_with(".pages") {
            file.write_all_at(&[0; 512], file.len()? - VALUE_BYTES as u64 / 2)?;
        }
        file.sync_data()?;
    }
    Ok(disk.sync_dir(dir)?)
}
