//! The size of increments, retention, a target that is down, and a new KEK.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_repository::{Backup, Location, Repository};
use elastickv_tests::cluster::{Cluster, ClusterConfig, kek};
use elastickv_tests::operator::{admin, admin_on_cluster};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_types::{ClusterId, Timestamp};
use rand::Rng;
use serde_json::Value;

use super::{
    YES, content, items, number, objects, put, run_on, schedule, start_with_data_group, wait_for_list,
    wait_until_covered,
};

const VALUES: usize = 10_000;

fn one_node(label: &str) -> ClusterConfig {
    ClusterConfig::on_tmpfs(label).nodes(1)
}

/// Writes values of 200 bytes that do not compress, in both groups.
async fn write_values(cluster: &Cluster, numbers: impl Iterator<Item = usize>) -> Result<()> {
    let put = |number: &usize| {
        let mut value = vec![0; 200];
        rand::rng().fill_bytes(&mut value);
        let key = Bytes::from(format!("{}/{number:05}", if *number < VALUES / 2 { "a" } else { "z" }));
        v1::Mutation { key, change: Some(v1::mutation::Change::Put(value.into())), ..Default::default() }
    };
    for batch in Vec::from_iter(numbers).chunks(500) {
        let mutations = batch.iter().map(put).collect();
        cluster.nodes()[0].client().commit(v1::CommitRequest { mutations, ..Default::default() }).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn an_increment_has_only_the_changes() -> Result<()> {
    let cluster = start_with_data_group(one_node("increments")).await?;
    let dir = cluster.scratch().join("backups");
    let stored = || -> Result<u64> { objects(&dir)?.iter().map(|path| Ok(fs::metadata(path)?.len())).sum() };
    write_values(&cluster, 0..VALUES).await?;
    schedule(&cluster, &dir, "").await?;
    wait_until_covered(&cluster).await?;
    run_on(&cluster, "backup schedule --every 1h").await?;
    let full = stored()?;
    write_values(&cluster, (0..VALUES).step_by(100)).await?;
    run_on(&cluster, "backup schedule --every 1s").await?;
    wait_until_covered(&cluster).await?;
    run_on(&cluster, "backup schedule --off").await?;
    let increment = stored()? - full;
    println!("a full copy has {full} bytes; after a change of 1 %, the increments have {increment} bytes");
    ensure!(full / 100 <= increment * 11 / 10 && increment <= full * 3 / 100, "{increment} of {full} bytes");
    cluster.finish().await
}

fn ids(list: &Value) -> Vec<String> {
    items(&list["backups"]).iter().filter_map(|backup| Some(backup["id"].as_str()?.to_owned())).collect()
}

/// Truncates the newest backup, and lets the older ones expire. Returns whether the last good backup is then kept.
async fn expire_behind_a_damaged_backup(cluster: &Cluster, dir: &Path) -> Result<bool> {
    put(cluster, "z", "kept").await?;
    run_on(cluster, &format!("backup create file://{}", dir.display())).await?;
    schedule(cluster, dir, "--full-every 2s --keep 100s").await?;
    wait_for_list(cluster, "two scheduled backups", |list| ids(list).len() >= 3).await?;
    let list = run_on(cluster, "backup schedule --full-every 1h").await?;
    ensure!(items(&list["windows"]).len() == 2, "only the backup by hand may stand apart: {list}");
    let is_settled = |list: &Value| {
        list["cluster"]["copying"] == false
            && items(&list["backups"]).iter().all(|it| it["verified_at"].is_string())
    };
    let before = ids(&wait_for_list(cluster, "the last verification", is_settled).await?);
    let [.., good, damaged] = &before[..] else { anyhow::bail!("{before:?}") };

    // While the target has a backup of another cluster, the schedule cannot begin a new one.
    let repository = Repository::open(&Location::Directory(dir.to_owned()))?;
    let foreign =
        Backup::create(repository.clone(), (ClusterId::from_bytes([1; 16]), Timestamp::ZERO, true), None)
            .await?;
    objects(&dir.join(damaged).join("data"))?.iter().try_for_each(|object| fs::write(object, ""))?;
    let refusal = admin_on_cluster(cluster, "backup schedule --keep 1s").await?;
    ensure!(refusal.status != 0 && refusal.document.to_string().contains("--yes"), "{}", refusal.document);
    run_on(cluster, &format!("backup schedule --keep 1s {YES}")).await?;
    let has = |list: &Value, id: &str, state: &str| {
        items(&list["backups"]).iter().any(|it| it["id"] == id && it["state"] == state)
    };
    let list = wait_for_list(cluster, "the damage to be found", |list| has(list, damaged, "damaged")).await?;
    let doctor = admin_on_cluster(cluster, "doctor").await?.expect_status(9)?;
    ensure!(doctor.to_string().contains(&format!("backup {damaged} is damaged")), "{doctor}");
    ensure!(cluster.sum_of_metric("elastickv_backups_damaged").await? == 1);
    let is_kept = has(&list, good, "complete") && dir.join(good).join("summaries").exists();
    repository.delete(&foreign.description().header.id).await?;
    Ok(is_kept)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn retention_deletes_old_backups_but_never_the_last_good_one() -> Result<()> {
    let cluster = start_with_data_group(one_node("retention")).await?;
    let dir = cluster.scratch().join("backups");
    ensure!(expire_behind_a_damaged_backup(&cluster, &dir).await?, "the last good backup was deleted");
    let left = ids(&wait_for_list(&cluster, "two backups to be left", |list| ids(list).len() == 2).await?);
    ensure!(fs::read_dir(&dir)?.count() == 2, "{left:?}");
    admin(&format!("backup verify {} --kek {}", dir.display(), kek::uri(&cluster.kek_file())))
        .await?
        .expect_status(0)?;

    admin_on_cluster(&cluster, &format!("backup delete {} {YES}", left[1]))
        .await?
        .expect_error(3, "BackupInUse")?;
    let deleted = run_on(&cluster, &format!("backup delete {} {YES}", left[0])).await?;
    ensure!(deleted["backup"]["managed"] == false && !dir.join(&left[0]).exists(), "{deleted}");

    let settings =
        run_on(&cluster, "backup schedule --full-every 24h --keep 90d").await?["cluster"]["schedule"].take();
    run_on(&cluster, "backup schedule --off").await?;
    let resumed = run_on(&cluster, &format!("backup schedule file://{}", dir.display())).await?;
    ensure!(resumed["cluster"]["schedule"] == settings, "{resumed}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_retention_without_verification_deletes_the_last_good_backup() -> Result<()> {
    let cluster =
        start_with_data_group(one_node("blind-retention").setting("testing-without", "verified-retention"))
            .await?;
    ensure!(!expire_behind_a_damaged_backup(&cluster, &cluster.scratch().join("backups")).await?);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_cluster_from_a_copy_of_its_disk_begins_a_new_backup() -> Result<()> {
    let cluster = start_with_data_group(one_node("cloned")).await?;
    let node = &cluster.nodes()[0];
    let copy = cluster.scratch().join("copy");
    schedule(&cluster, &cluster.scratch().join("backups"), "").await?;
    wait_until_covered(&cluster).await?;
    cluster.terminate(node.index).await?;
    ensure!(Command::new("cp").arg("-a").args([&node.data_dir, &copy]).status()?.success());
    cluster.start(node.index)?;
    put(&cluster, "z", "only in the original").await?;
    let at = wait_until_covered(&cluster).await?;

    cluster.terminate(node.index).await?;
    fs::remove_dir_all(&node.data_dir)?;
    fs::rename(&copy, &node.data_dir)?;
    cluster.start(node.index)?;
    wait_until_covered(&cluster).await?;
    ensure!(content(&cluster).await?.is_empty() && ids(&run_on(&cluster, "backup list").await?).len() == 2);
    ensure!(run_on(&cluster, "backup list").await?["cluster"]["retention_paused"] == true);
    ensure!(run_on(&cluster, "backup schedule").await?["cluster"]["retention_paused"] == false);
    run_on(&cluster, &format!("backup restore --at {at} {YES}")).await?;
    ensure!(content(&cluster).await? == [("z".into(), "only in the original".into())]);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: slow"]
async fn a_failing_worker_is_reported_until_it_recovers() -> Result<()> {
    let cluster = one_node("failing-worker").start().await?;
    cluster.settle(TIMEOUT).await?;
    let wait_for_report = |is_failing: bool| {
        let cluster = &cluster;
        wait::until("the metric and the finding", TIMEOUT, move || async move {
            let failing =
                cluster.sum_of_metric(r#"elastickv_failing_workers{worker="full backups"}"#).await?;
            ensure!(failing == u64::from(is_failing), "{failing} workers fail");
            let doctor = admin_on_cluster(cluster, "doctor").await?.document.to_string();
            ensure!(doctor.contains("EK-2021") == is_failing, "{doctor}");
            Ok(doctor)
        })
    };
    let dir = cluster.scratch().join("backups");
    run_on(&cluster, &format!("backup schedule file://{} --every 1h", dir.display())).await?;
    wait_for_list(&cluster, "the first full copy", |list| ids(list).len() == 1).await?;
    wait_for_report(false).await?;

    // A file in place of the directory makes each full copy fail at once.
    fs::remove_dir_all(&dir)?;
    fs::write(&dir, "")?;
    run_on(&cluster, &format!("backup schedule --every 1s --full-every 1s --keep 100s {YES}")).await?;
    let doctor = wait_for_report(true).await?;
    ensure!(doctor.contains("keeps failing: cannot create"), "{doctor}");

    fs::remove_file(&dir)?;
    wait_for_report(false).await?;
    let log = cluster.nodes()[0].process.log();
    let warnings = log.lines().filter(|line| line.contains("keeps failing") && line.contains("full backups"));
    ensure!(warnings.count() == 1, "{log}");
    cluster.finish().await
}

async fn is_collected(cluster: &Cluster, at: u64) -> Result<bool> {
    put(cluster, "z", "newer").await?;
    Ok(admin_on_cluster(cluster, &format!("kv get z --at {at}")).await?.document["error"]["name"]
        == "ReadTimestampCompacted")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn garbage_collection_waits_for_a_target_that_is_down_only_up_to_a_limit() -> Result<()> {
    let cluster = start_with_data_group(one_node("target-down").setting("gc-retention", "1s")).await?;
    let (mount, aside) = (cluster.scratch().join("mount"), cluster.scratch().join("aside"));
    schedule(&cluster, &mount.join("backups"), "").await?;
    let set_down = |is_down: bool| -> Result<()> {
        if is_down {
            fs::rename(&mount, &aside)?;
            return Ok(fs::write(&mount, "")?);
        }
        fs::remove_file(&mount)?;
        Ok(fs::rename(&aside, &mount)?)
    };

    wait_until_covered(&cluster).await?;
    set_down(true)?;
    let during = put(&cluster, "z", "during the outage").await?;
    let is_old = |list: &Value| {
        list["cluster"]["age_ms"].as_u64() > Some(8000) && list["cluster"]["problems"][0].is_string()
    };
    wait::until_true("a long outage", TIMEOUT, || async {
        matches!(is_collected(&cluster, during).await, Ok(true))
            || run_on(&cluster, "backup list").await.is_ok_and(|it| is_old(&it))
    })
    .await?;
    ensure!(!is_collected(&cluster, during).await?, "garbage collection has not waited");
    ensure!(cluster.sum_of_metric("elastickv_backup_age_seconds").await? >= 8);
    set_down(false)?;
    wait_until_covered(&cluster).await?;
    run_on(&cluster, &format!("backup restore --at {during} {YES}")).await?;
    ensure!(content(&cluster).await? == [("z".into(), "during the outage".into())]);

    run_on(&cluster, "backup schedule --max-gc-hold 1s").await?;
    set_down(true)?;
    let lost = put(&cluster, "z", "lost").await?;
    wait::until_true("garbage collection", TIMEOUT, || async {
        matches!(is_collected(&cluster, lost).await, Ok(true))
    })
    .await?;
    ensure!(cluster.sum_of_metric("elastickv_backup_hold_expired").await? == 1);
    let doctor = admin_on_cluster(&cluster, "doctor").await?.expect_status(9)?;
    ensure!(
        doctor["error"]["blocking"].to_string().contains("garbage collection no longer waits"),
        "{doctor}"
    );
    set_down(false)?;
    wait_until_covered(&cluster).await?;
    // If a verification has missed the target, the first backup is listed again only after the next one.
    wait::until("the gap to be shown", TIMEOUT, || async {
        let list = run_on(&cluster, "backup list").await?;
        ensure!(items(&list["windows"]).len() == 2, "{list}");
        Ok(())
    })
    .await?;
    admin_on_cluster(&cluster, &format!("backup restore --at {lost} {YES}"))
        .await?
        .expect_error(3, "OutsideWindow")?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn the_old_kek_is_needed_until_its_last_backup_is_deleted() -> Result<()> {
    let cluster = start_with_data_group(one_node("backup-keks")).await?;
    put(&cluster, "z", "old").await?;
    schedule(&cluster, &cluster.scratch().join("backups"), "").await?;
    let old = wait_until_covered(&cluster).await?;
    let old_kek = run_on(&cluster, "backup list").await?["keks"][0]["kek"].take();
    let (node, new) = (&cluster.nodes()[0], cluster.scratch().join("new-kek"));
    kek::create(&new)?;
    let restart = async |previous: Option<String>| {
        cluster.terminate(node.index).await?;
        node.process.change(|config| {
            config.arguments.retain(|flag| !flag.to_string_lossy().starts_with("--kek"));
            config.arguments.push(format!("--kek={}", kek::uri(&new)).into());
            config.arguments.extend(previous.map(|uri| format!("--kek-previous={uri}").into()));
        });
        cluster.start(node.index)?;
        cluster.settle(TIMEOUT).await
    };
    restart(Some(kek::uri(&cluster.kek_file()))).await?;
    let rewrapped = run_on(&cluster, "encryption rewrap-deks").await?;
    ensure!(rewrapped["backup_keks"][0]["kek"] == old_kek, "{rewrapped}");
    wait_for_list(&cluster, "a backup with the new KEK", |list| items(&list["keks"]).len() == 2).await?;
    let need = run_on(&cluster, "encryption report").await?["backup_keks"][0].take();
    ensure!(need["kek"] == old_kek && need["is_final"] == true && need["needed_until"].is_string(), "{need}");

    // A backup needs none of the DEKs that the cluster had.
    put(&cluster, "z", "new").await?;
    run_on(&cluster, &format!("encryption replace-deks {YES}")).await?;
    let restore = format!("backup restore --at {old} {YES}");
    ensure!(number(&run_on(&cluster, &restore).await?["at_ts"])? == old);
    ensure!(content(&cluster).await? == [("z".into(), "old".into())]);

    restart(None).await?;
    admin_on_cluster(&cluster, &restore).await?.expect_error(12, "KekMismatch")?;
    run_on(&cluster, &format!("backup schedule --keep 1s {YES}")).await?;
    wait_for_list(&cluster, "the old KEK to be free", |list| {
        items(&list["keks"]).iter().all(|need| need["kek"] != old_kek)
    })
    .await?;
    cluster.finish().await
}
