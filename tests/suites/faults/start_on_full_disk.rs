//! A node that starts on a full disk applies its log in memory. If that is not possible, the node reports that it is
//! waiting for space. The node can be terminated while it waits. It continues automatically when space is free.

use std::os::unix::fs::symlink;

use anyhow::{Context, Result, bail, ensure};
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::process::describe_exit;
use elastickv_tests::test_slots;
use elastickv_tests::tmpfs::Tmpfs;
use elastickv_tests::wait::{self, TIMEOUT};

use super::deletes;

const DISK_BYTES: u64 = 512 << 20;
/// The store stops writing when only this much space is free. The log stops when only half as much is free.
const RESERVE: &str = "64MiB";
const FREE_BYTES_FOR_LOG: u64 = 16 << 20;
const WAITING_MESSAGE: &str = "startup is waiting for free disk space";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: needs root"]
async fn a_node_that_starts_on_a_full_disk_waits_for_space() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let disk = Tmpfs::mount("short-start", DISK_BYTES)?;
    let config =
        ClusterConfig::new("short-start").nodes(1).storage_reserve(RESERVE).setting("gc-retention", "1s");
    let cluster = config.prepare().await?;
    let index = cluster.node_indexes()[0];
    let node = cluster.node(index);
    symlink(disk.dir(), &node.data_dir)?;
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;
    deletes::free_a_full_disk(node, &disk).await?;
    read_after_a_kill(&cluster, &disk, index).await?;
    node.process
        .change(|config| config.arguments.push("--testing-without=memtables,full-disk-step-down".into()));
    leave_an_entry_unapplied(&cluster, &disk, index).await?;

    cluster.start(index)?;
    check_waiting_start(&cluster, index).await?;
    let status = cluster.terminate(index).await?;
    ensure!(status.success(), "the node exited with {} after SIGTERM", describe_exit(status));

    cluster.start(index)?;
    check_waiting_start(&cluster, index).await?;
    disk.remove_filler()?;
    cluster.settle(TIMEOUT).await?;
    let found = node.client().get("colour".into(), Linearizable).await?;
    ensure!(found.as_deref() == Some(b"blue".as_slice()), "an acknowledged write is missing");
    cluster.finish().await
}

/// The kill loses the last write in the store, so the node must apply that write again on the full disk.
async fn read_after_a_kill(cluster: &Cluster, disk: &Tmpfs, index: NodeIndex) -> Result<()> {
    cluster.node(index).client().put("last".into(), "write".into(), "".into()).await?;
    cluster.kill(&[index])?;
    disk.fill_except(FREE_BYTES_FOR_LOG)?;
    cluster.start(index)?;
    let read = || async { Ok(cluster.node(index).client().get("last".into(), Linearizable).await?) };
    let found = wait::until("a read on the full disk", TIMEOUT, read).await?;
    ensure!(found.as_deref() == Some(b"write".as_slice()), "an acknowledged write is missing");
    Ok(())
}

/// Kill a node that has committed the first entry of its term, but had no space to apply it.
async fn leave_an_entry_unapplied(cluster: &Cluster, disk: &Tmpfs, index: NodeIndex) -> Result<()> {
    ensure!(cluster.terminate(index).await?.success());
    disk.remove_filler()?;
    disk.fill_except(FREE_BYTES_FOR_LOG)?;
    cluster.start(index)?;
    wait::until("an entry to be committed and not applied", TIMEOUT, || async {
        let status = cluster.node(index).client().status().await?;
        ensure!(status.fsm_pending > 0, "all {} entries are applied", status.applied_index);
        Ok(())
    })
    .await?;
    cluster.kill(&[index]).map(|_| ())
}

/// Check that a starting node reports why it waits: in `/readyz`, in RPC errors and in its log.
pub async fn check_waiting_start(cluster: &Cluster, index: NodeIndex) -> Result<()> {
    let node = cluster.node(index);
    wait::until("the start to wait for space", TIMEOUT, || async {
        if let Some(status) = node.process.ended() {
            let text = format!("the node exited with {}\n{}", describe_exit(status), node.process.log_tail());
            bail!(wait::PermanentError(text));
        }
        let page = node.http("/readyz").await?;
        let reports_waiting = page.body.contains("Waiting: waiting for free disk space");
        ensure!(page.status == 503 && reports_waiting, "/readyz returned {page:?}");
        Ok(())
    })
    .await?;
    let health = node.http("/healthz").await?;
    ensure!(health.status == 200, "a waiting node must be alive: {health:?}");
    match node.new_client()?.describe().await {
        Err(error) => {
            ensure!(error.is("NotReady") && error.message.contains("free disk space"), "{error}");
            let page = node.http("/readyz").await?;
            ensure!(page.body.contains("Starting: "), "/readyz returned {page:?}");
            // The node changes its status before it logs the message.
            let last_start = wait::until("the node to log why it waits", TIMEOUT, || async {
                let log = node.process.log();
                let (_, last_start) = log.rsplit_once("---- start ----").context("the log has no start")?;
                ensure!(last_start.contains(WAITING_MESSAGE), "no message:\n{last_start}");
                Ok(last_start.to_owned())
            })
            .await?;
            ensure!(last_start.matches(WAITING_MESSAGE).count() == 1, "expected one message:\n{last_start}");
        }
        // The node may have finished its startup already. This happens if it was killed before it saved the commit
        // index, because then it had no entries to apply. It then waits with the first entry of its new term.
        Ok(description) => ensure!(!description.ready, "the node is ready although it waits"),
    }
    Ok(())
}
