//! Backups at every stage of a cluster's life, restored next to the original cluster.
//!
//! One cluster goes through all stages, from plaintext to retired keys. The test creates a backup at each stage. It
//! also creates backups in the middle of changes that need several log entries. Each backup is verified with the KEK
//! and restored. The restored cluster must return the same data, encrypt with its own DEKs, and accept writes. The
//! nonces of all clusters are checked together at the end. If the original cluster had an encrypted log, the restored
//! cluster must not store any new data as plaintext.
//!
//! `ELASTICKV_SCALE=full` restores all backups. By default, only the backups that differ most from each other are
//! restored.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_offline::backup::Manifest;
use elastickv_proto::{DekPurpose, v1};
use elastickv_sys::dir_tree;
use elastickv_sys::files::SystemFiles;
use elastickv_tests::canaries::{Canary, CanarySearch};
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::client::{CallResult, Client};
use elastickv_tests::cluster::{Cluster, ClusterConfig, kek};
use elastickv_tests::operator::{admin, admin_on_cluster};
use elastickv_tests::restored::RestoredCluster;
use elastickv_tests::scale;
use elastickv_tests::wait::TIMEOUT;

const KEYS: usize = 40;

#[derive(Clone, Copy, PartialEq, PartialOrd, Debug)]
enum Stage {
    Clear,
    Bootstrapped,
    EncryptingRows,
    RowsEncrypted,
    StorageKeyInstalled,
    StorageRotated,
    EncryptingLog,
    LogEncrypted,
    RaftKeyInstalled,
    RaftRotated,
    Rewrapped,
    Rewriting,
    Rewritten,
    Closed,
    Retired,
}

use Stage::*;

const DEFAULT_STAGES: [Stage; 8] =
    [Clear, Bootstrapped, StorageKeyInstalled, EncryptingLog, RaftKeyInstalled, Rewriting, Closed, Retired];

/// A backup, and the data of the source cluster when the backup was created.
struct StageBackup {
    stage: Stage,
    dir: PathBuf,
    content: Vec<(Bytes, Bytes)>,
}

pub struct SourceCluster {
    pub cluster: Cluster,
    pub client: Client,
}

impl SourceCluster {
    async fn create_all_backups(&self) -> Result<Vec<StageBackup>> {
        let client = &self.client;
        let mut backups = vec![self.create_backup(Clear).await?];
        client.bootstrap_encryption(Default::default()).await?;
        backups.push(self.create_backup(Bootstrapped).await?);
        backups.push(self.backup_during(client.enable_storage(), "step-due", EncryptingRows).await?);
        backups.push(self.create_backup(RowsEncrypted).await?);
        let rotation = client.rotate(DekPurpose::Storage);
        backups.push(self.backup_during(rotation, "key-held", StorageKeyInstalled).await?);
        backups.push(self.create_backup(StorageRotated).await?);
        backups.push(self.backup_during(client.enable_raft(), "step-due", EncryptingLog).await?);
        backups.push(self.create_backup(LogEncrypted).await?);
        let rotation = client.rotate(DekPurpose::Raft);
        backups.push(self.backup_during(rotation, "key-held", RaftKeyInstalled).await?);
        backups.push(self.create_backup(RaftRotated).await?);
        self.encryption("rewrap-deks", 0).await?;
        backups.push(self.create_backup(Rewrapped).await?);
        self.encryption("rewrite --rate 4KiB/s --no-wait", 8).await?;
        self.encryption("rewrite pause", 0).await?;
        backups.push(self.create_backup(Rewriting).await?);
        self.encryption("rewrite set-rate unlimited", 0).await?;
        self.encryption("rewrite resume", 0).await?;
        self.encryption("rewrite status --watch --deadline 120s", 0).await?;
        backups.push(self.create_backup(Rewritten).await?);
        // Rotate, and try to retire the old key. Some rows still need the key, so it is closed but not retired.
        client.rotate(DekPurpose::Storage).await?;
        self.retire("", 3).await?;
        backups.push(self.create_backup(Closed).await?);
        self.retire("--prepare --deadline 120s", 0).await?;
        backups.push(self.create_backup(Retired).await?);
        Ok(backups)
    }

    /// Create a backup while a change is paused at a failpoint.
    async fn backup_during<T>(
        &self,
        change: impl Future<Output = CallResult<T>>,
        point: &str,
        stage: Stage,
    ) -> Result<StageBackup> {
        let points = &self.cluster.nodes()[0].fault_points;
        let before = points.count(point, "held")?;
        points.pause_at(point, 1)?;
        let (changed, backup) = tokio::join!(change, async {
            points.wait_for_pause(point, before + 1, TIMEOUT).await?;
            let backup = self.create_backup(stage).await;
            ensure!(points.release(point)?, "the server was not paused at {point}");
            backup
        });
        changed.with_context(|| format!("{stage:?}"))?;
        backup
    }

    async fn create_backup(&self, stage: Stage) -> Result<StageBackup> {
        let prefix = format!("{stage:?}");
        write(&self.client, &prefix).await?;
        let dir = create(&self.cluster, &prefix).await?;
        let uri = kek::uri(&self.cluster.kek_file());
        let report =
            admin(&format!("backup verify {} --kek {uri}", dir.display())).await?.expect_status(0)?;
        let has_plaintext_rows = report["data"]["clear_rows"].as_str() != Some("0");
        ensure!(has_plaintext_rows == (stage < RowsEncrypted), "{stage:?}: {}", report["data"]);
        Ok(StageBackup { stage, dir, content: self.client.scan_all(Linearizable).await? })
    }

    async fn encryption(&self, line: &str, status: i32) -> Result<()> {
        admin_on_cluster(&self.cluster, &format!("encryption {line}")).await?.expect_status(status).map(drop)
    }

    /// Retire the most recently replaced storage key.
    pub async fn retire(&self, flags: &str, status: i32) -> Result<()> {
        let replaced = |state: v1::KeyState| matches!(state, v1::KeyState::Retiring | v1::KeyState::Closed);
        let keys = self.client.encryption_status().await?.keys;
        let candidates =
            keys.iter().filter(|key| key.purpose() == v1::Purpose::Storage && replaced(key.state()));
        let key = candidates.max_by_key(|key| key.created_index).context("no storage key was replaced")?;
        let line = format!("retire-dek --key-id {} --yes --expect-cluster test {flags}", key.key_id);
        self.encryption(&line, status).await
    }
}

pub async fn write(client: &Client, prefix: &str) -> Result<()> {
    for number in 0..KEYS {
        let key = Bytes::from(format!("{prefix}/{number:03}"));
        let value = Bytes::from(format!("{prefix} {number} ").repeat(1 + number));
        client.put(key.clone(), "written over".into(), Bytes::new()).await?;
        client.put(key.clone(), value, Bytes::new()).await?;
        if number % 5 == 0 {
            client.delete(key, Bytes::new()).await?;
        }
    }
    Ok(())
}

pub async fn create(cluster: &Cluster, name: &str) -> Result<PathBuf> {
    let dir = cluster.scratch().join(name);
    let line = format!("backup create {} --expect-cluster test", dir.display());
    admin_on_cluster(cluster, &line).await?.expect_status(0)?;
    Ok(dir)
}

pub fn copy(from: &Path, to: &Path) -> Result<()> {
    dir_tree::copy(from, to, &|_| {}).map_err(|failed| anyhow::anyhow!("{failed:?}"))
}

pub fn manifest(dir: &Path) -> Result<Manifest> {
    Ok(Manifest::read(&SystemFiles, dir)?)
}

pub async fn key_ids(client: &Client, filter: impl Fn(v1::KeyState) -> bool) -> Result<BTreeSet<u32>> {
    let status = client.encryption_status().await?;
    Ok(status.keys.iter().filter(|key| filter(key.state())).map(|key| key.key_id).collect())
}

fn may_encrypt(state: v1::KeyState) -> bool {
    matches!(state, v1::KeyState::Active | v1::KeyState::Retiring | v1::KeyState::Installed)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_any_stage_can_be_restored_and_the_new_cluster_gets_its_own_keys() -> Result<()> {
    let cluster = ClusterConfig::new("lifecycle").nodes(1).encrypted().with_fault_points().start().await?;
    let client = cluster.nodes()[0].client();
    let source = SourceCluster { cluster, client };
    for backup in source.create_all_backups().await? {
        if scale::pick(DEFAULT_STAGES.contains(&backup.stage), true) {
            check_restored(&source, &backup)
                .await
                .with_context(|| format!("restored from {:?}", backup.stage))?;
        }
    }
    let tally = source.cluster.nonces()?;
    ensure!(tally.files > 1 && tally.encryptions > 2_000, "too few nonces to prove anything: {tally}");
    source.cluster.finish().await
}

/// Check that the restored cluster has the same data as the source cluster. Both clusters must accept writes, and they
/// must not share a DEK.
async fn check_restored(source: &SourceCluster, backup: &StageBackup) -> Result<()> {
    let StageBackup { stage, dir, content } = backup;
    let restored = RestoredCluster::of(&source.cluster, dir, &format!("restored-{stage:?}")).await?;
    restored.check_content(content).await?;
    let canaries: Vec<Canary> = (0..20).map(|_| rand::random()).collect();
    for (number, canary) in canaries.iter().enumerate() {
        let (key, value) = (Bytes::from(format!("after/{number}")), Bytes::copy_from_slice(canary));
        restored.client.put(key.clone(), value, Bytes::new()).await?;
        source.client.put(key, "of the source".into(), Bytes::new()).await?;
    }
    let restored_keys = key_ids(&restored.client, may_encrypt).await?;
    let source_keys = key_ids(&source.client, |_| true).await?;
    ensure!(restored_keys.is_disjoint(&source_keys), "shared keys: {restored_keys:?} and {source_keys:?}");
    ensure!(restored_keys.len() == if *stage >= Bootstrapped { 2 } else { 0 }, "{restored_keys:?}");
    restored.stop().await?;
    restored.start().await?;
    for (number, canary) in canaries.iter().enumerate() {
        let found = restored.client.get(format!("after/{number}").into(), Linearizable).await?;
        ensure!(found.as_deref() == Some(canary), "after/{number} is missing");
    }
    let second_backup = source.cluster.scratch().join(format!("again-{stage:?}"));
    let line = format!("backup create {} --endpoint {}", second_backup.display(), restored.address);
    admin(&line).await?.expect_status(0)?;
    let backup_keys: BTreeSet<u32> = manifest(&second_backup)?.keys.iter().map(|key| key.key_id).collect();
    ensure!(backup_keys.is_disjoint(&source_keys), "keys {backup_keys:?} belong to the source");
    restored.stop().await?;
    let found = CanarySearch::of(&canaries)?.below(&restored.data_dir)?;
    ensure!((found.canaries() == 0) == (*stage >= LogEncrypted), "{found}");
    Ok(())
}
