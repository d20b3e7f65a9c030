//! Each command that an error or a finding advises must help.
//!
//! Most advice is followed by the test that records its transcript. The tests here have their own clusters, because
//! their advice changes a cluster for good.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::{Cluster, ClusterConfig, kek};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::scratch::Scratch;
use elastickv_tests::transcripts::{self, Operator};
use elastickv_tests::wait::TIMEOUT;

use super::commands::invert_all_files;
use super::{YES, finish, wait_for_json};
use crate::backups::wait_until_covered;
use crate::faults::log::redirect;

/// The codes whose advice no test can follow, and why.
const EXCEPTIONS: [(&str, &str); 2] = [
    (
        "EK-1306",
        "the cluster rotates the DEK by itself at once; only a failpoint that stops rotations keeps the state",
    ),
    (
        "EK-1310",
        "billions of writes cause it; the test setting that skips nonces also applies to the new DEK",
    ),
];

#[test]
fn all_advised_commands_are_followed_by_a_test() -> Result<()> {
    let scratch = Scratch::new("advice")?;
    transcripts::check_advice_is_followed(&Operator::at(scratch.path())?, &EXCEPTIONS.map(|(code, _)| code))
}

#[test]
fn control_advice_that_does_not_help_fails_the_check() -> Result<()> {
    let scratch = Scratch::new("useless-advice")?;
    let mut operator = Operator::at(scratch.path())?;
    operator.run_successfully("context add staging --endpoint a.example:1")?;
    // The advice is `context list`. It shows the other contexts, but creates none.
    let unknown_context = "EK-0013";
    operator.expect_error(unknown_context, "context use prod", 2)?;
    operator.advice(unknown_context).shows("staging");
    ensure!(operator.failures().is_empty(), "{:?}", operator.failures());

    operator.advice(unknown_context).shows("prod");
    operator.advice(unknown_context).resolves();
    operator.advice(unknown_context).with("list", "remove prod").resolves();
    operator.advice(unknown_context).with("list", "show NAME").shows("staging");
    operator.advice(unknown_context).printed_by("version").shows("staging");
    let causes = ["does not show", "still reports", "has failed", "placeholder NAME", "does not report"];
    let failures = operator.failures();
    let are_expected = failures.iter().zip(causes).all(|(failure, cause)| failure.contains(cause));
    ensure!(failures.len() == causes.len() && are_expected, "{failures:#?}");
    ensure!(operator.compare_with_golden().is_err());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn the_advice_about_encryption_and_backups_helps() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("advised-keys").nodes(1).encrypted().start().await?;
    let mut operator = Operator::of(&cluster)?;
    operator.run_successfully("kv put colour blue")?;
    operator
        .advice("EK-1245")
        .printed_by("encryption rotate-dek --purpose storage")
        .choosing("bootstrap")
        .resolves();
    operator.advice("EK-1608").printed_by("encryption rewrite").shows("started to encrypt values");
    operator.advice("EK-1605").printed_by("encryption rewrite pause").leads_to("EK-1607");
    operator.advice("EK-1609").printed_by("doctor").shows("started to encrypt its log");
    operator.advice("EK-2017").printed_by("doctor").resolves();
    operator.advice("EK-1607").printed_by("encryption rewrite pause").shows("finished");
    damaged_increment(&mut operator, &cluster).await?;
    finish(&operator, cluster).await
}

async fn damaged_increment(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    let dir = cluster.scratch().join("backups");
    operator.run_successfully(&format!("backup schedule file://{} --every 1s", dir.display()))?;
    wait_until_covered(cluster).await?;
    let list = operator.run_json("backup list")?;
    let id = list["data"]["backups"][0]["id"].as_str().context("no backup")?;
    operator.run_successfully("kv put colour red")?;
    wait_until_covered(cluster).await?;
    operator.advice("EK-2218").printed_by(&format!("backup delete {id} --forget {YES}")).resolves();

    // The timestamp in the error must be restorable.
    let manifests = fs::read_dir(dir.join(id).join("manifests"))?.map(|entry| Ok(entry?.path()));
    fs::write(manifests.collect::<Result<Vec<_>>>()?.iter().max().context("no manifest")?, "damaged")?;
    let kek = kek::uri(&cluster.kek_file());
    let error =
        operator.run_json(&format!("backup verify {} --kek {kek}", dir.display()))?["error"].to_string();
    let at = error.split(' ').skip_while(|word| *word != "--at").nth(1).with_context(|| error.clone())?;
    operator.run_successfully(&format!(
        "backup restore file://{} --prefix colour --at {at} {YES}",
        dir.display()
    ))?;

    let dir = cluster.scratch().join("lost-backups");
    operator.run_successfully(&format!("backup schedule file://{}", dir.display()))?;
    wait_until_covered(cluster).await?;
    let backup = fs::read_dir(&dir)?.next().context("no backup")??.path();
    fs::rename(backup, cluster.scratch().join("lost-backup"))?;
    wait_for_finding(operator, "EK-2217").await?;
    operator.advice("EK-2217").printed_by("doctor").resolves();
    Ok(())
}

async fn wait_for_finding(operator: &Operator, code: &str) -> Result<()> {
    wait_for_json(operator, code, "doctor", |document| {
        document["data"]["findings"].to_string().contains(code)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn the_advice_about_members_helps() -> Result<()> {
    let config = ClusterConfig::on_tmpfs("advised-members").election_timeout(Duration::from_secs(2));
    let mut cluster = config.prepare().await?;
    let mut operator = Operator::at(&cluster.scratch().join("operator"))?;
    missing_founder(&mut operator, &cluster).await?;
    unshared_directory(&operator, &cluster).await?;
    damaged_store(&mut operator, &cluster).await?;
    damaged_file(&mut operator, &cluster).await?;
    operator.advice("EK-1224").printed_by("doctor").resolves();

    let (fourth, address) = start_new_node(&mut cluster).await?;
    operator.advice("EK-2016").printed_by("doctor").with("NAME=HOST", format!("n4={address}")).resolves();
    cluster.kill(&[fourth])?;
    wait_for_finding(&operator, "EK-2016").await?;
    operator.advice("EK-1230").printed_by(&format!("cluster remove n2 {YES}")).resolves();
    let (_, address) = start_new_node(&mut cluster).await?;
    let remove = format!("cluster remove n1 {YES}");
    operator.advice("EK-1209").printed_by(&remove).with("NAME=HOST", format!("n5={address}")).resolves();
    let result = operator.compare_with_golden();
    cluster.abandon();
    result
}

async fn start_new_node(cluster: &mut Cluster) -> Result<(NodeIndex, String)> {
    let index = cluster.add_joining_node().await?;
    cluster.start(index)?;
    cluster.wait_for_answer(index, TIMEOUT).await?;
    Ok((index, cluster.node(index).address.to_string()))
}

async fn missing_founder(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    let endpoints = Vec::from_iter(cluster.nodes().iter().map(|node| node.address.to_string())).join(",");
    operator.run_successfully(&format!("context add test --endpoint {endpoints} --use"))?;
    cluster.start(NodeIndex(0))?;
    cluster.start(NodeIndex(1))?;
    wait_for_json(operator, "the missing founder to be named", "cluster status", |document| {
        document["error"]["try"].as_str().is_some_and(|advice| advice.starts_with("start n3,"))
    })
    .await?;
    let advice = operator.advice("EK-1004").printed_by("cluster status");
    cluster.start(NodeIndex(2))?;
    advice.resolves();
    cluster.transfer_leadership(NodeIndex(0), TIMEOUT).await
}

/// The path of the target is another directory for n3.
async fn unshared_directory(operator: &Operator, cluster: &Cluster) -> Result<()> {
    for node in cluster.nodes() {
        let dir = cluster.scratch().join(if node.name == "n3" { "own" } else { "shared" });
        fs::create_dir_all(dir.join("backups"))?;
        cluster.terminate(node.index).await?;
        redirect(node, &format!("cd {}", dir.display()));
        cluster.start(node.index)?;
        cluster.settle(TIMEOUT).await?;
    }
    cluster.transfer_leadership(NodeIndex(0), TIMEOUT).await?;
    let error = operator.run_json("backup schedule file:///proc/self/cwd/backups")?["error"].to_string();
    ensure!(error.contains("do not share the target") && error.contains("must have mounted"), "{error}");
    Ok(())
}

async fn damaged_store(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    let node = &cluster.nodes()[2];
    cluster.terminate(node.index).await?;
    invert_all_files(&node.data_dir.join("groups/1/state"))?;
    let advice =
        operator.advice("EK-1740").printed_by(&format!("doctor --data-dir {}", node.data_dir.display()));
    cluster.start(node.index)?;
    cluster.settle(TIMEOUT).await?;
    advice.shows("n3");
    Ok(())
}

/// Afterwards, n3 is removed and stopped.
async fn damaged_file(operator: &mut Operator, cluster: &Cluster) -> Result<()> {
    let node = &cluster.nodes()[2];
    cluster.nodes()[0].client().put("photo".into(), vec![1; 300 << 10].into(), Default::default()).await?;
    cluster.settle(TIMEOUT).await?;
    operator.run_successfully("cluster snapshot --all")?;
    for keyspace in fs::read_dir(node.data_dir.join("groups/1/state/keyspaces"))? {
        for file in fs::read_dir(keyspace?.path().join("large")).into_iter().flatten() {
            fs::write(file?.path(), "damaged")?;
        }
    }
    operator.run(&format!("--endpoint {} kv get photo --stale", node.address), "", &[])?;
    wait_for_finding(operator, "EK-2023").await?;
    operator.advice("EK-2023").printed_by("doctor").resolves();
    cluster.kill(&[node.index])?;
    let add = format!("cluster add n3={} --dir nowhere --no-wait", node.address);
    let refusal = operator.run_json(&add)?["error"].take();
    ensure!(refusal["code"] == "EK-1206", "a removed name must get no files: {refusal}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn backups_can_be_declined() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("declined").nodes(1).with_tls().start().await?;
    let mut operator = Operator::of(&cluster)?;
    operator.advice("EK-2221").printed_by("doctor").choosing("--not-needed").resolves();

    // A schedule withdraws the decision.
    let target = format!("file://{}/backups", cluster.scratch().display());
    let scheduled = operator.run_json(&format!("backup schedule {target}"))?;
    ensure!(scheduled["data"]["cluster"]["not_needed"] == false, "{scheduled}");
    finish(&operator, cluster).await
}
