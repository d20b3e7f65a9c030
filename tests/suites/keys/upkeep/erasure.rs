//! After `encryption erase`, a thief finds the data only where the receipt says.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use elastickv_tests::process::run;
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::{python, test_slots, transcripts, workspace};
use serde_json::Value;

use super::customer::{Customer, PROTOCOLS};
use super::loot::Loot;
use super::replace_kek::BUNDLED;
use super::{NODES, YES};
use crate::artifacts::setup::Trial;
use crate::backups::items;
use crate::backups::users::wait_until_covered;

pub const QUICK_ERASURE: [&str; 2] = ["--gc-retention=5s", "--testing-without=response-lifetime"];
// They do not compress.
const GONE: &str = "w3Kd8sQz1Vb6Ty0Hn5Lx";
const KEPT: &str = "c9Rj4mXa7Pe2Uf8Gi1Zo";

async fn start(label: &str, flags: [&str; 2]) -> Result<Trial> {
    let mut trial = Trial::new(label)?;
    trial.run(&trial.init_line("trial"))?;
    trial.flags = flags.map(Into::into).into();
    trial.start_with_backups().await
}

fn backups_with(trial: &Trial, text: &str) -> Result<BTreeSet<String>> {
    let mut search = Command::new(python::environment()?);
    search.arg(workspace::root().join("tests/python/backup.py"));
    let ids = run(search.arg(trial.path("backups")).arg(trial.path("trial/kek")).arg(text))?;
    Ok(ids.lines().map(str::to_owned).collect())
}

fn ids(backups: &Value) -> BTreeSet<String> {
    items(backups).iter().filter_map(|backup| backup["id"].as_str()).map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_thief_finds_the_data_of_five_protocols_only_where_the_receipts_say() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let trial = start("erasure", QUICK_ERASURE).await?;
    let (kek, create_backup) = (trial.path("trial/kek"), format!("backup create {}", trial.target()));
    trial.run(&create_backup)?;
    let (gone, kept) = (Customer::create(&trial, "shop", 3)?, Customer::create(&trial, "shop2", 0)?);
    gone.write(GONE)?;
    kept.write(KEPT)?;
    trial.run(&create_backup)?;
    wait_until_covered(&trial).await?;
    let before = Loot::take(&trial, &kek)?;
    let old_deks = before.deks(&kek)?;

    // The pause lets all requests arrive before the rewrite, however slow the machine is.
    for resource in gone.resources() {
        trial.begin_goal(&format!("encryption erase {resource}")).await?;
        trial.run("encryption goal pause")?;
    }
    trial.run("encryption goal resume")?;
    trial.run("encryption goal status --watch")?;
    ensure!(
        items(&trial.run("encryption status")?["keys"]).len() == 4,
        "the erasures have not shared their DEKs"
    );
    kept.check(KEPT)?;
    trial.run(&create_backup)?;
    trial.finish_backups().await?;

    let after = Loot::take(&trial, &kek)?;
    let mut all_deks = after.deks(&kek)?;
    all_deks.extend(old_deks.clone());
    ensure!(after.files_with_wrapped_keys_of(&before).is_empty());
    for (resource, protocol) in gone.resources().iter().zip(PROTOCOLS) {
        let receipt = trial.run(&format!("encryption erase {resource}"))?;
        let canary = format!("{GONE}{protocol}");
        let found = after.files_with(&canary, &all_deks);
        ensure!(found.is_empty(), "{resource} is in {found:?}");
        ensure!(!after.files_with(&format!("{KEPT}{protocol}"), &all_deks).is_empty(), "the thief is blind");
        let in_backups = backups_with(&trial, &canary)?;
        ensure!(in_backups.len() == 2 && in_backups == ids(&receipt["backups"]), "{in_backups:?}: {receipt}");
        ensure!(
            items(&receipt["unchecked_backups"]).is_empty() && items(&receipt["members"]).len() == 3,
            "{receipt}"
        );
        // At worst, the free blocks have all earlier files.
        ensure!(!before.files_with(&canary, &old_deks).is_empty(), "the thief cannot find {resource}");
        ensure!(receipt["kek_is_replaced"] == false);
    }

    let resource = &gone.resources()[2];
    let first =
        ids(&trial.run(&format!("encryption erase {resource}"))?["backups"]).pop_first().context("none")?;
    trial.run(&format!("backup delete {first} {YES}"))?;
    trial.set_keks(&NODES, &trial.new_kek("kek-2")?, BUNDLED)?;
    trial.run(&format!("encryption replace-kek {YES}"))?;
    let receipt = trial.run(&format!("encryption erase {resource}"))?;
    ensure!(receipt["kek_is_replaced"] == true && items(&receipt["backups"]).len() == 1, "{receipt}");
    let new_kek = trial.path("kek-2");
    let last = Loot::take(&trial, &new_kek)?;
    ensure!(
        before.deks(&new_kek)?.is_empty() && last.deks(&new_kek)?.keys().all(|id| !old_deks.contains_key(id))
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn without_the_wait_for_garbage_collection_the_thief_finds_old_versions() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let trial =
        start("erasure-control", ["--gc-retention=1h", "--testing-without=erase-old-versions"]).await?;
    trial.run(&format!("kv put shop/key {GONE}"))?;
    trial.run(&format!("encryption erase kv:shop/* {YES}"))?;
    let kek = trial.path("trial/kek");
    let loot = Loot::take(&trial, &kek)?;
    ensure!(!loot.files_with(GONE, &loot.deks(&kek)?).is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_protection_a_member_that_is_down_and_a_restore_each_prevent_the_receipt() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let mut trial = start("erasure-obstacles", QUICK_ERASURE).await?;
    let erase = |resource: &str| format!("encryption erase {resource} {YES}");
    let customer = Customer::create(&trial, "shop", 3)?;
    customer.write(GONE)?;
    customer.run_python(
        "s3.create_bucket(Bucket='vault', ObjectLockEnabledForBucket=True)
s3.put_object(Bucket='vault', Key='free', Body=b'')
s3.put_object(Bucket='vault', Key='held', Body=b'', ObjectLockLegalHoldStatus='ON')
dynamodb.update_table(TableName='shop', DeletionProtectionEnabled=True)
dynamodb.create_backup(TableName='shop', BackupName='monday')",
    )?;
    trial.expect_failure(&erase("bucket:vault"), "ErasureRefused", "held")?;
    trial.expect_failure(&erase("table:shop"), "ErasureRefused", "deletion protection")?;
    trial.expect_failure(&erase("kv:shop"), "BadResource", "kv:PREFIX*")?;
    customer.run_python(
        "s3.head_object(Bucket='vault', Key='free')
dynamodb.update_table(TableName='shop', DeletionProtectionEnabled=False)",
    )?;
    let before = wait_until_covered(&trial).await?;

    trial.nodes[2].terminate(TIMEOUT).await?;
    trial.begin_goal("encryption erase table:shop").await?;
    trial
        .wait_for("encryption goal status", |it| it["data"]["goal"]["obstacle"].to_string().contains("n3"))
        .await?;
    trial.expect_failure(&format!("{} --deadline 5s", erase("table:shop")), "OperationGoesOn", "n3")?;
    trial.nodes[2].start()?;
    let copies = trial.run(&erase("table:shop"))?["copies"].to_string();
    let (_, backup) = copies.split_once("monday (table/shop/backup/").context("the copy is not named")?;
    trial.operator.add_placeholder(backup.trim_end_matches([')', '"', ']']), "ID");
    trial.nodes[2].terminate(TIMEOUT).await?;
    trial.wait_for(&erase("table:shop"), |it| it["error"]["name"] == "ErasureRefused").await?;
    trial.expect_failure(&erase("table:shop"), "ErasureRefused", "n3")?;
    trial.nodes[2].start()?;
    trial.wait_until_ready().await?;

    let restore = format!("backup restore {} --at {before} {YES}", trial.target());
    let mut slow =
        trial.operator.command(&format!("{restore} --rate 2KiB/s"), &[]).stdout(Stdio::null()).spawn()?;
    trial.wait_for("backup list", |list| list["data"]["cluster"]["restoring"] == true).await?;
    slow.kill()?;
    slow.wait()?;
    for resource in ["table:shop", "queue:shop"] {
        trial.expect_failure(&erase(resource), "ErasureRefused", "a restore")?;
    }
    trial.run(&format!("backup restore --cancel {YES}"))?;
    trial.run(&restore)?;
    trial.operator.expect_error("EK-1610", &erase("table:shop"), 3)?;
    trial.expect_failure(&erase("table:shop"), "has data again", "--again")?;
    let errors = trial.operator.recorded().len();
    trial.operator.record_text(&format!("{} --again", erase("table:shop")), 0)?;
    ensure!(trial.operator.record_json(&erase("table:shop"), 0)?["data"]["exists_again"] == false);
    trial.operator.compare_with_golden()?;
    transcripts::compare_commands(&trial.operator.recorded()[errors..])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn the_receipt_stays_true_after_a_cancellation_and_with_an_empty_mount_point() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let trial = start("erasure-cancelled", QUICK_ERASURE).await?;
    let erase = format!("encryption erase kv:shop/* {YES}");
    trial.run("range split shop/jane")?;
    trial.run("kv put shop/first value")?;
    trial.begin_goal("encryption erase kv:shop/*").await?;
    trial.wait_for("encryption goal status", |it| it["data"]["goal"]["step"] == "collecting-garbage").await?;
    trial.run("encryption goal cancel")?;

    trial.run("kv put shop/second value")?;
    let other = trial.path("other");
    let backup = trial.run(&format!("backup create file://{}", other.display()))?["id"].take();
    let backup = backup.as_str().context("no id")?;
    trial.run(&format!("encryption replace-deks {YES}"))?;
    ensure!(trial.has_value("shop/second", "value")?, "another goal has continued the erasure");
    trial.run("kv delete shop/second")?;
    let receipt = trial.run(&format!("{erase} --again"))?;
    ensure!(ids(&receipt["backups"]).contains(backup), "{receipt}");
    ensure!(receipt["copies"].to_string().contains("range boundaries"), "{receipt}");

    trial.shell("mv other unmounted && mkdir other")?;
    let receipt = trial.run(&erase)?;
    ensure!(ids(&receipt["unchecked_backups"]).contains(backup), "{receipt}");
    Ok(())
}
