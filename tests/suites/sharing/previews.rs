//! Dry runs change nothing. Completion and the names of ranges show what the user may read.

use std::fs;

use anyhow::{Context, Result, ensure};
use elastickv_tests::dynamodb::simple_table;
use elastickv_tests::{test_slots, wait, workspace};
use serde_json::json;

use super::{SharedCluster, YES};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn previews_change_nothing_and_names_follow_the_grants() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("previews").await?;
    let shop = cluster.add_user("shop", "all=*")?;
    shop.dynamodb(0).create_table(simple_table("orders")).await?;
    shop.sqs(0).create("jobs", json!({})).await?;
    shop.sqs(0).send("jobs", "message").await?;
    shop.s3(0).run("PUT /photos", "").await?;
    let trial = &cluster.trial;
    for line in [
        "kv put kept 1",
        "kv export --file export.ndjson",
        "kv put kept 2",
        "quota set redis/0 1GiB",
        "encryption rewrite",
    ] {
        trial.run(line)?;
    }
    fs::write(trial.operator.home().join("script.txt"), "delete kept\n")?;
    trial.wait_for("backup list", |report| report["data"]["backups"][0].is_object()).await?;
    let backups = trial.run("backup list")?;
    let backup = backups["backups"][0]["id"].as_str().context("no backup")?;
    check_previews(&cluster, backup)?;
    check_completion(&cluster, backup).await?;
    check_range_names(&cluster)
}

fn state(cluster: &SharedCluster) -> Result<String> {
    let script = fs::read_to_string(workspace::root().join("tests/suites/sharing/state.sh"))?;
    let output = cluster.trial.operator.script(&script)?;
    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

fn check_previews(cluster: &SharedCluster, backup: &str) -> Result<()> {
    let before = state(cluster)?;
    let mut wrong = Vec::new();
    for line in fs::read_to_string(workspace::root().join("cli/tests/changes.txt"))?
        .replace("BACKUP_ID", backup)
        .lines()
    {
        let (line, error) = line.split_once(" # ").unwrap_or((line, ""));
        let (start, program) = line.split_at(line.find(" -- ").unwrap_or(line.len()));
        let output = cluster.trial.operator.run(&format!("{start} -o json --dry-run{program}"), "", &[])?;
        let document: serde_json::Value = serde_json::from_slice(&output.stdout)?;
        println!("{line}: {} {}", document["kind"], document["data"]["effects"]);
        if document["changed"] != false || document["error"]["name"].as_str().unwrap_or_default() != error {
            wrong.push(format!("{line}: {}", document["error"]));
        }
    }
    ensure!(wrong.is_empty(), "{wrong:#?}");
    cluster.trial.run(&format!("kv delete-range --all --dry-run {YES}"))?;
    let after = state(cluster)?;
    ensure!(after == before, "before:\n{before}\nafter:\n{after}");
    cluster.trial.run("range split x --yes")?;
    ensure!(state(cluster)? != before, "the comparison misses a real change");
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
        listed.contains("some tables; queue jobs; some buckets") && !listed.contains("photos"),
        "{listed}"
    );
    Ok(())
}
