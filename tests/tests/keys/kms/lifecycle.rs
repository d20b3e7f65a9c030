//! A cluster uses a KMS from its bootstrap to the restore of a backup, and moves from one KMS to the next.

use std::cell::Cell;
use std::ffi::OsString;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv_kek::kms::KmsService::{self, Aws, Azure, Gcp, Vault};
use elastickv_proto::DekPurpose;
use elastickv_tests::client::Client;
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::cluster::{Cluster, ClusterConfig, kek};
use elastickv_tests::process::{Process, ProcessConfig};
use elastickv_tests::verify::verify;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::workload::{WorkloadWriters, WriteHistory, WriterConfig};
use elastickv_tests::{ports, scale, test_slots};

use super::servers::{KEK, KmsServers, uri};
use crate::admin::{admin, expect_status, listed_keys};
use crate::common::{all_clients, any_follower, check_value, encrypt, leader_client, restart, stop_all};
use crate::runbooks::node_control::NodeControl;

const WRITES_PER_STEP: u64 = 20;
const WRITE_INTERVAL: Duration = Duration::from_millis(200);

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_under_load_uses_a_kms_from_bootstrap_to_restore() -> Result<()> {
    let services = scale::pick(&[Aws, Vault][..], &KmsService::ALL);
    let Some(mut servers) = KmsServers::start(services).await? else { return Ok(()) };
    let _slot = test_slots::acquire().await?;
    servers.connect_to_vault_directly();
    for &service in services {
        let cluster = servers.start_cluster(ClusterConfig::new(service.scheme()), service).await?;
        let history = change_keys_under_load(&cluster).await.context(service.scheme())?;
        check_provider(&cluster, service.scheme()).await?;
        stop_all(&cluster).await?;
        cluster.start_all()?;
        cluster.settle(TIMEOUT).await?;
        check_writes(&leader_client(&cluster).await?, &history).await?;
        check_restore(&servers, &cluster, &uri(service, KEK), &history).await.context(service.scheme())?;
        cluster.finish().await?;
    }
    Ok(())
}

async fn change_keys_under_load(cluster: &Cluster) -> Result<WriteHistory> {
    let load = WriterConfig { writers: scale::pick(1, 8), ..WriterConfig::default() };
    let writers = WorkloadWriters::start(&all_clients(cluster), load);
    let progress = writers.progress();
    let leader_after_writes = async || {
        progress.wait_for_acknowledged(WRITES_PER_STEP, TIMEOUT).await?;
        anyhow::Ok(leader_client(cluster).await?.with_deadline(TIMEOUT))
    };
    leader_after_writes().await?.enable_storage().await?;
    leader_after_writes().await?.enable_raft().await?;
    leader_after_writes().await?.rotate(DekPurpose::Storage).await?;
    leader_after_writes().await?.rotate(DekPurpose::Raft).await?;
    leader_after_writes().await?.rewrap().await?;
    leader_after_writes().await?;
    Ok(writers.finish().await)
}

async fn check_provider(cluster: &Cluster, provider: &str) -> Result<()> {
    let keys = listed_keys(cluster).await?;
    let is_wrapped = !keys.is_empty() && keys.iter().all(|key| key["kek"]["provider"] == provider);
    ensure!(is_wrapped, "not all keys are wrapped by {provider}: {keys:?}");
    Ok(())
}

async fn check_writes(client: &Client, history: &WriteHistory) -> Result<()> {
    let content =
        wait::until("a scan", TIMEOUT, || async { Ok(client.scan_all(Linearizable).await?) }).await?;
    let findings = verify(history, &content);
    ensure!(findings.is_clean(), "{findings}");
    Ok(())
}

async fn check_restore(
    servers: &KmsServers,
    cluster: &Cluster,
    kek: &str,
    history: &WriteHistory,
) -> Result<()> {
    let (dir, address) = (cluster.scratch().display(), ports::free()?);
    admin(cluster, &format!("backup create {dir}/backup"), 0).await?;
    expect_status(servers.admin(&format!("backup verify {dir}/backup --kek {kek}"))?, 0).await?;
    let flags = format!("--data-dir {dir}/r1 --node-name r1 --cluster-name restored --kek {kek}");
    expect_status(servers.admin(&format!("backup restore {dir}/backup --address {address} {flags}"))?, 0)
        .await?;
    let flags = format!("{flags} --listen {address} --encryption-enabled --storage-reserve 16MiB");
    let restored = Process::new(ProcessConfig {
        name: "r1".to_owned(),
        arguments: flags.split(' ').map(OsString::from).collect(),
        log: cluster.scratch().join("r1.log"),
        ..cluster.nodes()[0].process.config()
    });
    restored.start()?;
    check_writes(&Client::new(&address.to_string())?, history).await.with_context(|| restored.log_tail())
}

/// The short version visits the services that the test above leaves out.
#[tokio::test(flavor = "multi_thread")]
async fn the_runbook_moves_a_cluster_from_a_file_through_each_kms_and_back() -> Result<()> {
    let services = scale::pick(&[Gcp, Azure][..], &[Aws, Vault, Gcp, Azure]);
    let Some(servers) = KmsServers::start(services).await? else { return Ok(()) };
    let cluster = servers.prepare(ClusterConfig::new("kms-moves")).await?;
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    encrypt(&cluster).await?;
    let written = Cell::new(0);
    tokio::select! {
        moved = move_through(&servers, &cluster, services) => moved?,
        failed = write_slowly(&cluster, &written) => failed?,
    }
    ensure!(written.get() > services.len(), "only {} writes were acknowledged", written.get());
    for number in 0..written.get() {
        check_value(&cluster, &format!("k{number}"), "value").await?;
    }
    cluster.finish().await
}

/// Counts the acknowledged writes. Returns only if there is an error.
async fn write_slowly(cluster: &Cluster, written: &Cell<usize>) -> Result<()> {
    loop {
        let key = format!("k{}", written.get());
        let mut nodes = cluster.nodes().iter().cycle();
        wait::until("a write to be acknowledged", TIMEOUT, || {
            let (node, key) = (nodes.next(), key.clone());
            async move { Ok(node.context("no nodes")?.client().put(key.into(), "value".into(), "".into()).await?) }
        })
        .await?;
        written.set(written.get() + 1);
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
}

async fn move_through(servers: &KmsServers, cluster: &Cluster, services: &[KmsService]) -> Result<()> {
    let mut control = NodeControl::on(cluster)?;
    control.environment.extend(servers.environment.clone());
    let file = cluster.kek_file();
    let kek_uri = |service: Option<KmsService>| service.map_or(kek::uri(&file), |service| uri(service, KEK));
    let mut previous = None;
    for next in services.iter().copied().map(Some).chain([None]) {
        control.run("kek-rotation.sh", &["test", &kek_uri(next), &kek_uri(previous)], 0).await?;
        check_provider(cluster, next.map_or("file", KmsService::scheme)).await?;
        match previous {
            Some(service) => servers.set_fault(service, "cut-off", 0).await?,
            // The last step uses a new KEK in the same place.
            None => {
                fs::remove_file(&file)?;
                kek::create(&file)?;
            }
        }
        restart(cluster, any_follower(cluster).await?).await?;
        previous = next;
    }
    Ok(())
}
