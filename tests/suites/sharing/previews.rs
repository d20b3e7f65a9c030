//! Dry runs change nothing. Completion and the names of ranges show what the user may read.

use std::fs;

use anyhow::{Context, Result, ensure};
use elastickv_tests::dynamodb::simple_table;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::{sqs, test_slots, wait, workspace};
use serde_json::json;

use super::{SharedCluster, YES, address};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn previews_change_nothing_and_names_follow_the_grants() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("previews").await?;
    let backup = prepare(&cluster).await?;
    check_previews(&cluster, &backup)?;
    check_completion(&cluster, &backup).await?;
    check_range_names(&cluster)
}

/// Creates what the changes need. Returns the id of a backup, after which the backup target does not change.
pub async fn prepare(cluster: &SharedCluster) -> Result<String> {
    let shop = cluster.add_user("shop", "all=*")?;
    cluster.add_user("watcher", "monitor")?;
    shop.dynamodb(0).create_table(simple_table("orders")).await?;
    let policy = json!({"deadLetterTargetArn": sqs::arn("jobs-failed"), "maxReceiveCount": 1}).to_string();
    for (queue, attributes) in
        [("jobs-failed", json!({})), ("jobs-slow", json!({})), ("jobs", json!({"RedrivePolicy": policy}))]
    {
        shop.sqs(0).create(queue, attributes).await?;
    }
    for queue in ["jobs", "jobs-failed"] {
        shop.sqs(0).send(queue, "message").await?;
    }
    shop.s3(0).run("PUT /photos", "").await?;
    shop.s3(0).run("PUT /photos/large", "x".repeat(100_000)).await?;
    let trial = &cluster.trial;
    let endpoints = [0, 1, 2].map(|node| address(node, trial.port).to_string()).join(",");
    let identity = "--tls-ca trial/ca.crt --tls-cert trial/watcher.crt --tls-key trial/watcher.key";
    for line in [
        &format!("context add watcher --endpoint {endpoints} {identity}"),
        "kv put kept 1",
        "kv export --file export.ndjson",
        "kv put kept 2",
        "encryption rewrite",
    ] {
        trial.run(line)?;
    }
    fs::write(trial.operator.home().join("script.txt"), "delete new\n")?;
    let restore = "backup restore --prefix kept --at newest --dry-run";
    trial.wait_for(restore, |preview| preview["ok"] == true).await?;
    trial.run("backup schedule --every 1h")?;
    Ok(trial.run("backup list")?["backups"][0]["id"].as_str().context("no backup")?.to_owned())
}

/// The lines of `changes.txt`, without its comments.
pub fn changes(backup: &str) -> Result<String> {
    let text =
        fs::read_to_string(workspace::root().join("cli/tests/changes.txt"))?.replace("BACKUP_ID", backup);
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    Ok(lines.map(|line| format!("{line}\n")).collect())
}

pub fn state(operator: &Operator) -> Result<String> {
    let script = fs::read_to_string(workspace::root().join("tests/suites/sharing/state.sh"))?;
    let output = operator.script(&script)?;
    let errors = String::from_utf8(output.stderr)?;
    ensure!(!errors.contains("EK-0001"), "state.sh has a wrong command: {errors}");
    Ok(String::from_utf8(output.stdout)?)
}

/// No line runs for real, so the outcomes may differ from those in the file.
fn check_previews(cluster: &SharedCluster, backup: &str) -> Result<()> {
    let operator = &cluster.trial.operator;
    let before = state(operator)?;
    let is_accepted = |line: &&str| !line.starts_with(['$', '@']) && !line.contains(" # ");
    for line in changes(backup)?.replace("NEW_NODE", &cluster.trial.node(4)).lines().filter(is_accepted) {
        let (start, program) = line.split_at(line.find(" -- ").unwrap_or(line.len()));
        let document = operator.run_json(&format!("{start} --dry-run{program}"))?;
        ensure!(document["changed"] == false, "{line}: {document}");
    }
    cluster.trial.run(&format!("kv delete-range --all --dry-run {YES}"))?;
    let after = state(operator)?;
    ensure!(after == before, "before:\n{before}\nafter:\n{after}");
    let refused = format!("backup delete {backup} --dry-run");
    cluster.trial.expect_failure(&refused, "BackupInUse", "schedule")?;
    cluster.trial.run("range split x --yes")?;
    ensure!(state(operator)? != before, "the comparison misses a real change");
    Ok(())
}

async fn check_completion(cluster: &SharedCluster, backup: &str) -> Result<()> {
    for (typed, expected) in [
        ("dynamodb list or", "orders"),
        ("backup restore --table order", "orders"),
        ("sqs purge j", "jobs"),
        ("s3 show p", "photos"),
        ("user show s", "shop"),
        ("backup delete 2", backup),
    ] {
        // Completion gives up after a short time.
        wait::until(typed, wait::TIMEOUT, || async {
            let mut command = cluster.trial.operator.command(&format!(" -- elastickv-admin {typed}"), &[]);
            let output = command.env("ELASTICKV_ADMIN_COMPLETE", "fish").output()?;
            ensure!(output.stdout.starts_with(expected.as_bytes()), "{output:?}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

fn check_range_names(cluster: &SharedCluster) -> Result<()> {
    let trial = &cluster.trial;
    let split = trial.run("range split --keys hex ffff63 ffff64 ffff72000000 ffff72001000")?;
    ensure!(split["ranges"][0]["name"] == "bucket photos, chunks", "{split}");
    ensure!(split["ranges"][2]["name"] == "Redis 0, slots 0–4095", "{split}");
    cluster.add_user("keeper", "operate read=queue:jobs")?;
    let listed = trial.run("range list --tls-cert trial/keeper.crt --tls-key trial/keeper.key")?.to_string();
    ensure!(
        listed.contains("some tables; queues jobs and others; some buckets") && !listed.contains("photos"),
        "{listed}"
    );
    Ok(())
}
