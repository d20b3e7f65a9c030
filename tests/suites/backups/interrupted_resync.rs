//! `resync-sidecar` is interrupted at every file operation.
//!
//! The test makes the command fail after the first operation on the sidecar's directory, then after the second
//! operation, and so on. After each failure, a second run of the command must succeed. After some of the failures, the
//! test also starts the node. The node must read all data and must not repeat a nonce.
//!
//! A nonce contains a random salt and an epoch, which counts the node's starts. The test makes all salts identical, so
//! that a reused epoch causes repeated nonces.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use elastickv_datadir::LockError;
use elastickv_offline::{DataDir, DataDirError, LocalKeyState, ReplicatedKeyTable};
use elastickv_sys::files::{SharedFiles, SystemFiles};
use elastickv_sys::random::SystemRandom;
use elastickv_test_support::failing_files::{FailingFiles, FailureRule};
use elastickv_tests::cluster::{Cluster, Node};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::scale;
use elastickv_tests::wait::TIMEOUT;

use crate::backups::resync::{
    encrypted_cluster, resync, resync_from_leader, sidecar, start_alone_first, wait_until_complete, write,
};

const SIDECAR_DIR: &str = "/encryption";
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The files in the sidecar's directory.
type SidecarDirFiles = BTreeMap<String, Vec<u8>>;

fn read_sidecar_dir(node: &Node) -> Result<SidecarDirFiles> {
    let mut found = SidecarDirFiles::new();
    for entry in fs::read_dir(dir(node))? {
        let entry = entry?;
        found.insert(entry.file_name().to_string_lossy().into_owned(), fs::read(entry.path())?);
    }
    Ok(found)
}

fn write_sidecar_dir(node: &Node, content: &SidecarDirFiles) -> Result<()> {
    let dir = dir(node);
    fs::remove_dir_all(&dir)?;
    fs::create_dir(&dir)?;
    Ok(content.iter().try_for_each(|(name, bytes)| fs::write(dir.join(name), bytes))?)
}

fn dir(node: &Node) -> std::path::PathBuf {
    node.data_dir.join("encryption")
}

/// The source from which `resync-sidecar` gets the replicated keys.
#[derive(Clone, Debug)]
enum KeySource {
    OwnStore,
    Leader(Box<ReplicatedKeyTable>),
}

impl KeySource {
    /// Recreate the sidecar and return its epochs.
    fn run(&self, files: SharedFiles, data_dir: &Path, local_state: &LocalKeyState) -> Result<Vec<u16>> {
        let locked_dir = lock_data_dir(&files, data_dir)?;
        let leader = match self {
            KeySource::OwnStore => None,
            KeySource::Leader(replicated) => Some(((**replicated).clone(), BTreeMap::new())),
        };
        let (resynced, _) = locked_dir.resync(local_state, leader, SystemRandom::shared())?;
        Ok(resynced.sidecar.sidecar().keys.values().map(|key| key.epoch.get()).collect())
    }

    /// Run the command once for each file operation, and make it fail after that operation. Returns all distinct states
    /// of the directory.
    fn interrupt_at_each_operation(
        &self,
        node: &Node,
        local_state: &LocalKeyState,
        damaged: &SidecarDirFiles,
    ) -> Result<Vec<SidecarDirFiles>> {
        let mut states = Vec::new();
        for calls in 0.. {
            write_sidecar_dir(node, damaged)?;
            let (files, failures) = FailingFiles::over(SystemFiles::shared());
            failures.add(FailureRule::crash_after(calls).on(SIDECAR_DIR));
            let result = self.run(files, &node.data_dir, local_state);
            let state = read_sidecar_dir(node)?;
            if !states.contains(&state) {
                states.push(state);
            }
            let Err(error) = result else { return Ok(states) };
            ensure!(
                failures.failed_calls() > 0,
                "no fault was injected, but after {calls} operations: {error:#}"
            );
        }
        unreachable!("the command ends after a limited number of operations")
    }
}

fn read_local_state(node: &Node) -> Result<LocalKeyState> {
    Ok(lock_data_dir(&SystemFiles::shared(), &node.data_dir)?.local_key_state()?)
}

/// Lock a data directory, and retry while it is locked. Another test may be starting a child process. Between fork and
/// exec, that child shares all open files of this process, and so it holds their locks.
fn lock_data_dir(files: &SharedFiles, dir: &Path) -> Result<DataDir> {
    let started_at = Instant::now();
    loop {
        match DataDir::open(files.clone(), dir) {
            Err(DataDirError::Lock(LockError::InUse { .. })) if started_at.elapsed() < TIMEOUT => {
                std::thread::sleep(POLL_INTERVAL);
            }
            result => return Ok(result?),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn an_interrupted_resync_succeeds_when_it_is_repeated() -> Result<()> {
    let (cluster, index) = encrypted_cluster("killed-resync").await?;
    let node = cluster.node(index);
    let mut round = 0;
    for from_leader in [false, true] {
        ensure!(cluster.terminate(index).await?.success());
        let mut local_state = read_local_state(node)?;
        let mut source = KeySource::OwnStore;
        if from_leader {
            let replicated = local_state.key_table().context("the store contains no keys")?.0.clone();
            source = KeySource::Leader(Box::new(replicated));
            drop(local_state);
            ensure!(node.remove_state()? == 1);
            local_state = read_local_state(node)?;
        }
        // Damage the sidecar instead of removing it. The command then also has to save a copy of the damaged file.
        let intact = fs::read(sidecar(node))?;
        let used = sidecar_epochs(&intact)?;
        let damaged = SidecarDirFiles::from([("keys.json".to_owned(), intact[..intact.len() / 2].to_vec())]);
        let states = source.interrupt_at_each_operation(node, &local_state, &damaged)?;
        for state in &states {
            write_sidecar_dir(node, state)?;
            let epochs = source.run(SystemFiles::shared(), &node.data_dir, &local_state)?;
            ensure!(epochs.iter().zip(&used).all(|(now, used)| now > used), "{epochs:?} after {used:?}");
        }
        ensure!(states.len() > 4, "only {} different states", states.len());
        drop(local_state);
        let first_and_last = [states[0].clone(), states[states.len() - 1].clone()];
        for state in scale::pick(&first_and_last[..], &states) {
            if node.is_running() {
                ensure!(cluster.terminate(index).await?.success());
            }
            round += 1;
            check_start_after_repeat(&cluster, index, state, from_leader, round).await?;
        }
    }
    cluster.check_digests().await?;
    cluster.finish().await
}

/// Repeat the command and start the node. At first, the other members stay stopped. They could reject a reused epoch,
/// and then the test would not see the repeated nonces.
async fn check_start_after_repeat(
    cluster: &Cluster,
    index: NodeIndex,
    state: &SidecarDirFiles,
    from_leader: bool,
    round: usize,
) -> Result<()> {
    let node = cluster.node(index);
    write_sidecar_dir(node, state)?;
    if from_leader {
        node.remove_state()?;
        cluster.leader(TIMEOUT).await?;
        resync_from_leader(cluster, node).await?.expect_status(0)?;
    } else {
        resync(node).await?.expect_status(0)?;
    }
    start_alone_first(cluster, index).await?;
    cluster.settle(TIMEOUT).await?;
    write(cluster, round).await?;
    wait_until_complete(node, round).await
}

fn sidecar_epochs(sidecar: &[u8]) -> Result<Vec<u16>> {
    let document: serde_json::Value = serde_json::from_slice(sidecar)?;
    let keys = document["keys"].as_object().context("no keys")?;
    Ok(keys.values().filter_map(|key| key["local_epoch"].as_u64()?.try_into().ok()).collect())
}
