//! Interrupts backups and restores, and restarts a node while it sends a backup.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::Consistency::Linearizable;
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::operator::{admin, admin_on_cluster, command, endpoint_flag};
use elastickv_tests::restored::{RestoredCluster, restore_line};
use elastickv_tests::scale;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::wait::{self, TIMEOUT};

/// Wait until more than `before` bytes are written. Returns the number of written bytes.
async fn wait_for_growth(bytes_written: &impl Fn() -> Result<u64>, before: u64) -> Result<u64> {
    let grown = async || Some(bytes_written()?).filter(|bytes| *bytes > before).context("no new bytes yet");
    wait::until("the command to write something", TIMEOUT, grown).await
}

/// Start a command and kill it as soon as it has written something. Returns the number of bytes.
async fn kill_after_first_write(line: &str, bytes_written: impl Fn() -> Result<u64>) -> Result<u64> {
    let mut child = command(line)?.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    let found = wait_for_growth(&bytes_written, 0).await?;
    ensure!(child.try_wait()?.is_none(), "the command exited before it could be killed");
    child.kill().await?;
    Ok(found)
}

/// Resume a backup, and kill the sending node during the transfer. Restart that node after a leader election.
async fn resume_during_restart(
    cluster: &Cluster,
    dir: &Path,
    bytes_written: impl Fn() -> Result<u64>,
) -> Result<()> {
    let (sender, before) = (cluster.leader(TIMEOUT).await?, bytes_written()?);
    let line =
        format!("backup create {} --resume --rate {}", dir.display(), scale::pick("1MiB/s", "64MiB/s"));
    let restarted = async {
        wait_for_growth(&bytes_written, before).await?;
        ensure!(cluster.kill(&[sender])? == 1);
        cluster.leader_among(&cluster.others(sender), TIMEOUT).await?;
        cluster.start(sender)
    };
    let (resumed, restarted) = tokio::join!(admin_on_cluster(cluster, &line), restarted);
    restarted?;
    resumed?.expect_status(0)?;
    cluster.settle(TIMEOUT).await.map(drop)
}

/// Interrupt a restore. The server must reject the incomplete directory, and a second restore must replace the
/// directory.
async fn check_interrupted_restore(cluster: &Cluster, backup: &Path) -> Result<()> {
    let half = RestoredCluster::prepare(cluster, "r1", "half")?;
    let RestoredCluster { data_dir, address, process, .. } = &half;
    let line = restore_line(backup, data_dir, *address, Some(&cluster.kek_file()));
    let line = format!("{line} --rate {}", scale::pick("2MiB/s", "64MiB/s"));
    let snapshots = data_dir.join("groups/1/snapshots");
    let bytes_written = || Ok(std::fs::read_dir(&snapshots)?.count() as u64);
    kill_after_first_write(&line, bytes_written).await?;
    process.start()?;
    let status = process.wait_for_exit(TIMEOUT).await?;
    ensure!(status.code() == Some(3), "{}", process.log_tail());
    ensure!(process.log_tail().contains("RestoreUnfinished"), "{}", process.log_tail());
    let resync = format!("encryption resync-sidecar --data-dir {}", data_dir.display());
    admin(&resync).await?.expect_error(2, "NoDataDir")?;
    let mut operator = Operator::of(cluster)?;
    operator.expect_error("EK-1743", &format!("doctor --data-dir {}", data_dir.display()), 9)?;
    operator.expect_error("EK-1717", "backup create new.backup --resume", 3)?;
    operator.compare_with_golden()?;
    let restored = RestoredCluster::of(cluster, backup, "half").await?;
    let leader = cluster.node(cluster.leader(TIMEOUT).await?).client();
    restored.check_content(&leader.scan_all(Linearizable).await?).await?;
    restored.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_backup_can_be_resumed() -> Result<()> {
    let cluster = ClusterConfig::new("interrupted-backup").encrypted().start().await?;
    let leader = cluster.node(cluster.leader(TIMEOUT).await?).client();
    leader.enable_storage().await?;
    for number in 0..scale::pick(64, 4096) {
        let value: Vec<u8> = (0..64 << 10).map(|_| rand::random()).collect();
        leader.put(format!("large/{number}").into(), value.into(), Bytes::new()).await?;
    }
    let dir = cluster.scratch().join("interrupted");
    let partial_file = cluster.scratch().join("interrupted.partial/group-1.snap");
    let create = format!("backup create {}", dir.display());
    let line = format!("{create} --rate 256KiB/s {}", endpoint_flag(&cluster));
    let bytes_written = || -> Result<u64> { Ok(std::fs::metadata(&partial_file)?.len()) };
    let fetched = kill_after_first_write(&line, bytes_written).await?;
    ensure!(!dir.exists(), "an incomplete backup has its final name");
    admin_on_cluster(&cluster, &create).await?.expect_error(3, "BackupThere")?;
    resume_during_restart(&cluster, &dir, bytes_written).await?;
    let report = admin(&format!("backup verify {}", dir.display())).await?.expect_status(0)?;
    let total_bytes: u64 = report["data"]["bytes"].as_str().context("no size")?.parse()?;
    ensure!(fetched < total_bytes, "{fetched} of {total_bytes} bytes existed before the interruption");
    ensure!(!partial_file.exists());
    admin_on_cluster(&cluster, &create).await?.expect_error(3, "BackupThere")?;
    check_interrupted_restore(&cluster, &dir).await?;
    cluster.finish().await
}
