//! Tests a cluster that uses a KMS for all operations, including backup and restore. Also tests switching to another
//! KMS.

use std::ffi::OsString;
use std::fs;
use std::ops::Range;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use elastickv_kek::kms::KmsService::{self, Aws, Azure, Gcp, Pkcs11, Vault};
use elastickv_proto::DekPurpose;
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::client::NodeClient;
use elastickv_tests::cluster::{Cluster, ClusterConfig, kek};
use elastickv_tests::process::{Process, ProcessConfig};
use elastickv_tests::verify::verify;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::workload::{
    RequestOutcome, WorkloadProgress, WorkloadWriters, WriteHistory, WriterConfig,
};
use elastickv_tests::{ports, scale, test_slots};

use super::servers::{KEK, KmsServers, set_kek_flags};
use super::softhsm::MODULE;
use crate::keys::admin::{admin, expect_status, listed_keys};
use crate::keys::common::{
    all_clients, any_follower, check_value, encrypt, leader_client, put, restart, rolling_restart,
};
use crate::keys::runbooks::node_control::NodeControl;

const WRITES_PER_STEP: u64 = 20;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs key management services"]
async fn a_cluster_under_load_uses_a_kms_from_bootstrap_to_restore() -> Result<()> {
    let mut servers = KmsServers::start(&KmsService::ALL).await?;
    let _slot = test_slots::acquire().await?;
    servers.connect_to_vault_directly();
    for service in KmsService::ALL {
        let started = Instant::now();
        let cluster = servers.start_cluster(ClusterConfig::on_tmpfs(service.scheme()), service).await?;
        use_under_load(&servers, &cluster, service).await.context(service.scheme())?;
        cluster.finish().await?;
        println!("{}: {:.1?}", service.scheme(), started.elapsed());
    }
    replace_key_in_hsm(&servers).await
}

/// `--kek` and `--kek-previous` name the same PKCS#11 module, but with different paths.
async fn replace_key_in_hsm(servers: &KmsServers) -> Result<()> {
    let cluster = servers.start_cluster(ClusterConfig::on_tmpfs("hsm-keys").nodes(1), Pkcs11).await?;
    encrypt(&cluster).await?;
    put(&cluster, "kept", "value").await?;
    let new = servers.uri(Pkcs11, "second").replace(MODULE, &format!("/.{MODULE}"));
    let flags = [format!("--kek={new}"), format!("--kek-previous={}", servers.uri(Pkcs11, KEK))];
    set_kek_flags(&cluster, &flags);
    rolling_restart(&cluster).await?;
    leader_client(&cluster).await?.rewrap().await?;
    admin(&cluster, "cluster snapshot --all --purge", 0).await?;
    set_kek_flags(&cluster, &flags[..1]);
    rolling_restart(&cluster).await?;
    check_value(&cluster, "kept", "value").await?;
    cluster.finish().await
}

async fn use_under_load(servers: &KmsServers, cluster: &Cluster, service: KmsService) -> Result<()> {
    let load = WriterConfig { writers: scale::pick(1, 8), ..WriterConfig::default() };
    let writers = WorkloadWriters::start(&all_clients(cluster), load);
    let progress = writers.progress();
    let more_writes = || progress.wait_for_acknowledged(WRITES_PER_STEP, TIMEOUT);
    let leader_after_writes = async || {
        more_writes().await?;
        anyhow::Ok(leader_client(cluster).await?.with_deadline(TIMEOUT))
    };
    leader_after_writes().await?.enable_storage().await?;
    leader_after_writes().await?.enable_raft().await?;
    leader_after_writes().await?.rotate(DekPurpose::Storage).await?;
    leader_after_writes().await?.rotate(DekPurpose::Raft).await?;
    leader_after_writes().await?.rewrap().await?;
    check_provider(cluster, service.scheme()).await?;
    more_writes().await?;
    rolling_restart(cluster).await?;
    more_writes().await?;
    cluster.kill(&cluster.node_indexes())?;
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    more_writes().await?;
    let backup_started = Instant::now();
    admin(cluster, &format!("backup create {}/backup", cluster.scratch().display()), 0).await?;
    let backup_time = backup_started..Instant::now();
    let (restored, client) = restore(servers, cluster, &servers.uri(service, KEK)).await?;
    more_writes().await?;
    let history = writers.finish().await;
    check_writes(&leader_client(cluster).await?, &history).await?;
    check_writes(&client, &writes_in_backup(&history, backup_time)).await.with_context(|| restored.log_tail())
}

/// A backup must contain all earlier writes and no later writes. It may contain concurrent writes.
fn writes_in_backup(history: &WriteHistory, backup_time: Range<Instant>) -> WriteHistory {
    let mut writes = history.operations().to_vec();
    writes.retain(|write| write.call.begun < backup_time.end);
    for write in writes.iter_mut().filter(|write| write.call.ended >= backup_time.start) {
        write.call.outcome = RequestOutcome::Unknown("concurrent with the backup".to_owned());
    }
    WriteHistory::new(writes, WriterConfig::default().value_bytes)
}

async fn check_provider(cluster: &Cluster, provider: &str) -> Result<()> {
    let keys = listed_keys(cluster).await?;
    let is_wrapped = !keys.is_empty() && keys.iter().all(|key| key["kek"]["provider"] == provider);
    ensure!(is_wrapped, "not all keys are wrapped by {provider}: {keys:?}");
    Ok(())
}

async fn check_writes(client: &NodeClient, history: &WriteHistory) -> Result<()> {
    let content =
        wait::until("a scan", TIMEOUT, || async { Ok(client.scan_all(Linearizable).await?) }).await?;
    let findings = verify(history, &content);
    ensure!(findings.is_clean(), "{findings}");
    Ok(())
}

/// Start a new cluster of one node, and restore the backup into it.
async fn restore(servers: &KmsServers, cluster: &Cluster, kek: &str) -> Result<(Process, NodeClient)> {
    let (dir, address) = (cluster.scratch().display(), ports::free()?);
    expect_status(servers.admin(&format!("backup verify {dir}/backup --kek {kek}"))?, 0).await?;
    let flags = format!(
        "--data-dir {dir}/r1 --node-name r1 --cluster-name restored --kek {kek} --listen {address} \
         --encryption-enabled --require-encryption --bootstrap --storage-reserve 16MiB"
    );
    let restored = Process::new(ProcessConfig {
        name: "r1".to_owned(),
        arguments: flags.split(' ').map(OsString::from).collect(),
        log: cluster.scratch().join("r1.log"),
        ..cluster.nodes()[0].process.config()
    });
    restored.start()?;
    let client = NodeClient::new(&address.to_string())?;
    wait::until_true("the new node", TIMEOUT, || async {
        client.describe().await.is_ok_and(|node| node.ready)
    })
    .await?;
    let restore = format!("backup restore {dir}/backup --endpoint {address} --yes --expect-cluster restored");
    expect_status(servers.admin(&restore)?, 0).await?;
    Ok((restored, client))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs key management services"]
async fn the_runbook_moves_the_kek_from_a_file_to_each_kms_and_back() -> Result<()> {
    let services = scale::pick(&[Aws, Vault, Gcp][..], &[Aws, Vault, Gcp, Azure, Pkcs11]);
    let servers = KmsServers::start(services).await?;
    let cluster = servers.prepare(ClusterConfig::on_tmpfs("kms-moves")).await?;
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    encrypt(&cluster).await?;
    let load = WriterConfig { writers: scale::pick(2, 8), ..WriterConfig::default() };
    let writers = WorkloadWriters::start(&all_clients(&cluster), load);
    move_through(&servers, &cluster, services, &writers.progress()).await?;
    let history = writers.finish().await;
    println!("{} writes", history.operations().len());
    check_writes(&leader_client(&cluster).await?, &history).await?;
    cluster.finish().await
}

async fn move_through(
    servers: &KmsServers,
    cluster: &Cluster,
    services: &[KmsService],
    progress: &WorkloadProgress,
) -> Result<()> {
    let control = NodeControl::on(cluster)?;
    control.use_configuration_files()?;
    rolling_restart(cluster).await?;
    let file = cluster.kek_file();
    let kek_uri =
        |service: Option<KmsService>| service.map_or(kek::uri(&file), |service| servers.uri(service, KEK));
    let mut previous = None;
    for next in services.iter().copied().map(Some).chain([None]) {
        control.run("kek-rotation.sh", &["test", &kek_uri(next), &kek_uri(previous)], 0).await?;
        check_provider(cluster, next.map_or("file", KmsService::scheme)).await?;
        match previous {
            Some(Pkcs11) => servers.hsm().set_pin("")?,
            Some(service) => servers.set_fault(service, "cut-off", 0).await?,
            // Replace the old KEK file with a new KEK. The last rotation switches to this new KEK.
            None => {
                fs::remove_file(&file)?;
                kek::create(&file)?;
            }
        }
        restart(cluster, any_follower(cluster).await?).await?;
        progress.wait_for_acknowledged(WRITES_PER_STEP, TIMEOUT).await?;
        previous = next;
    }
    Ok(())
}
