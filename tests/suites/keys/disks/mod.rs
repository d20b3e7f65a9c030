//! Tests data directories that were restored from an old copy, duplicated or emptied. The change can affect the whole
//! directory or only a part. The node must refuse to start with a specific error, before it changes anything in the
//! directory.

use std::collections::BTreeMap;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use elastickv_engine::{Direction, Engine, KeyRange, LsmEngine, LsmOptions};
use elastickv_log::{Log, LogOptions};
use elastickv_sys::files::{SharedFiles, SystemFiles};
use elastickv_tests::cluster::{Cluster, ClusterConfig, kek};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::process::{Process, ProcessConfig, describe_exit};
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::{nonces, ports};
use elastickv_types::{GroupId, LogIndex};

use crate::keys::common::{
    ENCRYPTION_FLAGS, EXIT_START_REFUSED, any_follower, check_value, encrypt, log_since_start, logged_error,
    put, refused_start, replace_flags, set_keks, start_and_settle, stop,
};
use crate::keys::data_directory::DataDirectory;

mod parts;

const EXIT_NOT_ADMITTED: i32 = 5;

/// A cluster with encrypted rows and log entries. All nonces have the same salt, so a reused epoch repeats nonces.
async fn encrypted_cluster(label: &str) -> Result<Cluster> {
    start(ClusterConfig::on_tmpfs(label)).await
}

async fn start(config: ClusterConfig) -> Result<Cluster> {
    let cluster = config.encrypted().setting("testing-without", "fresh-salts").start().await?;
    encrypt(&cluster).await?;
    put(&cluster, "encrypted", "value").await?;
    Ok(cluster)
}

pub(super) fn copy(from: &Path, to: &Path) -> Result<()> {
    if to.exists() {
        fs::remove_dir_all(to)?;
    }
    let copied = Command::new("cp").arg("-a").arg(from).arg(to).status()?;
    ensure!(copied.success(), "cannot copy the directory");
    Ok(())
}

const STORE: &str = "groups/1/state";
const NEW_STORE: &str = "groups/1/state.new";
const LOG: &str = "groups/1/log";

fn hash_of(what: &(impl Hash + ?Sized)) -> u64 {
    let mut hasher = DefaultHasher::new();
    what.hash(&mut hasher);
    hasher.finish()
}

/// Returns hashes of the content of a data directory. They cover the store's key-value pairs, the log's vote and
/// entries, and all other files. The files of the store and the log are not hashed directly, because crash recovery can
/// change their bytes.
fn contents(dir: &Path) -> Result<BTreeMap<PathBuf, u64>> {
    let scratch = tempfile::tempdir_in(dir.parent().context("no parent")?)?;
    let copied = scratch.path().join("copy");
    copy(dir, &copied)?;
    let files = kek::files_of(&copied)?;
    let mut found = pairs(files.clone(), &copied.join(STORE))?;
    found.extend(pairs(files.clone(), &copied.join(NEW_STORE))?);
    found.extend(entries(files, &copied.join(LOG))?);
    add_files(dir, &[STORE, NEW_STORE, LOG].map(|part| dir.join(part)), &mut found)?;
    Ok(found)
}

fn add_files(dir: &Path, except: &[PathBuf], found: &mut BTreeMap<PathBuf, u64>) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if except.contains(&path) {
            continue;
        }
        if path.is_dir() {
            add_files(&path, except, found)?;
        } else {
            let bytes = fs::read(&path)?;
            found.insert(path, hash_of(&bytes));
        }
    }
    Ok(())
}

fn entries(files: SharedFiles, log: &Path) -> Result<BTreeMap<PathBuf, u64>> {
    let log = Log::open(files, log, GroupId::CONTROL, LogOptions::default())?;
    let mut found = BTreeMap::from([(format!("{LOG} vote").into(), hash_of(&format!("{:?}", log.vote())))]);
    let end = log.last_id().map_or(LogIndex::default(), |id| id.index.next());
    for entry in log.read(log.first_index(), end, usize::MAX)? {
        found.insert(format!("{LOG} {}", entry.id).into(), hash_of(&entry.payload[..]));
    }
    Ok(found)
}

fn pairs(files: SharedFiles, state: &Path) -> Result<BTreeMap<PathBuf, u64>> {
    let mut found = BTreeMap::new();
    if !state.exists() {
        return Ok(found);
    }
    let engine = LsmEngine::open(state, LsmOptions { files, ..LsmOptions::default() })?;
    let view = engine.view()?;
    for keyspace in engine.keyspaces()? {
        for pair in view.range(&keyspace, KeyRange::ALL, Direction::Forward)? {
            let (key, value) = pair?;
            let name = format!("{STORE} {keyspace} {}", hex::encode(&key));
            found.insert(name.into(), hash_of(&value[..]));
        }
    }
    Ok(found)
}

/// Check that the node refuses to start and does not change the directory.
async fn check_start_refused(
    process: &Process,
    dir: &Path,
    code: i32,
    name: &str,
    reason: &str,
) -> Result<()> {
    let before = contents(dir)?;
    let error = refused_start(process, code, name).await?;
    ensure!(error.contains(reason), "{error}");
    ensure!(error.contains(" · "), "the error contains no next step: {error}");
    let log = log_since_start(process);
    ensure!(!log.contains("serving"), "the node served before it was rejected\n{log}");
    let after = contents(dir)?;
    let changed = before.keys().chain(after.keys()).find(|path| before.get(*path) != after.get(*path));
    ensure!(changed.is_none(), "{name}: a rejected start modified {changed:?}");
    Ok(())
}

async fn check_not_admitted(cluster: &Cluster, index: NodeIndex, reason: &str) -> Result<()> {
    let node = cluster.node(index);
    check_start_refused(&node.process, &node.data_dir, EXIT_NOT_ADMITTED, "DataDirRolledBack", reason).await
}

/// An earlier and a current copy of a member's data directory.
struct DataDirCopies {
    index: NodeIndex,
    earlier: PathBuf,
    later: PathBuf,
}

impl DataDirCopies {
    fn save_earlier(&self, cluster: &Cluster) -> Result<()> {
        copy(&cluster.node(self.index).data_dir, &self.earlier)
    }

    /// Save the current data directory, and then replace it with the earlier copy.
    fn restore_earlier(&self, cluster: &Cluster) -> Result<()> {
        let data_dir = &cluster.node(self.index).data_dir;
        copy(data_dir, &self.later)?;
        copy(&self.earlier, data_dir)
    }

    fn undo(&self, cluster: &Cluster) -> Result<()> {
        copy(&self.later, &cluster.node(self.index).data_dir)
    }
}

/// Stop a follower, copy its data directory, and start the follower again.
async fn restart_after_copy(cluster: &Cluster) -> Result<DataDirCopies> {
    let (earlier, later) = (cluster.scratch().join("earlier"), cluster.scratch().join("later"));
    let copies = DataDirCopies { index: any_follower(cluster).await?, earlier, later };
    stop(cluster, copies.index).await?;
    copies.save_earlier(cluster)?;
    start_and_settle(cluster, copies.index).await?;
    Ok(copies)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_restored_directory_is_rejected_and_the_node_can_join_under_a_new_name() -> Result<()> {
    let mut cluster = encrypted_cluster("whole-put-back").await?;
    let copies = restart_after_copy(&cluster).await?;
    let (index, others) = (copies.index, cluster.others(copies.index));
    stop(&cluster, index).await?;
    copies.restore_earlier(&cluster)?;
    check_not_admitted(&cluster, index, "LocalEpochRollback").await?;

    // Repeat the check with a new leader, which has never received an acknowledgement from this member.
    let leader = cluster.leader_among(&others, TIMEOUT).await?;
    cluster.kill(&[leader])?;
    cluster.start(leader)?;
    cluster.leader_among(&others, TIMEOUT).await?;
    check_not_admitted(&cluster, index, "LocalEpochRollback").await?;

    // Copy the directory while the node runs, and restore this copy before the node starts again.
    copies.undo(&cluster)?;
    start_and_settle(&cluster, index).await?;
    let node = cluster.node(index);
    node.process.suspend()?;
    copies.save_earlier(&cluster)?;
    node.process.resume()?;
    for number in 0..20 {
        put(&cluster, &format!("acknowledged-{number}"), "value").await?;
    }
    cluster.settle(TIMEOUT).await?;
    cluster.kill(&[index])?;
    copies.restore_earlier(&cluster)?;
    check_not_admitted(&cluster, index, "acknowledged index").await?;

    // Follow the advice in the error message.
    cluster.remove(&others, index).await?;
    fs::remove_dir_all(&cluster.node(index).data_dir)?;
    let new_member = cluster.add_joining_node().await?;
    cluster.start(new_member)?;
    cluster.add_learner(&others, new_member).await?;
    cluster.promote(&others, new_member).await?;
    cluster.kill(&others[..1])?;
    put(&cluster, "with the new one", "value").await?;
    check_value(&cluster, "acknowledged-19", "value").await?;
    start_and_settle(&cluster, others[0]).await?;
    cluster.check_digests().await?;
    cluster.finish().await
}

/// A member starts with an old copy of its directory, while only a lagging follower is running. The follower must
/// reject this member. Otherwise, the two would form a majority that has lost acknowledged writes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_lagging_follower_rejects_a_restored_directory() -> Result<()> {
    let cluster = encrypted_cluster("put-back-lagging").await?;
    let copies = restart_after_copy(&cluster).await?;
    let index = copies.index;
    let leader = cluster.leader(TIMEOUT).await?;
    let lagging =
        cluster.others(index).into_iter().find(|other| *other != leader).context("no third node")?;
    cluster.kill(&[lagging])?;
    for number in 0..20 {
        put(&cluster, &format!("acknowledged-{number}"), "value").await?;
    }
    cluster.kill(&[leader, index])?;
    copies.restore_earlier(&cluster)?;
    cluster.start(lagging)?;
    cluster.wait_for_answer(lagging, TIMEOUT).await?;
    check_not_admitted(&cluster, index, "LocalEpochRollback").await?;
    copies.undo(&cluster)?;
    cluster.start(index)?;
    check_value(&cluster, "acknowledged-19", "value").await?;
    start_and_settle(&cluster, leader).await?;
    cluster.check_digests().await?;
    cluster.finish().await
}

/// If a member and its copy run at the same time, the copy is rejected.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_copied_directory_at_another_address_is_rejected() -> Result<()> {
    let cluster = encrypted_cluster("copied").await?;
    let index = any_follower(&cluster).await?;
    let node = cluster.node(index);
    stop(&cluster, index).await?;
    let dir = cluster.scratch().join("copy");
    copy(&node.data_dir, &dir)?;
    start_and_settle(&cluster, index).await?;
    let clone =
        Process::new(ProcessConfig { log: cluster.scratch().join("copy.log"), ..node.process.config() });
    let flag = |name: &str, value: String| format!("--{name}={value}").into();
    let address = ports::free()?.to_string();
    let flags = vec![
        flag("data-dir", dir.display().to_string()),
        flag("listen", address.clone()),
        flag("advertise", address),
        flag("http-listen", ports::free()?.to_string()),
        // The copy gets its own nonce file, which is checked together with the other nonce files. In a shared file, the
        // two processes would overwrite each other's records.
        flag("testing-nonces-file", dir.with_extension(nonces::SUFFIX).display().to_string()),
    ];
    let replaced =
        ["--data-dir=", "--listen=", "--advertise=", "--http-listen=", "--bootstrap", "--testing-nonces"];
    replace_flags(&clone, &replaced, flags);
    check_start_refused(&clone, &dir, EXIT_NOT_ADMITTED, "DataDirRolledBack", "").await?;
    node.process.suspend()?;
    copy(&node.data_dir, &dir)?;
    node.process.resume()?;
    check_start_refused(&clone, &dir, EXIT_NOT_ADMITTED, "DataDirRolledBack", "OtherLoadRuns").await?;
    cluster.settle(TIMEOUT).await?;
    cluster.check_digests().await?;
    cluster.finish().await
}

/// Check that the rejected node has left no keys, log entries or votes in the directory.
fn check_unused(dir: &Path) -> Result<()> {
    ensure!(!dir.join("encryption/keys.json").exists(), "the directory contains a sidecar");
    let log = Log::open(SystemFiles::shared(), &dir.join(LOG), GroupId::CONTROL, LogOptions::default())?;
    ensure!(log.vote().is_none() && log.last_id().is_none(), "{:?}, {:?}", log.vote(), log.last_id());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn an_emptied_directory_cannot_use_the_name_of_a_member() -> Result<()> {
    let cluster = encrypted_cluster("emptied").await?;
    let leader = cluster.leader(TIMEOUT).await?;
    // The node that created the cluster has an additional check. It asks the other members, and so it can detect that
    // its directory was emptied.
    let founder = cluster.node_indexes()[0];
    let other = cluster.others(founder).into_iter().find(|index| *index != leader).context("no follower")?;
    for (index, names) in
        [(other, ["DataDirRolledBack"].as_slice()), (founder, &["WrongNode", "DataDirRolledBack"])]
    {
        let node = cluster.node(index);
        stop(&cluster, index).await?;
        let saved = cluster.scratch().join("kept");
        copy(&node.data_dir, &saved)?;
        fs::remove_dir_all(&node.data_dir)?;
        cluster.start(index)?;
        let status = node.process.wait_for_exit(TIMEOUT).await?;
        let line = logged_error(&node.process)?;
        ensure!(status.code() == Some(EXIT_START_REFUSED), "{}: {line}", describe_exit(status));
        let named = names.iter().any(|name| line.starts_with(&format!("{name}: ")));
        ensure!(named && line.contains("under a new name"), "{line}");
        check_unused(&node.data_dir)?;
        copy(&saved, &node.data_dir)?;
        start_and_settle(&cluster, index).await?;
    }
    check_value(&cluster, "encrypted", "value").await?;
    cluster.check_digests().await?;
    cluster.finish().await
}

/// The sidecar is old, lost or from another node. If the sidecar is lost, the node must notice the loss, because its
/// store and its log contain keys.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn an_old_lost_or_foreign_sidecar_is_rejected() -> Result<()> {
    check_sidecar_refusals(encrypted_cluster("sidecar").await?, ["the files of this node are encrypted"; 3])
        .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn without_encrypted_files_their_content_shows_that_a_sidecar_is_missing() -> Result<()> {
    let evidence =
        ["the store shows", "the log contains entries of a cluster with keys", "the last snapshot shows"];
    check_sidecar_refusals(
        start(ClusterConfig::on_tmpfs("sidecar-plain").with_plain_files()).await?,
        evidence,
    )
    .await
}

async fn check_sidecar_refusals(cluster: Cluster, [in_store, in_log, in_snapshot]: [&str; 3]) -> Result<()> {
    let copies = restart_after_copy(&cluster).await?;
    let index = copies.index;
    let (node, directory) = (cluster.node(index), DataDirectory::of(cluster.node(index)));
    let (dir, sidecar) = (&node.data_dir, directory.sidecar_path());
    stop(&cluster, index).await?;
    let newest = fs::read(&sidecar)?;
    let relative = sidecar.strip_prefix(dir)?;
    let foreign = cluster.node(cluster.others(index)[0]).data_dir.join(relative);
    let check_refused = async |name: &str, reason: &str| {
        node.remove_copies()?;
        check_start_refused(&node.process, dir, EXIT_START_REFUSED, name, reason).await
    };
    fs::copy(copies.earlier.join(relative), &sidecar)?;
    check_refused("DataDirRolledBack", "the sidecar names another start").await?;
    fs::copy(foreign, &sidecar)?;
    check_refused("SidecarForeign", "").await?;
    fs::remove_file(&sidecar)?;
    check_refused("SidecarMissing", in_store).await?;
    // If the store is lost too, the node checks the log and the snapshot for keys.
    node.remove_state()?;
    check_refused("SidecarMissing", in_log).await?;
    fs::write(&sidecar, &newest)?;
    start_and_settle(&cluster, index).await?;
    node.client().snapshot(true).await?;
    stop(&cluster, index).await?;
    let newest = fs::read(&sidecar)?;
    fs::remove_file(&sidecar)?;
    node.remove_state()?;
    check_refused("SidecarMissing", in_snapshot).await?;
    // The node must also refuse to start without the encryption flags.
    replace_flags(&node.process, ENCRYPTION_FLAGS, Vec::new());
    check_refused("EncryptionNotEnabled", in_snapshot).await?;
    set_keks(&cluster, &cluster.kek_file(), None);
    fs::write(&sidecar, &newest)?;
    start_and_settle(&cluster, index).await?;
    cluster.check_digests().await?;
    cluster.finish().await
}
