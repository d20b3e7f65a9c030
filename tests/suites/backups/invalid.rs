//! Damaged, forged and foreign backups, and what a backup reveals.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use elastickv_kek::{Kek, KekUri};
use elastickv_repository::{Backup, Location, Repository};
use elastickv_sys::random::SystemRandom;
use elastickv_tests::canaries::{Canary, CanarySearch};
use elastickv_tests::cluster::{Cluster, ClusterConfig, kek};
use elastickv_tests::dynamodb::simple_table;
use elastickv_tests::file_modes::ensure_private;
use elastickv_tests::operator::{admin, admin_on_cluster};
use elastickv_types::{ClusterId, Timestamp};
use serde_json::{Value, json};

use super::{YES, content, objects, put, run_on, schedule, start_with_data_group, wait_until_covered};

const REFUSALS: [&str; 3] = ["BackupIncomplete", "BackupCutShort", "BackupAltered"];

/// Each way to damage an object. `None` deletes it.
fn damaged_forms(
    object: &Path,
    all: &[PathBuf],
    of_other_backup: &[PathBuf],
) -> Result<Vec<Option<Vec<u8>>>> {
    let intact = fs::read(object)?;
    let mut flipped = intact.clone();
    flipped[intact.len() / 2] ^= 1;
    let kind = |path: &Path| {
        if path.ends_with("header.json") { path.file_name() } else { path.parent()?.file_name() }
            .map(ToOwned::to_owned)
    };
    let mut forms = vec![None, Some(intact[..intact.len() - 1].to_vec()), Some(flipped)];
    for others in [all, of_other_backup] {
        let other = others.iter().find(|other| *other != object && kind(other) == kind(object));
        forms.extend(other.map(fs::read).transpose()?.map(Some));
    }
    Ok(forms)
}

fn check_refusal(document: &Value, object: &Path) -> Result<()> {
    let (name, message) = (&document["error"]["name"], document["error"]["message"].to_string());
    // The random part in the name of a missing object may be unknown.
    let is_known = object.exists() || object.parent().is_some_and(|dir| dir.ends_with("data"));
    let named = if is_known { object } else { object.parent().context("no directory")? };
    ensure!(
        REFUSALS.iter().any(|refusal| name == refusal) && message.contains(&*named.to_string_lossy()),
        "{document}"
    );
    Ok(())
}

/// Writes a secret into every place that a client can choose: keys, values, names and range boundaries.
async fn write_secrets(cluster: &Cluster) -> Result<Canary> {
    let secret = hex::encode(rand::random::<[u8; 16]>());
    let node = &cluster.nodes()[0];
    for prefix in ["a", "z"] {
        put(cluster, &format!("{prefix}{secret}"), secret.clone()).await?;
    }
    cluster.ranges().split(&[format!("z{secret}")]).await?;
    node.redis().await?.run(&format!("HSET {secret} {secret} {secret}")).await?;
    node.dynamodb().create_table(simple_table(&secret)).await?;
    node.dynamodb().run("PutItem", json!({"TableName": secret, "Item": {"pk": {"S": secret}}})).await?;
    Ok(secret.as_bytes().try_into()?)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn every_damaged_object_is_refused_by_name_and_no_object_reveals_data() -> Result<()> {
    let config = ClusterConfig::on_tmpfs("damaged-backups").nodes(1).with_redis().with_dynamodb();
    let cluster = start_with_data_group(config).await?;
    let (dir, other) = (cluster.scratch().join("backups"), cluster.scratch().join("other"));
    let mut canaries = vec![write_secrets(&cluster).await?];
    run_on(&cluster, &format!("backup create {}", other.display())).await?;
    schedule(&cluster, &dir, "").await?;
    wait_until_covered(&cluster).await?;
    canaries.push(write_secrets(&cluster).await?);
    wait_until_covered(&cluster).await?;
    run_on(&cluster, "backup schedule --off").await?;
    let backed_up = content(&cluster).await?;
    for backups in [&dir, &other] {
        let found = CanarySearch::of(&canaries)?.below(backups)?;
        ensure!(found.canaries() == 0 && found.files > 4, "{found}");
        ensure_private(backups)?;
    }

    // A refused restore must not undo these writes, although it can apply the objects before the damaged one.
    put(&cluster, "a later write", "stays").await?;
    put(&cluster, "z later write", "stays").await?;
    let before = content(&cluster).await?;
    let verify = format!("backup verify {} --kek {}", dir.display(), kek::uri(&cluster.kek_file()));
    // With a rate below the size of the backup, the plan reads no data. So the restore itself meets the damage.
    let rate = super::number(&run_on(&cluster, "backup list").await?["backups"][1]["full_bytes"])?;
    let restore = format!("backup restore file://{} --rate {rate}B/s {YES}", dir.display());
    let (all, mut cases) = (objects(&dir)?, 0);
    for object in &all {
        let intact = fs::read(object)?;
        for form in damaged_forms(object, &all, &objects(&other)?)? {
            form.map_or_else(|| fs::remove_file(object), |bytes| fs::write(object, bytes))?;
            check_refusal(&admin(&verify).await?.expect_status(9)?, object)?;
            check_refusal(&admin_on_cluster(&cluster, &restore).await?.expect_status(9)?, object)?;
            ensure!(
                content(&cluster).await? == before,
                "a restore with a damaged {} had an effect",
                object.display()
            );
            cases += 1;
        }
        fs::write(object, intact)?;
    }
    println!("{cases} kinds of damage of {} objects were refused by name", all.len());
    admin(&verify).await?.expect_status(0)?;
    run_on(&cluster, &restore).await?;
    ensure!(content(&cluster).await? == backed_up, "the intact backup restores other data");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn control_a_backup_without_encryption_reveals_data_and_is_not_trusted() -> Result<()> {
    let config = ClusterConfig::on_tmpfs("plain-backups").nodes(1).with_redis().with_dynamodb().encrypted();
    let cluster = config.start().await?;
    let dir = cluster.scratch().join("backups");
    cluster.ranges().pause().await?;
    let canary = write_secrets(&cluster).await?;
    schedule(&cluster, &dir, "").await?;
    let plain = wait_until_covered(&cluster).await?;
    ensure!(CanarySearch::of(&[canary])?.below(&dir)?.canaries() == 1, "the search finds nothing");

    // The schedule must not add anything to that backup once the cluster is encrypted.
    cluster.encrypt().await?;
    let canary = write_secrets(&cluster).await?;
    wait_until_covered(&cluster).await?;
    ensure!(CanarySearch::of(&[canary])?.below(&dir)?.canaries() == 0, "a new write is in the plain backup");
    let restore = format!("backup restore --at {plain} {YES}");
    admin_on_cluster(&cluster, &restore).await?.expect_error(3, "BackupNotEncrypted")?;
    run_on(&cluster, &format!("{restore} --allow-unencrypted")).await.context("with the flag")?;
    ensure!(content(&cluster).await?.len() == 2);
    cluster.finish().await
}

/// Its timestamp would move the clocks of the cluster, and its key might be known to an attacker.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_planted_unfinished_backup_is_not_continued() -> Result<()> {
    let cluster = start_with_data_group(ClusterConfig::on_tmpfs("planted-backup").nodes(1)).await?;
    let location = Location::Directory(cluster.scratch().join("backups"));
    location.create()?;
    let id =
        ClusterId::from_slice(&cluster.nodes()[0].client().describe().await?.cluster_id).context("no id")?;
    let kek = Kek::open(&KekUri::File(cluster.kek_file()), SystemRandom::shared())?;
    let future = Timestamp::from_unix_ms(32_500_000_000_000);
    Backup::create(Repository::open(&location)?, (id, future, false), Some(&kek)).await?;
    let created = run_on(&cluster, &format!("backup create {location}")).await?;
    ensure!(put(&cluster, "z", "now").await? < future.get(), "the planted backup was continued: {created}");
    cluster.finish().await
}
