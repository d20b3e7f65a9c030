//! A node that refuses to start reports a specific error and writes nothing. Its checks run in a fixed order.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use elastickv_keyring::LoadMark;
use elastickv_sys::failpoints::Failpoint;
use elastickv_tests::cluster::{Cluster, ClusterConfig, kek};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_types::{LoadToken, LocalEpoch, LogIndex};

use crate::keys::common::{
    ENCRYPTION_FLAGS, EXIT_START_REFUSED, put, refused_start, replace_flags, set_keks, start_and_settle, stop,
};
use crate::keys::data_directory::{DataDirectory, RAFT, STORAGE, key};

const NODE: NodeIndex = NodeIndex(0);

async fn cluster_with_keys(label: &str) -> Result<(Cluster, DataDirectory)> {
    let cluster = ClusterConfig::on_tmpfs(label).nodes(1).encrypted().with_fault_points().start().await?;
    for number in 0..5 {
        put(&cluster, &format!("key-{number}"), "value").await?;
    }
    stop(&cluster, NODE).await?;
    let directory = DataDirectory::of(&cluster.nodes()[0]);
    directory.add_keys(&cluster.kek_file()).await?;
    Ok((cluster, directory))
}

fn set_encryption_flags(cluster: &Cluster, flags: Vec<OsString>) {
    replace_flags(&cluster.nodes()[0].process, ENCRYPTION_FLAGS, flags);
}

/// Start the node, which must refuse with this error and leave all files unchanged.
async fn check_refused(cluster: &Cluster, name: &str) -> Result<String> {
    let node = &cluster.nodes()[0];
    let directory = DataDirectory::of(node);
    let read_files = || [directory.sidecar_path(), directory.log_mark_path()].map(|path| fs::read(path).ok());
    node.remove_copies()?;
    let before = read_files();
    let error = refused_start(&node.process, EXIT_START_REFUSED, name).await?;
    ensure!(error.contains(" · "), "the error contains no next step: {error}");
    ensure!(read_files() == before, "{name}: a rejected start modified a file");
    Ok(error)
}

/// Start a node that has all problems, and fix them one at a time. The errors must report the problems in a fixed
/// order.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn startup_checks_run_in_a_fixed_order() -> Result<()> {
    let (cluster, directory) = cluster_with_keys("refusal-order").await?;
    let good = directory.sidecar()?;
    let missing = PathBuf::from("/nowhere/kek.bin");
    let other = cluster.scratch().join("other.bin");
    kek::create(&other)?;
    let mut bad = good.clone();
    bad.keys.values_mut().for_each(|key| key.epoch = LocalEpoch::new(0xFFFE));
    bad.load = LoadMark::Settled { token: LoadToken::new(good.load.token().get() ^ 1) };
    bad.applied = LogIndex::new(1);
    fs::remove_file(directory.sidecar_path())?;

    for (flags, error) in [
        (vec![format!("--kek={}", kek::uri(&missing)).into()], "EncryptionFlags"),
        (kek::arguments(&missing), "KekUnusable"),
        (Vec::new(), "EncryptionNotEnabled"),
        (vec!["--encryption-enabled".into()], "KekMissing"),
        (kek::arguments(&other), "SidecarMissing"),
    ] {
        set_encryption_flags(&cluster, flags);
        check_refused(&cluster, error).await?;
    }
    fs::write(directory.sidecar_path(), b"{}")?;
    check_refused(&cluster, "SidecarDamaged").await?;
    directory.write_sidecar(bad)?;
    let line = check_refused(&cluster, "KekMismatch").await?;
    ensure!(line.contains(&STORAGE.to_string()) && !line.contains(&RAFT.to_string()), "{line}");
    set_encryption_flags(&cluster, kek::arguments(&cluster.kek_file()));
    check_refused(&cluster, "LocalEpochExhausted").await?;
    let mut sidecar = directory.sidecar()?;
    for (id, entry) in &mut sidecar.keys {
        entry.epoch = good.keys[id].epoch;
    }
    directory.write_sidecar(sidecar.clone())?;
    check_refused(&cluster, "DataDirRolledBack").await?;
    sidecar.load = good.load;
    directory.write_sidecar(sidecar.clone())?;
    check_refused(&cluster, "SidecarBehindRaftLog").await?;
    let doctor = format!("doctor --data-dir {}", cluster.nodes()[0].data_dir.display());
    let mut operator = Operator::at(&cluster.scratch().join("operator"))?;
    operator.add_placeholder(cluster.scratch().display(), "/var/lib/elastickv");
    operator.expect_error("EK-1401", &doctor, 9)?;
    // A repair would use an epoch of the node, so it gets a copy.
    let copy = cluster.scratch().join("copy");
    elastickv_tests::process::run(
        std::process::Command::new("cp").arg("-a").args([&cluster.nodes()[0].data_dir, &copy]),
    )?;
    operator.advice("EK-1401").printed_by(&format!("doctor --data-dir {}", copy.display())).resolves();
    directory.write_sidecar(good)?;
    let original = fs::read_to_string(directory.sidecar_path())?;
    let newer_version = original.replacen("\"version\": 1,", "\"version\": 9,", 1);
    ensure!(newer_version != original, "{original}");
    fs::write(directory.sidecar_path(), newer_version)?;
    operator.expect_error("EK-1407", &doctor, 9)?;
    fs::write(directory.sidecar_path(), original)?;
    operator.compare_with_golden()?;
    start_and_settle(&cluster, NODE).await?;
    ensure!(directory.epochs()? == [1, 1], "rejected starts have used epochs: {:?}", directory.epochs()?);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn restored_parts_of_a_directory_are_rejected() -> Result<()> {
    let (cluster, directory) = cluster_with_keys("put-back").await?;
    let parts = [directory.sidecar_path(), directory.log_mark_path()];
    let older = parts.each_ref().map(fs::read);
    start_and_settle(&cluster, NODE).await?;
    stop(&cluster, NODE).await?;
    for (path, older) in parts.iter().zip(older) {
        let newer = fs::read(path)?;
        fs::write(path, older?)?;
        check_refused(&cluster, "DataDirRolledBack").await?;
        fs::write(path, newer)?;
    }
    let original = fs::read_to_string(directory.sidecar_path())?;
    fs::write(directory.sidecar_path(), original.replace("\"n1\"", "\"n2\""))?;
    let line = check_refused(&cluster, "SidecarDamaged").await?;
    ensure!(line.contains("keys.json"), "{line}");
    fs::write(directory.sidecar_path(), original)?;
    start_and_settle(&cluster, NODE).await?;
    cluster.finish().await
}

/// A lost store is rebuilt from the log, and the sidecar remains valid.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_lost_store_is_rebuilt_and_the_node_still_requires_the_encryption_flags() -> Result<()> {
    let (cluster, directory) = cluster_with_keys("store-gone").await?;
    cluster.nodes()[0].remove_state()?;
    set_encryption_flags(&cluster, Vec::new());
    let line = check_refused(&cluster, "EncryptionNotEnabled").await?;
    ensure!(line.contains("keys.json"), "{line}");
    set_keks(&cluster, &cluster.kek_file(), None);
    start_and_settle(&cluster, NODE).await?;
    ensure!(directory.epochs()? == [1, 1]);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_node_with_exhausted_epochs_starts_only_with_the_override_flag() -> Result<()> {
    let (cluster, directory) = cluster_with_keys("exhausted").await?;
    let mut sidecar = directory.sidecar()?;
    sidecar.keys.get_mut(&key(STORAGE)).context("the sidecar has no storage key")?.epoch =
        LocalEpoch::new(0xFFFE);
    directory.write_sidecar(sidecar)?;
    let line = check_refused(&cluster, "LocalEpochExhausted").await?;
    ensure!(line.contains(&STORAGE.to_string()), "{line}");
    let mut accepting = kek::arguments(&cluster.kek_file());
    accepting.push("--accept-exhausted-epoch".into());
    set_encryption_flags(&cluster, accepting);
    // Pause the automatic rotation of the exhausted key, to see the state before the rotation.
    let (points, begin) = (&cluster.nodes()[0].fault_points, Failpoint::BeginDue.name());
    points.pause_at(begin, 1)?;
    start_and_settle(&cluster, NODE).await?;
    ensure!(directory.epochs()? == [0xFFFF, 1], "{:?}", directory.epochs()?);
    let mut operator = Operator::of(&cluster)?;
    operator.expect_error("EK-1306", "encryption status", 0)?;
    operator.compare_with_golden()?;
    points.release(begin)?;
    wait::until("the exhausted key to be replaced", TIMEOUT, || async {
        let active = directory.sidecar()?.active.storage;
        ensure!(active != key(STORAGE), "the exhausted key is still active");
        Ok(())
    })
    .await?;
    let history = operator.run_json("encryption history")?;
    let newest = &history["data"]["operations"][0];
    ensure!(newest["actor"] == "elastickv" && newest["kind"] == "rotate-dek", "{newest}");
    cluster.finish().await
}

/// The node uses the previous KEK as long as any key is still wrapped with that KEK.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn the_previous_kek_unwraps_older_keys() -> Result<()> {
    let (cluster, _directory) = cluster_with_keys("previous-kek").await?;
    let newer = cluster.scratch().join("newer.bin");
    kek::create(&newer)?;
    set_keks(&cluster, &newer, Some(&cluster.kek_file()));
    start_and_settle(&cluster, NODE).await?;
    put(&cluster, "key", "value").await?;
    let mut operator = Operator::of(&cluster)?;
    operator.run_successfully("encryption rewrap-deks")?;
    operator.expect_error("EK-1509", "encryption status", 0)?;
    operator.advice("EK-1509").resolves_soon().await;
    operator.compare_with_golden()?;
    cluster.finish().await
}
