//! `replace-kek --leaked` and its printed steps lock out a thief who has the old KEK, a disk and the backups.

use anyhow::{Context, Result, ensure};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{python, test_slots};
use serde_json::Value;

use super::{NODES, YES, has_cause, write_private};
use crate::artifacts::setup::Trial;
use crate::backups::users::wait_until_covered;
use crate::backups::{items, number};

fn accepts_access_key(trial: &Trial, user: &Value) -> Result<bool> {
    let python = python::environment()?;
    let script = format!(
        "NO_PROXY='*' AWS_ACCESS_KEY_ID={} AWS_SECRET_ACCESS_KEY={} AWS_ENDPOINT_URL=https://127.0.0.11:{} {} -c \
         \"import boto3; boto3.client('s3', 'us-east-1', verify='trial/ca.crt').list_buckets()\"",
        user["user"]["access_key_id"],
        user["secret_access_key"],
        trial.s3_port,
        python.display()
    );
    Ok(trial.operator.script(&script)?.status.success())
}

/// Follows "New CA" in the guide.
async fn replace_authority(trial: &Trial) -> Result<()> {
    trial.run(&format!("{} --dir new", trial.init_line("trial")))?;
    let both =
        [std::fs::read(trial.path("trial/ca.crt"))?, std::fs::read(trial.path("new/ca.crt"))?].concat();
    write_private(&trial.path("both.crt"), both)?;
    let steps = [
        "cp both.crt trial/nodes/$n/ca.crt",
        "cp new/nodes/$n/node.* trial/nodes/$n",
        "cp new/ca.crt trial/nodes/$n",
    ];
    for (done, step) in steps.into_iter().enumerate() {
        trial.shell(&format!("for n in n1 n2 n3; do {step}; done"))?;
        let have_reloaded = async || {
            trial.nodes.iter().all(|node| node.log().matches("loaded new certificates").count() > done)
        };
        wait::until_true("the new certificates", TIMEOUT, have_reloaded).await?;
    }
    trial.shell("cp new/ca.crt trial")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_thief_loses_all_access_although_everything_is_killed_at_each_step() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let trial = Trial::with_backups("leak").await?;
    let stolen_user = trial.run("user add shop all=* --access-key")?;
    let before = wait_until_covered(&trial).await?;
    let stolen_deks = trial.key_ids()?;
    trial.shell("mkdir loot && cp -a trial/nodes/n1/node.* trial/nodes/n1/kek loot && cp -a --parents backups/*/keys loot")?;

    trial.set_keks(&NODES, &trial.new_kek("kek-2")?, "file:./kek")?;
    trial.begin_goal("encryption replace-kek --leaked").await?;
    let crash = async || {
        trial.crash_and_restart().await?;
        ensure!(trial.has_value("old", "first")?);
        Ok(())
    };
    ensure!(trial.finish_goal(crash).await?.contains("replacing-deks"));
    let line = format!("encryption replace-kek --leaked {YES}");
    let leak = trial.run(&line)?["leak"].take();
    ensure!(
        has_cause(&leak["exposure"], "OldAccessKey") && has_cause(&leak["exposure"], "LeakedNodeKey"),
        "{leak}"
    );
    ensure!(
        accepts_access_key(&trial, &stolen_user)? && trial.accepts_stolen_node_key()?,
        "the steps are not needed"
    );
    ensure!(trial.run("doctor")?.to_string().contains("before the leak: shop"));

    let user = trial.run("user rotate shop")?;
    trial.run("context remove trial")?;
    replace_authority(&trial).await?;
    trial
        .wait_for("doctor", |report| report["ok"] == true && !report.to_string().contains("EK-1510"))
        .await?;
    ensure!(accepts_access_key(&trial, &user)?);
    ensure!(!accepts_access_key(&trial, &stolen_user)? && !trial.accepts_stolen_node_key()?);

    // The thief now gets the backups again, and adds the wrapped keys from the first theft.
    ensure!(trial.key_ids()?.iter().all(|key| !stolen_deks.contains(key)));
    let later = number(&trial.run("kv put later secret")?["commit_ts"])?;
    wait_until_covered(&trial).await?;
    trial.run(&format!("backup schedule --off {YES}"))?;
    trial.shell("cp -a backups loot")?;
    for backup in items(&trial.run("backup list")?["backups"]) {
        let id = backup["id"].as_str().context("no id")?;
        let verify =
            format!("backup verify loot/backups --id {id} --kek file:{}", trial.path("loot/kek").display());
        let is_readable = trial.operator.run_json(&verify)?["ok"] == true;
        ensure!(is_readable == (number(&backup["window"]["until_ts"])? < later), "{backup}");
    }
    trial.run(&format!("backup restore {} --prefix old --at {before} {YES}", trial.target())).map(drop)
}
