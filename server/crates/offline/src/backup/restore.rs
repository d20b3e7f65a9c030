//! Restores a backup into a new data directory. The result is a new cluster with one node. The control group
//! of this cluster owns all ranges.
//!
//! ```text
//! LOCK · identity.json.restoring · groups/1/snapshots/…snap · groups/1/log/ · groups/1/log-load · encryption/keys.json
//!      · identity.json.restoring → identity.json
//! ```
//!
//! The files are written in this order, and each file is durable before the next is written. A node refuses to use the
//! directory before the final rename, so an incomplete restore is never used. A second restore removes the incomplete
//! files and starts from the beginning, with new ids and keys. When the node first starts, it installs the snapshot and
//! encrypts all values with the key of the new cluster.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use elastickv_consensus::{Member, seed_log, seed_snapshot_path, single_member_record};
use elastickv_datadir::{
    GROUPS_DIR, Identity, LOCK_FILE, activate_restored_identity, group_dir, is_restoring, log_dir,
    log_load_mark_path, restoring_file_names, write_restoring_identity,
};
use elastickv_fsm::{
    AppliedState, EncryptionWriter, RestoreParameters, SnapshotError, SnapshotHead, SnapshotReader,
    SnapshotSection, SnapshotWriter, UnixMillis,
};
use elastickv_keyring::{
    DataDirPart, LoadMark, LoadMarkFile, SIDECAR_DIR, SidecarFile, SidecarOwner, SidecarResync, StoreAndLog,
};
use elastickv_sys::dir_tree::LOST_AND_FOUND;
use elastickv_sys::files::{FileLock, SharedFiles};
use elastickv_sys::private_files::{effective_user, owner_of, restrict_directory};
use elastickv_sys::random::SharedRandom;
use elastickv_types::{
    ClusterId, ClusterName, GroupId, LoadToken, LocalEpoch, LogId, NodeName, PeerAddress, StoreId,
};

use super::merge::MergedParts;
use super::rekey::NewClusterKeys;
use super::verify::{Backup, VerifiedBackup};
use super::{BackupError, io_at, unreadable};
use crate::data_dir::DataDirError;
use crate::local_key_state::ReplicatedKeyTable;
use crate::rate_limiter::ReadMeter;
use crate::resync::NoStore;
use crate::{ProgressCounter, RateLimiter};

#[derive(Clone, Debug)]
pub struct RestoredNode {
    pub name: NodeName,
    /// The address at which the other members will reach the new node.
    pub address: PeerAddress,
    pub cluster: ClusterName,
    pub unix_ms: u64,
}

/// A locked directory that is empty except for the remains of an interrupted restore.
#[derive(Debug)]
pub struct EmptyDir {
    files: SharedFiles,
    dir: PathBuf,
    _lock: FileLock,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestoreSummary {
    pub cluster: ClusterId,
    pub store: StoreId,
    pub last: LogId,
    pub rows: u64,
    /// Size of the first snapshot.
    pub bytes: u64,
    /// Whether the new cluster has data keys. If so, its nodes need the KEK.
    pub has_keys: bool,
}

/// The directories that a restore creates.
const CREATED_DIRS: [&str; 2] = [GROUPS_DIR, SIDECAR_DIR];

/// The working directory of a recovery, inside the new data directory.
const RECOVERY_DIR: &str = "recovering";

const ROOT: u32 = 0;

/// Fails if root restores into a directory of another user. That user would be unable to read the restored files.
fn check_owner(dir: &Path) -> Result<(), DataDirError> {
    let owner = owner_of(dir).map_err(|error| DataDirError::Io { dir: dir.to_owned(), error })?;
    match effective_user() {
        ROOT if owner != ROOT => Err(DataDirError::OtherUser { dir: dir.to_owned(), owner, user: ROOT }),
        _ => Ok(()),
    }
}

/// Fails if the directory is not empty. The lock file, `lost+found` and the remains of a restore are allowed.
fn check_empty(files: &SharedFiles, dir: &Path) -> Result<(), BackupError> {
    let restoring = is_restoring(&**files, dir).map_err(DataDirError::from)?;
    let known = restoring_file_names();
    // A newly formatted volume contains `lost+found`.
    let harmless = |name: &String| name == LOCK_FILE || name == LOST_AND_FOUND || known.contains(name);
    let allowed = |name: &String| {
        harmless(name) || restoring && (CREATED_DIRS.contains(&name.as_str()) || name == RECOVERY_DIR)
    };
    match files.list(dir).map_err(io_at(dir))?.iter().all(allowed) {
        true => Ok(()),
        false => Err(BackupError::NotEmpty { dir: dir.to_owned() }),
    }
}

impl EmptyDir {
    /// Locks a directory, and creates it if necessary. The directory must be empty, except for the remains of
    /// an interrupted restore. These remains are not removed yet.
    pub fn open(files: SharedFiles, dir: &Path) -> Result<Self, BackupError> {
        if files.exists(dir).map_err(io_at(dir))? {
            check_owner(dir)?;
        }
        files.create_dir_all(dir).map_err(io_at(dir))?;
        // Check before locking, because locking creates a file. If the path is wrong, nothing must be created.
        if !files.exists(&dir.join(LOCK_FILE)).map_err(io_at(dir))? {
            check_empty(&files, dir)?;
        }
        let lock = elastickv_datadir::lock(&*files, dir).map_err(DataDirError::from)?;
        check_empty(&files, dir)?;
        // The server refuses to start on a directory that other users can access.
        restrict_directory(dir).map_err(io_at(dir))?;
        Ok(Self { files, dir: dir.to_owned(), _lock: lock })
    }

    /// Creates an empty working directory for a recovery. The working directory is removed when the restore
    /// finishes. Until then, nodes refuse to start on this data directory.
    pub(crate) fn begin_recovery(
        &self,
        node: &RestoredNode,
        random: &SharedRandom,
    ) -> Result<PathBuf, BackupError> {
        let identity = Identity::new(node.name.clone(), StoreId::from_random(random.bytes16()));
        write_restoring_identity(&*self.files, &self.dir, &identity).map_err(DataDirError::from)?;
        self.remove(RECOVERY_DIR)?;
        let dir = self.dir.join(RECOVERY_DIR);
        self.files.create_dir_all(&dir).map_err(io_at(&dir))?;
        Ok(dir)
    }

    /// Writes all files of the new node.
    pub fn restore(
        self,
        verified: &VerifiedBackup,
        rekeyed: NewClusterKeys,
        node: &RestoredNode,
        random: &SharedRandom,
        limiter: RateLimiter,
        progress: &ProgressCounter,
    ) -> Result<RestoreSummary, BackupError> {
        let store = StoreId::from_random(random.bytes16());
        let member = Member { name: node.name.clone(), address: node.address.clone(), store_id: store };
        let token = LoadToken::new(random.u64());
        let mut head = new_head(verified, &rekeyed, node, &member, token)?;
        let cluster = (rekeyed.cluster, node.cluster.clone());
        let identity = Identity { cluster: Some(cluster), ..Identity::new(node.name.clone(), store) };
        write_restoring_identity(&*self.files, &self.dir, &identity).map_err(DataDirError::from)?;
        // Remove the remains of an interrupted restore.
        CREATED_DIRS.iter().try_for_each(|name| self.remove(name))?;
        self.files.sync_dir(&self.dir).map_err(io_at(&self.dir))?;
        let last = head.applied.last.unwrap_or(LogId::new(Default::default(), Default::default()));
        let group = group_dir(&self.dir, GroupId::CONTROL);
        let (rows, bytes) =
            self.write_snapshot(verified, &mut head, &group, random, ReadMeter { limiter, progress })?;
        seed_log(&self.files, &log_dir(&group), GroupId::CONTROL, &member, last)?;
        self.write_sidecar(&head, &rekeyed, node, token, random, &group)?;
        let parent = self.dir.parent().filter(|parent| !parent.as_os_str().is_empty());
        let synced =
            [&group, group.parent().unwrap_or(&group), self.dir.as_path(), parent.unwrap_or(Path::new("."))];
        synced.iter().try_for_each(|dir| self.files.sync_dir(dir).map_err(io_at(dir)))?;
        self.remove(RECOVERY_DIR)?;
        activate_restored_identity(&*self.files, &self.dir).map_err(DataDirError::from)?;
        let has_keys = verified.has_keys();
        Ok(RestoreSummary { cluster: rekeyed.cluster, store, last, rows, bytes, has_keys })
    }

    fn remove(&self, name: &str) -> Result<(), BackupError> {
        let path = self.dir.join(name);
        match self.files.exists(&path).map_err(io_at(&path))? {
            true => self.files.remove_dir_all(&path).map_err(io_at(&path)),
            false => Ok(()),
        }
    }

    /// Writes the content of the backup into a snapshot with the header `head`. The rows are not re-encrypted.
    fn write_snapshot(
        &self,
        verified: &VerifiedBackup,
        head: &mut SnapshotHead,
        group: &Path,
        random: &SharedRandom,
        mut meter: ReadMeter<'_>,
    ) -> Result<(u64, u64), BackupError> {
        let backup = &verified.backup;
        meter.progress.add_total(verified.bytes);
        let merge = |read_ts| MergedParts::open(backup, read_ts, &mut head.applied.state, &mut meter);
        let merged = backup.manifest.distributed_at().map(merge).transpose()?;
        let path = seed_snapshot_path(group, head, random);
        let dir = path.parent().unwrap_or(group);
        self.files.create_dir_all(dir).map_err(io_at(dir))?;
        let mut writer = SnapshotWriter::create(&*self.files, &path, head)?;
        match merged {
            Some(merged) => merged.write(head, &mut writer, &mut meter)?,
            None => copy_only_part(backup, &mut writer, &mut meter)?,
        }
        let summary = writer.finish()?;
        self.files.sync_dir(dir).map_err(io_at(dir))?;
        Ok((summary.rows, summary.bytes))
    }

    /// Writes the key file (sidecar). Writes `token` to both this file and the log, so that they match at startup.
    fn write_sidecar(
        &self,
        head: &SnapshotHead,
        rekeyed: &NewClusterKeys,
        node: &RestoredNode,
        token: LoadToken,
        random: &SharedRandom,
        group: &Path,
    ) -> Result<(), BackupError> {
        let replicated = ReplicatedKeyTable::of(&head.applied.state, rekeyed.cluster, node.name.full_id());
        let replicated = replicated.map_err(|error| unreadable(&self.dir, error))?;
        let Some(ReplicatedKeyTable { table, cutovers }) = replicated else { return Ok(()) };
        let log = LoadMarkFile::at(self.files.clone(), log_load_mark_path(group));
        let marked = log.write(LoadMark::Settled { token }.into());
        marked.map_err(|error| io_at(group)(std::io::Error::other(error)))?;
        let owner = SidecarOwner { node: node.name.clone(), cluster: Some(rekeyed.cluster) };
        let file = SidecarFile::of(self.files.clone(), &self.dir, owner);
        file.probe()?;
        let store_and_log = StoreAndLog { store: &NoStore, log: &log };
        let (used, registered) = (BTreeMap::new(), BTreeMap::new());
        let (random, until) = (random.clone(), table.index);
        SidecarResync { file, store_and_log, random, table, cutovers, until, used, registered }.run()?;
        Ok(())
    }
}

fn copy_only_part(
    backup: &Backup,
    writer: &mut SnapshotWriter,
    meter: &mut ReadMeter<'_>,
) -> Result<(), SnapshotError> {
    let mut reader = SnapshotReader::open(&*backup.files, &backup.snapshot_path(), GroupId::CONTROL)?;
    while let Some(section) = meter.next_section(&mut reader)? {
        copy_section(writer, section)?;
    }
    Ok(())
}

fn copy_section(writer: &mut SnapshotWriter, section: SnapshotSection) -> Result<(), SnapshotError> {
    match section {
        SnapshotSection::Requests(requests) => {
            requests.iter().try_for_each(|(request, first)| writer.request(request, *first))
        }
        SnapshotSection::Transactions(ended) => {
            ended.iter().try_for_each(|(start, end)| writer.transaction(*start, *end))
        }
        SnapshotSection::Locks(mut locks) => locks.try_for_each(|(key, value)| writer.lock(&key, &value)),
        SnapshotSection::Rows(mut rows) => rows.try_for_each(|(key, value)| writer.row(&key, &value)),
    }
}

fn new_head(
    verified: &VerifiedBackup,
    rekeyed: &NewClusterKeys,
    node: &RestoredNode,
    member: &Member,
    token: LoadToken,
) -> Result<SnapshotHead, BackupError> {
    let SnapshotHead { group, applied, .. } = verified.head.clone();
    let last = applied.last.unwrap_or(LogId::new(Default::default(), Default::default()));
    let restoring = RestoreParameters {
        last,
        wrapped: rekeyed.wrapped.clone(),
        fresh: rekeyed.fresh.clone(),
        made_at: UnixMillis::new(node.unix_ms),
        writer: EncryptionWriter { node: node.name.full_id(), epoch: LocalEpoch::ZERO, token },
        has_plaintext: verified.counts.clear > 0,
    };
    let state = applied.state.restored(&restoring)?;
    let keyring_version = state.keyring_version();
    Ok(SnapshotHead {
        group,
        applied: AppliedState { last: Some(last), state, ..applied },
        membership: single_member_record(member, last),
        keyring_version,
    })
}
