//! One file sets up a new cluster. After the loss of all machines, it and the backups rebuild the cluster.

use std::fs;

use anyhow::{Context, Result, ensure};
use elastickv_tests::dynamodb::simple_table;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use serde_json::json;

use super::{STRONG_TOKEN, export};
use crate::sharing::{Trial, YES};

const APPLY: &str = "cluster apply -f trial/settings.yaml --secrets-dir trial/secrets";

/// Removes the comment signs from the examples for users, quotas and backups, as a new user would.
fn edit(template: &str, target: &str) -> String {
    let mut section = "";
    let mut edited = String::new();
    for line in template.lines() {
        let uncommented = line.trim_start_matches('#');
        if uncommented.starts_with(char::is_lowercase) {
            section = uncommented;
        }
        let is_example = line.starts_with("#  ") || line == "#backups:";
        let is_wanted = ["users:", "quotas:", "backups:"].contains(&section);
        edited += if is_example && is_wanted { uncommented } else { line };
        edited += "\n";
    }
    edited
        .replace("\nusers:\n", "\nusers:\n  alice: {roles: [admin], certificate: true}\n")
        .replace("s3://BUCKET/PREFIX", target)
        .replace("max-age: 90d", "max-age: 30d")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn one_file_sets_up_a_cluster_and_rebuilds_it_with_the_backups() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let mut old = Trial::new("first-cluster")?;
    let home = old.operator.home().to_owned();
    let target = format!("file://{}/backups", home.display());
    old.operator.set_environment_variable("METRICS_TOKEN", STRONG_TOKEN);
    old.run(&old.init_line("trial"))?;
    old.start_nodes().await?;
    // The first file describes a new cluster.
    old.run(&format!("{APPLY} --dry-run"))?;
    let file = edit(&fs::read_to_string(home.join("trial/settings.yaml"))?, &target);
    fs::write(home.join("trial/settings.yaml"), &file)?;
    old.run(APPLY)?;
    let settings = export(&old)?;
    ensure!(settings["users"].as_object().context("no users")?.len() == 3, "{settings}");
    ensure!(settings["quotas"]["redis/0"] == "2GiB" && settings["backups"]["target"] == target, "{settings}");

    let secret = |kind| {
        anyhow::Ok(fs::read_to_string(home.join(format!("trial/secrets/shop.{kind}")))?.trim().to_owned())
    };
    let shop = json!({
        "user": {"name": "shop", "access_key_id": secret("access-key-id")?},
        "token": secret("token")?,
        "secret_access_key": secret("secret-access-key")?,
    });
    let account = old.account(&shop)?;
    account.redis(0).await?.run("SET shop:cart tea").await?;
    account.dynamodb(1).create_table(simple_table("shop-orders")).await?;
    old.finish_backups().await?;
    old.nodes.iter().try_for_each(|node| node.kill().map(drop))?;

    let mut new = Trial::new("second-cluster")?;
    let new_home = new.operator.home().to_owned();
    new.operator.set_environment_variable("METRICS_TOKEN", STRONG_TOKEN);
    new.run(&new.init_line_with("trial", 3, &format!("--kek file:{}/trial/kek", home.display())))?;
    new.start_nodes().await?;
    let restored = new.run(&format!("backup restore {target} {YES}"))?;
    ensure!(restored["other_settings"].to_string().contains("key-policy"), "{restored}");
    let offered = new.run(&format!("cluster export --from-backup {target}"))?["settings"].take();
    ensure!(offered == settings, "the backup has the settings {offered}");

    fs::write(new_home.join("trial/settings.yaml"), &file)?;
    new.expect_failure(APPLY, "BackupOfAnother", "settings.yaml:")?;
    let new_target = format!("file://{}/backups", new_home.display());
    fs::write(new_home.join("trial/settings.yaml"), file.replace(&target, &new_target))?;
    new.run(&format!("{APPLY} {YES}"))?;
    ensure!(export(&new)?.to_string() == settings.to_string().replace(&target, &new_target));
    let account = new.account(&shop)?;
    ensure!(!new_home.join("trial/secrets").exists(), "the users have got new secrets");
    // A restore does not wait until all nodes know its users.
    let mut redis = wait::until("the restored user", TIMEOUT, || account.redis(2)).await?;
    let cart = redis.run("GET shop:cart").await?;
    ensure!(format!("{cart:?}").contains("tea"), "{cart:?}");
    account.dynamodb(2).run("DescribeTable", json!({"TableName": "shop-orders"})).await.map(drop)
}
