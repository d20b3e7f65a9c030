//! Users in recoveries and restores, on clusters from `cluster init`.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, Result, ensure};
use elastickv_tests::test_slots;
use elastickv_tests::wait::TIMEOUT;
use serde_json::Value;

use super::{counts, items, number};
use crate::artifacts::setup::Trial;

const YES: &str = "--yes --expect-cluster trial";

/// Returns the flags with which a command runs as this user.
fn add_user(trial: &Trial, name: &str, grants: &str) -> Result<String> {
    let file = trial.operator.home().join(format!("{name}.token"));
    fs::write(
        &file,
        trial.run(&format!("user add {name} {grants}"))?["token"].as_str().context("no token")?,
    )?;
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600))?;
    Ok(format!(
        "--context none --endpoint 127.0.0.13:{} --tls-ca trial/ca.crt --token-file {name}.token",
        trial.port
    ))
}

fn user_names(trial: &Trial) -> Result<Vec<Value>> {
    Ok(items(&trial.run("user list")?["users"]).iter().map(|user| user["name"].clone()).collect())
}

pub async fn wait_until_covered(trial: &Trial) -> Result<u64> {
    let now = number(&trial.run("kv put marker now")?["commit_ts"])?;
    let until = |list: &Value| number(&items(&list["data"]["windows"]).last()?["until_ts"]).ok();
    trial.wait_for("backup list", |list| until(list) >= Some(now)).await?;
    until(&trial.operator.run_json("backup list")?).context("no window")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_recovery_takes_the_keys_and_the_users_from_a_newer_backup() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let mut trial = Trial::new("newer-backup")?;
    trial.run(&trial.init_line("trial"))?;
    trial.start_nodes().await?;
    let target = format!("file://{}/backups", trial.operator.home().display());
    trial.run(&format!("cluster rebalance --replicas 3 --pause {YES}"))?;
    trial.run("range split key/50")?;
    trial.run(&format!("range move --key key/50 --to n1,n2,n3 {YES}"))?;
    let as_leaver = add_user(&trial, "leaver", "read=*")?;
    let as_auditor = add_user(&trial, "auditor", "read=kv:copy/*")?;
    trial.run(&format!("backup schedule {target} --every 1s"))?;
    let with_leaver = wait_until_covered(&trial).await?;
    let backup = trial.run(&format!("backup list {as_leaver}"))?["backups"][0].take();
    ensure!(backup["id"].is_string() && backup["increment_bytes"].is_null(), "a user sees sizes: {backup}");

    trial.nodes[2].terminate(TIMEOUT).await?;
    for number in 0..100 {
        // The groups may still be electing new leaders.
        trial.wait_for(&format!("kv put key/{number:02} acknowledged"), |put| put["ok"] == true).await?;
    }
    trial.run("user remove leaver")?;
    let before_loss = wait_until_covered(&trial).await?;
    trial.nodes[0].kill()?;
    trial.nodes[1].kill()?;
    trial.nodes[2].start()?;

    trial
        .wait_for("doctor", |report| report.to_string().contains("cluster recover --lost n1,n2 --dry-run"))
        .await?;
    let report = trial.run(&format!("cluster recover --lost n1,n2 {YES}"))?;
    let [_, last] = items(&report["ranges"]) else { anyhow::bail!("{report}") };
    ensure!(last["source"] == "backup" && number(&last["complete_up_to_ts"])? >= before_loss, "{report}");
    ensure!(items(&last["data"]).contains(&"the users".into()), "{report}");
    ensure!(items(&trial.run("kv list --prefix key/")?["pairs"]).len() == 100, "{report}");
    ensure!(user_names(&trial)? == ["auditor"]);
    ensure!(trial.run(&format!("kv get key/00 {as_leaver}")).is_err(), "the removed user can log in");

    // The new backup leaves the old one alone. Grants apply to the name of a copy.
    wait_until_covered(&trial).await?;
    let copy = trial.run(&format!("backup restore --prefix key/ --as copy/ --at {before_loss} {YES}"))?;
    ensure!(counts(&copy)? == [100, 0, 0, 0], "{copy}");
    trial.run(&format!("kv get copy/00 {as_auditor}"))?;
    ensure!(trial.run(&format!("kv get key/00 {as_auditor}")).is_err());

    let restored = trial.run(&format!("backup restore --at {with_leaver} {YES}"))?;
    ensure!(
        user_names(&trial)? == ["auditor"] && restored["effects"].to_string().contains("leaver"),
        "{restored}"
    );
    check_new_cluster(&trial, &format!("backup restore {target} --at {with_leaver} {YES}")).await
}

/// The new cluster already has a user. It gets those of the backup, except the one that was removed later.
async fn check_new_cluster(original: &Trial, restore: &str) -> Result<()> {
    let mut new = Trial::new("restored-users")?;
    let kek = format!("--kek file:{}/trial/nodes/n1/kek", original.operator.home().display());
    new.run(&new.init_line("trial").replace("--generate-kek --kek-in bundle", &kek))?;
    new.start_nodes().await?;
    add_user(&new, "ops", "monitor")?;
    new.run(restore)?;
    ensure!(user_names(&new)? == ["auditor", "ops"]);
    new.run("user remove auditor")?;
    new.run(restore)?;
    ensure!(user_names(&new)? == ["ops"], "a second restore has brought back a removed user");
    Ok(())
}
