//! This build reads the data directory and the backup of every release, and its own.
//!
//! Messages expire, and the cluster replaces old keys. The nodes therefore run with the clock of a fixed day.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use super::{Promises, RELEASES, check_promises, path, sample_data};
use crate::artifacts::setup::{Account, Trial, YES};

const WRITTEN_AT: &str = "2026-12-01T12:00:00Z";
const READ_AT: &str = "2026-12-01T13:00:00Z";
/// A data directory contains the address of its node. No other test uses this port.
const PORT: u16 = 14_990;
/// The first set is in snapshots, in the stores and in a full backup. The second is in the logs and in increments.
const SETS: [&str; 2] = ["first", "second"];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: slow"]
async fn the_data_and_the_backups_of_all_releases_can_be_read() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    // This socket keeps a concurrent run of this test away from the port.
    let _lock =
        wait::until("the port", TIMEOUT, async || Ok(TcpListener::bind(("127.0.0.1", PORT + 1))?)).await?;
    let version = env!("CARGO_PKG_VERSION");
    let scratch = tempfile::tempdir()?;
    let mut archives = Vec::from_iter(RELEASES.map(|release| (release, path(&format!("{release}.tar.gz")))));
    if version.ends_with("-dev") {
        archives.push((version, scratch.path().join("sample.tar.gz")));
    } else {
        ensure!(RELEASES.contains(&version), "add this version to RELEASES, and set UPDATE_GOLDEN=1");
    }
    let may_record = version.ends_with("-dev") || std::env::var_os("UPDATE_GOLDEN").is_some();
    for (release, archive) in archives {
        if release == version && may_record && !archive.exists() {
            record(&archive).await?;
        }
        start_from(&archive).await.with_context(|| format!("the data directory of {release}"))?;
        restore_from(&archive).await.with_context(|| format!("the backup of {release}"))?;
    }
    Ok(())
}

/// A cluster of one node, whose KEK is the file `kek` in the home of the operator.
struct SampleCluster {
    trial: Trial,
    clock_offset: SignedDuration,
}

impl SampleCluster {
    fn new(time: &str, add_files: impl FnOnce(&Trial) -> Result<()>) -> Result<Self> {
        let mut trial = Trial::new("compatibility")?;
        add_files(&trial)?;
        let home = trial.operator.home().display().to_string();
        let clock_offset = time.parse::<Timestamp>()?.duration_since(Timestamp::now());
        fs::write(format!("{home}/clock"), clock_offset.as_millis().to_string())?;
        trial.flags.push(format!("--testing-wall-offset-file={home}/clock").into());
        trial.port = PORT;
        trial.run(&trial.init_line_with("trial", 1, &format!("--kek file:{home}/kek")))?;
        Ok(Self { trial, clock_offset })
    }

    fn unpack(archive: &Path) -> Result<Self> {
        let mut archive = tar::Archive::new(GzDecoder::new(File::open(archive)?));
        Self::new(READ_AT, |trial| Ok(archive.unpack(trial.operator.home())?))
    }

    fn account(&self, name: &str) -> Result<Account> {
        let user: Value =
            serde_json::from_slice(&fs::read(self.trial.operator.home().join(format!("{name}.json")))?)?;
        let mut account = self.trial.account(&user)?;
        account.access_key.clock_offset = self.clock_offset;
        Ok(account)
    }

    /// Returns the account of the owner.
    async fn check(&self) -> Result<Account> {
        let owner = self.account("owner")?;
        wait::until("the node to load its users", TIMEOUT, || owner.redis(0)).await?;
        for set in SETS {
            sample_data::check(&owner, set).await.with_context(|| format!("the {set} set"))?;
        }
        sample_data::check_huge_object(&owner, SETS[0]).await?;
        let mut reader = self.account("reader")?.s3(0);
        reader.run("GET /first/small", "").await?;
        reader.call("GET /second/small", &[], "").await?.expect_error("AccessDenied")?;
        Ok(owner)
    }
}

async fn record(archive: &Path) -> Result<()> {
    let mut cluster = SampleCluster::new(WRITTEN_AT, |trial| trial.run("kms generate kek").map(drop))?;
    cluster.trial.start_nodes().await?;
    let trial = &cluster.trial;
    let home = trial.operator.home();
    for (name, grants) in [("owner", "all=* monitor operate"), ("reader", "read=bucket:first")] {
        fs::write(home.join(format!("{name}.json")), trial.add_user(name, grants)?.to_string())?;
    }
    trial.run(&format!("cluster rebalance --replicas 1 {YES}"))?;
    trial.create_data_group()?;
    let owner = cluster.account("owner")?;
    sample_data::write(&owner, SETS[0]).await?;
    sample_data::write_huge_object(&owner, SETS[0]).await?;
    trial.run(&format!("encryption rotate-dek --purpose storage {YES}"))?;
    trial.run("cluster snapshot --all --purge")?;
    trial.run(&format!("backup schedule file://{}/backups --every 1s", home.display()))?;
    trial.wait_for("backup list", |list| list["data"]["windows"][0].is_object()).await?;
    sample_data::write(&owner, SETS[1]).await?;
    trial.finish_backups().await?;
    trial.nodes[0].kill()?;

    let mut files = tar::Builder::new(GzEncoder::new(File::create(archive)?, Compression::best()));
    files.append_dir_all("data", trial.node_dir(1).join("data"))?;
    files.append_dir_all("backups", home.join("backups"))?;
    for name in ["kek", "owner.json", "reader.json"] {
        files.append_path_with_name(home.join(name), name)?;
    }
    files.into_inner()?.finish()?;
    Ok(())
}

async fn start_from(archive: &Path) -> Result<()> {
    let mut cluster = SampleCluster::unpack(archive)?;
    let trial = &mut cluster.trial;
    fs::rename(trial.operator.home().join("data"), trial.node_dir(1).join("data"))?;
    trial.flags.push("--slow-request=1us".into());
    trial.start_nodes().await?;
    trial.run("cluster wait --for ready")?;
    ensure!(trial.run("range show --key z")?["range"]["group_id"].as_str().is_some_and(|group| group != "1"));
    let owner = cluster.check().await?;
    for set in SETS {
        sample_data::check_stream(&owner, set).await?;
    }
    // A node could hide an unreadable file by rebuilding it from its other files.
    let log = cluster.trial.nodes[0].log();
    ensure!(!["ERROR", "damaged", "aside"].iter().any(|word| log.contains(word)), "{log}");
    sample_data::write(&owner, "third").await?;
    // Some metrics exist only after these commands, or after a slow request.
    cluster.trial.run("quota set bucket:third 1GiB")?;
    cluster.trial.run("encryption status --verify")?;
    wait::until("the measurements of the background workers", TIMEOUT, async || {
        check_promises("metrics.txt", &metrics(&owner.http(0, "/metrics").await?.body))
    })
    .await
}

async fn restore_from(archive: &Path) -> Result<()> {
    let mut cluster = SampleCluster::unpack(archive)?;
    cluster.trial.start_nodes().await?;
    cluster.trial.run(&format!("backup restore backups {YES}"))?;
    cluster.check().await.map(drop)
}

/// The names and the types of the metrics.
fn metrics(page: &str) -> Promises {
    page.lines().filter_map(|line| line.strip_prefix("# TYPE ")).map(str::to_owned).collect()
}
