//! `encryption keys list`, `encryption report` and `support-bundle` on an encrypted cluster.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::Cluster;
use elastickv_tests::wait::TIMEOUT;
use serde_json::Value;

use crate::cluster::admin::{expect, list, succeed, text};
use crate::cluster::common::put;

const KEY: &str = "canary-key-7f3a9b";
const VALUE: &str = "canary-value-55ec01";

pub async fn forecast_shows_dates_for_known_rates(cluster: &Cluster) -> Result<()> {
    let report = succeed(cluster, "encryption keys list --fail-on warn").await?;
    let budgets = report["data"]["budgets"].as_array().context("no budgets")?;
    ensure!(budgets.len() == 6, "expected three budgets for each of two keys: {report}");
    let epochs = budgets.iter().find(|budget| budget["budget"] == "epochs").context("no epochs")?;
    ensure!(epochs["full_at"].is_null() && epochs["unknown_because"].is_string(), "{epochs}");
    let age = budgets.iter().find(|budget| budget["budget"] == "age").context("no age")?;
    ensure!(age["full_at"].is_string() && age["limit"] == "90", "{age}");
    Ok(())
}

pub async fn report_contains_the_encryption_state(cluster: &Cluster) -> Result<()> {
    let scan = cluster.scratch().join("scan.json");
    let scan_report = |canaries: &str| {
        format!(
            r#"{{"kind":"LeakScan","data":{{"directory":"/d","files":"3","bytes":"9","canaries":"7","canaries_found":"{canaries}"}}}}"#
        )
    };
    std::fs::write(&scan, scan_report("0"))?;
    let line = format!("encryption report --leak-scan {}", scan.display());
    let report = succeed(cluster, &line).await?;
    let data = &report["data"];
    ensure!(data["stage"] == "fully-encrypted" && data["members_agree"] == true, "{report}");
    let members = data["members"].as_array().context("no members")?;
    ensure!(members.len() == 3 && members.iter().all(|member| member["attested"] == true), "{report}");
    let kinds: Vec<_> = list(&data["operations"]).iter().map(|operation| text(&operation["kind"])).collect();
    ensure!(kinds == ["enable-storage-envelope", "enable-raft-envelope"], "{kinds:?}");
    let markdown = markdown(cluster, &line).await?;
    for part in [
        "# Encryption of test",
        "## Members",
        "3 of 3 members",
        "## Data encryption keys",
        "## Operations",
        "| none |",
    ] {
        ensure!(markdown.contains(part), "no {part} in\n{markdown}");
    }
    let hash = sha256(&scan)?;
    ensure!(
        markdown.contains(&hash) && data["leak_scans"][0]["sha256"] == hash.as_str(),
        "{hash}\n{markdown}"
    );
    let without_timestamp =
        |text: &str| text.lines().filter(|line| !line.starts_with("| taken")).collect::<Vec<_>>().join("\n");
    ensure!(
        without_timestamp(&markdown) == without_timestamp(&self::markdown(cluster, &line).await?),
        "two reports of the same state differ"
    );
    std::fs::write(&scan, scan_report("2"))?;
    expect(cluster, &line, 9, "EK-2002").await?;
    std::fs::write(&scan, "{}")?;
    expect(cluster, &line, 2, "EK-0004").await?;
    Ok(())
}

async fn markdown(cluster: &Cluster, line: &str) -> Result<String> {
    let mut command = tokio::process::Command::new(elastickv_tests::workspace::admin()?);
    command.args(line.split(' ')).arg(format!("--endpoint={}", cluster.nodes()[0].address));
    Ok(String::from_utf8(command.output().await?.stdout)?)
}

pub async fn support_bundle_contains_no_user_data(cluster: &Cluster) -> Result<()> {
    let leader = cluster.node(cluster.leader(TIMEOUT).await?);
    put(&leader.client(), KEY, VALUE).await?;
    let log = cluster.scratch().join("n1-copy.log");
    let foreign_lines = format!(
        "thread 'main' panicked: {KEY}={VALUE}\n2026-11-01T08:14:03.007Z DEBUG elastickv::rpc: {VALUE}\n\
         2026-11-01T08:14:03.007Z  INFO app: {KEY}={VALUE}\n"
    );
    std::fs::write(&log, leader.process.log() + &foreign_lines)?;
    let out = cluster.scratch().join("bundle.tar.gz");
    let line = format!("support-bundle --out {} --log {}", out.display(), log.display());
    let report = succeed(cluster, &line).await?;
    let mode = std::fs::metadata(&out)?.permissions().mode();
    ensure!(mode & 0o777 == 0o600, "other users can read the bundle");
    expect(cluster, &line, 1, "EK-0011").await?;

    let dir = cluster.scratch().join("bundle");
    unpack(&out, &dir)?;
    let names: Vec<&str> = list(&report["data"]["files"]).iter().map(|file| text(&file["name"])).collect();
    for expected in [
        "status.json",
        "doctor.json",
        "check.json",
        "nodes/n3/metrics.txt",
        "nodes/n3/settings.txt",
        "logs/1-n1-copy.log",
    ] {
        ensure!(names.contains(&expected), "no {expected} in {names:?}");
    }
    let kek = cluster.kek_file().display().to_string();
    let mut bytes = 0;
    for name in names.iter().chain(&["MANIFEST.md"]) {
        let text = std::fs::read_to_string(dir.join(name)).with_context(|| (*name).to_owned())?;
        bytes += text.len();
        for secret in [KEY, VALUE, &kek] {
            ensure!(!text.contains(secret), "{name} contains {secret}");
        }
    }
    ensure!(bytes > 50_000, "the bundle has only {bytes} bytes");
    let manifest = std::fs::read_to_string(dir.join("MANIFEST.md"))?;
    for part in ["lines of", "can still name a KEK", "DEKs, wrapped or not", "nodes/n1/metrics.txt"] {
        ensure!(manifest.contains(part), "no {part} in\n{manifest}");
    }
    check_manifest(&dir, &manifest, names.len())?;
    let bundled_log = std::fs::read_to_string(dir.join("logs/1-n1-copy.log"))?;
    ensure!(bundled_log.lines().count() > 5, "the log lines of the server are missing:\n{bundled_log}");
    let status: Value = serde_json::from_slice(&std::fs::read(dir.join("encryption-status.json"))?)?;
    ensure!(status["ok"] == true && status["data"]["stage"] == "fully-encrypted", "{status}");
    Ok(())
}

/// The SHA-256 of a file, calculated by an independent program.
fn sha256(path: &Path) -> Result<String> {
    let output = Command::new("sha256sum").arg(path).output()?;
    let text = String::from_utf8(output.stdout)?;
    Ok(text.split(' ').next().context("no checksum")?.to_owned())
}

/// Check that the checksums in the manifest match the files, and that they reveal a modified file.
fn check_manifest(dir: &Path, manifest: &str, files: usize) -> Result<()> {
    let (_, table) = manifest.split_once("| file | bytes | sha256 |").context("no table of files")?;
    let rows = table.lines().skip(2).take_while(|line| line.starts_with('|'));
    let rows: Vec<Vec<&str>> = rows.map(|row| row.split('|').map(str::trim).collect()).collect();
    ensure!(rows.len() == files, "{} of {files} files are in\n{manifest}", rows.len());
    let altered = || -> Result<Vec<&str>> {
        let mut altered = Vec::new();
        for row in &rows {
            let [_, name, _, sum, _] = row[..] else { anyhow::bail!("invalid row {row:?}") };
            if sha256(&dir.join(name))? != sum {
                altered.push(name);
            }
        }
        Ok(altered)
    };
    ensure!(altered()?.is_empty(), "wrong checksums: {:?}", altered()?);
    let file = dir.join("keys.json");
    let text = std::fs::read_to_string(&file)?;
    std::fs::write(&file, text.replacen("active", "retired", 1))?;
    ensure!(altered()? == ["keys.json"], "expected only keys.json to differ: {:?}", altered()?);
    Ok(std::fs::write(&file, text)?)
}

pub fn unpack(archive: &Path, dir: &Path) -> Result<()> {
    let content = flate2::read::GzDecoder::new(std::fs::File::open(archive)?);
    Ok(tar::Archive::new(content).unpack(dir)?)
}
