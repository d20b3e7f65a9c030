//! A thief copies the disk of a node and the backups. The report must name everything that the thief gets.
//!
//! The bundle of the node stands for its disk, and a tmpfs for any other place.

use std::fs;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use elastickv_kek::kms::KmsService::{Gcp, Vault};
use elastickv_tests::process::{Process, ProcessConfig};
use elastickv_tests::test_slots;
use elastickv_tests::tmpfs::Tmpfs;
use elastickv_tests::wait::{self, TIMEOUT};
use rand::distr::{Alphanumeric, SampleString};
use serde_json::Value;

use super::loot::Loot;
use super::{YES, configure, has_cause, write_kms_variables};
use crate::artifacts::setup::Trial;
use crate::backups::users::wait_until_covered;
use crate::backups::{items, objects};
use crate::keys::kms::servers::{KEK, KmsServers, uri};
use elastickv_tests::cluster::kek;

// They do not compress.
const VALUE: &str = "q7Zp2xWm9Lk4Vt8Rb3Nc";
const USER: &str = "h5Jd0sYf6Gu1Ea";

fn finds(trial: &Trial, dir: &str, text: &str) -> Result<bool> {
    let contents = objects(&trial.path(dir))?.into_iter().map(fs::read).collect::<Result<Vec<_>, _>>()?;
    Ok(contents.iter().any(|content| String::from_utf8_lossy(content).contains(text)))
}

/// Starts the stolen node in place of the real one. It gets no file from outside of the disk.
async fn reads_with_server(trial: &Trial, newest: &str) -> Result<bool> {
    let path = trial.path("loot/elastickv.yaml");
    fs::write(
        &path,
        fs::read_to_string(&path)?.replace(" /", " /missing/").replace("file:/", "file:/missing/"),
    )?;
    // On another machine, the metadata server has no account.
    trial.shell("[ ! -e loot/kms.env ] || echo GOOGLE_SCOPE=none >>loot/kms.env")?;
    let log = trial.path("loot/log");
    let node = Process::new(ProcessConfig {
        arguments: vec!["--config".into(), path.into()],
        log,
        ..trial.nodes[0].config()
    });
    node.start()?;
    wait::until_true("the stolen node", TIMEOUT, async || {
        node.ended().is_some() || ["serving", "cannot unwrap"].iter().any(|text| node.log().contains(text))
    })
    .await?;
    let has_read = node.ended().is_none() && trial.has_value("newest", newest)?;
    node.kill()?;
    Ok(has_read)
}

/// Returns the report, after comparing it with the loot.
async fn steal(trial: &Trial) -> Result<Value> {
    let newest = &Alphanumeric.sample_string(&mut rand::rng(), VALUE.len());
    trial.run(&format!("kv put newest {newest}"))?;
    trial.run(&format!("backup create {}", trial.target()))?;
    let exposure = trial.run("encryption report")?["exposure"].take();
    trial.nodes[0].kill()?;
    trial.shell("rm -rf loot && cp -a trial/nodes/n1 loot")?;
    let is_newest_plain = finds(trial, "loot", newest)?;
    let has_plaintext = is_newest_plain || finds(trial, "loot", VALUE)? || finds(trial, "loot/data", USER)?;
    // A node that waits for its KMS serves a value that is still in plaintext.
    let has_keys = reads_with_server(trial, newest).await? && !is_newest_plain;
    trial.nodes[0].start()?;
    trial.wait_until_ready().await?;

    ensure!(
        !has_plaintext || (has_cause(&exposure, "Plaintext") && exposure["disk"] != "no-values"),
        "{exposure}"
    );
    ensure!(!has_keys || exposure["disk"] == "everything", "{exposure}");
    ensure!(
        exposure["disk"] != "everything" || has_plaintext || has_keys,
        "the thief has failed: {exposure}"
    );
    let has_backup = finds(trial, "backups", VALUE)? || finds(trial, "backups", USER)?;
    ensure!(exposure["backup"] == if has_backup { "everything" } else { "no-values" }, "{exposure}");
    ensure!(trial.accepts_stolen_node_key()? == has_cause(&exposure, "NodeKey"), "{exposure}");
    Ok(exposure)
}

/// `last` is what the disk reveals after the encryption.
async fn steal_at_each_stage(mut trial: Trial, last: &str) -> Result<()> {
    configure(&trial.bundle("n1"), &[("require-encryption", "")])?;
    trial.start_node()?;
    trial.wait_until_ready().await?;
    trial.run(&format!("kv put secret {VALUE}"))?;
    let user = trial.run(&format!("user add {USER} all=* --access-key"))?;
    steal(&trial).await?;
    ensure!(finds(&trial, "loot", user["secret_access_key"].as_str().context("no secret")?)?);
    for step in ["bootstrap", "enable-storage-envelope", "enable-raft-envelope", "enable"] {
        trial.run(&format!("encryption {step} {YES}"))?;
        let exposure = steal(&trial).await.context(step)?;
        ensure!(step != "enable" || has_cause(&exposure, "OldAccessKey"), "{exposure}");
    }
    let plaintext = trial.run("backup list")?["backups"][0]["id"].take();
    trial.run(&format!("backup delete {} {YES}", plaintext.as_str().context("no backup")?))?;
    trial.run(&format!("user rotate {USER}"))?;
    let exposure = steal(&trial).await?;
    ensure!(exposure["disk"] == last && exposure["backup"] == "no-values", "{exposure}");
    ensure!(
        items(&exposure["causes"])
            .iter()
            .all(|cause| cause["stolen"] == "disk" && cause["name"] != "Plaintext"),
        "{exposure}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: needs root"]
async fn the_report_is_right_for_a_kek_in_a_file() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    steal_at_each_stage(Trial::alone("thief-bundle", "--generate-kek --kek-in bundle")?, "everything")
        .await?;
    let volume = Tmpfs::mount("kek", 1 << 20)?;
    let trial = Trial::alone("thief-volume", &format!("--generate-kek --kek-in {}", volume.dir().display()))?;
    ensure!(!trial.bundle("n1").join("kek").exists());
    fs::copy(trial.path("trial/kek"), volume.dir().join("kek"))?;
    steal_at_each_stage(trial, "unknown").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs key management services"]
async fn the_report_is_right_for_a_kek_in_a_kms() -> Result<()> {
    let servers = KmsServers::start(&[Vault, Gcp]).await?;
    let _slot = test_slots::acquire().await?;
    let volume = Tmpfs::mount("credentials", 1 << 20)?;
    let elsewhere = format!("{}/kms.env", volume.dir().display());
    // The nodes have a secret for Vault, and the identity of their machine for Google Cloud.
    for (service, file, revealed) in
        [(Vault, "kms.env", "everything"), (Vault, &elsewhere, "unknown"), (Gcp, "kms.env", "no-values")]
    {
        let trial = Trial::alone("thief-kms", &format!("--kek {} --no-kek-check", uri(service, KEK)))?;
        write_kms_variables(&trial.bundle("n1").join(file), &servers)?;
        configure(&trial.bundle("n1"), &[("kms-env-file", file)])?;
        steal_at_each_stage(trial, revealed).await?;
    }
    Ok(())
}

/// Moves the KEK away from the data. Returns the report, and whether the old KEK with both disks opens a later write.
async fn steal_after_the_kek_has_moved(label: &str, flags: &[&str]) -> Result<(Value, bool)> {
    let volume = Tmpfs::mount("moved-kek", 1 << 20)?;
    let (old, moved, new) = (volume.dir().join("old"), volume.dir().join("moved"), volume.dir().join("new"));
    let mut trial = Trial::alone(label, "--generate-kek --kek-in bundle")?;
    trial.flags = flags.iter().map(Into::into).collect();
    trial.start_nodes().await?;
    fs::copy(trial.path("trial/kek"), &old)?;
    trial.run(&format!("encryption replace-deks {YES}"))?;
    // The free blocks of the disk can keep all of this.
    let earlier = Loot::take(&trial, &old)?;
    let old_deks = earlier.deks(&old)?;

    fs::copy(&old, &moved)?;
    trial.set_keks(&["n1"], &kek::uri(&moved), "")?;
    fs::remove_file(trial.bundle("n1").join("kek"))?;
    trial.crash_and_restart().await?;
    let exposure = trial.run("encryption report")?["exposure"].take();

    kek::create(&new)?;
    trial.set_keks(&["n1"], &kek::uri(&new), &kek::uri(&moved))?;
    trial.run(&format!("encryption replace-kek {YES}"))?;
    trial.run(&format!("kv put later {VALUE}"))?;
    ensure!(!has_cause(&trial.run("encryption report")?["exposure"], "KekWasBesideData"));
    let today = Loot::take(&trial, &new)?;
    ensure!(today.files_with_wrapped_keys_of(&earlier).is_empty());
    Ok((exposure, !today.files_with(VALUE, &old_deks).is_empty()))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn a_kek_that_was_beside_the_data_is_reported_until_its_deks_are_replaced() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let (exposure, has_read) = steal_after_the_kek_has_moved("thief-moved", &[]).await?;
    ensure!(has_cause(&exposure, "KekWasBesideData") && !has_read, "{exposure}");
    let control =
        steal_after_the_kek_has_moved("thief-forgotten", &["--testing-without=remember-exposed-kek"]);
    let (exposure, has_read) = control.await?;
    ensure!(!has_cause(&exposure, "KekWasBesideData") && has_read, "the rule is not needed");
    Ok(())
}

/// Encrypts a cluster after a backup of its plaintext was interrupted.
async fn encrypt_after_an_interrupted_backup(label: &str, flags: &[&str]) -> Result<Trial> {
    let mut trial = Trial::alone(label, "--generate-kek --kek-in bundle")?;
    configure(&trial.bundle("n1"), &[("require-encryption", "")])?;
    trial.flags = flags.iter().map(Into::into).collect();
    trial.start_node()?;
    trial.wait_until_ready().await?;
    trial.run(&format!("kv put a {VALUE}"))?;
    for number in 0..8 {
        let value = Alphanumeric.sample_string(&mut rand::rng(), 500_000);
        ensure!(trial.operator.run(&format!("kv put bulk{number}"), &value, &[])?.status.success());
    }
    let line = format!("backup create {} --rate 64KiB/s", trial.target());
    let mut command = trial.operator.command(&line, &[]).stdout(Stdio::null()).spawn()?;
    let has_value = async || finds(&trial, "backups", VALUE).unwrap_or(false);
    let written = wait::until_true("a data object", TIMEOUT, has_value).await;
    command.kill()?;
    command.wait()?;
    written?;
    trial.crash_and_restart().await?;
    ensure!(trial.run("backup list")?["unfinished"][0]["state"] == "unfinished");
    trial.run(&format!("encryption enable {YES}"))?;
    trial.run(&format!("backup schedule {} --every 1s", trial.target()))?;
    wait_until_covered(&trial).await?;
    Ok(trial)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn an_interrupted_plaintext_backup_is_reported_until_it_is_deleted() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let trial = encrypt_after_an_interrupted_backup("thief-unfinished", &[]).await?;
    trial.wait_for("encryption report", |report| report["data"]["exposure"]["backup"] == "no-values").await?;
    trial.finish_backups().await?;
    ensure!(!finds(&trial, "backups", VALUE)?);

    let flags = ["--testing-without=delete-abandoned-backups"];
    let trial = encrypt_after_an_interrupted_backup("thief-abandoned", &flags).await?;
    trial.finish_backups().await?;
    let exposure = trial.run("encryption report")?["exposure"].take();
    ensure!(finds(&trial, "backups", VALUE)? && exposure["backup"] == "everything", "{exposure}");
    Ok(())
}

/// The test has neither systemd nor a TPM. It puts the KEK where systemd would.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs root"]
async fn the_report_is_right_for_a_credential_of_systemd() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let memory = Tmpfs::mount("credential", 1 << 20)?;
    let mut trial =
        Trial::alone("thief-systemd", &format!("--generate-kek --kek-in {}", memory.dir().display()))?;
    trial.run("cluster init remote n1=10.0.0.11 --generate-kek")?;
    ensure!(trial.path("remote/nodes/n1/kek.conf").exists() && !trial.path("remote/nodes/n1/kek").exists());
    fs::copy(trial.path("trial/kek"), memory.dir().join("kek"))?;
    trial.start_node()?;
    trial.wait_for("encryption status", |status| status["data"]["stage"] == "fully-encrypted").await?;
    trial.run(&format!("kv put secret {VALUE}"))?;
    trial.nodes[0]
        .change(|config| config.environment.push(("CREDENTIALS_DIRECTORY".to_owned(), memory.dir().into())));
    trial.crash_and_restart().await?;
    let exposure = steal(&trial).await?;
    ensure!(exposure["disk"] == "unknown" && exposure.to_string().contains("TPM"), "{exposure}");
    Ok(())
}
