//! A data directory belongs to one user and, while a node runs, to one process.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::file_modes::ensure_private;
use elastickv_tests::wait::{self, TIMEOUT};

use crate::cluster::common::{put, run_before_server};

const WRITES: usize = 200;
const POLL_INTERVAL: Duration = Duration::from_micros(100);

/// The node starts with umask 000, and all users can write to its data directory. The node must remove the permissions
/// of other users. The node must also hold the directory lock until its process has ended. Otherwise, the next process
/// could start while threads of the old process are still writing.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_data_directory_is_private_and_locked_until_the_process_has_ended() -> Result<()> {
    let config = ClusterConfig::new("lock").nodes(1).encrypted().setting("snapshot-entries", WRITES / 2);
    let cluster = config.prepare().await?;
    let node = &cluster.nodes()[0];
    DirBuilder::new().mode(0o777).create(&node.data_dir)?;
    run_before_server(&node.process, "umask 000");
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    for number in 0..WRITES {
        put(&node.client(), &format!("key-{number}"), "value").await?;
    }
    let snapshots = node.data_dir.join("groups/1/snapshots");
    wait::until("a snapshot", TIMEOUT, async || Ok(fs::read_dir(&snapshots)?.next().context("none")??))
        .await?;
    ensure_private(&node.data_dir)?;
    let log = node.process.log();
    ensure!(log.contains("other users had access to the data directory"), "{log}");
    let id = node.process.id().context("the node is not running")?;
    let path = node.data_dir.join("LOCK");
    ensure!(try_lock_file(&path)?.is_none(), "a running node does not hold its lock");
    let lock_poller = tokio::task::spawn_blocking(move || {
        loop {
            if let Some(lock) = try_lock_file(&path)? {
                let memory = memory_of(id);
                drop(lock);
                return anyhow::Ok(memory);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    });
    ensure!(node.process.terminate(TIMEOUT).await?.success(), "the node failed during its shutdown");
    if let Some(line) = lock_poller.await?? {
        bail!("the lock was free while the process still ran: {line}");
    }
    cluster.finish().await
}

fn try_lock_file(path: &Path) -> Result<Option<File>> {
    let file = File::options().read(true).write(true).open(path)?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error.into()),
    }
}

/// The memory size of a process, or `None` if its memory was already released. The kernel releases the memory
/// of an exiting process first, and closes its files afterwards.
fn memory_of(id: u32) -> Option<String> {
    let status = fs::read_to_string(format!("/proc/{id}/status")).ok()?;
    status.lines().find(|line| line.starts_with("VmSize:")).map(str::to_owned)
}
