//! Tests incomplete or modified backups, and invalid target directories for a restore.
//!
//! Every case is rejected with its own error name and exit code, in text and in JSON. The backup is not
//! changed, and nothing except a lock file is created in the target directory.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::DekPurpose;
use elastickv_tests::cluster::{Cluster, ClusterConfig, kek};
use elastickv_tests::operator::{admin, command};
use elastickv_tests::ports;
use elastickv_tests::restored::restore_line;
use elastickv_tests::transcripts::Operator;

use crate::backups::lifecycle::{copy, create, manifest};

fn flip_bit(file: &Path, at: usize) -> Result<()> {
    let mut bytes = fs::read(file)?;
    bytes[at] ^= 1;
    Ok(fs::write(file, bytes)?)
}

/// Remove the last two bytes. Removing one byte would only remove the final newline of a JSON file.
fn truncate(file: &Path) -> Result<()> {
    let len = fs::metadata(file)?.len();
    Ok(fs::File::options().write(true).open(file)?.set_len(len - 2)?)
}

/// Replace a file of a backup with the same file of another backup, and update the checksums.
fn replace(file: &str, from: &Path, into: &Path) -> Result<()> {
    fs::copy(from.join(file), into.join(file))?;
    let mut ours = manifest(into)?;
    ours.files.insert(file.to_owned(), manifest(from)?.files[file].clone());
    Ok(fs::write(into.join("MANIFEST.json"), ours.text()?)?)
}

fn files(dir: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut found = BTreeMap::new();
    if dir.exists() {
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            found.insert(path.clone(), if path.is_dir() { Vec::new() } else { fs::read(path)? });
        }
    }
    Ok(found)
}

/// Run a command with text output, and check that it prints a four-line error with this code.
async fn check_text_error(line: &str, status: i32, code: &str) -> Result<()> {
    let output = command(line)?.output().await?;
    ensure!(output.status.code() == Some(status) && output.stdout.is_empty(), "{line}: {output:?}");
    let err = String::from_utf8_lossy(&output.stderr);
    // Progress messages may precede the error.
    let lines: Vec<_> = err.lines().skip_while(|line| !line.starts_with("error ")).collect();
    ensure!(lines.len() == 4 && lines[0].starts_with(&format!("error {code}: ")), "{err}");
    ensure!(lines[1].contains("state") && lines[2].contains("try") && lines[3].contains("read"), "{err}");
    Ok(())
}

/// Check that every command that reads backups rejects this backup.
async fn check_rejected(dir: &Path, kek: &Path, (name, code): (&str, &str)) -> Result<()> {
    let (before, target) = (files(dir)?, dir.with_extension("target"));
    let verify = format!("backup verify {}", dir.display());
    let restore = restore_line(dir, &target, ports::free()?, Some(kek));
    let report = admin(&verify).await?.expect_error(9, name)?;
    ensure!(report["error"]["code"] == code && report["changed"] == false, "{report}");
    admin(&restore).await?.expect_error(9, name)?;
    admin(&format!("backup needs-keys {}", dir.display())).await?.expect_error(9, name)?;
    check_text_error(&verify, 9, code).await?;
    check_text_error(&restore, 9, code).await?;
    ensure!(files(dir)? == before, "{name} changed the backup");
    let leftovers: Vec<_> = files(&target)?.into_keys().collect();
    ensure!(leftovers.iter().all(|path| path.ends_with("LOCK")), "{name} left {leftovers:?}");
    Ok(())
}

struct Backups {
    cluster: Cluster,
    good: PathBuf,
    older: PathBuf,
    foreign: PathBuf,
}

/// Create one backup before a rotation, one after the rotation, and one of another cluster.
async fn create_backups() -> Result<(Backups, Cluster)> {
    let cluster = ClusterConfig::new("spoiled").nodes(1).encrypted().start().await?;
    let client = cluster.nodes()[0].client();
    client.enable_storage().await?;
    client.put("one".into(), "first".into(), Bytes::new()).await?;
    let older = create(&cluster, "older").await?;
    client.rotate(DekPurpose::Storage).await?;
    client.put("two".into(), "second".into(), Bytes::new()).await?;
    let good = create(&cluster, "good").await?;
    let other = ClusterConfig::new("foreign").nodes(1).encrypted().start().await?;
    other.nodes()[0].client().enable_storage().await?;
    let foreign = create(&other, "foreign").await?;
    Ok((Backups { cluster, good, older, foreign }, other))
}

#[tokio::test(flavor = "multi_thread")]
async fn incomplete_and_modified_backups_are_rejected() -> Result<()> {
    type DamageBackup = fn(&Backups, &Path) -> Result<()>;
    let (backups, other) = create_backups().await?;
    const INCOMPLETE: (&str, &str) = ("BackupIncomplete", "EK-1710");
    const TRUNCATED: (&str, &str) = ("BackupCutShort", "EK-1712");
    const ALTERED: (&str, &str) = ("BackupAltered", "EK-1713");
    let cases: [((&str, &str), DamageBackup); 13] = [
        (INCOMPLETE, |_, dir| Ok(fs::remove_file(dir.join("MANIFEST.json"))?)),
        (INCOMPLETE, |_, dir| Ok(fs::remove_file(dir.join("group-1.snap"))?)),
        (("BackupMissingSidecar", "EK-1711"), |_, dir| Ok(fs::remove_file(dir.join("keys.json"))?)),
        (TRUNCATED, |_, dir| truncate(&dir.join("group-1.snap"))),
        (TRUNCATED, |_, dir| Ok(fs::write(dir.join("group-1.snap"), "")?)),
        (ALTERED, |_, dir| flip_bit(&dir.join("group-1.snap"), 300)),
        (ALTERED, |_, dir| flip_bit(&dir.join("keys.json"), 300)),
        (ALTERED, |_, dir| truncate(&dir.join("keys.json"))),
        (ALTERED, |_, dir| {
            let file = dir.join("MANIFEST.json");
            let text = fs::read_to_string(&file)?.replace("\"clear_rows\": 0", "\"clear_rows\": 1");
            Ok(fs::write(file, text)?)
        }),
        (ALTERED, |_, dir| truncate(&dir.join("MANIFEST.json"))),
        (("BackupForeign", "EK-1714"), |backups, dir| replace("keys.json", &backups.foreign, dir)),
        (("BackupForeign", "EK-1714"), |backups, dir| replace("group-1.snap", &backups.older, dir)),
        (("BackupKeyMissing", "EK-1715"), |backups, dir| replace("keys.json", &backups.older, dir)),
    ];
    let (scratch, kek) = (backups.cluster.scratch(), backups.cluster.kek_file());
    let mut operator = Operator::of(&backups.cluster)?;
    operator.add_placeholder(other.scratch().display(), "/var/lib/another");
    for (number, (expected_error, damage)) in cases.iter().enumerate() {
        let dir = scratch.join(format!("spoilt-{number}"));
        copy(&backups.good, &dir)?;
        damage(&backups, &dir)?;
        check_rejected(&dir, &kek, *expected_error).await.with_context(|| format!("case {number}"))?;
        operator.expect_error(expected_error.1, &format!("backup verify {}", dir.display()), 9)?;
    }
    admin(&format!("backup verify {}", backups.good.display())).await?.expect_status(0)?;
    check_restore_target(&mut operator, &backups, &other).await?;
    check_keys_in_backups(&mut operator, &backups)?;
    operator.compare_with_golden()?;
    backups.cluster.finish().await?;
    other.finish().await
}

/// Check that a replaced key cannot be retired while a backup needs it.
fn check_keys_in_backups(operator: &mut Operator, backups: &Backups) -> Result<()> {
    let report = operator.run_json("encryption keys list")?;
    let keys = report["data"]["keys"].as_array().context("no keys")?;
    let found = keys.iter().find(|key| key["state"] == "retiring");
    let key = &found.with_context(|| format!("no key is retiring: {report}"))?["key_id"];
    let line = format!("encryption retire-dek --key-id {key} --simulate --backup");
    operator.expect_error("EK-1730", &format!("{line} {}", backups.good.display()), 3)?;
    operator.expect_error("EK-1731", &format!("{line} {}", backups.foreign.display()), 2)?;
    Ok(())
}

/// Check that a restore requires an empty directory and the KEK.
async fn check_restore_target(operator: &mut Operator, backups: &Backups, other: &Cluster) -> Result<()> {
    let Backups { cluster, good, .. } = backups;
    let (address, kek_file) = (ports::free()?, cluster.kek_file());
    let target = cluster.scratch().join("target");
    let restore = |dir: &Path| restore_line(good, dir, address, Some(&kek_file));
    let resync = |dir: &Path| format!("encryption resync-sidecar --data-dir {}", dir.display());
    operator.add_placeholder(address, "r1.example:50051");
    admin(&restore_line(good, &target, address, None)).await?.expect_status(2)?;
    let with_other_kek = restore_line(good, &target, address, Some(&other.kek_file()));
    admin(&with_other_kek).await?.expect_error(12, "KekMismatch")?;
    let uri = kek::uri(&other.kek_file());
    operator.expect_error("EK-1507", &format!("backup verify {} --kek {uri}", good.display()), 12)?;
    let (verify, previous) = (format!("backup verify {}", good.display()), kek::uri(&kek_file));
    admin(&format!("{verify} --kekFile {}", kek_file.display())).await?.expect_status(0)?;
    for (current, other, is_needed) in [(&uri, &previous, true), (&previous, &uri, false)] {
        let report =
            admin(&format!("{verify} --kekUri {current} --kek-previous {other}")).await?.expect_status(0)?;
        ensure!(report["data"]["proof"]["needs_previous_kek"] == is_needed, "{report}");
    }
    admin(&format!("{verify} --kek {uri} --kek-previous {uri}")).await?.expect_error(12, "KekMismatch")?;
    let moved = restore_line(good, &cluster.scratch().join("moved"), address, Some(&other.kek_file()));
    admin(&format!("{moved} --kek-previous {previous}")).await?.expect_status(0)?;
    let report = admin(&format!("backup needs-keys {}", good.display())).await?.expect_status(0)?;
    let keys = report["data"]["keys"].as_array().map_or(0, Vec::len);
    ensure!(keys == 3, "expected two storage keys and one raft key: {}", report["data"]);
    let in_use = &cluster.nodes()[0].data_dir;
    admin(&restore(in_use)).await?.expect_error(11, "DataDirInUse")?;
    operator.expect_error("EK-1701", &restore(in_use), 11)?;
    check_text_error(&resync(in_use), 11, "EK-1701").await?;
    fs::write(target.join("something"), "existing data")?;
    operator.expect_error("EK-1719", &restore(&target), 3)?;
    ensure!(fs::read(target.join("something"))? == b"existing data");
    admin(&resync(&target)).await?.expect_error(2, "NoDataDir")?;
    check_text_error(&resync(&target), 2, "EK-1702").await?;
    fs::remove_file(target.join("something"))?;
    admin(&restore(&target)).await?.expect_status(0)?;
    admin(&restore(&target)).await?.expect_error(3, "DirectoryNotEmpty").map(drop)
}
