//! The data directory and the backup of the withdrawn 0.1.0 are refused by name, and stay as they are.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use elastickv_tests::test_slots;
use elastickv_tests::wait::TIMEOUT;
use flate2::read::GzDecoder;

use super::path;
use crate::artifacts::setup::{Trial, YES};
use crate::keys::common::{EXIT_START_REFUSED, logged_error};

const NAME: &str = "0.1.0";
const BACKUP_ID: &str = "20261201T120007.650Z-d82b2ca7";

/// The mode and the content of everything in a directory, and of the directory itself.
fn contents(path: &Path) -> Result<BTreeMap<PathBuf, (u32, Vec<u8>)>> {
    let bytes = if path.is_dir() { Vec::new() } else { fs::read(path)? };
    let mut found = BTreeMap::from([(path.to_owned(), (path.metadata()?.mode(), bytes))]);
    for entry in fs::read_dir(path).into_iter().flatten() {
        found.extend(contents(&entry?.path())?);
    }
    Ok(found)
}

fn unpack() -> Result<Trial> {
    let trial = Trial::new("withdrawn")?;
    let home = trial.operator.home();
    tar::Archive::new(GzDecoder::new(File::open(path("withdrawn.tar.gz"))?)).unpack(home)?;
    trial.run(&trial.init_line_with("trial", 1, &format!("--kek file:{}/kek", home.display())))?;
    Ok(trial)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_of_an_earlier_build_is_refused_and_untouched() -> Result<()> {
    let mut trial = unpack()?;
    let dir = trial.node_dir(1).join("data");
    fs::rename(trial.operator.home().join("data"), &dir)?;
    // A start would create the lock, and restrict the mode.
    fs::remove_file(dir.join("LOCK"))?;
    fs::set_permissions(&dir, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    let before = contents(&dir)?;

    trial.start_node()?;
    ensure!(trial.nodes[0].wait_for_exit(TIMEOUT).await?.code() == Some(EXIT_START_REFUSED));
    let error = logged_error(&trial.nodes[0])?;
    ensure!(error.starts_with("DataDirFormat") && error.contains(NAME), "{error}");
    for command in ["doctor", "encryption resync-sidecar"] {
        trial.expect_failure(&format!("{command} --data-dir {}", dir.display()), "OtherBuild", NAME)?;
    }
    fs::write(trial.operator.home().join("canaries"), "text:a value that is long enough")?;
    // Without a KEK, the search reads only raw bytes, which works for any format.
    let kek = trial.operator.home().join("kek").display().to_string();
    let scan =
        format!("encryption scan --data-dir {} --canary-file canaries --kek file:{kek}", dir.display());
    trial.expect_failure(&scan, "was written by", NAME)?;
    let (has_passed, text) = trial.check_config()?;
    ensure!(!has_passed && text.contains("DataDirFormat"), "{text}");
    ensure!(contents(&dir)? == before, "the directory has changed");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_backup_of_an_earlier_build_is_refused_and_untouched() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let mut trial = unpack()?;
    let dir = trial.operator.home().join("backups");
    let before = contents(&dir)?;
    let kek = trial.operator.home().join("kek").display().to_string();
    trial.start_nodes().await?;
    for target in ["backups".to_owned(), format!("file://{}", dir.display())] {
        for line in [
            format!("backup verify {target} --kek file:{kek}"),
            format!("backup drill {target} --kek file:{kek} --server {}", trial.server.display()),
            format!("backup restore {target} {YES}"),
            format!("backup create {target}"),
            format!("backup delete {BACKUP_ID} --from {target} {YES}"),
        ] {
            trial.expect_failure(&line, "OtherBuild", NAME)?;
        }
    }
    ensure!(trial.operator.run_json("backup list backups")?["data"]["backups"][0]["state"] == "other-build");
    // Its retention could otherwise delete the backup.
    trial.expect_failure(&format!("backup schedule file://{}", dir.display()), "OtherBuild", NAME)?;
    ensure!(contents(&dir)? == before, "the target has changed");
    Ok(())
}
