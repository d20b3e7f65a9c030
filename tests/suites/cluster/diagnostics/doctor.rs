//! `doctor` must report the faults that a test injects into a cluster, and no other faults.

use anyhow::{Context, Result, ensure};
use elastickv_sys::files::SystemFiles;
use elastickv_tests::cluster::Cluster;
use elastickv_tests::links::NodeIndex;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_types::StoreId;
use serde_json::Value;

use crate::cluster::admin::{expect, list, run, succeed, text};

/// The severity, code and subject of each finding.
fn findings(document: &Value) -> Vec<[&str; 3]> {
    let found = list(&document["data"]["findings"]).iter();
    found.map(|finding| ["severity", "code", "subject"].map(|field| text(&finding[field]))).collect()
}

/// Run a command that must report this finding and end with this exit code.
async fn expect_finding(cluster: &Cluster, line: &str, exit: i32, expected: [&str; 3]) -> Result<Value> {
    let (code, report) = run(cluster, line).await?;
    ensure!(code == exit && findings(&report).contains(&expected), "exit {code}, {report}");
    Ok(report)
}

async fn wait_for_finding(cluster: &Cluster, exit: i32, expected: [&str; 3]) -> Result<Value> {
    let doctor = || expect_finding(cluster, "doctor", exit, expected);
    let report = wait::until(&format!("doctor to find {expected:?}"), TIMEOUT, doctor).await?;
    let finding = list(&report["data"]["findings"]).iter().find(|finding| finding["code"] == expected[1]);
    let has_text = |field: &str| finding.is_some_and(|finding| !text(&finding[field]).is_empty());
    ensure!(has_text("means") && has_text("try") && has_text("message"), "{report}");
    Ok(report)
}

async fn wait_until_healthy(cluster: &Cluster) -> Result<Value> {
    wait::until("doctor to report no problem", TIMEOUT, || succeed(cluster, "doctor --fail-on warn")).await
}

pub async fn doctor_finds_problems(cluster: &Cluster) -> Result<()> {
    let leader = cluster.leader(TIMEOUT).await?;
    let [victim, other] = cluster.others(leader)[..] else { anyhow::bail!("expected three nodes") };
    let name = cluster.node(victim).name.clone();
    let healthy = wait_until_healthy(cluster).await?;
    ensure!(findings(&healthy) == [["note", "EK-2017", "cluster"]], "{healthy}");
    wait::until("the first scrubs", TIMEOUT, async || {
        let report = succeed(cluster, "doctor").await?;
        ensure!(report["data"]["not_examined"][0]["what"] == "backups", "{report}");
        Ok(())
    })
    .await?;

    cluster.set_clock_offset(victim, 60_000)?;
    wait_for_finding(cluster, 9, ["fault", "EK-2011", &name]).await?;
    cluster.set_clock_offset(victim, 3_000)?;
    wait_for_finding(cluster, 0, ["warning", "EK-2011", &name]).await?;
    expect_finding(cluster, "doctor --fail-on warn", 4, ["warning", "EK-2011", &name]).await?;
    cluster.set_clock_offset(victim, 0)?;
    wait_until_healthy(cluster).await?;

    succeed(cluster, &format!("cluster drain {name}")).await?;
    wait_for_finding(cluster, 0, ["note", "EK-1216", &name]).await?;
    succeed(cluster, &format!("cluster undrain {name}")).await?;

    let yes = "--yes --expect-cluster test";
    succeed(cluster, &format!("encryption enable-storage-envelope {yes}")).await?;
    cluster.set_kek_fault(victim, Some("fail"))?;
    wait_for_finding(cluster, 9, ["fault", "EK-1502", &name]).await?;
    cluster.set_kek_fault(victim, None)?;
    succeed(cluster, &format!("encryption enable-raft-envelope {yes}")).await?;
    // Data from before the cutovers is still stored in plaintext.
    let unfinished = wait_until_healthy(cluster).await?;
    ensure!(findings(&unfinished).contains(&["note", "EK-2017", "cluster"]), "{unfinished}");
    succeed(cluster, "encryption rewrite").await?;
    let encrypted = wait_until_healthy(cluster).await?;
    ensure!(findings(&encrypted).is_empty(), "{encrypted}");
    for report in [encrypted, succeed(cluster, "encryption rotate-dek --purpose storage --dry-run").await?] {
        let is_complete =
            |row: &&Value| row["kek"]["provider"] == "file" && row["last_success_at"].is_string();
        ensure!(list(&report["data"]["keks"]).iter().filter(is_complete).count() == 3, "{report}");
    }

    cluster.kill(&[victim])?;
    let unreachable = wait_for_finding(cluster, 9, ["fault", "EK-1203", &name]).await?;
    ensure!(findings(&unreachable).contains(&["warning", "EK-2016", "cluster"]), "{unreachable}");
    check_stopped_node(cluster, victim).await?;
    cluster.kill(&[other])?;
    let lost = wait::until("doctor to report the lost majority", TIMEOUT, || async {
        let (exit, report) = run(cluster, "doctor").await?;
        let is_reported = findings(&report).iter().any(|[_, code, _]| matches!(*code, "EK-1002" | "EK-1003"));
        ensure!(exit == 9 && is_reported, "exit {exit}, {report}");
        Ok(report)
    })
    .await?;
    let skipped = lost["data"]["not_examined"].as_array().map_or(0, Vec::len);
    ensure!(skipped == 4, "without a leader, some checks must be skipped: {lost}");
    cluster.start(victim)?;
    cluster.start(other)?;
    cluster.settle(TIMEOUT).await?;
    wait_until_healthy(cluster).await.map(drop)
}

/// Run `doctor` on the data directory of a stopped node.
async fn check_stopped_node(cluster: &Cluster, index: NodeIndex) -> Result<()> {
    let (dir, name) = (&cluster.node(index).data_dir, &cluster.node(index).name);
    let command = format!("doctor --data-dir {} --kek file:{}", dir.display(), cluster.kek_file().display());
    let intact = succeed(cluster, &command).await?;
    ensure!(findings(&intact).is_empty(), "{intact}");
    ensure!(list(&intact["data"]["examined"]).len() == 5, "{intact}");

    let sidecar = dir.join("encryption/keys.json");
    let original = std::fs::read(&sidecar)?;
    std::fs::remove_file(&sidecar)?;
    cluster.node(index).remove_copies()?;
    expect_finding(cluster, &command, 9, ["fault", "EK-1402", name]).await?;
    std::fs::write(&sidecar, &original[..original.len() / 2])?;
    expect_finding(cluster, &command, 9, ["fault", "EK-1406", name]).await?;
    std::fs::write(&sidecar, &original)?;

    // The load mark records the node's last start. Without this file, the log does not match the sidecar and the store,
    // so the node must not start.
    let (mark, moved) = (dir.join("groups/1/log-load"), dir.join("groups/1/away"));
    std::fs::rename(&mark, &moved)?;
    expect_finding(cluster, &command, 9, ["fault", "EK-1403", name]).await?;
    cluster.start(index)?;
    let status = cluster.node(index).process.wait_for_exit(TIMEOUT).await?;
    ensure!(status.code() == Some(3), "the node must refuse to start");
    std::fs::rename(&moved, &mark)?;
    // Create an identity that has the name of a member but a different store id. The encrypted files
    // belong to the real id, so they are not authentic now.
    let identity = elastickv_datadir::read_identity(&SystemFiles, dir)?.context("no identity")?;
    let other = elastickv_datadir::Identity { store: StoreId::from_bytes([7; 16]), ..identity.clone() };
    elastickv_datadir::write_identity(&SystemFiles, dir, &other)?;
    expect_finding(cluster, &command, 9, ["fault", "EK-1741", name]).await?;
    elastickv_datadir::write_identity(&SystemFiles, dir, &identity)?;
    if std::os::unix::fs::chown(dir.join("identity.json"), Some(1), None).is_ok() {
        expect(cluster, &command, 3, "EK-1704").await?;
        std::os::unix::fs::chown(dir.join("identity.json"), Some(0), None)?;
    }

    let other = cluster.scratch().join("other.kek");
    succeed(cluster, &format!("kms generate {}", other.display())).await?;
    let command = format!("doctor --data-dir {} --kek file:{}", dir.display(), other.display());
    let (exit, report) = run(cluster, &command).await?;
    ensure!(exit == 9 && findings(&report).iter().any(|[_, code, _]| *code == "EK-1507"), "{report}");
    succeed(cluster, &format!("{command} --kek-previous file:{}", cluster.kek_file().display())).await?;

    let in_use = cluster.node(cluster.others(index)[0]).data_dir.display().to_string();
    expect(cluster, &format!("doctor --data-dir {in_use}"), 11, "EK-1701").await?;
    Ok(())
}
