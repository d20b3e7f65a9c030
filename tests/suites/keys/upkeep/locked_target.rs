//! A cluster backs up into a locked bucket of another cluster. Its credentials then destroy all that they can.

use std::ffi::OsString;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use elastickv_tests::s3::{Proxy, S3Client};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{conda, process, test_slots};
use jiff::Timestamp;

use super::replace_kek::BUNDLED;
use super::{NODES, YES};
use crate::artifacts::setup::Trial;
use crate::backups::users::wait_until_covered;
use crate::s3::{LOCK_FOR_A_DAY, WITH_LOCK};
use crate::sharing::SharedCluster;

const GUIDE: &str = include_str!("../../../../docs/operator-guide/locked-backups.md");

/// Deletes each version and each delete marker. Then overwrites each key, and hides half of them.
async fn destroy(thief: &mut S3Client) -> Result<()> {
    let listing = thief.run("GET /backups?versions", "").await?;
    ensure!(listing.first("IsTruncated")? == "false");
    for (key, version) in listing.all("Key").iter().zip(listing.all("VersionId")) {
        let bypass = [("x-amz-bypass-governance-retention", "true")];
        thief.call(&format!("DELETE /backups/{key}?versionId={version}"), &bypass, "").await?;
        thief.run(&format!("PUT /backups/{key}"), "pay").await?;
    }
    for key in listing.all("Key").iter().step_by(2) {
        thief.run(&format!("DELETE /backups/{key}"), "").await?;
    }
    thief.call("DELETE /backups", &[], "").await?.expect_error("BucketNotEmpty")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs rclone"]
async fn a_backup_in_a_locked_bucket_survives_its_own_credentials() -> Result<()> {
    let rclone = conda::install("rclone=1.73.3")?;
    let _slots = test_slots::acquire_all().await?;
    let vault = SharedCluster::start("vault").await?;
    let user = vault.add_user("prod", "all,bypass=bucket:backups")?;
    let mut s3 = user.s3(0);
    s3.call("PUT /backups", &[WITH_LOCK], "").await?.success()?;
    s3.run("PUT /backups?object-lock", LOCK_FOR_A_DAY).await?;
    let tls = vault.public_ca.http_client_config(None)?;
    let proxy = Proxy::start(([127, 0, 0, 11], vault.trial.s3_port).into(), Some(tls)).await?;
    let endpoint = format!("http://{}", proxy.address);
    let environment = [
        ("AWS_ACCESS_KEY_ID", user.access_key.access_key_id.as_str()),
        ("AWS_SECRET_ACCESS_KEY", &user.access_key.secret_access_key),
        ("NO_PROXY", "127.0.0.1"),
    ]
    .map(|(name, value)| (name.to_owned(), OsString::from(value)));

    let mut prod = Trial::with_backups("locked-target").await?;
    for node in &prod.nodes {
        node.change(|config| config.environment.extend(environment.clone()));
    }
    prod.crash_and_restart().await?;
    let target = format!("s3://backups/prod?endpoint={endpoint}");
    prod.run(&format!("backup schedule {target} --every 2s"))?;
    wait_until_covered(&prod).await?;
    let kek = prod.new_kek("kek-2")?;
    prod.set_keks(&NODES, &kek, BUNDLED)?;
    let replaced = prod.operator.run(&format!("encryption replace-kek {YES}"), "", &[])?;
    ensure!(
        replaced.status.success() && String::from_utf8_lossy(&replaced.stdout).contains("object lock keeps"),
        "{replaced:?}"
    );
    prod.run("kv put new last")?;
    wait_until_covered(&prod).await?;
    prod.nodes.clear();

    // The times of versions have whole seconds.
    let before_attack = Timestamp::from_second(Timestamp::now().as_second() + 1)?;
    wait::until_true("a later second", TIMEOUT, || async {
        Timestamp::now().as_second() > before_attack.as_second()
    })
    .await?;
    destroy(&mut s3).await?;

    let mut new = Trial::alone("after-attack", &format!("--kek {kek}"))?;
    new.start_node()?;
    new.wait_for("encryption report", |report| report.to_string().contains("fully-encrypted")).await?;
    let step = |start| GUIDE.lines().map(str::trim).find_map(|line| line.strip_prefix(start)).context(start);
    let mut copy = Command::new("sh");
    copy.args(["-c", &format!("{}/rclone {}", rclone.display(), step("rclone ")?)])
        .current_dir(new.operator.home());
    copy.envs(environment)
        .env_remove("AWS_CA_BUNDLE")
        .env("ENDPOINT", endpoint)
        .env("TIME", before_attack.to_string());
    process::run(&mut copy)?;
    new.run(&format!("{} {YES}", step("elastickv-admin --context new ")?))?;
    ensure!(new.has_value("old", "first")? && new.has_value("new", "last")?);
    Ok(())
}
