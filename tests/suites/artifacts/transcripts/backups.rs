//! The commands and errors of backups and of `cluster recover`. They have their own cluster, which loses its majority.

use std::fs;
use std::path::Path;
use std::process::Child;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::{Cluster, ClusterConfig, kek};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::transcripts::{self, Operator};
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::workspace;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::process::{Pid, Signal, kill_process};

use super::{YES, finish, wait_for_json};
use crate::backups::wait_until_covered;

const FIRST: NodeIndex = NodeIndex(0);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn backup_commands_and_errors_match_their_transcripts() -> Result<()> {
    // The output contains the leader's name. A long timeout prevents unwanted elections on a busy machine.
    let cluster = ClusterConfig::on_tmpfs("backups")
        .encrypted()
        .election_timeout(Duration::from_secs(3))
        .start()
        .await?;
    cluster.transfer_leadership(FIRST, TIMEOUT).await?;
    let mut operator = Operator::of(&cluster)?;
    operator.run_successfully("kv put colour blue")?;
    operator.run_successfully("backup create plain")?;
    cluster.encrypt().await?;
    // The path is short, because `doctor` would break a path that is longer than a line.
    let target = tempfile::tempdir_in("/tmp")?;
    commands(&mut operator, &cluster, target.path()).await?;
    invalid_targets(&mut operator).await?;
    damaged_objects(&mut operator, &cluster)?;
    interrupted_restores(&mut operator).await?;
    recovery(&mut operator, &cluster).await?;
    let is_new = |line: &str| line.starts_with("backup ") || line.starts_with("cluster recover ");
    let commands: Vec<_> = operator.recorded().iter().filter(|run| is_new(&run.line)).cloned().collect();
    finish(&operator, cluster).await?;
    transcripts::compare_commands(&commands)
}

async fn commands(operator: &mut Operator, cluster: &Cluster, target: &Path) -> Result<()> {
    let (kek, server) = (kek::uri(&cluster.kek_file()), workspace::testing_server()?);
    operator.add_placeholder(server.display(), "/usr/bin/elastickv");
    operator.record_text("backup create people", 0)?;
    operator.record_json("backup create programs", 0)?;
    operator.record(&format!("backup verify people --kek {kek}"), 0)?;
    operator.add_placeholder(target.display(), "/var/lib/elastickv");
    let dir = target.join("backups");
    operator.run_successfully(&format!("backup schedule file://{} --every 1s", dir.display()))?;
    wait_until_covered(cluster).await?;
    wait_until_covered(cluster).await?;
    operator.record("backup schedule --keep 30d", 0)?;
    operator.record("backup list", 0)?;
    operator.record(&format!("backup drill --kek {kek} --server {}", server.display()), 0)?;
    let drill = format!("backup drill {} --kek {kek} --server {}", dir.display(), server.display());
    operator.expect_error(
        "EK-2219",
        &format!("{drill} --context none --endpoint 127.0.0.1:1 --deadline 200ms"),
        7,
    )?;
    operator.run_successfully("kv put colour red")?;
    operator.record("backup restore people --prefix colour --at newest --dry-run", 0)?;
    operator.record_text(
        &format!("backup restore people --prefix colour --as old-colour --at newest {YES}"),
        0,
    )?;
    operator.record_json(&format!("backup restore people --prefix colour --at newest {YES}"), 0)?;
    deletions(operator)?;
    operator.expect_error("EK-2210", &format!("backup restore --at 2026-01-01T00:00:00Z {YES}"), 3)?;
    operator.advice("EK-2210").shows("Restorable");
    operator.expect_error("EK-2211", &format!("backup restore --table orders --at newest {YES}"), 3)?;
    operator.advice("EK-2211").shows("Restorable");
    operator.expect_error("EK-2209", &format!("backup restore plain {YES}"), 3)?;
    operator.expect_error("EK-2209", &format!("backup verify plain --kek {kek}"), 3)?;
    operator.run_successfully("backup verify plain")?;

    // A node that finds nothing at the path would report another cause.
    let aside = dir.with_extension("aside");
    let exchange = || renameat_with(CWD, &dir, CWD, &aside, RenameFlags::EXCHANGE);
    fs::write(&aside, "")?;
    // An increment that is running would fail at a later step, also with another cause.
    operator.run_successfully("backup schedule --every 1h")?;
    exchange()?;
    operator.run_successfully("backup schedule --every 1s")?;
    wait_for_json(operator, "the increments and the verification to fail", "backup list", |document| {
        document["data"]["cluster"]["problems"][0].is_string() && document.to_string().contains("EK-2217")
    })
    .await?;
    operator.expect_error("EK-2214", "backup list", 0)?;
    operator.expect_error("EK-2217", "backup list", 0)?;
    wait_for_json(operator, "the worker to keep failing", "doctor", |document| {
        document.to_string().contains("EK-2021")
    })
    .await?;
    operator.expect_error("EK-2021", "doctor", 9)?;
    operator.run_successfully("backup schedule --off")?;
    exchange()?;
    Ok(fs::remove_file(&aside)?)
}

fn deletions(operator: &mut Operator) -> Result<()> {
    let delete = |backup: &serde_json::Value| {
        format!("backup delete {} {YES}", backup["id"].as_str().unwrap_or_default())
    };
    let list = operator.run_json("backup list")?;
    operator.expect_error("EK-2218", &delete(&list["data"]["backups"][3]), 3)?;
    let local = operator.run_json("backup create spare")?;
    operator.record_text(&delete(&local["data"]), 0)?;
    let local = operator.run_json("backup create spare")?;
    operator.record_json(&delete(&local["data"]), 0).map(drop)
}

async fn invalid_targets(operator: &mut Operator) -> Result<()> {
    operator.expect_error("EK-2201", "backup create ftp://example.com/backups", 2)?;
    operator.advice("EK-2201").shows("s3://");
    operator.expect_error("EK-2202", "backup create file:///proc/backups", 6)?;
    fs::create_dir(operator.home().join("used"))?;
    fs::write(operator.home().join("used/notes.txt"), "")?;
    operator.expect_error("EK-1719", "cluster init other n1=10.0.0.11 --generate-kek --dir used", 3)?;
    operator.expect_error("EK-2203", "backup list nowhere", 2)?;
    operator.set_environment_variable("AWS_ACCESS_KEY_ID", "any");
    operator.set_environment_variable("AWS_SECRET_ACCESS_KEY", "any");
    operator.set_environment_variable("NO_PROXY", "127.0.0.1");
    operator.expect_error("EK-2204", "backup list s3://backups/prod?endpoint=http://127.0.0.1:1", 5)?;
    let other = ClusterConfig::on_tmpfs("other-backups").nodes(1).encrypted().start().await?;
    let endpoint = other.nodes()[0].address;
    operator.add_placeholder(endpoint, "10.0.0.21:50051");
    operator.add_placeholder(other.scratch().display(), "/var/lib/another");
    operator.expect_error(
        "EK-2208",
        &format!("backup create people --context none --endpoint {endpoint}"),
        3,
    )?;
    operator.expect_error(
        "EK-1507",
        &format!("backup verify people --kek {}", kek::uri(&other.kek_file())),
        12,
    )?;
    other.finish().await
}

fn first_entry(dir: &Path) -> Result<std::path::PathBuf> {
    Ok(fs::read_dir(dir)?.next().context("the directory is empty")??.path())
}

fn damaged_objects(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    let object = first_entry(&first_entry(&operator.home().join("programs"))?.join("data"))?;
    let verify = format!("backup verify programs --kek {}", kek::uri(&cluster.kek_file()));
    let list = operator.run_json("backup list programs")?;
    let id = list["data"]["backups"][0]["id"].as_str().context("no backup")?.to_owned();
    let length = fs::read(&object)?.len();
    fs::write(&object, vec![0; length])?;
    operator.expect_error("EK-2207", &verify, 9)?;
    fs::write(&object, [0])?;
    operator.expect_error("EK-2206", &verify, 9)?;
    operator.advice("EK-2206").shows(&id);
    fs::remove_file(&object)?;
    operator.expect_error("EK-2205", &verify, 9)?;
    operator.advice("EK-2205").shows(&id);
    operator.advice("EK-2205").printed_by(&format!("backup restore programs {YES}")).shows(&id);
    operator
        .expect_error("EK-1701", &format!("doctor --data-dir {}", cluster.node(FIRST).data_dir.display()), 11)
        .map(drop)
}

/// Each restore waits for its rate limit after its first object.
async fn interrupted_restores(operator: &mut Operator) -> Result<()> {
    let line = format!("backup restore file://{}/people --rate 1B/s {YES}", operator.home().display());
    for (code, status) in [("EK-2212", 11), ("EK-2213", 8)] {
        let begin = operator.recorded().len();
        for format in [&[][..], &["-o", "json"]] {
            let restore: Child = operator.command(&line, format).spawn()?;
            wait_for_json(operator, "the restore", "backup list", |document| {
                document["data"]["cluster"]["restoring"] == true
            })
            .await?;
            if code == "EK-2213" {
                kill_process(Pid::from_child(&restore), Signal::TERM)?;
            } else {
                operator.run_successfully("backup restore --cancel")?;
            }
            let output = restore.wait_with_output()?;
            if code == "EK-2213" {
                operator.advice("EK-2213").printed_by("doctor").choosing("--cancel").resolves();
            }
            operator.run_successfully("backup restore --cancel")?;
            if format.is_empty() {
                operator.record_text_output(&line, &output, status);
            } else {
                operator.record_json_output(&line, &output, status);
            }
        }
        operator.expect_code_since(code, begin);
    }
    operator.record("backup restore --cancel", 0).map(drop)
}

async fn recovery(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    operator.expect_error("EK-2216", "cluster recover --lost n2,n3 --dry-run", 3)?;
    operator.advice("EK-2216").shows("n2");
    operator.run_successfully(&format!("backup schedule {YES}"))?;
    wait_until_covered(cluster).await?;
    operator.run_successfully("backup schedule --every 1h")?;
    cluster.settle(TIMEOUT).await?;
    cluster.kill(&cluster.others(FIRST))?;
    operator.record("cluster recover --lost n2,n3 --dry-run", 0)?;
    operator.record_text(&format!("cluster recover --lost n2,n3 {YES}"), 0)?;
    ensure!(operator.run_json("kv get colour")?["data"]["value"]["text"] == "blue");
    wait_for_json(operator, "the new backup", "backup list", |document| {
        let backups = &document["data"]["backups"];
        let is_verified =
            |index: usize| backups[index]["verified_until"] == backups[index]["window"]["until"];
        backups[5].is_object() && (3..=5).all(is_verified)
    })
    .await?;
    operator.expect_error("EK-2220", "backup list", 0)?;
    operator.advice("EK-2220").resolves();
    Ok(())
}
