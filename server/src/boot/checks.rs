//! The checks that run before anything in the data directory is used.

use std::io::{self, ErrorKind};
use std::path::Path;

use elastickv_consensus::OpenGroupError;
use elastickv_datadir::LockError;
use elastickv_engine::Engine;
use elastickv_fsm::{SupportedVersions, read_cluster_version};
use elastickv_sys::files::{FileLock, SharedFiles};
use elastickv_sys::{atomic_file, private_files};
use elastickv_tls::NodeUri;
use elastickv_types::GroupId;

use crate::config::Config;
use crate::exit::StopReason;
use crate::identity::LocalIdentity;
use crate::refusal::{self, DISK_FULL};

const PROBE: &str = ".probe";

/// Locks the data directory. Only one process can hold the lock.
///
/// The node never creates this directory. It may be on a volume that comes late, and founders without their data would
/// create an empty cluster.
pub fn lock(files: &SharedFiles, dir: &Path) -> Result<FileLock, StopReason> {
    let unusable = |error| unusable_data_dir(dir, &error);
    files.list(dir).map_err(unusable)?;
    elastickv_datadir::check_format(&**files, dir)?;
    restrict_access(dir)?;
    elastickv_datadir::lock(&**files, dir).map_err(|error| match error {
        LockError::Io { error, .. } => unusable(error),
        LockError::InUse { .. } => {
            StopReason::refused("DataDirInUse", error, "stop that process, or use another data directory")
        }
    })
}

fn unusable_data_dir(dir: &Path, error: &io::Error) -> StopReason {
    let dir = dir.display();
    let remedy = if error.kind() == ErrorKind::NotFound {
        format!("mount its disk; if this node is new, run `mkdir -p -m 700 {dir}` as its user")
    } else {
        "check that it belongs to this user, and is on a writable file system".to_owned()
    };
    let stop = StopReason::refused(
        "DataDirUnusable",
        format!("cannot use the data directory {dir}: {error}"),
        remedy,
    );
    if error.kind() == ErrorKind::NotADirectory { stop } else { stop.temporary() }
}

/// Makes the directory private. The operator may have created it with wider permissions.
fn restrict_access(dir: &Path) -> Result<(), StopReason> {
    let previous_mode = private_files::restrict_directory(dir).map_err(|error| {
        if error.kind() != ErrorKind::PermissionDenied {
            return unusable_data_dir(dir, &error);
        }
        let what = format!(
            "other users have access to the data directory {}, and its mode cannot be changed: {error}",
            dir.display()
        );
        let remedy = "run `chmod 700` on it as its owner, or set --data-dir to a new directory below it";
        StopReason::refused("DataDirUnusable", what, remedy)
    })?;
    if let Some(mode) = previous_mode {
        let (dir, before) = (dir.display(), format!("{mode:04o}"));
        tracing::warn!(%dir, before, "other users had access to the data directory; its mode is now 0700");
    }
    Ok(())
}

/// Checks that the file system can sync directories. Without this ability, a crash could lose acknowledged data.
pub fn probe_file_system(files: &SharedFiles, dir: &Path) -> Result<(), StopReason> {
    let path = dir.join(PROBE);
    atomic_file::replace(&**files, &path, b"probe").and_then(|()| files.remove_file(&path)).map_err(|error| {
        if error.kind() == ErrorKind::StorageFull {
            let text = format!("no free disk space in {}: {error}", dir.display());
            return StopReason::refused(DISK_FULL, text, "free disk space, then start again");
        }
        let what = format!("cannot sync files in {} to disk: {error}", dir.display());
        let remedy = "put the data directory on a local file system with free space";
        StopReason::refused("UnsupportedFilesystem", what, remedy)
    })
}

/// Fails if a member has neither a log nor a store. Such a member has lost its votes and its acknowledged entries. It
/// also no longer knows which nonces it has used. This check must run first, because opening a missing log or store
/// creates an empty one.
pub fn check_has_data(files: &SharedFiles, dir: &Path, identity: &LocalIdentity) -> Result<(), StopReason> {
    let group = elastickv_datadir::group_dir(dir, GroupId::CONTROL);
    let exists = |path: &Path| files.exists(path).map_err(|error| refusal::data_dir(path, &error));
    let has_data =
        exists(&elastickv_datadir::log_dir(&group))? || exists(&elastickv_datadir::state_dir(&group))?;
    // The directory of the group may be on a volume that comes late.
    if identity.cluster().is_some() && !has_data { Err(refusal::log_lost().temporary()) } else { Ok(()) }
}

/// A member already has this directory, so a missing one is never replaced.
pub fn create_first_group_dir(
    files: &SharedFiles,
    dir: &Path,
    identity: &LocalIdentity,
) -> Result<(), StopReason> {
    if identity.cluster().is_some() {
        return Ok(());
    }
    let groups = dir.join(elastickv_datadir::GROUPS_DIR);
    let control = elastickv_datadir::group_dir(dir, GroupId::CONTROL);
    for (parent, new) in [(dir, &groups), (&groups, &control)] {
        files
            .create_dir(new)
            .and_then(|()| files.sync_dir(parent))
            .map_err(|error| refusal::data_dir(new, &error))?;
    }
    Ok(())
}

/// Fails if this build does not support the cluster version in the store of the control group.
pub fn check_cluster_version(store: &dyn Engine) -> Result<(), StopReason> {
    let Some(version) = read_cluster_version(store).map_err(OpenGroupError::Store)? else { return Ok(()) };
    SupportedVersions::of_this_build().check(version).map_err(refusal::unsupported_version)
}

/// Fails if the certificate of this node is for another cluster than its data directory or its settings.
pub fn check_certificate(config: &Config, identity: &LocalIdentity, own: &NodeUri) -> Result<(), StopReason> {
    let cluster = identity.cluster().map(|cluster| cluster.name).or_else(|| config.cluster_name.clone());
    let Some(cluster) = cluster else { return Ok(()) };
    own.check_cluster(&cluster).map_err(|what| {
        let command = format!("elastickv-admin certs node {} --cluster-name {cluster}", own.name);
        StopReason::refused("TlsFilesUnusable", what, format!("create a certificate with `{command}`"))
    })
}

/// Fails if the directory belongs to a cluster other than the configured one.
pub fn check_cluster_name(config: &Config, identity: &LocalIdentity) -> Result<(), StopReason> {
    let (Some(expected), Some(cluster)) = (&config.cluster_name, identity.cluster()) else { return Ok(()) };
    if *expected == cluster.name {
        return Ok(());
    }
    Err(StopReason::refused(
        "ForeignCluster",
        format!("the data directory belongs to cluster {} ({}), not to {expected}", cluster.name, cluster.id),
        "start it with the name of that cluster, or use another data directory",
    ))
}
