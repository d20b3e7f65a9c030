//! Backups and restores whose command or whose leader is killed.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::large_data::LargeData;
use elastickv_tests::operator::{admin, admin_on_cluster, command, endpoint_flag};
use elastickv_tests::test_slots;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::wait::{self, TIMEOUT};
use tokio::process::Child;

use super::{ALL_THREE, YES, content, items, objects, put, run_on, start_with_data_group, wait_for_list};

const SLOW: &str = "--rate 64KiB/s";

fn spawn(cluster: &Cluster, line: &str) -> Result<Child> {
    Ok(command(&format!("{line} {}", endpoint_flag(cluster)))?
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?)
}

async fn restart_leader(cluster: &Cluster) -> Result<()> {
    let leader = cluster.leader(TIMEOUT).await?;
    cluster.kill(&[leader])?;
    cluster.leader(TIMEOUT).await?;
    cluster.start(leader)?;
    cluster.settle(TIMEOUT).await.map(drop)
}

async fn wait_until_restoring(cluster: &Cluster) -> Result<()> {
    wait::until("the restored keys to be unavailable", TIMEOUT, || async {
        admin_on_cluster(cluster, "kv get a --deadline 300ms").await?.document["error"]["name"]
            .as_str()
            .filter(|name| *name != "KeyNotFound")
            .context("the key can be read")?;
        wait_for_list(cluster, "the restore", |list| list["cluster"]["restoring"] == true).await.map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn backups_and_restores_survive_the_loss_of_their_command_and_of_the_leader() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = start_with_data_group(ClusterConfig::for_ranges("interrupted-backup")).await?;
    cluster.ranges().spread(&["bulk/00000064".into()], &[ALL_THREE]).await?;
    LargeData::of_mib(4).write(&cluster.nodes()[0]).await?;
    let dir = cluster.scratch().join("backups");
    let (create, restore) =
        (format!("backup create {}", dir.display()), format!("backup restore {} {YES}", dir.display()));

    let mut killed = spawn(&cluster, &format!("{create} {SLOW}"))?;
    let has_checkpoint = || async {
        objects(&dir).is_ok_and(|all| {
            all.iter().any(|path| path.parent().is_some_and(|dir| dir.ends_with("checkpoints")))
        })
    };
    wait::until_true("a checkpoint", TIMEOUT, has_checkpoint).await?;
    killed.kill().await?;
    let listed = admin(&format!("backup list {}", dir.display())).await?.expect_status(0)?["data"].take();
    ensure!(
        listed["backups"][0]["state"] == "unfinished" && items(&listed["windows"]).is_empty(),
        "{listed}"
    );
    admin_on_cluster(&cluster, &restore).await?.expect_error(2, "TargetMissing")?;

    put(&cluster, "z", "written before the second command").await?;
    let line = format!("{create} --rate 1MiB/s");
    let (created, ()) = tokio::try_join!(run_on(&cluster, &line), restart_leader(&cluster))?;
    ensure!(created["id"] == listed["backups"][0]["id"], "the backup began again: {created}");
    let backed_up = content(&cluster).await?;

    for key in ["a", "bulk/00000001", "bulk/00000100", "z"] {
        put(&cluster, key, "written after the backup").await?;
    }
    let current = content(&cluster).await?;
    let mut cancelled = spawn(&cluster, &format!("{restore} {SLOW}"))?;
    wait_until_restoring(&cluster).await?;
    ensure!(run_on(&cluster, "backup restore --cancel").await?["undone"] == true);
    ensure!(
        cancelled.wait().await?.code() == Some(11) && content(&cluster).await? == current,
        "the restore was not undone"
    );

    // A repeated command follows its restore, and a different one is refused.
    let line = format!("backup restore file://{} {YES} --rate 64KiB/s", dir.display());
    let operator = Operator::of(&cluster)?;
    let mut killed = operator.command(&line, &[]).spawn()?;
    wait_until_restoring(&cluster).await?;
    killed.kill()?;
    killed.wait()?;
    let other = operator.run_json(&format!("{line} --prefix other --at newest"))?;
    ensure!(other["error"]["name"] == "RestoreRefused", "{other}");
    let repeated = operator.terminal(&line)?;
    repeated.wait_for_screen("the progress", |screen| screen.contains("writing")).await?;
    run_on(&cluster, "backup restore --cancel").await?;
    repeated.wait_for_exit(11).await?;

    // The cluster needs no command to finish a restore from a URL.
    let id = uuid::Uuid::now_v7();
    let line = format!("backup restore file://{} {YES} --op-id {id} --rate 512KiB/s", dir.display());
    let mut killed = spawn(&cluster, &line)?;
    wait_until_restoring(&cluster).await?;
    killed.kill().await?;
    restart_leader(&cluster).await?;
    let restored = run_on(&cluster, &line).await?;
    ensure!(content(&cluster).await? == backed_up, "the restored data differs");
    ensure!(run_on(&cluster, &line).await? == restored, "the same operation ran twice");
    cluster.check_group_digests().await?;
    cluster.finish().await
}
